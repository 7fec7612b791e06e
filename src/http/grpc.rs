//! gRPC and gRPC-Web. A call that failed is answered 200 too, and has a status of its own: in the head if there is no message, or
//! else in the trailers. gRPC-Web sends these as the last frame of its body.
//!
//! Its clients read no problem documents, so they are refused by such a status:
//!
//! | problem | status | so that |
//! |-|-|-|
//! | nothing was executed, and the request must be corrected | `INVALID_ARGUMENT` | nobody sends it again as it is |
//! | the key was used, or its outcome isn't known | `FAILED_PRECONDITION` | somebody looks what has happened |
//! | an earlier call is in progress | `ABORTED` | it is sent again, with its key |
//! | the store is away, or there is too much to do | `UNAVAILABLE` | clients send it again by themselves |

use std::borrow::Cow;

use http::{HeaderMap, StatusCode};
use percent_encoding::{AsciiSet, CONTROLS, utf8_percent_encode};

use super::answer::{AppAnswer, Content};
use super::head::{find, status};
use super::policy::Keep;
use super::problem::Problem;
use super::record;

const STATUS: &str = "grpc-status";

/// The status that a response is judged by before its body has come.
#[cfg_attr(not(feature = "tower"), allow(dead_code))]
pub(crate) fn judged(code: StatusCode, headers: &HeaderMap) -> StatusCode {
    headers
        .get(STATUS)
        .filter(|_| code == StatusCode::OK)
        .map_or(code, |told| same(told.as_bytes()))
}

/// The HTTP status that says the same of a call's effects. `None`: the answer has no status of gRPC.
pub(super) fn status_of(answer: &AppAnswer<'_>) -> Option<StatusCode> {
    if let Some(told) = answer.header(STATUS) {
        return Some(same(told));
    }
    let Content::Whole { body, trailers } = answer.content else { return None };
    let (same, has_messages) = match find(trailers, STATUS) {
        Some(told) => (same(told), !body.is_empty()),
        None => in_body(answer.content_type(), body)?,
    };
    // A call that has sent messages has done a part of its work, whatever it ends with.
    let is_partly_done = has_messages && Keep::usual(same) == Keep::NothingHappened;
    Some(if is_partly_done { status(500) } else { same })
}

fn same(told: &[u8]) -> StatusCode {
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
            return Some((same(find(&record::lines(frame).ok()?, STATUS)?), has_messages));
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

/// The status and the message by which a call is refused.
pub(super) fn refusal(problem: &Problem) -> (u16, String) {
    const ESCAPED: &AsciiSet = &CONTROLS.add(b'%');
    let status = match problem {
        Problem::KeyMissing
        | Problem::KeyInvalid(_)
        | Problem::RequestTooLarge { .. }
        | Problem::RequestIncomplete
        | Problem::LengthRequired => 3,
        Problem::KeyReused
        | Problem::OutcomeUnknown
        | Problem::ResponseNotKept(_)
        | Problem::CarriedOut => 9,
        Problem::InProgress => 10,
        Problem::Unavailable
        | Problem::Overloaded
        | Problem::CommitFailed
        | Problem::NothingHappened => 14,
        Problem::RecordCorrupt => 15,
        Problem::NoResponse(_) => 2,
    };
    (status, utf8_percent_encode(&problem.detail(), ESCAPED).to_string())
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
