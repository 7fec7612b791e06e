//! When two requests are the same: every field, with its length before it, compared as bytes.

use std::borrow::Cow;
use std::sync::LazyLock;

use super::policy::{self, HEADER};
use ureq::Agent;
use ureq::http::header::CONTENT_TYPE;
use ureq::http::request::Parts;
use ureq::http::{HeaderName, Method};

/// The key of a request: method, URL, headers, body, and what ureq adds to them (`own`). And the agent and how often its cookies
/// have changed, if it may add any. Of an operation with a name, the `caller` doesn't count.
pub(super) fn of(
    parts: &Parts,
    body: &[u8],
    own: u64,
    agent: (u64, u64),
    caller: Option<&[u8]>,
    ignored: impl Fn(&HeaderName) -> bool,
) -> Vec<u8> {
    let caller = caller.filter(|_| !parts.headers.contains_key(HEADER));
    let counts = |name: &HeaderName| !ignored(name) && !policy::is_trace(name);
    // Each form has one of its own, drawn at random.
    let boundary = parts.headers.get(CONTENT_TYPE).and_then(|kind| boundary_of(kind.as_bytes()));
    let mut key = vec![b'r'];
    field(&mut key, &own.to_le_bytes());
    field(&mut key, caller.unwrap_or_default());
    if agents_keep_cookies() {
        field(&mut key, &agent.0.to_le_bytes());
        field(&mut key, &agent.1.to_le_bytes());
    }
    field(&mut key, parts.method.as_str().as_bytes());
    field(&mut key, parts.uri.to_string().as_bytes());
    // By name, since a request is the same in whatever order it names its headers. The sort is stable:
    // values of one name keep theirs.
    let mut headers: Vec<_> = parts.headers.iter().filter(|(name, _)| counts(name)).collect();
    headers.sort_by_key(|(name, _)| name.as_str());
    for (name, value) in headers {
        field(&mut key, name.as_str().as_bytes());
        field(&mut key, &without(value.as_bytes(), boundary));
    }
    field(&mut key, &without(body, boundary));
    key
}

fn boundary_of(kind: &[u8]) -> Option<&[u8]> {
    let kind = str::from_utf8(kind).ok().filter(|kind| kind.starts_with("multipart/"))?;
    let (_, boundary) = kind.split_once("boundary=")?;
    let boundary = boundary.split(';').next()?.trim().trim_matches('"').as_bytes();
    (!boundary.is_empty()).then_some(boundary)
}

fn without<'b>(bytes: &'b [u8], part: Option<&[u8]>) -> Cow<'b, [u8]> {
    let Some(part) = part else { return bytes.into() };
    let (mut kept, mut left) = (Vec::new(), bytes);
    while let Some(at) = left.windows(part.len()).position(|it| it == part) {
        kept.extend_from_slice(&left[..at]);
        left = &left[at + part.len()..];
    }
    kept.extend_from_slice(left);
    kept.into()
}

/// Whether ureq was built with its feature `cookies`. Only then has an agent this method of its own, which comes before
/// a trait's.
pub(super) fn agents_keep_cookies() -> bool {
    static KEEP: LazyLock<bool> = LazyLock::new(|| {
        #[allow(unused_imports)]
        use WithoutCookies as _;
        size_of_val(&Agent::new_with_defaults().cookie_jar_lock()) > 0
    });
    *KEEP
}

#[allow(dead_code, reason = "unused where agents have the method")]
trait WithoutCookies {
    fn cookie_jar_lock(&self) {}
}

impl WithoutCookies for Agent {}

/// A key of the caller's own: never that of a request.
pub(super) fn chosen(key: &[u8]) -> Vec<u8> {
    [b"c", key].concat()
}

/// What is sent without a body, not with an empty one.
pub(super) fn has_no_body(method: &Method) -> bool {
    !matches!(*method, Method::POST | Method::PUT | Method::PATCH)
}

fn field(key: &mut Vec<u8>, bytes: &[u8]) {
    key.extend_from_slice(&(bytes.len() as u64).to_le_bytes());
    key.extend_from_slice(bytes);
}
