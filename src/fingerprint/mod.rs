//! Fingerprints: 16-byte hashes that identify a payload.
//!
//! A payload's fields are encoded as one unambiguous byte string, called a *frame*, which is hashed
//! with SipHash-2-4-128.
//!
//! Stores persist fingerprints, so the format must never change; a new format would need a new tag.
//! `tests/vectors/README.md` defines the format, and `tests/vectors` checks it.

mod request;

pub use request::RequestKey;

use std::fmt;
use std::hash::Hasher;

use siphasher::sip128::{Hasher128, SipHasher24};

/// The prefix that identifies a frame's format. All tags have the same length, so frames of
/// different formats cannot collide.
type Tag = [u8; 16];

const FIELDS: &Tag = b"onceflight/fp/1\n";

/// A 16-byte hash that identifies a payload. Equal payloads have equal fingerprints, and two
/// different payloads collide with a probability of 2⁻¹²⁸.
///
/// Tables and stores record a fingerprint with each key to distinguish a retry from a different
/// request that reuses the key. A payload is a list of fields containing arbitrary bytes. Field
/// boundaries are part of the hash, so nothing needs to be escaped.
///
/// ```
/// use onceflight::Fingerprint;
///
/// let first = Fingerprint::of(["POST", "/payments", r#"{"cents":100}"#]);
/// let retry = Fingerprint::of(["POST", "/payments", r#"{"cents":100}"#]);
/// let other = Fingerprint::of(["POST", "/payments", r#"{"cents":900}"#]);
/// assert_eq!(first, retry);
/// assert_ne!(first, other);
///
/// assert_ne!(Fingerprint::of(["ab", "c"]), Fingerprint::of(["a", "bc"]));
/// ```
///
/// # Stability
///
/// The same fields and secret produce the same bytes in every release, on every platform and in
/// every language, so fingerprints can be stored. `tests/vectors/README.md` defines the format
/// and lists test vectors.
///
/// # Limits
///
/// [`of`](Self::of) uses a publicly known hash key, so it protects only against mistakes. An
/// attacker who sees a fingerprint can test guesses of the payload, and can construct two payloads
/// that collide. If that matters, use [`keyed`](Self::keyed) with a secret. A fingerprint is not a
/// signature.
#[derive(Clone, Copy, PartialEq, Eq, Hash)]
pub struct Fingerprint([u8; 16]);

impl Fingerprint {
    /// The fixed, public hash key used by [`of`](Self::of).
    pub const PUBLIC_KEY: [u8; 16] = *b"onceflight fixed";

    /// Returns the fingerprint of `fields` under the [public key](Self::PUBLIC_KEY).
    ///
    /// ```
    /// use onceflight::Fingerprint;
    ///
    /// let fingerprint = Fingerprint::of(["a", "bc"]);
    /// assert_eq!(fingerprint.to_string(), "e6add49eb43f59b5dac880e15ad7407d");
    /// ```
    pub fn of(fields: impl IntoIterator<Item: AsRef<[u8]>>) -> Self {
        Self::keyed(&Self::PUBLIC_KEY, fields)
    }

    /// Returns the fingerprint of `fields` under a secret key.
    ///
    /// Generate the secret randomly, and retain it for as long as the fingerprints are stored.
    /// Fingerprints made with different secrets do not match.
    ///
    /// ```
    /// use onceflight::Fingerprint;
    ///
    /// let secret = *b"sixteen of bytes";
    /// let ours = Fingerprint::keyed(&secret, ["POST", "/payments"]);
    /// assert_ne!(ours, Fingerprint::of(["POST", "/payments"]));
    /// ```
    pub fn keyed(secret: &[u8; 16], fields: impl IntoIterator<Item: AsRef<[u8]>>) -> Self {
        let mut fingerprinter = Fingerprinter::keyed(secret);
        for field in fields {
            fingerprinter.field(field);
        }
        fingerprinter.finish()
    }

    /// Returns the 16 bytes in the order used by stores and the C API.
    ///
    /// ```
    /// use onceflight::Fingerprint;
    ///
    /// let fingerprint = Fingerprint::of(["a"]);
    /// assert_eq!(Fingerprint::from(*fingerprint.as_bytes()), fingerprint);
    /// ```
    pub const fn as_bytes(&self) -> &[u8; 16] {
        &self.0
    }

    fn from_hasher(hasher: &SipHasher24) -> Self {
        // The byte order matches the reference implementation: `h1` then `h2`, both little-endian.
        let hash = hasher.finish128();
        let mut bytes = [0; 16];
        bytes[..8].copy_from_slice(&hash.h1.to_le_bytes());
        bytes[8..].copy_from_slice(&hash.h2.to_le_bytes());
        Self(bytes)
    }
}

impl From<[u8; 16]> for Fingerprint {
    /// Reconstructs a fingerprint from the result of [`as_bytes`](Fingerprint::as_bytes).
    fn from(bytes: [u8; 16]) -> Self {
        Self(bytes)
    }
}

impl AsRef<[u8]> for Fingerprint {
    fn as_ref(&self) -> &[u8] {
        &self.0
    }
}

/// Formats the fingerprint as 32 lowercase hexadecimal digits.
impl fmt::Display for Fingerprint {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:032x}", u128::from_be_bytes(self.0))
    }
}

impl fmt::Debug for Fingerprint {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Fingerprint({self})")
    }
}

/// Computes a [`Fingerprint`] incrementally, without buffering the fields.
///
/// ```
/// use onceflight::{Fingerprint, Fingerprinter};
///
/// let mut fingerprinter = Fingerprinter::new();
/// for field in ["POST", "/payments"] {
///     fingerprinter.field(field);
/// }
/// fingerprinter.field(b"\x00\xff");
/// assert_eq!(
///     fingerprinter.finish(),
///     Fingerprint::of([b"POST".as_slice(), b"/payments", b"\x00\xff"]),
/// );
/// ```
#[derive(Clone)]
pub struct Fingerprinter(Frame<SipHasher24>);

impl Fingerprinter {
    /// Creates a fingerprinter that uses the [public key](Fingerprint::PUBLIC_KEY).
    pub fn new() -> Self {
        Self::keyed(&Fingerprint::PUBLIC_KEY)
    }

    /// Creates a fingerprinter that uses a secret key.
    pub fn keyed(secret: &[u8; 16]) -> Self {
        Self::tagged(FIELDS, secret)
    }

    fn tagged(tag: &Tag, secret: &[u8; 16]) -> Self {
        Self(Frame::open(tag, SipHasher24::new_with_key(secret)))
    }

    /// Adds a field. Empty fields also change the fingerprint.
    pub fn field(&mut self, bytes: impl AsRef<[u8]>) -> &mut Self {
        self.0.field(bytes.as_ref());
        self
    }

    /// Returns the fingerprint of the fields added so far. More fields can be added afterwards.
    pub fn finish(&self) -> Fingerprint {
        Fingerprint::from_hasher(&self.0.clone().close())
    }
}

impl Default for Fingerprinter {
    fn default() -> Self {
        Self::new()
    }
}

impl fmt::Debug for Fingerprinter {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        // The hasher is omitted because it contains the secret.
        f.debug_struct("Fingerprinter").field("fields", &self.0.count).finish_non_exhaustive()
    }
}

/// Writes a frame, which consists of a tag, the fields and the number of fields. Each field is
/// preceded by its length.
///
/// The encoding is injective because it can be decoded: if exactly 8 bytes remain, they are the
/// field count, and otherwise the next 8 bytes are the length of a field.
#[derive(Clone)]
struct Frame<S> {
    sink: S,
    count: u64,
}

impl<S: Sink> Frame<S> {
    fn open(tag: &Tag, mut sink: S) -> Self {
        sink.put(tag);
        Self { sink, count: 0 }
    }

    fn field(&mut self, bytes: &[u8]) {
        // Lengths are always 64 bits, because different platforms may share a store.
        self.sink.put(&(bytes.len() as u64).to_le_bytes());
        self.sink.put(bytes);
        self.count += 1;
    }

    fn close(mut self) -> S {
        self.sink.put(&self.count.to_le_bytes());
        self.sink
    }
}

/// The destination of a frame's bytes: a hasher or a buffer.
trait Sink {
    fn put(&mut self, bytes: &[u8]);
}

impl Sink for SipHasher24 {
    fn put(&mut self, bytes: &[u8]) {
        self.write(bytes);
    }
}

impl Sink for Vec<u8> {
    fn put(&mut self, bytes: &[u8]) {
        self.extend_from_slice(bytes);
    }
}
