//! Writes messages to a connection. Small writes are batched, but never delayed to wait for more
//! data.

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
use onceflight::header_fields::list;
use tokio::io::{AsyncWrite, AsyncWriteExt};

use super::header_case::HeaderCase;
use super::parse::{RequestInfo, has_no_body};
use super::syntax::{Framing, number};
use crate::net::{BoxError, Stream};

/// Data up to this size is copied into the write buffer.
const MAX_COPIED_LEN: usize = 4 << 10;

/// These fields are forbidden as trailers, because they would change the meaning of the head.
const FORBIDDEN_TRAILERS: [HeaderName; 12] = [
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
    /// Pending output is sent in this order: `small[sent..]`, `large`, `tail`.
    small: Vec<u8>,
    sent: usize,
    large: Bytes,
    tail: &'static [u8],
    /// The first byte of the next response has already been queued.
    has_sent_first_byte: bool,
    /// The framing of the remaining body.
    framing: Framing,
    /// The connection must close with a reset, because a FIN would look like the end of the body.
    closes_with_reset: bool,
    /// The trailers that the head has announced.
    trailers: Vec<HeaderName>,
    is_request: bool,
    /// The error that the body failed with.
    body_error: Option<BoxError>,
}

/// The reason why a message was not sent completely.
pub enum SendError {
    Body(BoxError),
    /// Writing to the connection failed.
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
            has_sent_first_byte: false,
            framing: Framing::Length(0),
            closes_with_reset: false,
            trailers: Vec::new(),
            is_request: false,
            body_error: None,
        }
    }

    /// Appends raw bytes to the write buffer.
    pub fn put(&mut self, bytes: &[u8]) {
        self.small.extend_from_slice(bytes);
    }

    /// Queues the `H` of `HTTP/` before the response is known. Writing this byte reveals whether an
    /// HTTP/1.0 client has disconnected.
    pub fn send_first_byte(&mut self) {
        self.put(b"H");
        self.has_sent_first_byte = true;
    }

    /// Queues a request head.
    pub fn request(&mut self, head: &request::Parts, body: Option<&impl Body>) {
        self.is_request = true;
        let target = head.uri.path_and_query().map_or("/", PathAndQuery::as_str);
        for part in [head.method.as_str(), " ", target, " HTTP/1.1\r\n"] {
            self.put(part.as_bytes());
        }
        let len = body.map_or(Some(0), |body| length(body, &head.headers));
        self.framing = len.map_or(Framing::Chunks, Framing::Length);
        let is_declared = len != Some(0) || head.headers.contains_key(CONTENT_LENGTH);
        self.headers(&head.headers, &head.extensions, is_declared.then_some(self.framing), true);
        self.put(b"\r\n");
    }

    /// Queues a response head. Returns whether another request may follow on the connection.
    pub fn response(
        &mut self,
        head: &response::Parts,
        body: &impl Body,
        info: RequestInfo,
    ) -> bool {
        let is_http10 = info.version == Version::HTTP_10;
        let version = if is_http10 { b"HTTP/1.0 " } else { b"HTTP/1.1 " };
        let skip = usize::from(mem::take(&mut self.has_sent_first_byte));
        self.put(&version[skip..]);
        let canonical = head.status.canonical_reason().unwrap_or_default().as_bytes();
        let reason = head.extensions.get().map_or(canonical, ReasonPhrase::as_bytes);
        for part in [head.status.as_str().as_bytes(), b" ", reason, b"\r\n"] {
            self.put(part);
        }
        let declared = if has_no_body(head.status) {
            None
        } else if info.is_head {
            let len = declared_length(&head.headers);
            len.or(body.size_hint().exact().filter(|len| *len > 0)).map(Framing::Length)
        } else {
            let unknown = if is_http10 { Framing::UntilClose } else { Framing::Chunks };
            Some(length(body, &head.headers).map_or(unknown, Framing::Length))
        };
        self.framing = declared.filter(|_| !info.is_head).unwrap_or(Framing::Length(0));
        let present = self.headers(&head.headers, &head.extensions, declared, info.takes_trailers);
        let ends_by_close = self.framing == Framing::UntilClose;
        // The socket option that causes a reset is set before the body is sent, because the process
        // might exit in the middle of the body.
        self.closes_with_reset = ends_by_close && self.stream.set_reset(true);
        let is_reusable = info.is_reusable && !present.close && !ends_by_close;
        match (is_reusable, is_http10) {
            _ if present.close || head.status == StatusCode::SWITCHING_PROTOCOLS => {}
            (true, true) => self.put(b"connection: keep-alive\r\n"),
            (false, false) => self.put(b"connection: close\r\n"),
            _ => {}
        }
        if !present.date {
            self.line(b"date", httpdate::fmt_http_date(SystemTime::now()).as_bytes());
        }
        self.put(b"\r\n");
        is_reusable
    }

    /// Writes the headers, replacing their framing with `framing`.
    fn headers(
        &mut self,
        headers: &HeaderMap,
        extensions: &Extensions,
        mut framing: Option<Framing>,
        has_trailers: bool,
    ) -> PresentHeaders {
        let header_case = extensions.get::<HeaderCase>();
        let mut present = PresentHeaders::default();
        self.trailers.clear();
        for (name, value) in headers {
            match *name {
                CONTENT_LENGTH | TRANSFER_ENCODING => {
                    self.framing_line(framing.take(), header_case);
                    continue;
                }
                CONNECTION => present.close |= list::contains(value.as_bytes(), "close"),
                DATE => present.date = true,
                TRAILER if has_trailers => {
                    let names = list::members(value.as_bytes()).flat_map(HeaderName::from_bytes);
                    self.trailers.extend(names.filter(|name| !FORBIDDEN_TRAILERS.contains(name)));
                }
                _ => {}
            }
            self.line(Self::original_name(header_case, name), value.as_bytes());
        }
        self.framing_line(framing, header_case);
        present
    }

    fn original_name<'s>(header_case: Option<&'s HeaderCase>, name: &'s HeaderName) -> &'s [u8] {
        header_case.and_then(|it| it.find(name)).unwrap_or(name.as_str().as_bytes())
    }

    fn framing_line(&mut self, framing: Option<Framing>, header_case: Option<&HeaderCase>) {
        match framing {
            Some(Framing::Length(len)) => {
                self.put(Self::original_name(header_case, &CONTENT_LENGTH));
                let _ = write!(self.small, ": {len}\r\n");
            }
            Some(Framing::Chunks) => {
                self.line(Self::original_name(header_case, &TRANSFER_ENCODING), b"chunked");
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

    /// Sends the head, and streams the body. The body is dropped as soon as it is exhausted.
    pub fn poll_message<B>(
        &mut self,
        cx: &mut Context<'_>,
        body: &mut Option<B>,
    ) -> Poll<Result<(), SendError>>
    where
        B: Body<Data = Bytes, Error: Into<BoxError>> + Unpin,
    {
        loop {
            body.take_if(|_| self.framing == Framing::Length(0));
            let has_capacity =
                self.large.is_empty() && self.tail.is_empty() && self.small.len() < MAX_COPIED_LEN;
            let Some(source) = body.as_mut().filter(|_| has_capacity) else {
                ready!(self.poll_flush(cx))?;
                if body.is_none() {
                    if self.body_error.is_none() && mem::take(&mut self.closes_with_reset) {
                        self.stream.set_reset(false);
                    }
                    return Poll::Ready(
                        self.body_error.take().map(SendError::Body).map_or(Ok(()), Err),
                    );
                }
                continue;
            };
            let Poll::Ready(frame) = Pin::new(source).poll_frame(cx) else {
                ready!(self.poll_flush(cx))?;
                return Poll::Pending;
            };
            match frame.transpose().map(|frame| frame.map(Frame::into_data)) {
                Ok(Some(Ok(data))) => self.data(data),
                Ok(Some(Err(last))) => self.end(last.trailers_ref()),
                Ok(None) => self.end(None),
                Err(error) => self.abort(error.into()),
            }
        }
    }

    fn data(&mut self, data: Bytes) {
        let mut tail: &[u8] = b"";
        match &mut self.framing {
            // An empty chunk would terminate the body.
            _ if data.is_empty() => return,
            Framing::Length(left) => match left.checked_sub(data.len() as u64) {
                Some(rest) => *left = rest,
                None => return self.abort("the body is longer than its Content-Length".into()),
            },
            Framing::Chunks => {
                let _ = write!(self.small, "{:X}\r\n", data.len());
                tail = b"\r\n";
            }
            Framing::UntilClose => {}
        }
        if data.len() <= MAX_COPIED_LEN {
            self.put(&data);
            self.put(tail);
        } else {
            (self.large, self.tail) = (data, tail);
        }
    }

    fn end(&mut self, trailers: Option<&HeaderMap>) {
        match self.framing {
            Framing::Length(_) => self.abort("the body is shorter than its Content-Length".into()),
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

    /// Aborts the body. The buffered part of a response is still sent, because a client that gets
    /// no response might assume that nothing was executed. The buffered part of a request is
    /// discarded, because the server might execute a partial request.
    fn abort(&mut self, error: BoxError) {
        if self.is_request {
            self.small.truncate(self.sent);
        }
        (self.framing, self.body_error) = (Framing::Length(0), Some(error));
    }

    /// Sends all queued bytes.
    pub fn poll_flush(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), SendError>> {
        self.poll_write(cx).map_err(|_| SendError::Connection)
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
        self.small.shrink_to(4 * MAX_COPIED_LEN);
        (self.sent, self.large) = (0, Bytes::new());
        Pin::new(&mut self.stream).poll_flush(cx)
    }

    /// Shuts down the write side.
    pub async fn close(&mut self) {
        let _ = self.stream.shutdown().await;
    }

    /// Closes the connection abruptly, so that the peer can tell that the message is truncated.
    pub fn abort_connection(&self) {
        if !self.closes_with_reset {
            self.stream.abort();
        }
    }
}

/// The headers that a head already has.
#[derive(Default)]
struct PresentHeaders {
    close: bool,
    date: bool,
}

/// Returns the body's length. The body's own size hint overrides `Content-Length`.
fn length(body: &impl Body, headers: &HeaderMap) -> Option<u64> {
    if body.is_end_stream() {
        return Some(0);
    }
    body.size_hint().exact().or_else(|| declared_length(headers))
}

fn declared_length(headers: &HeaderMap) -> Option<u64> {
    number(headers.get(CONTENT_LENGTH)?.as_bytes(), 10)
}
