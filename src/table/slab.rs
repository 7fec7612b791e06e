//! The responses of a shard: an array without gaps, and a hash table of places in it. A key has one response at most.
//!
//! A hash table of the responses themselves would be half empty after each doubling. Here only the places are, which take five
//! bytes each, and the array grows by an eighth. A walk for expired responses reads the array from end to end.

use std::mem::replace;

use hashbrown::HashTable;

use super::heap::Foothold;
use super::kept::Kept;

/// The array grows by so many at least, and keeps this room when it shrinks.
const FEW: usize = 4;

pub(super) struct Slab<K, R> {
    places: HashTable<u32>,
    all: Vec<Kept<K, R>>,
    /// From the thread that has grown the array last.
    pub foothold: Foothold,
}

/// What `places` goes by: it takes its tags from the first bits, and its positions from the last. The last eight bits of a hash
/// have chosen the shard.
#[inline(always)]
fn spread(hash: u32) -> u64 {
    u64::from(hash) << 32 | u64::from(hash) >> 8
}

impl<K, R> Default for Slab<K, R> {
    fn default() -> Self {
        Self { places: HashTable::new(), all: Vec::new(), foothold: Foothold::default() }
    }
}

impl<K, R> Slab<K, R> {
    /// Each at its place. The last one moves when another one is removed, and no other does.
    pub fn all(&self) -> &[Kept<K, R>] {
        &self.all
    }

    /// The response with that hash that `is` the one, and its place.
    #[inline(always)]
    pub fn find(
        &self,
        hash: u32,
        is: impl Fn(&Kept<K, R>) -> bool,
    ) -> Option<(usize, &Kept<K, R>)> {
        if self.all.is_empty() {
            return None;
        }
        let mut found = None;
        self.places.find(spread(hash), |place| {
            let kept = &self.all[*place as usize];
            found = Some((*place as usize, kept));
            kept.hash() == hash && is(kept)
        })?;
        found
    }

    pub fn insert(&mut self, kept: Kept<K, R>) {
        if self.all.len() == self.all.capacity() {
            self.all.reserve_exact(FEW.max(self.all.len() / 8));
            self.foothold = Foothold::here();
        }
        let place = u32::try_from(self.all.len()).expect("256 shards of 2^32 outgrow all memory");
        let hash = spread(kept.hash());
        self.all.push(kept);
        self.places.insert_unique(hash, place, |place| spread(self.all[*place as usize].hash()));
    }

    pub fn remove(&mut self, place: usize) -> Kept<K, R> {
        let kept = self.all.swap_remove(place);
        let own = self.places.find_entry(spread(kept.hash()), |it| *it as usize == place);
        let (place, _) = own.expect("each response has a place").remove();
        if let Some(moved) = self.all.get(place as usize) {
            let last = self.all.len();
            let its = self.places.find_mut(spread(moved.hash()), |it| *it as usize == last);
            *its.expect("each response has a place") = place;
        }
        kept
    }

    /// Moves to a smaller array if three quarters of this one are unused. No response changes its place. Returns the old memory,
    /// for the caller to drop with nothing locked: the kernel takes long to take it back.
    #[inline]
    pub fn trim(&mut self) -> Option<Self> {
        (self.all.capacity() > 4 * self.all.len().max(FEW)).then(|| self.moved())
    }

    #[cold]
    fn moved(&mut self) -> Self {
        let room = self.all.len() + FEW;
        let mut all = replace(&mut self.all, Vec::with_capacity(room));
        let places = replace(&mut self.places, HashTable::with_capacity(room));
        all.drain(..).for_each(|kept| self.insert(kept));
        Self { places, all, foothold: Foothold::default() }
    }
}

#[cfg(all(test, not(onceflight_shuttle)))]
mod tests {
    use super::{Kept, Slab};
    use crate::table::kept::Details;

    /// Catches a response that is lost when another one takes its place, or when the array shrinks. Its work would run again.
    #[test]
    fn every_response_is_found_wherever_it_has_moved() {
        // Neighbours share a hash.
        let hash = |key: u32| (key / 2).wrapping_mul(0x9e37_79b9);
        let place = |slab: &Slab<u32, ()>, key| Some(slab.find(hash(key), |it| it.key == key)?.0);
        let mut slab = Slab::default();
        for key in 0..200 {
            let plain = Details { response: Some(()), weight: 0, fingerprint: None, lasting: None };
            slab.insert(Kept::new(key, hash(key), 0, plain));
        }
        let order: Vec<u32> = (0..200).map(|turn| turn * 77 % 200).collect();
        for (turn, key) in order.iter().enumerate() {
            assert_eq!(slab.remove(place(&slab, *key).unwrap()).key, *key);
            slab.trim();
            let (gone, left) = order.split_at(turn + 1);
            assert!(gone.iter().all(|key| place(&slab, *key).is_none()));
            assert!(left.iter().all(|key| place(&slab, *key).is_some()));
        }
        assert!(slab.all.capacity() <= 16 && slab.places.capacity() <= 32);
    }
}
