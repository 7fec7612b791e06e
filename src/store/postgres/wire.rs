//! The socket of a connection. It tracks transfer progress, so that a long response can be
//! distinguished from an unresponsive server.

use std::io::{self, ErrorKind, Read, Write};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Instant;

use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio_postgres::AsyncMessage;

use crate::platform::sync::Mutex;
use crate::store::net::stream::{Progress, SystemSocket};

/// Maximum size of one read, which bounds the cost of zeroing the buffer beforehand.
const MAX_READ: usize = 64 << 10;

/// A non-blocking socket.
pub(super) trait AsyncSocket: Read + Write + Send + SystemSocket {}

impl<T: Read + Write + Send + SystemSocket> AsyncSocket for T {}

/// Adapts a socket to `AsyncRead` and `AsyncWrite`. It registers no waker, because the
/// [executor](super::executor) polls the socket for readiness itself.
pub(super) struct Wire {
    socket: Box<dyn AsyncSocket>,
    activity: Arc<Mutex<Activity>>,
}

/// Transfer progress. The driver owns the socket, so the waiting caller reads the progress through
/// this shared state.
pub(super) struct Activity {
    pub(super) progress: Progress,
    /// When data was last received.
    pub(super) last_read: Instant,
}

impl Wire {
    pub(super) fn new(socket: impl AsyncSocket + 'static) -> Self {
        let now = Instant::now();
        let activity = Activity { progress: Progress::new(now), last_read: now };
        Self { socket: Box::new(socket), activity: Arc::new(Mutex::new(activity)) }
    }

    pub(super) fn activity(&self) -> Arc<Mutex<Activity>> {
        Arc::clone(&self.activity)
    }
}

/// Retries an interrupted call, and maps `WouldBlock` to `Pending`.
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
        let unfilled = buffer.initialize_unfilled_to(buffer.remaining().min(MAX_READ));
        let Poll::Ready(read) = ready(|| self.socket.read(unfilled))? else {
            // The driver tries to read on every poll, so this is also the place to record how much
            // written data the server has acknowledged.
            self.activity.lock().progress.count_acknowledged(&*self.socket);
            return Poll::Pending;
        };
        buffer.advance(read);
        let mut activity = self.activity.lock();
        activity.progress.arrived(read);
        activity.last_read = Instant::now();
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
        self.activity.lock().progress.wrote(written);
        Poll::Ready(Ok(written))
    }

    fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(())) // The socket is unbuffered.
    }

    /// Does nothing, because the socket is closed when it is dropped.
    fn poll_shutdown(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }
}

/// A `tokio_postgres` connection, with or without TLS.
pub(super) trait RawConnection: Send {
    fn poll_message(&mut self, context: &mut Context<'_>) -> Poll<Option<Message>>;
}

type Message = Result<AsyncMessage, tokio_postgres::Error>;

impl<S, T> RawConnection for tokio_postgres::Connection<S, T>
where
    S: AsyncRead + AsyncWrite + Unpin + Send,
    T: AsyncRead + AsyncWrite + Unpin + Send,
{
    fn poll_message(&mut self, context: &mut Context<'_>) -> Poll<Option<Message>> {
        tokio_postgres::Connection::poll_message(self, context)
    }
}
