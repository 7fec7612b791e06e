//! Reads the messages of a connection: a head, its body, and then the next head.

use std::io::{self, Cursor};
use std::pin::pin;
use std::task::{Context, Poll, Waker, ready};

use bytes::{Buf, Bytes, BytesMut};
use http::request;
use http_body::{Frame, SizeHint};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite};
use tokio::task::unconstrained;

use super::decode::Decoder;
use super::parse::{self, ParseError, RequestInfo, ResponseHead};
use crate::net::Stream;

/// The initial size of a read. The size doubles each time a read fills the buffer.
const INITIAL_READ_SIZE: usize = 8 << 10;

/// The maximum number of empty lines before a head.
const MAX_EMPTY_LINES: u8 = 16;

pub struct Reader<S = Stream> {
    stream: S,
    /// Received bytes that have not been consumed. Heads and bodies are slices of this buffer.
    read: Bytes,
    /// The buffer for the next read, whose size is `read_size`.
    next_buffer: BytesMut,
    read_size: usize,
    /// The maximum size of a head, and of one read.
    max_size: usize,
    /// The number of bytes at the start of `read` that were searched without finding a complete
    /// head.
    searched: usize,
    /// The number of empty lines before the next head.
    empty_lines: u8,
    body: Decoder,
}

/// The reason why no head was read.
#[derive(Debug)]
pub enum HeadError {
    /// The connection was closed.
    Closed(io::Error),
    ParseError(ParseError),
}

/// An upgraded connection. A 101 response carries the upgraded backend connection in its
/// extensions.
#[derive(Clone)]
pub struct RawConnection {
    pub stream: Stream,
    /// Bytes of the new protocol that have already been read.
    pub read: Bytes,
}

impl<S: AsyncRead + Unpin> Reader<S> {
    pub fn new(stream: S, max_size: usize) -> Self {
        let (read, next_buffer, body) = Default::default();
        Self {
            stream,
            read,
            next_buffer,
            read_size: INITIAL_READ_SIZE,
            max_size,
            searched: 0,
            empty_lines: 0,
            body,
        }
    }

    /// Reads the next request head. The previous body must have been consumed.
    pub fn poll_request(
        &mut self,
        cx: &mut Context<'_>,
    ) -> Poll<Result<(request::Parts, RequestInfo), HeadError>> {
        let (parts, info) = ready!(self.poll_head(cx, parse::request))?;
        self.body = Decoder::new(info.framing);
        Poll::Ready(Ok((parts, info)))
    }

    /// Reads the next response head, which may be an interim response.
    pub fn poll_response(
        &mut self,
        cx: &mut Context<'_>,
        is_to_head: bool,
    ) -> Poll<Result<ResponseHead, HeadError>> {
        let head = ready!(self.poll_head(cx, |read| parse::response(read, is_to_head)))?;
        self.body = Decoder::new(head.framing);
        Poll::Ready(Ok(head))
    }

    fn poll_head<H>(
        &mut self,
        cx: &mut Context<'_>,
        parse: impl Fn(&mut Bytes) -> Result<Option<H>, ParseError>,
    ) -> Poll<Result<H, HeadError>> {
        assert!(self.has_ended(), "the previous body must be consumed first");
        loop {
            // Some programs send an empty line after a body.
            while let [b'\n', rest @ ..] | [b'\r', b'\n', rest @ ..] = &self.read[..] {
                self.read.advance(self.read.len() - rest.len());
                (self.searched, self.empty_lines) = (0, self.empty_lines + 1);
                if self.empty_lines > MAX_EMPTY_LINES {
                    let why = ParseError::Invalid("too many empty lines before the message".into());
                    return Poll::Ready(Err(HeadError::ParseError(why)));
                }
            }
            // The head is parsed again only when another line is complete. Otherwise a head that
            // arrives byte by byte would be parsed for every byte.
            let len = self.read.len();
            let new = &self.read[self.searched..];
            if !new.is_empty() && (self.searched == 0 || new.contains(&b'\n')) {
                match parse(&mut self.read).map_err(HeadError::ParseError)? {
                    Some(head) if len - self.read.len() <= self.max_size => {
                        (self.searched, self.empty_lines) = (0, 0);
                        return Poll::Ready(Ok(head));
                    }
                    _ => {}
                }
            }
            if len >= self.max_size {
                return Poll::Ready(Err(HeadError::ParseError(ParseError::TooLong)));
            }
            self.searched = len;
            if !ready!(self.poll_more(cx)).map_err(HeadError::Closed)? {
                return Poll::Ready(Err(HeadError::Closed(unexpected_eof())));
            }
        }
    }

    /// Reads the next frame of the body.
    pub fn poll_frame(&mut self, cx: &mut Context<'_>) -> Poll<Option<io::Result<Frame<Bytes>>>> {
        loop {
            let frame = self.body.next(&mut self.read)?;
            if frame.is_some() || self.has_ended() {
                return Poll::Ready(frame.map(Ok));
            }
            match (ready!(self.poll_more(cx))?, &self.body) {
                (true, _) => {}
                (false, Decoder::UntilClose) => self.body = Decoder::Ended,
                (false, _) => return Poll::Ready(Some(Err(unexpected_eof()))),
            }
        }
    }

    /// Takes the whole body if its length is known and it is already buffered.
    pub fn take_body(&mut self) -> Option<Bytes> {
        let len = usize::try_from(self.size_hint().exact()?).ok()?;
        (len <= self.read.len()).then(|| {
            self.body = Decoder::Ended;
            self.read.split_to(len)
        })
    }

    /// Discards the buffered part of the body. Returns whether the body has ended.
    pub fn skip_body(&mut self) -> bool {
        while let Ok(Some(_)) = self.body.next(&mut self.read) {}
        self.has_ended()
    }

    /// Returns whether the body has been read completely.
    pub fn has_ended(&self) -> bool {
        matches!(self.body, Decoder::Ended)
    }

    /// Returns the size of the remaining body.
    pub fn size_hint(&self) -> SizeHint {
        match self.body {
            Decoder::Ended => SizeHint::with_exact(0),
            Decoder::Length(left) => SizeHint::with_exact(left),
            _ => SizeHint::new(),
        }
    }

    /// Returns the received bytes that have not been consumed.
    pub fn unread(&self) -> &[u8] {
        &self.read
    }

    /// Returns whether the connection is still open, and the peer has sent nothing since its last
    /// message.
    pub fn is_idle(&mut self) -> bool {
        // Without `unconstrained`, a task that has exhausted its tokio budget would see no data.
        let mut more = pin!(unconstrained(std::future::poll_fn(|cx| {
            if self.read.is_empty() { self.poll_more(cx).map(drop) } else { Poll::Ready(()) }
        })));
        more.as_mut().poll(&mut Context::from_waker(Waker::noop())).is_pending()
    }

    /// Releases a large buffer between messages, so that idle connections stay small.
    pub fn shrink_buffer(&mut self) {
        if self.read_size > INITIAL_READ_SIZE {
            (self.next_buffer, self.read_size) = (BytesMut::new(), INITIAL_READ_SIZE);
        }
    }

    /// Reads more bytes. Returns `false` at EOF.
    fn poll_more(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<bool>> {
        if self.read.is_empty() {
            // Dropping the last reference lets the buffer be reused.
            self.read = Bytes::new();
        }
        self.next_buffer.clear();
        if self.next_buffer.capacity() < self.read.len() + self.read_size / 4 {
            self.next_buffer.reserve(self.read.len() + self.read_size);
        }
        self.next_buffer.extend_from_slice(&self.read);
        let len = ready!(pin!(self.stream.read_buf(&mut self.next_buffer)).poll(cx))?;
        if self.next_buffer.len() == self.next_buffer.capacity() {
            self.read_size = self.max_size.min(2 * self.read_size);
        }
        self.read = self.next_buffer.split().freeze();
        Poll::Ready(Ok(len > 0))
    }
}

impl Reader {
    pub fn raw_connection(&self) -> RawConnection {
        RawConnection { stream: self.stream.clone(), read: self.read.clone() }
    }
}

fn unexpected_eof() -> io::Error {
    io::Error::new(io::ErrorKind::UnexpectedEof, "the connection was closed")
}

impl RawConnection {
    /// Copies bytes in both directions until both sides have closed or a write fails.
    pub async fn join(self, other: Self) {
        let _ = tokio::io::copy_bidirectional(&mut self.open(), &mut other.open()).await;
    }

    /// Returns the connection with the buffered bytes prepended.
    pub fn open(self) -> impl AsyncRead + AsyncWrite + Unpin {
        let reads = AsyncReadExt::chain(Cursor::new(self.read), self.stream.clone());
        tokio::io::join(reads, self.stream)
    }
}
