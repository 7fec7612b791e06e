//! Comma-separated lists (RFC 9110, 5.6.1).

use std::iter;

use http::{HeaderMap, HeaderName};

/// Returns the members of a list header, from all its lines.
pub fn of<'h>(
    headers: &'h HeaderMap,
    name: &HeaderName,
) -> impl Iterator<Item = &'h [u8]> + use<'h> {
    super::lines(headers, name).flat_map(members)
}

/// Returns whether a list header has the member `token`, in any case.
pub fn has(headers: &HeaderMap, name: &HeaderName, token: &str) -> bool {
    super::lines(headers, name).any(|line| contains(line, token))
}

/// Returns whether one line has the member `token`, in any case.
pub fn contains(line: &[u8], token: &str) -> bool {
    members(line).any(|member| member.eq_ignore_ascii_case(token.as_bytes()))
}

/// Returns the members of one line, trimmed and without the empty ones.
///
/// A comma within a quoted string separates nothing. A quote that is never closed is an ordinary
/// character, so that it cannot hide a later member such as `private`.
pub fn members(line: &[u8]) -> impl Iterator<Item = &[u8]> {
    let mut start = 0;
    // The search for a closing quote fails at most once, which keeps the time linear.
    let mut has_unclosed_quote = false;
    let parts = iter::from_fn(move || {
        let rest = line.get(start..)?;
        let mut len = 0;
        while let Some(&byte) = rest.get(len) {
            match byte {
                b',' => break,
                b'"' if !has_unclosed_quote => match quoted_string_len(&rest[len..]) {
                    Some(quoted_len) => len += quoted_len,
                    None => has_unclosed_quote = true,
                },
                _ => len += 1,
            }
        }
        start += len + 1;
        Some(rest[..len].trim_ascii())
    });
    parts.filter(|member| !member.is_empty())
}

/// Returns the length of the quoted string with which `text` starts, including both quotes.
fn quoted_string_len(text: &[u8]) -> Option<usize> {
    let mut len = 1;
    loop {
        match text.get(len)? {
            b'"' => return Some(len + 1),
            b'\\' => len += 2,
            _ => len += 1,
        }
    }
}

/// Splits a line at every comma, and trims the parts, which may be empty.
///
/// This is for headers that are not lists, but whose lines an intermediary may have joined, such as
/// `Content-Length`, `X-API-Key` and `X-Forwarded-Host`. Stored digests depend on the parts.
pub fn joined_values(line: &[u8]) -> impl Iterator<Item = &[u8]> {
    line.split(|&byte| byte == b',').map(<[u8]>::trim_ascii)
}

/// Returns the first of the [`joined_values`]. In a forwarding header, that value describes the
/// client's request, because each proxy appends its own.
pub fn first_value(line: &[u8]) -> &[u8] {
    joined_values(line).next().unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_closed_quoted_string_protects_commas() {
        for (line, expected) in [
            ("", &[][..]),
            (" a ,,\tb, ", &["a", "b"]),
            (r#"a="1, 2", b"#, &[r#"a="1, 2""#, "b"]),
            (r#"a="1\", 2", b"#, &[r#"a="1\", 2""#, "b"]),
            (r#"a="1\\", b"#, &[r#"a="1\\""#, "b"]),
            (r#"a="1, b"#, &[r#"a="1"#, "b"]),
            (r#"a="1\"#, &[r#"a="1\"#]),
        ] {
            let members: Vec<_> = members(line.as_bytes()).flat_map(str::from_utf8).collect();
            assert_eq!(members, expected, "{line}");
        }
    }

    #[test]
    fn joined_values_ignore_quotes_and_may_be_empty() {
        let values: Vec<_> = joined_values(br#""a, b",, c"#).flat_map(str::from_utf8).collect();
        assert_eq!(values, ["\"a", "b\"", "", "c"]);
        assert_eq!(first_value(b", a"), b"");
    }
}
