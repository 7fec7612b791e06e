//! Splits multipart bodies into their parts. Clients generate a new boundary for each transmission,
//! so the bytes of a repeated upload differ.

/// Returns the preamble, each part with its headers, and the epilogue. Returns `None` unless the
/// body is a complete multipart body.
pub fn parts<'b>(content_type: &[u8], body: &'b [u8]) -> Option<Vec<&'b [u8]>> {
    let boundary = boundary(str::from_utf8(content_type).ok()?)?;
    let delimiter = [b"--", boundary.as_bytes()].concat();
    let mut parts = Vec::new();
    // The first delimiter needs no preceding line break.
    let at_start = body.strip_prefix(&*delimiter).filter(|after| ends_delimiter(after));
    let mut found = at_start.map(|after| (&body[..0], after)).or_else(|| split(body, &delimiter));
    while let Some((part, after)) = found {
        parts.push(part);
        if let Some(epilogue) = after.strip_prefix(b"--") {
            parts.push(epilogue);
            return Some(parts);
        }
        found = split(line_end(after)?, &delimiter);
    }
    None
}

/// Splits `bytes` around the next delimiter and its preceding line break.
fn split<'b>(bytes: &'b [u8], delimiter: &[u8]) -> Option<(&'b [u8], &'b [u8])> {
    memchr::memchr_iter(b'\r', bytes).find_map(|at| {
        let after = bytes[at + 1..].strip_prefix(b"\n")?.strip_prefix(delimiter)?;
        ends_delimiter(after).then(|| (&bytes[..at], after))
    })
}

/// Returns whether the bytes after a match confirm that it is a delimiter. The match may instead be
/// the prefix of a longer boundary.
fn ends_delimiter(after: &[u8]) -> bool {
    after.starts_with(b"--") || line_end(after).is_some()
}

/// Skips optional whitespace and the line break after a delimiter.
fn line_end(bytes: &[u8]) -> Option<&[u8]> {
    let blanks = bytes.iter().take_while(|byte| matches!(byte, b' ' | b'\t')).count();
    bytes[blanks..].strip_prefix(b"\r\n")
}

/// Returns the boundary in a `Content-Type`. A boundary never contains a semicolon.
fn boundary(content_type: &str) -> Option<&str> {
    let mut fields = content_type.split(';').map(str::trim);
    let kind = fields.next()?.get(..10)?;
    let named =
        |field: &&str| field.get(..9).is_some_and(|name| name.eq_ignore_ascii_case("boundary="));
    let boundary = fields.find(named)?[9..].trim_matches('"');
    (kind.eq_ignore_ascii_case("multipart/") && !boundary.is_empty()).then_some(boundary)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn of(kind: &str, body: &str) -> Option<Vec<String>> {
        let parts = parts(kind.as_bytes(), body.as_bytes())?;
        Some(parts.into_iter().map(|part| String::from_utf8(part.into()).unwrap()).collect())
    }

    #[test]
    fn body_is_split_at_its_boundary() {
        let kind = "multipart/form-data; boundary=b";
        for (body, parts) in [
            ("--b\r\nx: 1\r\n\r\none\r\n--b--\r\n", Some(vec!["", "x: 1\r\n\r\none", "\r\n"])),
            ("--b\r\n1\r\n--b \t\r\n2\r\n--b--", Some(vec!["", "1", "2", ""])),
            ("before\r\n--b\r\n1\r\n--b--", Some(vec!["before", "1", ""])),
            ("--b\r\n1\r\n--bc\r\n2\r\r\n--b--", Some(vec!["", "1\r\n--bc\r\n2\r", ""])),
            ("--b\r\n\r\n--b--", Some(vec!["", "", ""])),
            ("--bc\r\n--b\r\n1\r\n--b--", Some(vec!["--bc", "1", ""])),
            ("--b\r\n1\r\n--b", None),
            ("--b\r\n1", None),
            ("--b", None),
            ("", None),
            ("{}", None),
        ] {
            let parts = parts.map(|parts| parts.into_iter().map(String::from).collect());
            assert_eq!(of(kind, body), parts, "{body:?}");
        }
    }

    #[test]
    fn boundary_is_parsed_from_the_content_type() {
        for (kind, found) in [
            ("multipart/form-data; boundary=b", Some("b")),
            ("Multipart/Mixed;charset=a; BOUNDARY=\"a b\"", Some("a b")),
            ("multipart/form-data", None),
            ("multipart/form-data; boundary=", None),
            ("text/plain; boundary=b", None),
            ("a", None),
        ] {
            assert_eq!(boundary(kind), found, "{kind}");
        }
    }
}
