//! Checks that dropping the malformed headers of a response is safe.
//!
//! A malformed header, such as one with a control character, is normally dropped. Dropping a
//! framing header would turn the rest of the body into the next response, and dropping a caching
//! header could share a private response. If a `Set-Cookie` header is dropped, the response still
//! goes to the client that requested it, but is not shared with other clients.

use http::HeaderName;

use super::syntax::is_text;

const ESSENTIAL: [&str; 4] = ["cache-control", "content-length", "transfer-encoding", "vary"];

/// Returns whether the head has a malformed `Set-Cookie` header.
///
/// # Errors
/// Fails if a framing or caching header is malformed.
pub fn loses_cookie(head: &[u8]) -> Result<bool, String> {
    let mut is_essential = false;
    let mut is_cookie = false;
    let mut loses_cookie = false;
    for (number, line) in head.split(|byte| *byte == b'\n').skip(1).enumerate() {
        let line = line.strip_suffix(b"\r").unwrap_or(line);
        let is_continuation = number > 0 && matches!(line, [b' ' | b'\t', ..]);
        if !is_continuation {
            is_essential = ESSENTIAL.iter().any(|name| resembles(line, name));
            is_cookie = resembles(line, "set-cookie");
        }
        if is_text(line) && (is_continuation || has_name(line)) {
            continue;
        }
        if is_essential {
            return Err(format!("invalid header: {}", line.escape_ascii()));
        }
        loses_cookie |= is_cookie;
    }
    Ok(loses_cookie)
}

/// Returns whether a line starts with `name`, ignoring characters that a name cannot contain.
fn resembles(line: &[u8], name: &str) -> bool {
    let mut letters = line.iter().filter(|byte| byte.is_ascii_alphanumeric() || **byte == b'-');
    name.bytes().all(|byte| letters.next().is_some_and(|it| it.eq_ignore_ascii_case(&byte)))
}

fn has_name(line: &[u8]) -> bool {
    let colon = line.iter().position(|byte| *byte == b':');
    colon.is_some_and(|end| HeaderName::from_bytes(line[..end].trim_ascii_end()).is_ok())
}
