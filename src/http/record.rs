//! How a response is kept: its status is the record's, and its headers and body are the data.
//!
//! | bytes | what |
//! |-|-|
//! | 1 | the format: 1; 0 if the response was too large to keep or broke off, and nothing follows; 2 if it is sealed for another reader |
//! | 2 | how many headers there are |
//! | 2, n, 4, n | each: the name's length, the name, the value's length, the value |
//! | the rest | the body |
//!
//! Lengths are little-endian. Headers stand in their order, repeated ones too, and values are any bytes. Trailers stand
//! among them, with [`TRAILER`] before their names.

use http::{HeaderMap, HeaderName, HeaderValue, StatusCode};

use super::head::HeaderField;
use super::problem::Problem;
use crate::idempotency::internal::SEALED;

const FORMAT: u8 = 1;
const WITHOUT_BODY: u8 = 0;

/// What is kept of a response that was too large, or broke off.
pub(crate) const NOT_KEPT: &[u8] = &[WITHOUT_BODY];

pub(crate) const TRAILER: &str = "onceflight-trailer-";

/// What marks a response that was given before.
pub(super) const REPLAYED: &str = "Idempotent-Replayed";

/// The first field of a copy. Earlier releases replace it when they replay.
pub(super) const COPY: HeaderField<'static> = (REPLAYED.as_bytes(), b"copy");

/// The data of a record.
pub(crate) fn write<'f>(fields: impl IntoIterator<Item = HeaderField<'f>>, body: &[u8]) -> Vec<u8> {
    let mut data = Vec::with_capacity(256 + body.len());
    data.extend_from_slice(&[FORMAT, 0, 0]);
    let mut count: u16 = 0;
    for (name, value) in fields {
        let lengths = (u16::try_from(name.len()), u32::try_from(value.len()), count.checked_add(1));
        // `http` has shorter and fewer ones only.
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

/// What is in a record.
pub(crate) struct Stored<'a> {
    pub status: StatusCode,
    pub fields: Vec<HeaderField<'a>>,
    pub body: &'a [u8],
}

impl Stored<'_> {
    /// Whether it was stored only for earlier releases: see `idempotency/claim/copy.rs`.
    pub fn is_copy(&self) -> bool {
        self.fields.first() == Some(&COPY)
    }
}

pub(crate) fn read(status: i32, data: &[u8]) -> Result<Stored<'_>, Problem> {
    let status = u16::try_from(status).ok().and_then(|code| StatusCode::from_u16(code).ok());
    let status = status.ok_or(Problem::RecordCorrupt)?;
    let (fields, body) = match data {
        NOT_KEPT => return Err(Problem::ResponseNotKept(status)),
        [FORMAT, rest @ ..] => parse(rest).ok_or(Problem::RecordCorrupt)?,
        _ if data.starts_with(SEALED) => return Err(Problem::CarriedOut),
        _ => return Err(Problem::RecordCorrupt),
    };
    Ok(Stored { status, fields, body })
}

fn parse(mut rest: &[u8]) -> Option<(Vec<HeaderField<'_>>, &[u8])> {
    let count = u16::from_le_bytes(take_array(&mut rest)?);
    let mut fields = Vec::new();
    for _ in 0..count {
        let name_len = u16::from_le_bytes(take_array(&mut rest)?);
        let name = take(&mut rest, name_len.into())?;
        let value_len = u32::from_le_bytes(take_array(&mut rest)?);
        fields.push((name, take(&mut rest, value_len as usize)?));
    }
    fields.iter().copied().all(is_field).then_some((fields, rest))
}

/// Whether HTTP allows such a header.
pub(super) fn is_field((name, value): HeaderField<'_>) -> bool {
    let is_token = |byte: &u8| byte.is_ascii_alphanumeric() || b"!#$%&'*+-.^_`|~".contains(byte);
    let is_text = |&byte: &u8| byte == b'\t' || !byte.is_ascii_control();
    (1..1 << 16).contains(&name.len()) && name.iter().all(is_token) && value.iter().all(is_text)
}

/// The headers of a text in which they stand as HTTP/1.1 sends them. An error is a line that is no header.
pub(crate) fn lines(text: &[u8]) -> Result<Vec<HeaderField<'_>>, &[u8]> {
    let lines = text.split(|&byte| byte == b'\n').map(|it| it.strip_suffix(b"\r").unwrap_or(it));
    lines
        .filter(|line| !line.is_empty())
        .map(|line| {
            let parts = memchr::memchr(b':', line)
                .map(|colon| (&line[..colon], line[colon + 1..].trim_ascii()));
            parts.filter(|&field| is_field(field)).ok_or(line)
        })
        .collect()
}

pub(crate) fn fields(headers: &HeaderMap) -> Vec<HeaderField<'_>> {
    headers.iter().map(|(name, value)| (name.as_str().as_bytes(), value.as_bytes())).collect()
}

/// Leaves out what the crate `http` has no room for.
pub(super) fn headers<'f>(fields: impl Iterator<Item = HeaderField<'f>>) -> HeaderMap {
    let mut headers = HeaderMap::new();
    for (name, value) in fields {
        if let (Ok(name), Ok(value)) =
            (HeaderName::from_bytes(name), HeaderValue::from_bytes(value))
        {
            let _ = headers.try_append(name, value);
        }
    }
    headers
}

fn take<'a>(rest: &mut &'a [u8], len: usize) -> Option<&'a [u8]> {
    let (head, tail) = rest.split_at_checked(len)?;
    *rest = tail;
    Some(head)
}

fn take_array<const N: usize>(rest: &mut &[u8]) -> Option<[u8; N]> {
    take(rest, N)?.try_into().ok()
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

    #[test]
    fn comes_back_as_it_was() {
        assert_eq!(is_as_written(207, &write(FIELDS, BODY)), Ok(true));
        assert!(
            read(200, &write([], b"")).is_ok_and(|it| it.fields.is_empty() && it.body.is_empty())
        );
    }

    #[test]
    fn too_large_is_told_with_its_status() {
        assert_eq!(
            is_as_written(202, NOT_KEPT),
            Err(Problem::ResponseNotKept(StatusCode::ACCEPTED))
        );
    }

    /// Cut off within its headers it is corrupt; one changed byte gives another response or none.
    #[test]
    fn corrupt_ones_are_told() {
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

    /// Else a replay would lose a header that the first response had.
    #[test]
    fn a_header_is_what_the_crate_http_takes_for_one() {
        for byte in 0..=u8::MAX {
            assert_eq!(is_field((&[byte], b"")), HeaderName::from_bytes(&[byte]).is_ok(), "{byte}");
            assert_eq!(
                is_field((b"a", &[byte])),
                HeaderValue::from_bytes(&[byte]).is_ok(),
                "{byte}"
            );
        }
    }
}
