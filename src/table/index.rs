//! The hash index of a slab. It uses open addressing with linear probing, and stores one word per
//! response.
//!
//! The low bits of a word are a slab position plus one, and the high bits are a tag from the hash.
//! Zero marks an empty word. A separate array of tags would cost each cache hit another memory
//! access.

#[derive(Default)]
pub(super) struct SlabIndex {
    /// The length is zero or a power of two. At least a quarter of the words are empty, so every
    /// probe terminates and every position fits beside its tag.
    words: Box<[u32]>,
}

/// Rotates away the eight bits that selected the shard. The low bits of the result give the start
/// of the probe, and the remaining bits are the tag.
#[inline(always)]
fn rotated(hash: u32) -> usize {
    hash.rotate_right(8) as usize
}

impl SlabIndex {
    /// Builds the index for a slab whose entries have these hashes, in order.
    pub fn from_hashes(hashes: impl ExactSizeIterator<Item = u32>) -> Self {
        let words = (hashes.len() * 4).div_ceil(3).next_power_of_two().max(8);
        let mut index = Self { words: vec![0; words].into() };
        hashes.enumerate().for_each(|(pos, hash)| index.insert(hash, pos));
        index
    }

    /// Returns the maximum number of positions that the index can hold.
    pub fn capacity(&self) -> usize {
        self.words.len() / 4 * 3
    }

    #[inline(always)]
    fn mask(&self) -> usize {
        self.words.len().wrapping_sub(1)
    }

    /// Calls `check` for each position that may have this hash, and returns the first result that
    /// is `Some`.
    #[inline(always)]
    pub fn find<T>(&self, hash: u32, check: impl Fn(usize) -> Option<T>) -> Option<T> {
        let (mask, rotated) = (self.mask(), rotated(hash));
        let mut at = rotated;
        loop {
            let word = *self.words.get(at & mask).filter(|word| **word != 0)? as usize;
            if (word ^ rotated) <= mask
                && let Some(found) = check((word & mask) - 1)
            {
                return Some(found);
            }
            at = at.wrapping_add(1);
        }
    }

    /// Adds a position. The caller must have checked the capacity.
    #[inline]
    pub fn insert(&mut self, hash: u32, pos: usize) {
        self.words[self.position(hash, 0)] = self.word(hash, pos);
    }

    /// Updates the position of a response that has moved in the slab.
    #[inline]
    pub fn relocate(&mut self, hash: u32, from: usize, to: usize) {
        self.words[self.position(hash, self.word(hash, from))] = self.word(hash, to);
    }

    /// Removes a position by backward-shift deletion. A probe stops at an empty word, so the
    /// removal must leave no gap in the probe sequence of a later word. Each such word is moved
    /// back into the gap.
    #[inline]
    pub fn remove(&mut self, pos: usize, hash_at: impl Fn(usize) -> u32) {
        let (mask, hash) = (self.mask(), hash_at(pos));
        let mut gap = self.position(hash, self.word(hash, pos));
        let mut at = (gap + 1) & mask;
        while self.words[at] != 0 {
            let start = rotated(hash_at((self.words[at] as usize & mask) - 1));
            if at.wrapping_sub(start) & mask >= at.wrapping_sub(gap) & mask {
                self.words[gap] = self.words[at];
                gap = at;
            }
            at = (at + 1) & mask;
        }
        self.words[gap] = 0;
    }

    #[inline]
    fn word(&self, hash: u32, pos: usize) -> u32 {
        let word = (rotated(hash) & !self.mask()) | (pos + 1);
        u32::try_from(word).expect("256 shards of 2^32 outgrow all memory")
    }

    /// Returns the offset at which the probe for `hash` finds `word`.
    #[inline]
    fn position(&self, hash: u32, word: u32) -> usize {
        let mut at = rotated(hash) & self.mask();
        while self.words[at] != word {
            assert!(self.words[at] != 0, "every response is indexed");
            at = (at + 1) & self.mask();
        }
        at
    }
}
