//! What goes out on a connection. Small pieces are sent together, but none waits for a piece that hasn't come.

use std::io::{self, Write as _};
use std::mem;
use std::pin::{Pin, pin};
use std::task::{Context, Poll, ready};
use std::time::SystemTime;

use bytes::{Buf, Bytes};
use http::header::{
    AUTHORIZATION, CACHE_CONTROL, CONNECTION, CONTENT_ENCODING, CONTENT_LENGTH, CONTENT_RANGE,
    CONTENT_TYPE, DATE, HOST, MAX_FORWARDS, SET_COOKIE, TE, TRAILER, TRANSFER_ENCODING,
};
use http::uri::PathAndQuery;
use http::{Extensions, HeaderMap, HeaderName, StatusCode, Version, request, response};
use http_body::{Body, Frame};
use hyper::ext::ReasonPhrase;
use tokio::io::{AsyncWrite, AsyncWriteExt};

use super::parse::{RequestTerms, has_no_body};
use super::spelling::Spelling;
use super::syntax::{Framing, has, members, number};
use crate::net::{BoxError, Stream};

/// Pieces are copied together up to so many bytes.
const SMALL: usize = 4 << 10;

/// As trailers, these would change what the head has said.
const OF_HEADS: [HeaderName; 12] = [
    AUTHORIZATION,
    CACHE_CONTROL,
    CONTENT_ENCODING,
    CONTENT_LENGTH,
    CONTENT_RANGE,
    CONTENT_TYPE,
    HOST,
    MAX_FORWARDS,
    SET_COOKIE,
    TE,
    TRAILER,
    TRANSFER_ENCODING,
];

pub struct Writer {
    stream: Stream,
    /// What is to be sent, in this order: `small` from `sent` on, `large`, and `tail`.
    small: Vec<u8>,
    sent: usize,
    large: Bytes,
    tail: &'static [u8],
    /// The first byte of the next response was put already.
    is_ahead: bool,
    /// Of what is left of the body.
    framing: Framing,
    /// The connection ends with a reset, since its end would pass for that of the body.
    resets: bool,
    /// The trailers that the head has announced.
    trailers: Vec<HeaderName>,
    is_request: bool,
    /// What the body broke off with.
    broken: Option<BoxError>,
}

/// Why a message wasn't sent to its end.
pub enum Unsent {
    Body(BoxError),
    /// The other side takes no more.
    Connection,
}

impl Writer {
    pub fn new(stream: Stream) -> Self {
        Self {
            stream,
            small: Vec::new(),
            sent: 0,
            large: Bytes::new(),
            tail: b"",
            is_ahead: false,
            framing: Framing::Length(0),
            resets: false,
            trailers: Vec::new(),
            is_request: false,
            broken: None,
        }
    }

    /// Bytes before a head.
    pub fn put(&mut self, bytes: &[u8]) {
        self.small.extend_from_slice(bytes);
    }

    /// Sends the `H` that every response begins with, ahead of the next one.
    pub fn send_ahead(&mut self) {
        self.put(b"H");
        self.is_ahead = true;
    }

    /// Begins a request.
    pub fn request(&mut self, head: &request::Parts, body: Option<&impl Body>) {
        self.is_request = true;
        let target = head.uri.path_and_query().map_or("/", PathAndQuery::as_str);
        for part in [head.method.as_str(), " ", target, " HTTP/1.1\r\n"] {
            self.put(part.as_bytes());
        }
        let len = body.map_or(Some(0), |body| length(body, &head.headers));
        self.framing = len.map_or(Framing::Chunks, Framing::Length);
        let is_said = len != Some(0) || head.headers.contains_key(CONTENT_LENGTH);
        self.headers(&head.headers, &head.extensions, is_said.then_some(self.framing), true);
        self.put(b"\r\n");
    }

    /// Begins a response. Returns whether another request may follow on the connection.
    pub fn response(
        &mut self,
        head: &response::Parts,
        body: &impl Body,
        terms: RequestTerms,
    ) -> bool {
        let is_old = terms.version == Version::HTTP_10;
        let version = if is_old { b"HTTP/1.0 " } else { b"HTTP/1.1 " };
        let ahead = usize::from(mem::take(&mut self.is_ahead));
        self.put(&version[ahead..]);
        let usual = head.status.canonical_reason().unwrap_or_default().as_bytes();
        let reason = head.extensions.get().map_or(usual, ReasonPhrase::as_bytes);
        for part in [head.status.as_str().as_bytes(), b" ", reason, b"\r\n"] {
            self.put(part);
        }
        let said = if has_no_body(head.status) {
            None
        } else if terms.is_head {
            let len = said_length(&head.headers);
            len.or(body.size_hint().exact().filter(|len| *len > 0)).map(Framing::Length)
        } else {
            let unknown = if is_old { Framing::UntilClose } else { Framing::Chunks };
            Some(length(body, &head.headers).map_or(unknown, Framing::Length))
        };
        self.framing = said.filter(|_| !terms.is_head).unwrap_or(Framing::Length(0));
        let seen = self.headers(&head.headers, &head.extensions, said, terms.takes_trailers);
        let ends_by_close = self.framing == Framing::UntilClose;
        // Now, since the process may end at any time.
        self.resets = ends_by_close && self.stream.set_reset(true);
        let keeps = terms.keeps && !seen.close && !ends_by_close;
        match (keeps, is_old) {
            _ if seen.close || head.status == StatusCode::SWITCHING_PROTOCOLS => {}
            (true, true) => self.put(b"connection: keep-alive\r\n"),
            (false, false) => self.put(b"connection: close\r\n"),
            _ => {}
        }
        if !seen.date {
            self.line(b"date", httpdate::fmt_http_date(SystemTime::now()).as_bytes());
        }
        self.put(b"\r\n");
        keeps
    }

    /// Writes the headers. In place of what they say about the body's end stands `framing`.
    fn headers(
        &mut self,
        headers: &HeaderMap,
        extensions: &Extensions,
        mut framing: Option<Framing>,
        has_trailers: bool,
    ) -> Seen {
        let spelling = extensions.get::<Spelling>();
        let mut seen = Seen::default();
        self.trailers.clear();
        for (name, value) in headers {
            match *name {
                CONTENT_LENGTH | TRANSFER_ENCODING => {
                    self.framing_line(framing.take(), spelling);
                    continue;
                }
                CONNECTION => seen.close |= has(value.as_bytes(), "close"),
                DATE => seen.date = true,
                TRAILER if has_trailers => {
                    let names = members(value.as_bytes()).flat_map(HeaderName::from_bytes);
                    self.trailers.extend(names.filter(|name| !OF_HEADS.contains(name)));
                }
                _ => {}
            }
            self.line(Self::spelled(spelling, name), value.as_bytes());
        }
        self.framing_line(framing, spelling);
        seen
    }

    fn spelled<'s>(spelling: Option<&'s Spelling>, name: &'s HeaderName) -> &'s [u8] {
        spelling.and_then(|it| it.find(name)).unwrap_or(name.as_str().as_bytes())
    }

    fn framing_line(&mut self, framing: Option<Framing>, spelling: Option<&Spelling>) {
        match framing {
            Some(Framing::Length(len)) => {
                self.put(Self::spelled(spelling, &CONTENT_LENGTH));
                let _ = write!(self.small, ": {len}\r\n");
            }
            Some(Framing::Chunks) => {
                self.line(Self::spelled(spelling, &TRANSFER_ENCODING), b"chunked");
            }
            Some(Framing::UntilClose) | None => {}
        }
    }

    fn line(&mut self, name: &[u8], value: &[u8]) {
        self.small.reserve(name.len() + value.len() + 4);
        self.put(name);
        self.put(b": ");
        self.put(value);
        self.put(b"\r\n");
    }

    /// Sends the head, and the body as it comes. The body is dropped as soon as it has given all.
    pub fn poll_message<B>(
        &mut self,
        cx: &mut Context<'_>,
        body: &mut Option<B>,
    ) -> Poll<Result<(), Unsent>>
    where
        B: Body<Data = Bytes, Error: Into<BoxError>> + Unpin,
    {
        loop {
            body.take_if(|_| self.framing == Framing::Length(0));
            let has_room =
                self.large.is_empty() && self.tail.is_empty() && self.small.len() < SMALL;
            let Some(coming) = body.as_mut().filter(|_| has_room) else {
                ready!(self.poll_flush(cx))?;
                if body.is_none() {
                    if self.broken.is_none() && mem::take(&mut self.resets) {
                        self.stream.set_reset(false);
                    }
                    return Poll::Ready(self.broken.take().map(Unsent::Body).map_or(Ok(()), Err));
                }
                continue;
            };
            let Poll::Ready(frame) = Pin::new(coming).poll_frame(cx) else {
                ready!(self.poll_flush(cx))?;
                return Poll::Pending;
            };
            match frame.transpose().map(|frame| frame.map(Frame::into_data)) {
                Ok(Some(Ok(data))) => self.data(data),
                Ok(Some(Err(last))) => self.end(last.trailers_ref()),
                Ok(None) => self.end(None),
                Err(error) => self.break_off(error.into()),
            }
        }
    }

    fn data(&mut self, data: Bytes) {
        let mut tail: &[u8] = b"";
        match &mut self.framing {
            // An empty chunk would be the last one.
            _ if data.is_empty() => return,
            Framing::Length(left) => match left.checked_sub(data.len() as u64) {
                Some(rest) => *left = rest,
                None => return self.break_off("the body is longer than its head says".into()),
            },
            Framing::Chunks => {
                let _ = write!(self.small, "{:X}\r\n", data.len());
                tail = b"\r\n";
            }
            Framing::UntilClose => {}
        }
        if data.len() <= SMALL {
            self.put(&data);
            self.put(tail);
        } else {
            (self.large, self.tail) = (data, tail);
        }
    }

    fn end(&mut self, trailers: Option<&HeaderMap>) {
        match self.framing {
            Framing::Length(_) => self.break_off("the body is shorter than its head says".into()),
            Framing::Chunks => {
                self.put(b"0\r\n");
                for (name, value) in trailers.into_iter().flatten() {
                    if self.trailers.contains(name) {
                        self.line(name.as_str().as_bytes(), value.as_bytes());
                    }
                }
                self.put(b"\r\n");
            }
            Framing::UntilClose => {}
        }
        self.framing = Framing::Length(0);
    }

    /// A client gets what came before: one that hears nothing may think that nothing was done. A server doesn't, since it might
    /// execute half a request.
    fn break_off(&mut self, error: BoxError) {
        if self.is_request {
            self.small.truncate(self.sent);
        }
        (self.framing, self.broken) = (Framing::Length(0), Some(error));
    }

    /// Sends all that it was given.
    pub fn poll_flush(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), Unsent>> {
        self.poll_write(cx).map_err(|_| Unsent::Connection)
    }

    fn poll_write(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        while self.sent < self.small.len() || !self.large.is_empty() || !self.tail.is_empty() {
            let mut small = &self.small[self.sent..];
            let len = if self.large.is_empty() && self.tail.is_empty() {
                let len = ready!(Pin::new(&mut self.stream).poll_write(cx, small))?;
                small.advance(len);
                len
            } else {
                let mut all = Buf::chain(&mut small, &mut self.large).chain(&mut self.tail);
                ready!(pin!(self.stream.write_buf(&mut all)).poll(cx))?
            };
            if len == 0 {
                return Poll::Ready(Err(io::ErrorKind::WriteZero.into()));
            }
            self.sent = self.small.len() - small.len();
        }
        self.small.clear();
        self.small.shrink_to(4 * SMALL);
        (self.sent, self.large) = (0, Bytes::new());
        Pin::new(&mut self.stream).poll_flush(cx)
    }

    /// Says that nothing more comes.
    pub async fn close(&mut self) {
        let _ = self.stream.shutdown().await;
    }

    /// Ends the connection so that the other side knows its message to be cut off.
    pub fn cut(&self) {
        if !self.resets {
            self.stream.cut();
        }
    }
}

/// What a head has by itself.
#[derive(Default)]
struct Seen {
    close: bool,
    date: bool,
}

/// What a body knows counts more than what its head says.
fn length(body: &impl Body, headers: &HeaderMap) -> Option<u64> {
    if body.is_end_stream() {
        return Some(0);
    }
    body.size_hint().exact().or_else(|| said_length(headers))
}

fn said_length(headers: &HeaderMap) -> Option<u64> {
    number(headers.get(CONTENT_LENGTH)?.as_bytes(), 10)
}
