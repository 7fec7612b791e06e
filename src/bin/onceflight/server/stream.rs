//! A connection with TLS or without, in either direction, or to a backend's Unix socket.

use std::io::{self, IoSlice};
use std::pin::{Pin, pin};
use std::task::{Context, Poll, ready};

use tokio::io::{AsyncRead, AsyncWrite, Interest, ReadBuf};
use tokio::net::{TcpStream, UnixStream};
use tokio_rustls::TlsStream;

pub enum ClientStream {
    Plain(TcpStream),
    Tls(Box<TlsStream<TcpStream>>),
    Unix(UnixStream),
}

impl ClientStream {
    /// Whether the other side has said that it says no more. It counts what the socket knows, and not what can be read: a
    /// request may still lie there, or the end of TLS.
    pub fn poll_end(&self, cx: &mut Context<'_>) -> Poll<io::Result<bool>> {
        let stream = match self {
            Self::Plain(stream) => stream,
            Self::Tls(stream) => stream.get_ref().0,
            // No client comes that way.
            Self::Unix(_) => return Poll::Ready(Ok(false)),
        };
        if let Some(error) = stream.take_error()? {
            return Poll::Ready(Err(error));
        }
        let state = ready!(pin!(stream.ready(Interest::READABLE)).poll(cx))?;
        Poll::Ready(Ok(state.is_read_closed()))
    }
}

/// What all kinds do in the same way.
macro_rules! either {
    ($stream:expr, $name:ident($($argument:expr),*)) => {
        match $stream {
            ClientStream::Plain(stream) => Pin::new(stream).$name($($argument),*),
            ClientStream::Tls(stream) => Pin::new(&mut **stream).$name($($argument),*),
            ClientStream::Unix(stream) => Pin::new(stream).$name($($argument),*),
        }
    };
}

impl AsyncRead for ClientStream {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        into: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        either!(&mut *self, poll_read(cx, into))
    }
}

impl AsyncWrite for ClientStream {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        either!(&mut *self, poll_write(cx, bytes))
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        either!(&mut *self, poll_write_vectored(cx, slices))
    }

    fn is_write_vectored(&self) -> bool {
        match self {
            Self::Plain(stream) => stream.is_write_vectored(),
            Self::Tls(stream) => stream.is_write_vectored(),
            Self::Unix(stream) => stream.is_write_vectored(),
        }
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        either!(&mut *self, poll_flush(cx))
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        either!(&mut *self, poll_shutdown(cx))
    }
}
