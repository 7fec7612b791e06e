//! Request keys. A key is the concatenation of a request's length-prefixed fields and is compared
//! byte for byte.

use std::borrow::Cow;
use std::sync::LazyLock;

use super::policy::{self, IDEMPOTENCY_KEY};
use ureq::Agent;
use ureq::http::header::CONTENT_TYPE;
use ureq::http::request::Parts;
use ureq::http::{HeaderName, Method};

/// Builds a key from the method, URL, headers and body, and from `config_hash`, which covers the
/// headers that ureq adds. If ureq stores cookies, the key also includes `agent`, a pair of the
/// agent's ID and the number of responses that have set cookies in that agent. `caller` is ignored
/// for requests with an `Idempotency-Key`.
pub(super) fn request_key(
    parts: &Parts,
    body: &[u8],
    config_hash: u64,
    agent: (u64, u64),
    caller: Option<&[u8]>,
    ignored: impl Fn(&HeaderName) -> bool,
) -> Vec<u8> {
    let caller = caller.filter(|_| !parts.headers.contains_key(IDEMPOTENCY_KEY));
    let is_significant = |name: &HeaderName| !ignored(name) && !policy::is_trace(name);
    // Multipart boundaries are random, so they are removed from the key.
    let boundary = parts
        .headers
        .get(CONTENT_TYPE)
        .and_then(|content_type| boundary_of(content_type.as_bytes()));
    let mut key = vec![b'r'];
    field(&mut key, &config_hash.to_le_bytes());
    field(&mut key, caller.unwrap_or_default());
    if agents_store_cookies() {
        field(&mut key, &agent.0.to_le_bytes());
        field(&mut key, &agent.1.to_le_bytes());
    }
    field(&mut key, parts.method.as_str().as_bytes());
    field(&mut key, parts.uri.to_string().as_bytes());
    // Header order is insignificant, except among values of the same name, which the stable sort
    // preserves.
    let mut headers: Vec<_> =
        parts.headers.iter().filter(|(name, _)| is_significant(name)).collect();
    headers.sort_by_key(|(name, _)| name.as_str());
    for (name, value) in headers {
        field(&mut key, name.as_str().as_bytes());
        field(&mut key, &remove_all(value.as_bytes(), boundary));
    }
    field(&mut key, &remove_all(body, boundary));
    key
}

fn boundary_of(content_type: &[u8]) -> Option<&[u8]> {
    let content_type = str::from_utf8(content_type)
        .ok()
        .filter(|content_type| content_type.starts_with("multipart/"))?;
    let (_, boundary) = content_type.split_once("boundary=")?;
    let boundary = boundary.split(';').next()?.trim().trim_matches('"').as_bytes();
    (!boundary.is_empty()).then_some(boundary)
}

fn remove_all<'b>(bytes: &'b [u8], part: Option<&[u8]>) -> Cow<'b, [u8]> {
    let Some(part) = part else { return bytes.into() };
    let mut result = Vec::new();
    let mut rest = bytes;
    while let Some(at) = rest.windows(part.len()).position(|it| it == part) {
        result.extend_from_slice(&rest[..at]);
        rest = &rest[at + part.len()..];
    }
    result.extend_from_slice(rest);
    result.into()
}

/// Returns `true` if ureq was built with its `cookies` feature. Only then does `Agent` have an
/// inherent `cookie_jar_lock`, which takes precedence over the fallback trait method below.
pub(super) fn agents_store_cookies() -> bool {
    static STORES_COOKIES: LazyLock<bool> = LazyLock::new(|| {
        #[allow(unused_imports)]
        use WithoutCookies as _;
        size_of_val(&Agent::new_with_defaults().cookie_jar_lock()) > 0
    });
    *STORES_COOKIES
}

#[allow(dead_code, reason = "unused where agents have the method")]
trait WithoutCookies {
    fn cookie_jar_lock(&self) {}
}

impl WithoutCookies for Agent {}

/// Builds the key for a user-supplied value. A prefix distinguishes the result from the keys that
/// `request_key` builds.
pub(super) fn custom_key(key: &[u8]) -> Vec<u8> {
    [b"c", key].concat()
}

/// Builds the key under which one caller's identical requests share a private response.
pub(super) fn private_key(request_key: &[u8], caller: Option<&[u8]>) -> Vec<u8> {
    let mut key = vec![b'p', u8::from(caller.is_some())];
    field(&mut key, caller.unwrap_or_default());
    key.extend_from_slice(request_key);
    key
}

/// Returns `true` if an empty request with this method is sent without a body, rather than with a
/// body of length 0.
pub(super) fn has_no_body(method: &Method) -> bool {
    !matches!(*method, Method::POST | Method::PUT | Method::PATCH)
}

fn field(key: &mut Vec<u8>, bytes: &[u8]) {
    key.extend_from_slice(&(bytes.len() as u64).to_le_bytes());
    key.extend_from_slice(bytes);
}
