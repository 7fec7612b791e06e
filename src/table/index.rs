//! Where the bucket of a key is: an array that doubles without stopping anybody.
//!
//! The array is a list of segments, each as long as all before it, so growing moves nothing. The buckets of a new segment
//! start `UNBORN`. Bucket `n` is split into `n` and `n + half` when a call first needs either of them (*linear hashing*, with
//! the splits put off). A bucket knows its level, which is how often it has been split. A thread that finds a bucket behind
//! the index splits it first.
//!
//! The index grows once one bucket in eight has more entries than fit. It doesn't shrink: a bucket has 64 bytes, so a peak
//! leaves 25 to 50 bytes for each of its keys.
//!
//! Lock order: a bucket → the one that is split from it, which has the higher number.

use std::sync::atomic::Ordering;

use once_cell::sync::OnceCell;

use super::bucket::{Bucket, FIRST_BITS, Slots, UNBORN};
use super::entry::Entry;
use super::heap::prefer_huge_pages;
use super::marks;
use crate::sync::{AtomicU64, AtomicUsize, ByteGuard, Mutex};

/// Buckets of a new table.
const FIRST: usize = 1 << FIRST_BITS;
/// No hash tells more buckets apart.
const SEGMENTS: usize = 32 - FIRST_BITS as usize;

/// The part of a hash that a table uses: its last bits choose the bucket, its first bits are the tag.
///
/// Fast hashers leave the last bits as they were in the key, so all bits are mixed: a folded product with the golden ratio.
#[inline(always)]
#[allow(clippy::cast_possible_truncation)] // the halves of a product
pub(crate) fn folded(hash: u64) -> u32 {
    if cfg!(onceflight_shuttle) {
        return hash as u32; // models choose the bucket of a key
    }
    let product = u128::from(hash) * 0x9e37_79b9_7f4a_7c15;
    ((product >> 64) as u64 ^ product as u64) as u32
}

pub(super) type Guard<'a, K, R> = ByteGuard<'a, Slots<K, R>>;

pub(super) struct Index<K, R> {
    /// Doublings so far.
    level: AtomicUsize,
    /// Buckets with more entries than fit.
    crowded: AtomicUsize,
    /// The first segment: its buckets, and their marks.
    first: Box<[Bucket<K, R>; FIRST]>,
    first_marks: Box<[AtomicU64]>,
    segments: [OnceCell<Segment<K, R>>; SEGMENTS],
    growing: Mutex<()>,
}

struct Segment<K, R> {
    buckets: Box<[Bucket<K, R>]>,
    /// A bit for each bucket: whether it may have a response.
    marks: Box<[AtomicU64]>,
}

/// Made on the heap, since the stack of a thread may be smaller than they are.
fn buckets<K, R>(count: usize, level: u8, first_id: u64) -> Box<[Bucket<K, R>]> {
    let mut buckets = Vec::with_capacity(count);
    prefer_huge_pages(buckets.spare_capacity_mut());
    buckets.extend((0..count).map(|_| Bucket::new(level, first_id)));
    buckets.into()
}

fn marks(buckets: usize) -> Box<[AtomicU64]> {
    (0..buckets.div_ceil(64)).map(|_| AtomicU64::new(0)).collect()
}

impl<K, R> Segment<K, R> {
    fn new(buckets: usize, level: u8, first_id: u64) -> Self {
        Self { buckets: self::buckets(buckets, level, first_id), marks: marks(buckets) }
    }
}

impl<K, R> Index<K, R> {
    pub fn new(first_id: u64) -> Self {
        Self {
            level: AtomicUsize::new(0),
            crowded: AtomicUsize::new(0),
            first: buckets(FIRST, 0, first_id)
                .try_into()
                .unwrap_or_else(|_| unreachable!("as many")),
            first_marks: marks(FIRST),
            segments: [const { OnceCell::new() }; SEGMENTS],
            growing: Mutex::new(()),
        }
    }

    /// How many buckets there are.
    pub fn len(&self) -> usize {
        FIRST << self.level.load(Ordering::Acquire)
    }

    /// Locks the bucket of a hash.
    #[inline(always)]
    pub fn lock(&self, hash: u32) -> Guard<'_, K, R> {
        if self.level.load(Ordering::Acquire) == 0 {
            let bucket = self.first[hash as usize % FIRST].0.lock();
            if bucket.level == 0 {
                return bucket;
            }
        }
        self.lock_among_more(hash)
    }

    #[inline(never)]
    fn lock_among_more(&self, hash: u32) -> Guard<'_, K, R> {
        loop {
            let level = self.level.load(Ordering::Acquire);
            let number = hash as usize & ((FIRST << level) - 1);
            let bucket = self.bucket(number).0.lock();
            if usize::from(bucket.level) == level {
                return bucket;
            }
            drop(bucket);
            self.split(number, level);
        }
    }

    /// Locks the bucket with that number. Whoever asks for `0..len()` has seen all, unless the index grows.
    pub fn lock_number(&self, number: usize) -> Guard<'_, K, R> {
        self.lock(u32::try_from(number).unwrap_or(u32::MAX))
    }

    /// The buckets and the marks of a segment, and the place of a bucket there.
    #[inline(always)]
    fn segment(&self, number: usize) -> (&[Bucket<K, R>], &[AtomicU64], usize) {
        if number < FIRST {
            return (&*self.first, &self.first_marks, number);
        }
        let segment = (number / FIRST).ilog2();
        let filled = self.segments[segment as usize].get();
        let filled = filled.expect("filled before the level says so");
        (&filled.buckets, &filled.marks, number - (FIRST << segment))
    }

    #[inline(always)]
    fn bucket(&self, number: usize) -> &Bucket<K, R> {
        let (buckets, _, at) = self.segment(number);
        &buckets[at]
    }

    /// Adds an entry. Returns whether the index should grow, once the bucket is unlocked.
    #[inline(always)]
    pub fn insert(&self, bucket: &mut Guard<'_, K, R>, entry: Box<Entry<K, R>>) -> bool {
        bucket.insert(entry) && self.count_crowded()
    }

    #[cold]
    fn count_crowded(&self) -> bool {
        self.crowded.fetch_add(1, Ordering::Relaxed);
        self.is_crowded()
    }

    /// Takes an entry out.
    #[inline(always)]
    pub fn remove(
        &self,
        bucket: &mut Guard<'_, K, R>,
        slot: super::bucket::Slot,
    ) -> Box<Entry<K, R>> {
        let (entry, fits) = bucket.remove(slot);
        if fits {
            self.crowded.fetch_sub(1, Ordering::Relaxed);
        }
        entry
    }

    /// Notes that the bucket of that hash has a response. Called with the bucket locked.
    pub fn mark(&self, bucket: &Guard<'_, K, R>, hash: u32) {
        self.mark_number(hash as usize & ((FIRST << bucket.level) - 1));
    }

    fn mark_number(&self, number: usize) {
        let (_, marks, at) = self.segment(number);
        marks::mark(&marks[at / 64], 1 << (at % 64));
    }

    /// Notes that a bucket has no response. Called with the bucket locked.
    pub fn unmark(&self, number: usize) {
        let (_, marks, at) = self.segment(number);
        marks[at / 64].fetch_and(!(1 << (at % 64)), Ordering::Relaxed);
    }

    /// The first bucket from that number on that may have a response.
    pub fn marked_from(&self, mut number: usize) -> Option<usize> {
        while number < self.len() {
            let (buckets, marks, at) = self.segment(number);
            let ahead = marks[at / 64].load(Ordering::Relaxed) >> (at % 64);
            if ahead != 0 {
                return Some(number + ahead.trailing_zeros() as usize);
            }
            number += (64 - at % 64).min(buckets.len() - at);
        }
        None
    }

    /// Splits the bucket that this one shares its entries with, unless that has been done.
    #[cold]
    fn split(&self, number: usize, level: usize) {
        let Some(before) = level.checked_sub(1) else { return };
        let half = FIRST << before;
        let (low, high) = (number & (half - 1), (number & (half - 1)) + half);
        loop {
            let mut parent = self.bucket(low).0.lock();
            if parent.level == UNBORN || usize::from(parent.level) < before {
                drop(parent);
                self.split(low, before);
                continue;
            }
            if usize::from(parent.level) == before {
                let mut child = self.bucket(high).0.lock();
                if self.is_marked(low) {
                    self.mark_number(high);
                }
                let moves = |entry: &Entry<K, R>| entry.hash as usize & half != 0;
                while let Some(slot) = parent.find_any(moves) {
                    let entry = self.remove(&mut parent, slot);
                    if child.insert(entry) {
                        self.crowded.fetch_add(1, Ordering::Relaxed);
                    }
                }
                let level = parent.level + 1;
                child.continue_ids(&parent, level);
                (parent.level, child.level) = (level, level);
            }
            return;
        }
    }

    fn is_marked(&self, number: usize) -> bool {
        let (_, marks, at) = self.segment(number);
        marks[at / 64].load(Ordering::Relaxed) & 1 << (at % 64) != 0
    }

    /// Doubles the index if it is still crowded. Called with no bucket locked.
    #[cold]
    pub fn grow(&self, is_closed: impl FnOnce() -> bool) {
        // A thread that comes while another one grows the index goes on: its entry has a place.
        let Some(_growing) = self.growing.try_lock() else { return };
        let level = self.level.load(Ordering::Acquire);
        if is_closed() || level == SEGMENTS || !self.is_crowded() {
            return;
        }
        let _ = self.segments[level].set(Segment::new(FIRST << level, UNBORN, 0));
        self.level.store(level + 1, Ordering::Release);
    }

    fn is_crowded(&self) -> bool {
        self.crowded.load(Ordering::Relaxed) > self.len() / 8
    }

    /// Waits for a growth that is under way. There is none after it if `is_closed` says so by then.
    pub fn settle(&self) {
        drop(self.growing.lock());
    }
}

#[cfg(all(test, not(onceflight_shuttle)))]
mod tests {
    use super::{FIRST, Index, Ordering};

    /// Catches numbers that begin anew where a bucket was split: a leader that was overtaken could settle for its successor.
    #[test]
    fn no_lead_has_a_number_from_before_the_split() {
        let index = Index::<u64, u64>::new(0);
        let hashes = [1, 1 + FIRST].map(|hash| u32::try_from(hash).unwrap());
        let next = || hashes.map(|hash| index.lock(hash).next_id(hash));
        let mut before = next();
        for buckets in [2, 4].map(|times| times * FIRST) {
            index.crowded.store(buckets, Ordering::Relaxed);
            index.grow(|| false);
            assert_eq!(index.len(), buckets);
            let after = next();
            for (before, after) in before.into_iter().zip(after) {
                assert!(after > before, "{after:#x} after {before:#x}");
            }
            before = after;
        }
    }
}
