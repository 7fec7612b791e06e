//! Parses the values of HTTP header fields, for the servers, the ureq middleware and the proxy.
//!
//! The parsers work on bytes, and accept any input. They know the syntax of a field, and leave its
//! consequences to their callers. `python/onceflight/_common/header_fields.py` and `cookies.py`
//! beside it are their counterparts in Python.
//!
//! This module is public only for the `onceflight` binary. It may change in any release.

mod cache_control;
pub mod cookie;
mod cookie_date;
pub mod list;
pub mod weighted;

use http::{HeaderMap, HeaderName, HeaderValue};

pub use cache_control::{CacheControl, delta_seconds};

/// Returns the value of each line of a header.
pub fn lines<'h>(
    headers: &'h HeaderMap,
    name: &HeaderName,
) -> impl Iterator<Item = &'h [u8]> + use<'h> {
    headers.get_all(name).into_iter().map(HeaderValue::as_bytes)
}

/// Returns a value, such as a media type, without its parameters.
pub fn essence(value: &[u8]) -> &[u8] {
    split_once(value, b';').0.trim_ascii()
}

/// Returns the text before the first `separator`, and the text after it if there is one.
pub(crate) fn split_once(text: &[u8], separator: u8) -> (&[u8], Option<&[u8]>) {
    match text.iter().position(|&byte| byte == separator) {
        Some(at) => (&text[..at], Some(&text[at + 1..])),
        None => (text, None),
    }
}
