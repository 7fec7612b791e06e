//! The stored format of a response. The response's status is stored as the record's status. Its
//! headers and body are the record's data.
//!
//! | bytes | content |
//! |-|-|
//! | 1 | the format: normally 1. It is 0, and nothing follows, if the response was too large or truncated. It is 2 if the response is sealed (see `reader.rs`) |
//! | 2 | the number of headers |
//! | 2, n, 4, n | for each header: the name's length, the name, the value's length, the value |
//! | the rest | the body |
//!
//! Numbers are little-endian. Headers keep their order and repetitions, and values are arbitrary
//! bytes. Trailers are stored as headers with the prefix [`TRAILER`]. The last header may be
//! a credentials mark (see `credentials.rs`).

use http::StatusCode;

use super::headers::{HeaderField, KEEP, find, is_field, valid_status};
use super::problem::Problem;
use super::reader::{SEALED, WITHHELD};
use crate::response::Response;

const FORMAT: u8 = 1;
const WITHOUT_BODY: u8 = 0;

/// The data for a response that was too large or truncated.
pub(crate) const NOT_KEPT: &[u8] = &[WITHOUT_BODY];

/// The prefix of a stored trailer's name.
pub(crate) const TRAILER: &str = "onceflight-trailer-";

/// If a response sets cookies, this field identifies the client that they were meant for: see
/// `request/cookies.rs`.
pub(super) const CLIENT_HEADER: &str = "onceflight-client";

/// Encodes headers and a body as a record's data.
pub(crate) fn write<'f>(fields: impl IntoIterator<Item = HeaderField<'f>>, body: &[u8]) -> Vec<u8> {
    let mut data = Vec::with_capacity(256 + body.len());
    data.extend_from_slice(&[FORMAT, 0, 0]);
    let mut count: u16 = 0;
    for (name, value) in fields {
        let lengths = (u16::try_from(name.len()), u32::try_from(value.len()), count.checked_add(1));
        // A header that exceeds the format's limits is skipped. That never happens to a header from
        // the `http` crate, whose limits are lower.
        let (Ok(name_len), Ok(value_len), Some(next)) = lengths else { continue };
        count = next;
        data.extend_from_slice(&name_len.to_le_bytes());
        data.extend_from_slice(name);
        data.extend_from_slice(&value_len.to_le_bytes());
        data.extend_from_slice(value);
    }
    data[1..3].copy_from_slice(&count.to_le_bytes());
    data.extend_from_slice(body);
    data
}

/// A decoded record.
pub(crate) struct Stored<'a> {
    pub status: StatusCode,
    pub fields: Vec<HeaderField<'a>>,
    pub body: &'a [u8],
}

impl Stored<'_> {
    /// Returns whether the record stands for an unknown outcome. Only such a record contains the
    /// header `Onceflight-Keep`.
    pub fn is_undecided(&self) -> bool {
        find(&self.fields, KEEP).is_some()
    }
}

pub(crate) fn read(status: i32, data: &[u8]) -> Result<Stored<'_>, Problem> {
    let status = valid_status(status).ok_or(Problem::RecordCorrupt)?;
    let (fields, body) = match data {
        NOT_KEPT => return Err(Problem::ResponseNotKept(status)),
        [FORMAT, rest @ ..] => parse(rest).ok_or(Problem::RecordCorrupt)?,
        _ if data.starts_with(SEALED) || data.starts_with(WITHHELD) => {
            return Err(Problem::CarriedOut);
        }
        _ => return Err(Problem::RecordCorrupt),
    };
    Ok(Stored { status, fields, body })
}

fn parse(mut rest: &[u8]) -> Option<(Vec<HeaderField<'_>>, &[u8])> {
    let count = u16::from_le_bytes(rest.split_off(..2)?.try_into().ok()?);
    let mut fields = Vec::new();
    for _ in 0..count {
        let name_len = u16::from_le_bytes(rest.split_off(..2)?.try_into().ok()?);
        let name = rest.split_off(..usize::from(name_len))?;
        let value_len = u32::from_le_bytes(rest.split_off(..4)?.try_into().ok()?);
        fields.push((name, rest.split_off(..value_len as usize)?));
    }
    fields.iter().copied().all(is_field).then_some((fields, rest))
}

/// Returns whether a stored response stands for an unknown outcome.
pub(crate) fn is_undecided(response: &Response) -> bool {
    read(response.status(), response.data()).is_ok_and(|stored| stored.is_undecided())
}

#[cfg(test)]
mod tests {
    use super::*;

    const FIELDS: [HeaderField<'_>; 4] = [
        (b"set-cookie", b"a=1"),
        (b"X-Empty", b""),
        (b"set-cookie", b"b=2"),
        (b"x-bytes", b"\xff\xfe\t~"),
    ];
    const BODY: &[u8] = b"\0\xff\r\n";

    fn is_as_written(status: i32, data: &[u8]) -> Result<bool, Problem> {
        read(status, data).map(|it| it.status == 207 && it.fields == FIELDS && it.body == BODY)
    }

    /// Truncation within the headers is detected, and any changed byte gives an error or a
    /// different response.
    #[test]
    fn corruption_is_detected() {
        let data = write(FIELDS, BODY);
        for len in 0..data.len() - BODY.len() {
            assert_eq!(is_as_written(207, &data[..len]), Err(Problem::RecordCorrupt), "{len}");
        }
        let mut changed = data.clone();
        for at in 0..data.len() {
            for byte in 0..=u8::MAX {
                changed[at] = byte;
                let is_same = is_as_written(207, &changed) == Ok(true);
                assert_eq!(is_same, byte == data[at], "byte {at} = {byte}");
            }
            changed[at] = data[at];
        }
        for status in [-1, 0, 99, 1000, i32::MAX] {
            assert_eq!(is_as_written(status, &data), Err(Problem::RecordCorrupt));
        }
    }
}
