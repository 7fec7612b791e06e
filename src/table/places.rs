//! The index of a slab: open addressing with linear probing, and one word for each response.
//!
//! The last bits of a word are a place in the slab plus one, and the others are a tag from the hash. 0 is a free word. A hash
//! table that keeps its tags apart would cost each replay one more look into memory.

#[derive(Default)]
pub(super) struct Places {
    /// None, or a power of two. A quarter is free at least, so every search ends, and every place fits beside its tag.
    words: Box<[u32]>,
}

/// The last bits of this say where a search begins, and the others are the tag. The last eight of a hash have chosen the shard.
#[inline(always)]
fn turned(hash: u32) -> usize {
    hash.rotate_right(8) as usize
}

impl Places {
    /// The index of a slab with these hashes, in the order of their places.
    pub fn of(hashes: impl ExactSizeIterator<Item = u32>) -> Self {
        let words = (hashes.len() * 4).div_ceil(3).next_power_of_two().max(8);
        let mut places = Self { words: vec![0; words].into() };
        hashes.enumerate().for_each(|(place, hash)| places.insert(hash, place));
        places
    }

    /// How many places it can have.
    pub fn capacity(&self) -> usize {
        self.words.len() / 4 * 3
    }

    #[inline(always)]
    fn mask(&self) -> usize {
        self.words.len().wrapping_sub(1)
    }

    /// The first answer of `look`, which gets the places that may have that hash.
    #[inline(always)]
    pub fn find<T>(&self, hash: u32, look: impl Fn(usize) -> Option<T>) -> Option<T> {
        let (mask, turned) = (self.mask(), turned(hash));
        let mut at = turned;
        loop {
            let word = *self.words.get(at & mask).filter(|word| **word != 0)? as usize;
            if (word ^ turned) <= mask
                && let Some(found) = look((word & mask) - 1)
            {
                return Some(found);
            }
            at = at.wrapping_add(1);
        }
    }

    /// The caller has checked the capacity.
    #[inline]
    pub fn insert(&mut self, hash: u32, place: usize) {
        self.words[self.position(hash, 0)] = self.word(hash, place);
    }

    /// A response has moved in the slab.
    #[inline]
    pub fn change(&mut self, hash: u32, from: usize, to: usize) {
        self.words[self.position(hash, self.word(hash, from))] = self.word(hash, to);
    }

    /// A search ends at a free word. So each later word moves into the gap if its search would pass there.
    #[inline]
    pub fn remove(&mut self, place: usize, hash_at: impl Fn(usize) -> u32) {
        let (mask, hash) = (self.mask(), hash_at(place));
        let mut gap = self.position(hash, self.word(hash, place));
        let mut at = (gap + 1) & mask;
        while self.words[at] != 0 {
            let start = turned(hash_at((self.words[at] as usize & mask) - 1));
            if at.wrapping_sub(start) & mask >= at.wrapping_sub(gap) & mask {
                self.words[gap] = self.words[at];
                gap = at;
            }
            at = (at + 1) & mask;
        }
        self.words[gap] = 0;
    }

    #[inline]
    fn word(&self, hash: u32, place: usize) -> u32 {
        let word = (turned(hash) & !self.mask()) | (place + 1);
        u32::try_from(word).expect("256 shards of 2^32 outgrow all memory")
    }

    /// Where the search for a hash meets that word.
    #[inline]
    fn position(&self, hash: u32, word: u32) -> usize {
        let mut at = turned(hash) & self.mask();
        while self.words[at] != word {
            assert!(self.words[at] != 0, "each response has a place");
            at = (at + 1) & self.mask();
        }
        at
    }
}
