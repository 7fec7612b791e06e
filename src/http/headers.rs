//! The names of the HTTP headers that this library defines, and helpers for parsing headers and
//! statuses.

use http::{HeaderMap, HeaderName, HeaderValue, StatusCode};

use crate::header_fields::essence;

/// The header that says whether a request was executed, which decides how its key is settled. An
/// application sets it to inform this library, and this library sets it to inform an `onceflight`
/// proxy in front of the server. No other client receives the header.
pub(crate) const KEEP: &str = "onceflight-keep";

/// The value of [`KEEP`] that means: the response isn't stored, and the request may be repeated.
pub(crate) const NO: HeaderValue = HeaderValue::from_static("no");

/// The header that the `onceflight` proxy adds when it forwards a request with a key.
pub(crate) const ATTEMPT: &str = "onceflight-attempt";

/// The header that marks a response as a replay.
pub(super) const REPLAYED: &str = "Idempotent-Replayed";

/// A header's name and value.
pub(crate) type HeaderField<'f> = (&'f [u8], &'f [u8]);

/// Returns the value of the first field with this name.
pub(super) fn find<'f>(fields: &[HeaderField<'f>], name: &str) -> Option<&'f [u8]> {
    let field = fields.iter().find(|(found, _)| found.eq_ignore_ascii_case(name.as_bytes()));
    field.map(|&(_, value)| value)
}

/// Returns whether a field is valid in HTTP.
pub(super) fn is_field((name, value): HeaderField<'_>) -> bool {
    let is_token = |byte: &u8| byte.is_ascii_alphanumeric() || b"!#$%&'*+-.^_`|~".contains(byte);
    let is_text = |&byte: &u8| byte == b'\t' || !byte.is_ascii_control();
    (1..1 << 16).contains(&name.len()) && name.iter().all(is_token) && value.iter().all(is_text)
}

/// Parses header lines in HTTP/1.1 format. The error is the first invalid line.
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

/// Builds a header map, skipping fields that the `http` crate rejects.
pub(super) fn to_map<'f>(fields: impl Iterator<Item = HeaderField<'f>>) -> HeaderMap {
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

/// Returns whether a `Content-Type` is one of `types`, ignoring its parameters.
pub(crate) fn is_type(content_type: &[u8], types: &[&str]) -> bool {
    types.iter().any(|kind| essence(content_type).eq_ignore_ascii_case(kind.as_bytes()))
}

/// Returns whether a `Content-Type` belongs to gRPC.
pub(super) fn is_grpc(content_type: &[u8]) -> bool {
    content_type.starts_with(b"application/grpc")
}

/// Returns whether a header is a CORS header.
pub(crate) fn is_cors_header(name: &[u8]) -> bool {
    name.get(..15).is_some_and(|start| start.eq_ignore_ascii_case(b"access-control-"))
}

/// Converts a status code. Returns `None` unless it has three digits.
pub(crate) fn valid_status(code: i32) -> Option<StatusCode> {
    StatusCode::from_u16(code.try_into().ok()?).ok()
}

/// Converts a status code that is known to be valid.
pub(super) const fn status(code: u16) -> StatusCode {
    match StatusCode::from_u16(code) {
        Ok(status) => status,
        Err(_) => panic!("a status has three digits"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// If `is_field` were stricter than the `http` crate, a valid response couldn't be replayed.
    #[test]
    fn field_validation_matches_the_http_crate() {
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
