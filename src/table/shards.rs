//! Where a key is: in one of 256 shards, which its hash chooses. A shard has a lock, the flights of its keys, and their responses.
//!
//! Flights are few and short, and responses are many and stay. So they are apart, and the size of a table costs a new key next to
//! nothing:
//!
//! | a call | reads, of memory that grows with the table | writes there |
//! |-|-|-|
//! | a new key | a few neighbouring words of the slab's index | nothing, unless its response is kept |
//! | a replay | a word of the index, the `Kept`, the response | the response's count of holders |
//!
//! Each shard grows and shrinks by itself, under its lock. No thread holds the locks of two shards.

use super::entries::Entries;
use super::slab::Slab;
use crate::platform::sync::{ByteGuard, ByteMutex};

/// The last bits of a hash, which choose its shard.
pub(super) const SHARD_BITS: u32 = if cfg!(onceflight_shuttle) { 1 } else { 8 };
pub(super) const SHARDS: usize = 1 << SHARD_BITS;

/// The part of a hash that a table uses.
///
/// Fast hashers leave the last bits as they were in the key, so all bits are mixed: a folded product with the golden ratio.
#[inline(always)]
#[allow(clippy::cast_possible_truncation)] // the halves of a product
pub(crate) fn folded(hash: u64) -> u32 {
    if cfg!(onceflight_shuttle) {
        return hash as u32; // models choose the shard of a key
    }
    let product = u128::from(hash) * 0x9e37_79b9_7f4a_7c15;
    ((product >> 64) as u64 ^ product as u64) as u32
}

/// The number of the shard of a hash.
#[inline(always)]
pub(super) fn shard_of(hash: u32) -> usize {
    hash as usize % SHARDS
}

/// In this order, all that a flight writes is in the first cache line, with the lock. Other cores keep their copies of the second.
#[repr(C)]
pub(super) struct Shard<K, R> {
    pub entries: Entries<K, R>,
    pub kept: Slab<K, R>,
}

pub(super) type Guard<'a, K, R> = ByteGuard<'a, Shard<K, R>>;

#[repr(align(128))]
struct Locked<K, R>(ByteMutex<Shard<K, R>>);

pub(super) struct Shards<K, R>(Box<[Locked<K, R>; SHARDS]>);

impl<K, R> Shards<K, R> {
    pub fn new(first_id: u64) -> Self {
        let shard = |_| Shard { kept: Slab::default(), entries: Entries::new(first_id) };
        // Made on the heap, since the stack of a thread may be smaller than they are.
        let all: Box<[_]> = (0..SHARDS).map(shard).map(|it| Locked(ByteMutex::new(it))).collect();
        Self(all.try_into().unwrap_or_else(|_| unreachable!("as many")))
    }

    /// Locks the shard of a hash.
    #[inline(always)]
    pub fn lock(&self, hash: u32) -> Guard<'_, K, R> {
        self.lock_number(shard_of(hash))
    }

    #[inline(always)]
    pub fn lock_number(&self, number: usize) -> Guard<'_, K, R> {
        self.0[number].0.lock()
    }
}

#[cfg(all(test, not(onceflight_shuttle)))]
mod tests {
    #[test]
    fn a_shard_is_two_cache_lines() {
        assert_eq!(size_of::<super::Locked<u64, u64>>(), 128);
    }
}
