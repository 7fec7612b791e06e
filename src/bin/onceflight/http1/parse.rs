//! A head from its bytes, and where its body ends (RFC 9112, 6.3).
//!
//! A request that could be read in two ways is refused. Of a response, all is read that can be read in one way, as nginx does: its
//! request was executed.

use std::fmt;
use std::mem::MaybeUninit;

use bytes::{Buf, Bytes};
use http::header::{CACHE_CONTROL, CONNECTION, CONTENT_LENGTH, EXPECT, TE, TRANSFER_ENCODING};
use http::{
    HeaderMap, HeaderName, HeaderValue, Method, Request, Response, StatusCode, Uri, Version,
    request, response,
};
use httparse::{Header, ParserConfig, Status};
use hyper::ext::ReasonPhrase;

use super::spelling::Spelling;
use super::syntax::{Framing, has, members, number};
use super::unreadable::loses_cookie;

const MOST_OF_REQUEST: usize = 100;

/// As many headers as nginx takes from a server, and more.
const MOST_OF_RESPONSE: usize = 512;

/// Room for the headers that the proxy adds: to any message, and to a request that may have a key.
const ADDED: usize = 3;
const ADDED_TO_ORDER: usize = 7;

/// Why bytes are no head.
#[derive(Debug, PartialEq, Eq)]
pub enum Unreadable {
    TooLong,
    Invalid(String),
}

/// How a client wants its request to be read and answered.
#[derive(Clone, Copy, Debug)]
#[allow(clippy::struct_excessive_bools, reason = "they are independent of each other")]
pub struct RequestTerms {
    pub version: Version,
    pub framing: Framing,
    /// Another request may follow on the connection.
    pub keeps: bool,
    pub is_head: bool,
    /// It sends the body when it has got a 100 (Continue).
    pub asks_first: bool,
    pub takes_trailers: bool,
}

pub struct ResponseHead {
    pub parts: response::Parts,
    pub framing: Framing,
    /// Another request may follow on the connection.
    pub keeps: bool,
    /// The server has said so in words.
    pub says_keep_alive: bool,
}

/// Takes a head from the beginning of `read`. `None`: more has to come.
pub fn request(read: &mut Bytes) -> Result<Option<(request::Parts, RequestTerms)>, Unreadable> {
    let mut room = [MaybeUninit::uninit(); MOST_OF_REQUEST];
    let mut head = httparse::Request::new(&mut []);
    let Status::Complete(len) = head.parse_with_uninit_headers(read, &mut room)? else {
        return Ok(None);
    };
    let (mut parts, ()) = Request::new(()).into_parts();
    parts.method = Method::try_from(head.method.unwrap_or_default()).map_err(invalid)?;
    parts.uri = target(read.slice_ref(head.path.unwrap_or_default().as_bytes()))?;
    parts.version = version(head.version);
    let added = if parts.method.is_safe() { ADDED } else { ADDED_TO_ORDER };
    parts.headers = HeaderMap::with_capacity(head.headers.len() + added);
    let declared = Declared::read(read, head.headers, &mut parts.headers)?;
    if let Some(spelling) = Spelling::of(head.headers) {
        parts.extensions.insert(spelling);
    }
    if declared.is_list {
        return Err(invalid(BAD_LENGTH));
    }
    if declared.codings > 1 {
        return Err(invalid("there is more than one Transfer-Encoding"));
    }
    let terms = RequestTerms {
        version: parts.version,
        framing: declared.framing(parts.version)?.unwrap_or(Framing::Length(0)),
        keeps: declared.keeps(parts.version),
        is_head: parts.method == Method::HEAD,
        asks_first: declared.asks_first,
        takes_trailers: declared.takes_trailers,
    };
    declared.settle_length(&mut parts.headers);
    read.advance(len);
    Ok(Some((parts, terms)))
}

/// The same for a response. `is_to_head`: its request was a HEAD.
pub fn response(read: &mut Bytes, is_to_head: bool) -> Result<Option<ResponseHead>, Unreadable> {
    let mut config = ParserConfig::default();
    config
        .allow_obsolete_multiline_headers_in_responses(true)
        .allow_spaces_after_header_name_in_responses(true);
    let mut room = [MaybeUninit::uninit(); MOST_OF_RESPONSE];
    let mut other = [MaybeUninit::uninit(); MOST_OF_RESPONSE];
    let mut head = httparse::Response::new(&mut []);
    let mut parsed = config.parse_response_with_uninit_headers(&mut head, read, &mut room);
    let leaves_out = parsed.is_err();
    if leaves_out {
        config.ignore_invalid_headers_in_responses(true);
        parsed = config.parse_response_with_uninit_headers(&mut head, read, &mut other);
    }
    let Status::Complete(len) = parsed? else { return Ok(None) };
    let (mut parts, ()) = Response::new(()).into_parts();
    parts.status = StatusCode::from_u16(head.code.unwrap_or_default()).map_err(invalid)?;
    parts.version = version(head.version);
    parts.headers = HeaderMap::with_capacity(head.headers.len() + ADDED);
    let declared = Declared::read(read, head.headers, &mut parts.headers)?;
    if leaves_out && loses_cookie(&read[..len]).map_err(Unreadable::Invalid)? {
        // It was made for one client, and nothing else says so now.
        parts.headers.append(CACHE_CONTROL, HeaderValue::from_static("private"));
    }
    if let Some(spelling) = Spelling::of(head.headers) {
        parts.extensions.insert(spelling);
    }
    if head.reason != parts.status.canonical_reason()
        && let Some(Ok(reason)) = head.reason.map(|it| ReasonPhrase::try_from(it.as_bytes()))
    {
        parts.extensions.insert(reason);
    }
    let framing = if is_to_head || has_no_body(parts.status) {
        Framing::Length(0)
    } else {
        declared.framing(parts.version)?.unwrap_or(Framing::UntilClose)
    };
    // A server that announces a body with a 204 may send it, and that would be taken for the next response.
    let may_go_on = parts.status == StatusCode::NO_CONTENT
        && !matches!(declared.framing(parts.version), Ok(None | Some(Framing::Length(0))));
    let keeps = declared.keeps(parts.version) && framing != Framing::UntilClose && !may_go_on;
    declared.settle_length(&mut parts.headers);
    read.advance(len);
    Ok(Some(ResponseHead { parts, framing, keeps, says_keep_alive: declared.keep_alive }))
}

/// Whatever its headers say.
pub fn has_no_body(status: StatusCode) -> bool {
    status.is_informational() || matches!(status, StatusCode::NO_CONTENT | StatusCode::NOT_MODIFIED)
}

fn version(minor: Option<u8>) -> Version {
    if minor == Some(1) { Version::HTTP_11 } else { Version::HTTP_10 }
}

/// Programs write quotes as they are, and `Uri` takes none. So `"` becomes `%22`, which is the same.
fn target(mut written: Bytes) -> Result<Uri, Unreadable> {
    if written.contains(&b'"') {
        written = written.split(|byte| *byte == b'"').collect::<Vec<_>>().join(&b"%22"[..]).into();
    }
    Uri::from_maybe_shared(written)
        .map_err(|_| invalid("invalid URL: write < as %3C, and > as %3E"))
}

const BAD_LENGTH: &str = "the Content-Length isn't one number";

/// What a head says about its body and its connection.
#[derive(Default)]
#[allow(clippy::struct_excessive_bools, reason = "they are independent of each other")]
struct Declared {
    /// The first of `Content-Length`, how many there are, and whether one is no number or another one.
    length: Option<u64>,
    lengths: usize,
    is_length_wrong: bool,
    /// Several stand in one line.
    is_list: bool,
    /// Lines of `Transfer-Encoding`, and whether one isn't `chunked`. Gateways that copy headers say `chunked` twice.
    codings: usize,
    has_other_coding: bool,
    close: bool,
    keep_alive: bool,
    asks_first: bool,
    takes_trailers: bool,
}

impl Declared {
    /// Puts the lines into a map, except those that have said all here.
    fn read(read: &Bytes, lines: &[Header<'_>], into: &mut HeaderMap) -> Result<Self, Unreadable> {
        let mut declared = Self::default();
        for line in lines {
            let name = HeaderName::from_bytes(line.name.as_bytes()).map_err(invalid)?;
            let value = match HeaderValue::from_maybe_shared(read.slice_ref(line.value)) {
                Ok(value) => value,
                Err(_) => unfold(line.value)?,
            };
            if declared.note(&name, value.as_bytes()) {
                into.try_append(name, value).map_err(|_| Unreadable::TooLong)?;
            }
        }
        Ok(declared)
    }

    /// Whether the line says more than is noted here.
    fn note(&mut self, name: &HeaderName, value: &[u8]) -> bool {
        match *name {
            CONTENT_LENGTH => {
                for (at, length) in members(value).map(|it| number(it, 10)).enumerate() {
                    self.length = self.length.or(length);
                    self.lengths += 1;
                    self.is_length_wrong |= length.is_none() || length != self.length;
                    self.is_list |= at > 0;
                }
            }
            TRANSFER_ENCODING => {
                self.codings += 1;
                self.has_other_coding |= !value.eq_ignore_ascii_case(b"chunked");
                return false;
            }
            CONNECTION => {
                let (close, keep_alive) = (has(value, "close"), has(value, "keep-alive"));
                self.close |= close;
                self.keep_alive |= keep_alive;
                return !(close || keep_alive) || value.contains(&b',');
            }
            EXPECT => self.asks_first = value.eq_ignore_ascii_case(b"100-continue"),
            TE => self.takes_trailers |= has(value, "trailers"),
            _ => {}
        }
        true
    }

    /// Chunks count more than a length. Any other coding would have to be undone here. `None`: the head names neither.
    fn framing(&self, version: Version) -> Result<Option<Framing>, Unreadable> {
        match self.codings {
            0 if self.is_length_wrong => Err(invalid(BAD_LENGTH)),
            0 => Ok(self.length.map(Framing::Length)),
            _ if version == Version::HTTP_10 => Err(invalid("HTTP/1.0 has no Transfer-Encoding")),
            _ if self.has_other_coding => Err(invalid("the Transfer-Encoding isn't chunked")),
            _ => Ok(Some(Framing::Chunks)),
        }
    }

    /// With chunks and a length, a proxy in between may have gone by the length. So nothing that follows counts as a message.
    fn keeps(&self, version: Version) -> bool {
        let is_ambiguous = self.codings > 0 && self.codings + self.lengths > 1;
        !self.close && !is_ambiguous && (version == Version::HTTP_11 || self.keep_alive)
    }

    /// One length is left, if it counts.
    fn settle_length(&self, headers: &mut HeaderMap) {
        if self.lengths > 0 && (self.codings > 0 || self.is_length_wrong) {
            headers.remove(CONTENT_LENGTH);
        } else if let (2.., Some(length)) = (self.lengths, self.length) {
            headers.insert(CONTENT_LENGTH, length.into());
        }
    }
}

/// A value that goes on in further lines, as one line.
fn unfold(value: &[u8]) -> Result<HeaderValue, Unreadable> {
    let lines: Vec<_> = value.split(|byte| *byte == b'\n').map(<[u8]>::trim_ascii).collect();
    HeaderValue::from_bytes(&lines.join(&b' ')).map_err(invalid)
}

#[allow(clippy::needless_pass_by_value, reason = "for `map_err`")]
fn invalid(why: impl ToString) -> Unreadable {
    Unreadable::Invalid(why.to_string())
}

impl From<httparse::Error> for Unreadable {
    fn from(error: httparse::Error) -> Self {
        match error {
            httparse::Error::TooManyHeaders => Self::TooLong,
            error => invalid(error),
        }
    }
}

impl fmt::Display for Unreadable {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::TooLong => f.write_str("the head is too long"),
            Self::Invalid(why) => f.write_str(why),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn answer(headers: &str) -> Result<ResponseHead, Unreadable> {
        let mut read = Bytes::from(format!("HTTP/1.1 200 OK\r\n{headers}\r\nbody"));
        let head = response(&mut read, false)?.unwrap();
        assert_eq!(read, "body");
        Ok(head)
    }

    #[test]
    fn a_header_that_a_response_needs_cant_vanish() {
        for (reads, head) in [
            (true, "Content-Length: 5\r\nX-Note: a\x02b\r\n"),
            (true, "Content-Length : 5\r\nCache-Control\t: private\n"),
            (true, "X-Note: a\r\n Content-Length \x02\r\n"),
            (true, "Cache-Control: max-age=1,\r\n\tprivate\r\n"),
            (true, "Set-Cookie: session=a\x02b\r\n"),
            (false, "Content-Length: 5\x02\r\n"),
            (false, "Content-Length 5\r\n"),
            (false, " Content-Length: 5\r\n"),
            (false, "\tTransfer-Encoding: chunked\r\n"),
            (false, "X-Note: a\r\ntransfer-encoding\x0b: chunked\r\n"),
            (false, "Cache-Control: max-age=1,\r\n private\x02\r\n"),
        ] {
            let answer = answer(head);
            assert_eq!(answer.is_ok(), reads, "{head:?}");
            if let Ok(ResponseHead { parts, .. }) = answer {
                let said = parts.headers.get(CACHE_CONTROL);
                let is_private = said.is_some_and(|it| has(it.as_bytes(), "private"));
                assert_eq!(is_private, head.contains("private") || head.contains("Cookie"));
            }
        }
    }

    #[test]
    fn a_connection_goes_on_only_if_the_end_of_its_response_is_certain() {
        for (head, framing, keeps, length) in [
            ("content-length: 4\r\n", Framing::Length(4), true, Some("4")),
            ("content-length: 4, 4\r\ncontent-length: 4\r\n", Framing::Length(4), true, Some("4")),
            ("content-length: 4\r\nconnection: a, Close\r\n", Framing::Length(4), false, Some("4")),
            ("transfer-encoding: Chunked\r\n", Framing::Chunks, true, None),
            ("content-length: 4\r\ntransfer-encoding: chunked\r\n", Framing::Chunks, false, None),
            (&"transfer-encoding: chunked\r\n".repeat(2), Framing::Chunks, false, None),
            ("connection: keep-alive\r\n", Framing::UntilClose, false, None),
        ] {
            let answer = answer(head).unwrap();
            let said = answer.parts.headers.get(CONTENT_LENGTH).map(|it| it.to_str().unwrap());
            assert_eq!((answer.framing, answer.keeps, said), (framing, keeps, length), "{head:?}");
        }
    }

    #[test]
    fn a_204_that_announces_a_body_is_the_last_response() {
        for (head, keeps) in [
            ("", true),
            ("content-length: 0\r\n", true),
            ("content-length: 2\r\n", false),
            ("transfer-encoding: chunked\r\n", false),
        ] {
            let mut read = Bytes::from(format!("HTTP/1.1 204 No Content\r\n{head}\r\n"));
            let answer = response(&mut read, false).unwrap().unwrap();
            assert_eq!((answer.framing, answer.keeps), (Framing::Length(0), keeps), "{head:?}");
        }
    }
}
