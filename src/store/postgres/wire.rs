//! The socket of a connection. It tells whether anything moves, so that a long answer can be told from none.

use std::io::{self, ErrorKind, Read, Write};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Instant;

use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio_postgres::AsyncMessage;

use crate::platform::sync::Mutex;
use crate::store::stream::{Flow, SystemSocket};

/// How much is read at once: room for it is cleared before.
const PIECE: usize = 64 << 10;

/// One that doesn't block.
pub(super) trait AsyncSocket: Read + Write + Send + SystemSocket {}

impl<T: Read + Write + Send + SystemSocket> AsyncSocket for T {}

/// It wakes nobody: who waits for it is woken by the [executor](super::executor).
pub(super) struct Wire {
    socket: Box<dyn AsyncSocket>,
    moved: Arc<Mutex<Moved>>,
}

/// What the socket, which the driver owns, shares with the caller that waits.
pub(super) struct Moved {
    pub(super) flow: Flow,
    /// When something came last.
    pub(super) heard: Instant,
}

impl Wire {
    pub(super) fn new(socket: impl AsyncSocket + 'static) -> Self {
        let now = Instant::now();
        let moved = Moved { flow: Flow::new(now), heard: now };
        Self { socket: Box::new(socket), moved: Arc::new(Mutex::new(moved)) }
    }

    pub(super) fn moved(&self) -> Arc<Mutex<Moved>> {
        Arc::clone(&self.moved)
    }
}

/// What comes of a call, or that the socket isn't ready.
fn ready<T>(mut call: impl FnMut() -> io::Result<T>) -> Poll<io::Result<T>> {
    loop {
        match call() {
            Err(error) if error.kind() == ErrorKind::Interrupted => {}
            Err(error) if error.kind() == ErrorKind::WouldBlock => return Poll::Pending,
            done => return Poll::Ready(done),
        }
    }
}

impl AsyncRead for Wire {
    fn poll_read(
        mut self: Pin<&mut Self>,
        _: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let room = buffer.initialize_unfilled_to(buffer.remaining().min(PIECE));
        let Poll::Ready(read) = ready(|| self.socket.read(room))? else {
            // The driver tries to read whenever it is polled, also while it writes.
            self.moved.lock().flow.look(&*self.socket);
            return Poll::Pending;
        };
        buffer.advance(read);
        let mut moved = self.moved.lock();
        moved.flow.arrived(read);
        moved.heard = Instant::now();
        Poll::Ready(Ok(()))
    }
}

impl AsyncWrite for Wire {
    fn poll_write(
        mut self: Pin<&mut Self>,
        _: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        let written = std::task::ready!(ready(|| self.socket.write(bytes)))?;
        self.moved.lock().flow.wrote(written);
        Poll::Ready(Ok(written))
    }

    fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(())) // a socket keeps nothing back
    }

    /// The connection is closed as it is dropped.
    fn poll_shutdown(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }
}

/// A connection of the driver's, with TLS or without.
pub(super) trait Driver: Send {
    fn poll_message(&mut self, context: &mut Context<'_>) -> Poll<Option<Message>>;
}

type Message = Result<AsyncMessage, tokio_postgres::Error>;

impl<S, T> Driver for tokio_postgres::Connection<S, T>
where
    S: AsyncRead + AsyncWrite + Unpin + Send,
    T: AsyncRead + AsyncWrite + Unpin + Send,
{
    fn poll_message(&mut self, context: &mut Context<'_>) -> Poll<Option<Message>> {
        tokio_postgres::Connection::poll_message(self, context)
    }
}
