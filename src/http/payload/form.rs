//! Parses `application/x-www-form-urlencoded` and `multipart/form-data` forms.

use std::borrow::Cow;

use percent_encoding::percent_decode_str;

use super::fields::{FormField, MAX_FIELDS};
use super::ignored_fields::IgnoredFields;

/// Parses a URL-encoded form. Returns `None` if it has invalid characters or too many fields.
pub(super) fn encoded<'b>(
    body: &'b [u8],
    ignored: &IgnoredFields<'_>,
) -> Option<Vec<FormField<'b>>> {
    // `curl -d` and some libraries label anything as a form, but `+` and `%41` must not be decoded
    // in JSON, XML or text. A body therefore isn't parsed if it has characters that a form would
    // escape. The check doesn't short-circuit, because scanning every byte is faster.
    #[allow(clippy::needless_bitwise_bool, reason = "the loop is vectorised without branches")]
    let is_form_byte = |&byte: &u8| {
        let others = br#""<>\^`{|};"#;
        others.iter().fold((b'!'..=b'~').contains(&byte), |is, &other| is & (byte != other))
    };
    if !body.iter().fold(true, |all, byte| all & is_form_byte(byte)) || !body.contains(&b'=') {
        return None;
    }
    let mut fields = Vec::new();
    for field in str::from_utf8(body).ok()?.split('&').filter(|field| !field.is_empty()) {
        let (name, content) = field.split_once('=').unwrap_or((field, ""));
        let field = FormField {
            name: decoded(name),
            headers: None,
            content: normalize_newlines(decoded(content)),
            is_file: false,
        };
        if !ignored.field(&field.name) {
            fields.push(field);
        }
        if fields.len() > MAX_FIELDS {
            return None;
        }
    }
    Some(fields)
}

fn decoded(text: &str) -> Cow<'_, [u8]> {
    if text.contains('+') {
        return percent_decode_str(&text.replace('+', " ")).collect();
    }
    percent_decode_str(text).into()
}

/// Converts CRLF to LF, because browsers send the former and scripts the latter.
fn normalize_newlines(text: Cow<'_, [u8]>) -> Cow<'_, [u8]> {
    if !text.contains(&b'\r') {
        return text;
    }
    let mut normalized = Vec::with_capacity(text.len());
    for (at, &byte) in text.iter().enumerate() {
        if byte != b'\r' || text.get(at + 1) != Some(&b'\n') {
            normalized.push(byte);
        }
    }
    normalized.into()
}

/// Parses multipart parts as fields. Returns `None` if a part isn't a form field, or if there are
/// too many parts.
pub(super) fn parts<'b>(
    parts: &[&'b [u8]],
    ignored: &IgnoredFields<'_>,
) -> Option<Vec<FormField<'b>>> {
    if parts.len() > MAX_FIELDS {
        return None;
    }
    let fields = parts.iter().map(|part| field(part));
    let is_included = |field: &FormField<'_>| field.is_file || !ignored.field(&field.name);
    fields.filter(|field| field.as_ref().is_none_or(is_included)).collect()
}

fn field(part: &[u8]) -> Option<FormField<'_>> {
    let end = part.windows(4).position(|four| four == b"\r\n\r\n")?;
    let mut headers =
        part[..end].split(|&byte| byte == b'\n').map(header).collect::<Option<Vec<_>>>()?;
    headers.sort_unstable();
    let disposition = headers.iter().find(|(name, _)| name == b"content-disposition")?.1;
    let is_file = ["filename", "filename*"].iter().any(|it| parameter(disposition, it).is_some());
    let content = Cow::Borrowed(&part[end + 4..]);
    let mut header_lines = Vec::with_capacity(end);
    for (name, value) in &headers {
        for fragment in [name, &b":"[..], value, b"\n"] {
            header_lines.extend_from_slice(fragment);
        }
    }
    Some(FormField {
        name: Cow::Borrowed(parameter(disposition, "name")?),
        // A file, or a part with headers besides `Content-Disposition`, isn't text that a user has
        // typed, so its line endings are preserved.
        content: if is_file || headers.len() > 1 { content } else { normalize_newlines(content) },
        headers: Some(header_lines),
        is_file,
    })
}

/// Splits a header line into its lower-case name and its value.
fn header(line: &[u8]) -> Option<(Vec<u8>, &[u8])> {
    let colon = line.iter().position(|&byte| byte == b':')?;
    Some((line[..colon].to_ascii_lowercase(), line[colon + 1..].trim_ascii()))
}

/// Returns a parameter of a header value without its quotes. Escapes aren't decoded.
pub(super) fn parameter<'v>(value: &'v [u8], wanted: &str) -> Option<&'v [u8]> {
    let mut is_quoted = false;
    let mut is_escaped = false;
    let fields = value.split(|&byte| {
        let is_end = byte == b';' && !is_quoted;
        is_quoted ^= byte == b'"' && !is_escaped;
        is_escaped = byte == b'\\' && !is_escaped;
        is_end
    });
    fields.skip(1).find_map(|field| {
        let equals = field.iter().position(|&byte| byte == b'=')?;
        let name = field[..equals].trim_ascii();
        let value = field[equals + 1..].trim_ascii();
        let bare = value.strip_prefix(b"\"").and_then(|value| value.strip_suffix(b"\""));
        name.eq_ignore_ascii_case(wanted.as_bytes()).then(|| bare.unwrap_or(value))
    })
}

#[cfg(test)]
mod tests {
    /// Stored fingerprints depend on these bytes.
    #[test]
    fn invalid_escapes_stay_as_written() {
        assert_eq!(*super::decoded("a+%2B%2b%ff"), *b"a ++\xff");
        assert_eq!(*super::decoded("%%41%zz%4+%+1%"), *b"%A%zz%4 % 1%");
        assert_eq!(*super::decoded("%2541"), *b"%41");
    }
}
