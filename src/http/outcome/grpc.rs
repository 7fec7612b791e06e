//! gRPC and gRPC-Web. A call that failed is answered 200 too, and has a status of its own: in the head if there is no message, or
//! else in the trailers. gRPC-Web sends these as the last frame of its body.

use std::borrow::Cow;

use http::{HeaderMap, StatusCode};

use super::{AppResponse, Content};
use crate::http::headers::{find, lines, status};
use crate::http::rules::Keep;

const STATUS: &str = "grpc-status";

/// The HTTP status that says the same, as far as the head tells it.
#[cfg_attr(not(feature = "tower"), allow(dead_code))]
pub(crate) fn status_of_head(code: StatusCode, headers: &HeaderMap) -> StatusCode {
    let told = headers.get(STATUS).filter(|_| code == StatusCode::OK);
    told.map_or(code, |told| to_http(told.as_bytes()))
}

/// The HTTP status that says the same of a call's effects. `None`: the answer has no status of gRPC.
pub(super) fn status_of(answer: &AppResponse<'_>) -> Option<StatusCode> {
    if let Some(told) = answer.header(STATUS) {
        return Some(to_http(told));
    }
    let Content::Whole { body, trailers } = answer.content else { return None };
    let (same, has_messages) = match find(trailers, STATUS) {
        Some(told) => (to_http(told), !body.is_empty()),
        None => in_body(answer.content_type(), body)?,
    };
    // A call that has sent messages has done a part of its work, whatever it ends with.
    let is_partly_done = has_messages && Keep::usual(same) == Keep::NothingHappened;
    Some(if is_partly_done { status(500) } else { same })
}

fn to_http(told: &[u8]) -> StatusCode {
    status(match told {
        b"0" => 200,
        b"3" | b"9" | b"11" => 400,
        b"4" => 504,
        b"5" => 404,
        b"6" => 409,
        b"7" => 403,
        // An aborted call had no effect, and is meant to be repeated.
        b"8" | b"10" => 429,
        b"12" => 501,
        b"14" => 503,
        b"16" => 401,
        // A cancelled call may have had an effect. What gRPC doesn't define is an unknown error, as 2 is.
        _ => 500,
    })
}

/// The status in a body of gRPC-Web, and whether messages stand before it.
fn in_body(content_type: &[u8], body: &[u8]) -> Option<(StatusCode, bool)> {
    /// In a frame's first byte. Four bytes of length follow.
    const TRAILERS: u8 = 0x80;
    let is_text = content_type.strip_prefix(b"application/grpc-web")?.starts_with(b"-text");
    let body = if is_text { Cow::Owned(from_base64(body)?) } else { Cow::Borrowed(body) };
    let mut rest = &body[..];
    loop {
        let has_messages = rest.len() < body.len();
        let (&[flags, length @ ..], behind) = rest.split_first_chunk::<5>()?;
        let (frame, behind) = behind.split_at_checked(u32::from_be_bytes(length) as usize)?;
        if flags & TRAILERS != 0 {
            return Some((to_http(find(&lines(frame).ok()?, STATUS)?), has_messages));
        }
        rest = behind;
    }
}

/// Servers encode each frame by itself, so padding may stand anywhere. Libraries refuse that.
fn from_base64(text: &[u8]) -> Option<Vec<u8>> {
    const DIGITS: &[u8] = b"ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789+/";
    let mut bytes = Vec::with_capacity(text.len() / 4 * 3);
    for group in text.trim_ascii().chunks(4) {
        let (mut bits, mut count) = (0, 0);
        for &digit in group.iter().take_while(|&&digit| digit != b'=') {
            bits |= u32::try_from(memchr::memchr(digit, DIGITS)?).ok()? << (18 - 6 * count);
            count += 1;
        }
        bytes.extend_from_slice(bits.to_be_bytes().get(1..count)?);
    }
    Some(bytes)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Whatever a server sends, reading it ends, and doesn't panic.
    #[test]
    fn a_body_that_is_cut_off_has_no_status() {
        let binary = b"\0\0\0\0\x03tea\x80\0\0\0\x10grpc-status: 5\r\n";
        let text = b"AAAAAAN0ZWE=gAAAABBncnBjLXN0YXR1czogNQ0K";
        let bodies: [(&[u8], &[u8]); 2] =
            [(b"application/grpc-web", binary), (b"application/grpc-web-text+proto", text)];
        for (kind, body) in bodies {
            assert_eq!(in_body(kind, body), Some((status(404), true)));
            for len in 0..body.len() {
                assert_eq!(in_body(kind, &body[..len]), None, "{len}");
            }
        }
        assert_eq!(in_body(b"application/grpc-web-text", b"====\xff"), None);
    }
}
