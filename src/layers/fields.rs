//! Helpers for headers whose values are comma-separated lists.

use ::http::header::{CONTENT_LENGTH, TRAILER};
use ::http::{HeaderMap, HeaderName, HeaderValue};

/// Declares the trailers in the `Trailer` header, and removes `Content-Length`. Over HTTP/1.1,
/// hyper sends only declared trailers, and only after a chunked body.
pub(super) fn declare_trailers(headers: &mut HeaderMap, trailers: Option<&HeaderMap>) {
    let Some(trailers) = trailers else { return };
    let names: Vec<_> = trailers.keys().map(HeaderName::as_str).collect();
    if let Ok(names) = HeaderValue::try_from(names.join(", ")) {
        headers.insert(TRAILER, names);
    }
    headers.remove(CONTENT_LENGTH);
}

/// Returns the members of a list header from all its lines. Commas within quotes don't separate
/// members.
pub fn list(headers: &HeaderMap, name: &HeaderName) -> Vec<String> {
    let mut members = Vec::new();
    for line in headers.get_all(name) {
        let line = String::from_utf8_lossy(line.as_bytes());
        let mut quoted = false;
        let parts = line.split(|character| {
            quoted ^= character == '"';
            character == ',' && !quoted
        });
        members.extend(parts.map(str::trim).filter(|it| !it.is_empty()).map(str::to_owned));
    }
    members
}
