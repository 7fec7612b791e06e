//! The responses of a shard: an array without gaps, and an index of places in it. A key has one response at most.
//!
//! A hash table of the responses themselves would be half empty after each doubling. Here only the places are, which take four
//! bytes each, and the array grows by an eighth. A walk for expired responses reads the array from end to end.

use std::mem::{replace, take};

use super::heap::Foothold;
use super::kept::Kept;
use super::places::Places;

/// The array grows by so many at least, and keeps this room when it shrinks.
const FEW: usize = 4;

pub(super) struct Slab<K, R> {
    places: Places,
    all: Vec<Kept<K, R>>,
    /// From the thread that has grown the array last.
    pub foothold: Foothold,
}

impl<K, R> Default for Slab<K, R> {
    fn default() -> Self {
        Self { places: Places::default(), all: Vec::new(), foothold: Foothold::default() }
    }
}

impl<K, R> Slab<K, R> {
    /// Each at its place. The last one moves when another one is removed, and no other does.
    pub fn all(&self) -> &[Kept<K, R>] {
        &self.all
    }

    /// Returns a response for a change that leaves its key, hash and weight as they are.
    pub fn at_mut(&mut self, place: usize) -> &mut Kept<K, R> {
        &mut self.all[place]
    }

    /// The response with that hash that `is` the one, and its place.
    #[inline(always)]
    pub fn find(
        &self,
        hash: u32,
        is: impl Fn(&Kept<K, R>) -> bool,
    ) -> Option<(usize, &Kept<K, R>)> {
        self.places.find(hash, |place| {
            let kept = &self.all[place];
            (kept.hash() == hash && is(kept)).then_some((place, kept))
        })
    }

    pub fn insert(&mut self, kept: Kept<K, R>) {
        if self.all.len() == self.all.capacity() {
            self.all.reserve_exact(FEW.max(self.all.len() / 8));
            self.foothold = Foothold::here();
        }
        let (hash, place) = (kept.hash(), self.all.len());
        self.all.push(kept);
        if place < self.places.capacity() {
            self.places.insert(hash, place);
        } else {
            self.index_anew();
        }
    }

    /// Returns the old index.
    #[cold]
    fn index_anew(&mut self) -> Places {
        replace(&mut self.places, Places::of(self.all.iter().map(Kept::hash)))
    }

    pub fn remove(&mut self, place: usize) -> Kept<K, R> {
        self.places.remove(place, |place| self.all[place].hash());
        let kept = self.all.swap_remove(place);
        if let Some(moved) = self.all.get(place) {
            self.places.change(moved.hash(), self.all.len(), place);
        }
        kept
    }

    /// Moves to a smaller array if three quarters of this one are unused. No response changes its place. Returns the old memory,
    /// for the caller to drop with nothing locked: the kernel takes long to take it back.
    #[inline]
    pub fn trim(&mut self) -> Option<Self> {
        (self.all.capacity() > 4 * self.all.len().max(FEW)).then(|| self.moved())
    }

    /// `trim`, and an empty slab keeps nothing. Otherwise a table of one response would come to have room in every shard.
    pub fn trim_fully(&mut self) -> Option<Self> {
        if self.all.is_empty() && self.all.capacity() > 0 { Some(take(self)) } else { self.trim() }
    }

    #[cold]
    fn moved(&mut self) -> Self {
        let room = self.all.len() + FEW;
        let mut all = replace(&mut self.all, Vec::with_capacity(room));
        self.all.append(&mut all);
        Self { places: self.index_anew(), all, foothold: Foothold::default() }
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
        check(|key| (key / 2).wrapping_mul(0x9e37_79b9));
        // All searches begin near the end of the index, and go on at its start.
        check(|key| !((key % 7) << 8));
    }

    fn check(hash: fn(u32) -> u32) {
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
