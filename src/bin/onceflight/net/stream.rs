//! A TCP, TLS or Unix connection to a client or a server.

use std::io::{self, IoSlice};
use std::net::Shutdown;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use parking_lot::Mutex;
use socket2::SockRef;
use tokio::io::{AsyncRead, AsyncWrite, Interest, ReadBuf};
use tokio::net::{TcpStream, UnixStream};
use tokio_rustls::TlsStream;

use super::IdleTimer;

/// Clones share the connection, so one task can read while another writes.
#[derive(Clone)]
pub struct Stream(Arc<Mutex<Connection>>);

struct Connection {
    kind: Kind,
    /// The connection was aborted locally, or a write failed because the peer had reset it. This
    /// flag is needed because the kernel reports a reset only once, and later reads would look like
    /// a clean EOF.
    is_broken: bool,
    /// A write fails if it makes no progress for this long.
    write_timeout: Duration,
    idle_timer: IdleTimer,
}

enum Kind {
    Tcp(TcpStream),
    Tls(Box<TlsStream<TcpStream>>),
    Unix(UnixStream),
}

impl From<TcpStream> for Stream {
    fn from(stream: TcpStream) -> Self {
        Self::new(Kind::Tcp(stream))
    }
}

impl From<UnixStream> for Stream {
    fn from(stream: UnixStream) -> Self {
        Self::new(Kind::Unix(stream))
    }
}

impl Stream {
    pub fn tls(stream: impl Into<TlsStream<TcpStream>>) -> Self {
        Self::new(Kind::Tls(Box::new(stream.into())))
    }

    fn new(kind: Kind) -> Self {
        let write_timeout = Duration::MAX;
        let idle_timer = IdleTimer::default();
        Self(Arc::new(Mutex::new(Connection { kind, is_broken: false, write_timeout, idle_timer })))
    }

    /// Sets the time after which a write that makes no progress fails.
    pub fn set_write_timeout(&self, limit: Duration) {
        self.0.lock().write_timeout = limit;
    }

    /// Shuts down both directions for all clones. No TLS `close_notify` is sent, so the peer can
    /// detect the truncation.
    pub fn abort(&self) {
        let mut connection = self.0.lock();
        connection.is_broken = true;
        let _ = match &connection.kind {
            Kind::Tcp(stream) => SockRef::from(stream).shutdown(Shutdown::Both),
            Kind::Tls(stream) => SockRef::from(stream.get_ref().0).shutdown(Shutdown::Both),
            Kind::Unix(stream) => SockRef::from(stream).shutdown(Shutdown::Both),
        };
    }

    /// Sets whether the socket sends a reset when it closes, even if it closes because the process
    /// exits. Without TLS, a reset is the only way to signal that a close-delimited message was
    /// truncated. Returns `true` if the connection is plain TCP and the option was set.
    pub fn set_reset(&self, resets: bool) -> bool {
        let linger = resets.then_some(Duration::ZERO);
        match &self.0.lock().kind {
            Kind::Tcp(stream) => SockRef::from(stream).set_linger(linger).is_ok(),
            _ => false,
        }
    }

    /// Returns whether the peer has closed its write side. This checks the socket's state instead
    /// of reading, because a request or a TLS alert may still be buffered.
    pub fn poll_end(&self, cx: &mut Context<'_>) -> Poll<io::Result<bool>> {
        let connection = self.0.lock();
        let stream = match &connection.kind {
            Kind::Tcp(stream) => stream,
            Kind::Tls(stream) => stream.get_ref().0,
            // Clients never connect over Unix sockets.
            Kind::Unix(_) => return Poll::Ready(Ok(false)),
        };
        if let Some(error) = stream.take_error()? {
            return Poll::Ready(Err(error));
        }
        let state = ready!(pin!(stream.ready(Interest::READABLE)).poll(cx))?;
        Poll::Ready(Ok(state.is_read_closed()))
    }
}

/// Calls a method on the underlying stream, whichever kind it is.
macro_rules! dispatch {
    ($connection:expr, $name:ident($($argument:expr),*)) => {
        match &mut $connection.kind {
            Kind::Tcp(stream) => Pin::new(stream).$name($($argument),*),
            Kind::Tls(stream) => Pin::new(&mut **stream).$name($($argument),*),
            Kind::Unix(stream) => Pin::new(stream).$name($($argument),*),
        }
    };
}

type WritePoll<T> = Poll<io::Result<T>>;

impl Connection {
    /// Records the result of a write. Any error except `BrokenPipe` marks the connection as broken.
    /// `BrokenPipe` means that the reset arrived after the peer's FIN, so the data from the peer is
    /// complete.
    fn record_write(
        &mut self,
        cx: &mut Context<'_>,
        written: WritePoll<usize>,
    ) -> WritePoll<usize> {
        self.is_broken |=
            matches!(&written, Poll::Ready(Err(it)) if it.kind() != io::ErrorKind::BrokenPipe);
        self.apply_write_timeout(cx, written)
    }

    fn apply_write_timeout<T>(
        &mut self,
        cx: &mut Context<'_>,
        written: WritePoll<T>,
    ) -> WritePoll<T> {
        if written.is_ready() {
            self.idle_timer.restart();
            return written;
        }
        self.idle_timer.poll(cx, self.write_timeout).map(|()| Err(io::ErrorKind::TimedOut.into()))
    }
}

impl AsyncRead for Stream {
    fn poll_read(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        into: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let mut connection = self.0.lock();
        let capacity = into.remaining();
        ready!(dispatch!(connection, poll_read(cx, into)))?;
        // TLS detects truncation by itself.
        let is_aborted = connection.is_broken && !matches!(connection.kind, Kind::Tls(_));
        if is_aborted && into.remaining() == capacity {
            return Poll::Ready(Err(io::ErrorKind::ConnectionReset.into()));
        }
        Poll::Ready(Ok(()))
    }
}

impl AsyncWrite for Stream {
    fn poll_write(self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> WritePoll<usize> {
        let mut connection = self.0.lock();
        let written = dispatch!(connection, poll_write(cx, bytes));
        connection.record_write(cx, written)
    }

    fn poll_write_vectored(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> WritePoll<usize> {
        let mut connection = self.0.lock();
        let written = dispatch!(connection, poll_write_vectored(cx, slices));
        connection.record_write(cx, written)
    }

    fn is_write_vectored(&self) -> bool {
        true
    }

    fn poll_flush(self: Pin<&mut Self>, cx: &mut Context<'_>) -> WritePoll<()> {
        let mut connection = self.0.lock();
        let flushed = dispatch!(connection, poll_flush(cx));
        connection.apply_write_timeout(cx, flushed)
    }

    fn poll_shutdown(self: Pin<&mut Self>, cx: &mut Context<'_>) -> WritePoll<()> {
        let mut connection = self.0.lock();
        let closed = dispatch!(connection, poll_shutdown(cx));
        connection.apply_write_timeout(cx, closed)
    }
}
