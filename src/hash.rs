//! The default hasher: SipHash-1-3 with random keys, which resists hash flooding.
//!
//! The hasher comes from the `siphasher` crate, because std's implementation hashes integers as
//! byte slices and takes twice as long.

use std::fmt;
use std::hash::{BuildHasher, Hasher};

use siphasher::sip::SipHasher13;

/// A table's default hasher. It is randomly seeded, so an attacker who controls the keys cannot
/// make the keys collide. For trusted keys, pass a faster hasher to
/// [`hasher`](crate::Builder::hasher).
///
/// ```
/// use onceflight::{DedupTable, RandomState};
///
/// // This is the default; `hasher` accepts any `BuildHasher`.
/// let table: DedupTable<String, u64, RandomState> =
///     DedupTable::builder().hasher(RandomState::new()).build();
/// ```
#[derive(Clone)]
pub struct RandomState {
    secret: (u64, u64),
}

impl RandomState {
    /// Creates a `RandomState` with new random keys.
    pub fn new() -> Self {
        let random = std::hash::RandomState::new();
        Self { secret: (random.hash_one(0), random.hash_one(1)) }
    }

    /// Hashes a plain byte string, such as a key from the C API, without a length prefix.
    #[inline]
    pub(crate) fn hash(&self, bytes: &[u8]) -> u64 {
        self.build_hasher().0.hash(bytes)
    }
}

impl Default for RandomState {
    fn default() -> Self {
        Self::new()
    }
}

impl fmt::Debug for RandomState {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("RandomState { .. }") // The keys must remain secret.
    }
}

impl BuildHasher for RandomState {
    type Hasher = KeyHasher;

    /// Constructs the hasher instead of cloning one, so that the compiler knows that the hasher's
    /// buffer is empty and can remove the checks for buffered bytes.
    #[inline]
    fn build_hasher(&self) -> KeyHasher {
        KeyHasher(SipHasher13::new_with_keys(self.secret.0, self.secret.1))
    }
}

/// The hasher created by [`RandomState`]. Tables use it internally.
///
/// ```
/// use onceflight::RandomState;
/// use std::hash::BuildHasher;
///
/// let state = RandomState::new();
/// assert_eq!(state.hash_one("key"), state.hash_one("key"));
/// ```
#[derive(Clone)]
pub struct KeyHasher(SipHasher13);

impl Hasher for KeyHasher {
    #[inline]
    fn finish(&self) -> u64 {
        self.0.finish()
    }

    #[inline]
    fn write(&mut self, bytes: &[u8]) {
        self.0.write(bytes);
    }

    #[inline]
    fn write_u8(&mut self, number: u8) {
        self.0.write_u8(number);
    }

    #[inline]
    fn write_u32(&mut self, number: u32) {
        self.0.write_u32(number);
    }

    #[inline]
    fn write_u64(&mut self, number: u64) {
        self.0.write_u64(number);
    }

    #[inline]
    fn write_usize(&mut self, number: usize) {
        self.0.write_usize(number);
    }
}

impl fmt::Debug for KeyHasher {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("KeyHasher { .. }")
    }
}

#[cfg(all(test, not(onceflight_shuttle)))]
mod tests {
    use super::RandomState;
    use std::hash::BuildHasher;

    #[test]
    fn instances_have_distinct_keys() {
        assert_ne!(RandomState::new().hash_one(1), RandomState::new().hash_one(1));
        assert_ne!(RandomState::new().hash(b"key"), RandomState::new().hash(b"key"));
    }
}
