//! Request keys: bytes that identify an HTTP request.
//!
//! Requests that may differ in meaning never have the same encoding. Only differences that RFC 9110
//! declares insignificant are ignored: the case of header names, whitespace around header values,
//! and the relative order of headers with different names.

use std::borrow::Cow;
use std::fmt;
use std::fs::File;
use std::hash::{BuildHasher, RandomState};
use std::io::Read;

use once_cell::race::OnceBox;

use super::{Fingerprint, Fingerprinter, Frame, Sink, Tag};

const REQUEST: &Tag = b"onceflight/rq/1\n";

/// Builds a key that is equal for identical HTTP requests.
///
/// ```
/// use onceflight::RequestKey;
///
/// let mut request = RequestKey::new("GET", "https://example.org/a?b=c");
/// request.header("Accept", "text/html").header("Cookie", "id=7");
///
/// let mut same = RequestKey::new("GET", "https://example.org/a?b=c");
/// same.header("cookie", "id=7").header("accept", " text/html ");
/// assert_eq!(request.finish(), same.finish());
///
/// same.body("x");
/// assert_ne!(request.finish(), same.finish());
/// ```
///
/// | Part | Comparison |
/// |-|-|
/// | method | byte for byte |
/// | URL | byte for byte; nothing is decoded, sorted or removed, not even a fragment |
/// | header name | case-insensitive |
/// | header value | byte for byte, ignoring surrounding spaces and tabs |
/// | header order | significant only among headers with the same name |
/// | body | byte for byte; a missing body equals an empty one |
///
/// Only the headers that you add are compared. Add every header that the response depends on,
/// including the host if the URL has none, and the caller's credentials (`Authorization`,
/// `Cookie`). Otherwise one user can get another user's response.
///
/// [`to_bytes`](Self::to_bytes) returns the whole encoded request. [`finish`](Self::finish) and
/// [`finish_with`](Self::finish_with) hash it to 16 bytes. The format is stable.
#[derive(Clone)]
pub struct RequestKey<'a> {
    method: &'a [u8],
    url: &'a [u8],
    /// Lowercase names and trimmed values, in insertion order.
    headers: Vec<(Cow<'a, [u8]>, &'a [u8])>,
    body: &'a [u8],
}

impl<'a> RequestKey<'a> {
    /// Creates a key for a request with no headers or body.
    pub fn new(
        method: &'a (impl AsRef<[u8]> + ?Sized),
        url: &'a (impl AsRef<[u8]> + ?Sized),
    ) -> Self {
        Self { method: method.as_ref(), url: url.as_ref(), headers: Vec::new(), body: &[] }
    }

    /// Adds a header without validating it.
    pub fn header(
        &mut self,
        name: &(impl AsRef<[u8]> + ?Sized),
        value: &'a (impl AsRef<[u8]> + ?Sized),
    ) -> &mut Self {
        self.headers.push((name.as_ref().to_ascii_lowercase().into(), trim(value.as_ref())));
        self
    }

    /// Like `header`, but avoids an allocation for a name that is already lowercase.
    pub(crate) fn lower_case_header(&mut self, name: &'a str, value: &'a [u8]) {
        self.headers.push((name.as_bytes().into(), trim(value)));
    }

    /// Adds a header given as a `Name: value` line without the line terminator.
    ///
    /// Returns `None` and adds nothing if the line has no colon, if the name is empty or contains
    /// an invalid character, or if the value contains CR, LF or NUL.
    ///
    /// ```
    /// use onceflight::RequestKey;
    ///
    /// let mut lines = RequestKey::new("GET", "/");
    /// assert!(lines.header_line("Host: example.org:8080").is_some());
    /// assert!(lines.header_line("no colon").is_none());
    /// assert!(lines.header_line("Host : example.org").is_none());
    ///
    /// let mut pairs = RequestKey::new("GET", "/");
    /// pairs.header("host", "example.org:8080");
    /// assert_eq!(lines.finish(), pairs.finish());
    /// ```
    pub fn header_line(&mut self, line: &'a (impl AsRef<[u8]> + ?Sized)) -> Option<&mut Self> {
        let line = line.as_ref();
        let colon = line.iter().position(|&byte| byte == b':')?;
        let name = &line[..colon];
        let value = &line[colon + 1..];
        let valid_name = !name.is_empty() && name.iter().copied().all(is_token);
        let valid_value = !value.iter().any(|byte| matches!(byte, b'\r' | b'\n' | 0));
        (valid_name && valid_value).then(|| self.header(name, value))
    }

    /// Sets the body.
    pub fn body(&mut self, bytes: &'a (impl AsRef<[u8]> + ?Sized)) -> &mut Self {
        self.body = bytes.as_ref();
        self
    }

    /// Hashes the request with a random per-process secret. The result is unpredictable and differs
    /// between processes, so use it only for in-memory keys. If the process forks after the first
    /// call, the child inherits the secret.
    pub fn finish(&self) -> Fingerprint {
        self.finish_with(process_secret())
    }

    /// Hashes the request with the given secret. Use this for keys that are stored or compared
    /// across processes.
    ///
    /// ```
    /// use onceflight::RequestKey;
    ///
    /// let secret = *b"sixteen of bytes";
    /// let key = RequestKey::new("GET", "/").finish_with(&secret);
    /// assert_eq!(key.to_string(), "6182654eb6cfd1bd0a02d24ed2a5934a");
    /// ```
    pub fn finish_with(&self, secret: &[u8; 16]) -> Fingerprint {
        let mut hashed = Fingerprinter::tagged(REQUEST, secret);
        self.write(&mut hashed.0);
        hashed.finish()
    }

    /// Returns the whole encoded request. Two requests are identical if and only if their bytes are
    /// equal.
    ///
    /// The bytes contain the headers and body in the clear, so do not write them to a store.
    ///
    /// ```
    /// use onceflight::RequestKey;
    ///
    /// let moved = |name, value| RequestKey::new("GET", "/").header(name, value).to_bytes();
    /// assert_ne!(moved("x-a", "bc"), moved("x-ab", "c"));
    /// ```
    pub fn to_bytes(&self) -> Vec<u8> {
        let mut framed = Frame::open(REQUEST, Vec::new());
        self.write(&mut framed);
        framed.close()
    }

    /// Writes the method, the URL, each header's name and value, and the body. The body is written
    /// even if it is empty, so that a field's position determines its meaning.
    fn write<S: Sink>(&self, frame: &mut Frame<S>) {
        let mut headers: Vec<_> = self.headers.iter().collect();
        // The sort must be stable, because the order of headers with the same name is significant.
        headers.sort_by_key(|(name, _)| name);

        frame.field(self.method);
        frame.field(self.url);
        for (name, value) in headers {
            frame.field(name);
            frame.field(value);
        }
        frame.field(self.body);
    }
}

impl fmt::Debug for RequestKey<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        // The URL, headers and body are omitted because they may contain credentials.
        f.debug_struct("RequestKey")
            .field("method", &self.method.escape_ascii().to_string())
            .field("headers", &self.headers.len())
            .finish_non_exhaustive()
    }
}

/// Strips the optional whitespace (spaces and tabs) that RFC 9110 allows around a value.
fn trim(value: &[u8]) -> &[u8] {
    let is_content = |&byte: &u8| !matches!(byte, b' ' | b'\t');
    match (value.iter().position(is_content), value.iter().rposition(is_content)) {
        (Some(first), Some(last)) => &value[first..=last],
        _ => &[],
    }
}

/// Returns `true` if `byte` is allowed in an RFC 9110 token, such as a header name.
fn is_token(byte: u8) -> bool {
    byte.is_ascii_alphanumeric() || b"!#$%&'*+-.^_`|~".contains(&byte)
}

fn process_secret() -> &'static [u8; 16] {
    // `OnceBox` never blocks, so a child cannot hang if it is forked while another thread
    // initializes the secret.
    static SECRET: OnceBox<[u8; 16]> = OnceBox::new();
    SECRET.get_or_init(|| Box::new(from_kernel().unwrap_or_else(from_std_hasher)))
}

fn from_kernel() -> Option<[u8; 16]> {
    // On other platforms, this path could be an ordinary file that any user has created.
    if !cfg!(unix) {
        return None;
    }
    let mut secret = [0; 16];
    File::open("/dev/urandom").ok()?.read_exact(&mut secret).ok()?;
    Some(secret)
}

/// The fallback without `/dev/urandom`: derives the secret from the random keys of std's `HashMap`
/// hasher.
fn from_std_hasher() -> [u8; 16] {
    let keys = RandomState::new();
    let mut secret = [0; 16];
    secret[..8].copy_from_slice(&keys.hash_one(0).to_le_bytes());
    secret[8..].copy_from_slice(&keys.hash_one(1).to_le_bytes());
    secret
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn both_sources_generate_fresh_secrets() {
        let is_random = |source: fn() -> [u8; 16]| {
            let one = source();
            let two = source();
            one[..8] != two[..8] && one[8..] != two[8..]
        };
        assert!(is_random(from_std_hasher));
        if cfg!(target_os = "linux") {
            assert!(is_random(|| from_kernel().unwrap()));
        }
    }
}
