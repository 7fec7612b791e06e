//! Declares the trailers of a response.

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
