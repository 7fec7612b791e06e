//! Chooses the responses that a full table evicts.
//!
//! Each response has a *rank*: its expiry, or its popularity in a table that evicts by popularity.
//! The table evicts responses of low rank, but keeps them in no order, because an ordered structure
//! would slow down every hit or insertion.
//!
//! Instead, the table periodically samples its responses to estimate a *threshold*, which is the
//! rank below which an eighth of them fall. Any response within the threshold may be evicted. As in
//! the CLOCK algorithm, each shard has a *hand*, the position at which the search for such a
//! response resumes. The search starts in the shard that needs the capacity. That shard is already
//! locked, so most evictions take no further lock.
//!
//! If several shards have no response within the threshold, or if the table is too small to have a
//! threshold, the victim is the lowest of 16 sampled responses.

use std::sync::atomic::{self, AtomicU16, Ordering};

use super::cached::CachedEntry;
use super::popularity::Epoch;
use super::shards::{SHARDS, Shards, folded, shard_of};
use super::slab::Slab;
use crate::platform::sync::{AtomicU64, AtomicUsize};

/// The number of epochs in which a table evicts as many responses as it holds.
const EPOCHS_PER_TURNOVER: usize = 32;

/// The threshold is the rank at `THRESHOLD_INDEX` in a sorted sample of this size.
const THRESHOLD_SAMPLE: usize = if cfg!(onceflight_shuttle) { 2 } else { 64 };
const THRESHOLD_INDEX: usize = (THRESHOLD_SAMPLE - 1) / 8;

/// The number of responses from which a table has a threshold. A smaller table would have to
/// estimate its threshold after every few evictions.
const MIN_ENTRIES: usize = if cfg!(onceflight_shuttle) { 3 } else { 512 };

/// The maximum number of evictions between two estimates of the threshold. It limits how long a
/// large table takes to notice that its workload has changed.
const MAX_ESTIMATE_INTERVAL: usize = 1024;

/// No response has this rank.
const NO_THRESHOLD: Rank = 0;

/// The maximum number of responses that a search examines in one shard.
const SEARCH_LEN: usize = 32;

/// The maximum number of shards that are searched before a victim is sampled.
const SEARCHED_SHARDS: usize = 8;

const VICTIM_SAMPLE: usize = 16;

/// The lowest rank is evicted first.
type Rank = u64;

/// The eviction policy of a table, and its state.
///
/// The threshold, the hands and the epochs are hints: an outdated value only leads to a worse
/// victim. They therefore use `std` atomics even in models.
pub(super) struct Evictor {
    by_popularity: bool,
    epochs: Epochs,
    threshold: atomic::AtomicU64,
    /// A hand changes only under its shard's lock. It is stored here because a shard has no room.
    hands: [atomic::AtomicUsize; SHARDS],
    /// Selects the shard at which the next search or sample starts.
    cursor: AtomicUsize,
    /// One bit for each shard that may have a response, so that eviction can skip empty shards. A
    /// bit changes only under its shard's lock.
    nonempty_shards: [AtomicU64; SHARDS.div_ceil(64)],
}

/// Every hit reads the epoch, so the epoch shares its cache line with nothing that changes often.
/// Both fields stay 0 in a table that evicts by expiry.
#[repr(align(128))]
struct Epochs {
    current: AtomicU16,
    /// The epoch that a new response receives. It equals `current`, except that it is one behind
    /// until the first epoch ends. Otherwise no hit would count while the table is filling up.
    of_insertions: AtomicU16,
}

/// The periodic work of an `Evictor`, in numbers of evictions. The window's usage lock protects the
/// schedule, because every eviction takes that lock anyway.
#[derive(Clone, Copy, Default)]
pub(super) struct Schedule {
    since_epoch: usize,
    until_estimate: usize,
}

impl Evictor {
    pub fn new(by_popularity: bool) -> Self {
        Self {
            by_popularity,
            epochs: Epochs {
                current: AtomicU16::new(by_popularity.into()),
                of_insertions: AtomicU16::new(0),
            },
            threshold: atomic::AtomicU64::new(NO_THRESHOLD),
            hands: [const { atomic::AtomicUsize::new(0) }; SHARDS],
            cursor: AtomicUsize::new(0),
            nonempty_shards: std::array::from_fn(|_| AtomicU64::new(0)),
        }
    }

    /// Records a response that is about to be inserted. Its shard must be locked.
    #[inline(always)]
    pub fn record_insertion<K, R>(&self, cached: &CachedEntry<K, R>) {
        let (marks, bit) = self.shard_bit(shard_of(cached.hash()));
        if marks.load(Ordering::Relaxed) & bit == 0 {
            marks.fetch_or(bit, Ordering::Relaxed);
        }
        cached.popularity().set_last_used(self.epochs.of_insertions.load(Ordering::Relaxed));
    }

    #[inline(always)]
    pub fn record_hit<K, R>(&self, cached: &CachedEntry<K, R>) {
        cached.popularity().record_hit(self.epoch());
    }

    /// Counts an eviction from a table of `entries` responses.
    #[inline]
    pub fn count_eviction(&self, schedule: &mut Schedule, entries: usize) {
        schedule.until_estimate = schedule.until_estimate.saturating_sub(1);
        if !self.by_popularity {
            return;
        }
        schedule.since_epoch += 1;
        if schedule.since_epoch > entries / EPOCHS_PER_TURNOVER {
            // All scores fall in a new epoch, which outdates the threshold.
            *schedule = Schedule::default();
            let next = self.epoch().wrapping_add(1);
            self.epochs.current.store(next, Ordering::Relaxed);
            self.epochs.of_insertions.store(next, Ordering::Relaxed);
        }
    }

    /// Samples a table of `entries` responses for a new threshold. No shard may be locked.
    pub fn estimate_threshold<K, R>(&self, shards: &Shards<K, R>, entries: usize) {
        let mut ranks = [Rank::MAX; THRESHOLD_SAMPLE];
        let mut count = 0;
        if entries >= MIN_ENTRIES {
            self.sample(shards, entries, THRESHOLD_SAMPLE, |rank, _, _| {
                ranks[count] = rank;
                count += 1;
            });
        }
        let threshold = if count == THRESHOLD_SAMPLE {
            *ranks.select_nth_unstable(THRESHOLD_INDEX).1
        } else {
            NO_THRESHOLD
        };
        self.threshold.store(threshold, Ordering::Relaxed);
    }

    /// Returns the position of a response within the threshold, in the locked shard with this
    /// number.
    #[inline]
    pub fn search<K, R>(&self, slab: &Slab<K, R>, number: usize) -> Option<usize> {
        let threshold = self.threshold.load(Ordering::Relaxed);
        let epoch = self.epoch();
        let all = slab.all();
        let mut hand = self.hands[number].load(Ordering::Relaxed);
        let found = (0..all.len().min(SEARCH_LEN)).find_map(|_| {
            let position = if hand < all.len() { hand } else { 0 };
            hand = position + 1;
            (self.rank(&all[position], epoch) <= threshold).then_some(position)
        });
        self.hands[number].store(hand, Ordering::Relaxed);
        found
    }

    /// Removes a response of low rank from any shard of a table of `entries` responses. Returns
    /// `None` if the shards have no response. No shard may be locked.
    pub fn evict<K, R>(&self, shards: &Shards<K, R>, entries: usize) -> Option<CachedEntry<K, R>> {
        if self.threshold.load(Ordering::Relaxed) != NO_THRESHOLD {
            let mut numbers = self.nonempty_shards().take(SEARCHED_SHARDS);
            let search = |(number, _)| remove(shards, number, |slab| self.search(slab, number));
            if let Some(victim) = numbers.find_map(search) {
                return Some(victim);
            }
        }
        loop {
            let mut lowest = None;
            self.sample(shards, entries, VICTIM_SAMPLE, |rank, number, position| {
                if lowest.is_none_or(|(lowest_rank, _, _)| rank < lowest_rank) {
                    lowest = Some((rank, number, position));
                }
            });
            let (rank, number, position) = lowest?;
            // Another thread may have used or removed the candidate since it was sampled.
            let confirm = |slab: &Slab<K, R>| {
                (self.rank(slab.all().get(position)?, self.epoch()) <= rank).then_some(position)
            };
            if let Some(victim) = remove(shards, number, confirm) {
                return Some(victim);
            }
        }
    }

    /// Calls `visit` with the rank, the shard and the position of up to `size` responses.
    fn sample<K, R>(
        &self,
        shards: &Shards<K, R>,
        entries: usize,
        size: usize,
        mut visit: impl FnMut(Rank, usize, usize),
    ) {
        // The sample spans several shards, because all responses in a small shard may be recent.
        let per_shard = if entries > size { 2 } else { size };
        let mut missing = size;
        for (number, random) in self.nonempty_shards() {
            let shard = shards.lock_number(number);
            let all = shard.cached.all();
            if all.is_empty() {
                let (marks, bit) = self.shard_bit(number);
                marks.fetch_and(!bit, Ordering::Relaxed);
            }
            // Adjacent entries have similar ages, so the positions are spread out and vary by
            // shard.
            let count = per_shard.min(all.len()).min(missing);
            for position in (0..count).map(|nth| (random + nth * all.len() / count) % all.len()) {
                visit(self.rank(&all[position], self.epoch()), number, position);
            }
            missing -= count;
            if missing == 0 {
                break;
            }
        }
    }

    /// Returns the number of each shard that may have a response, together with a pseudorandom
    /// number. Each call starts at a different shard.
    fn nonempty_shards(&self) -> impl Iterator<Item = (usize, usize)> {
        /// The distance between the starting shards of successive calls. It is an odd number close
        /// to `SHARDS / 1.618` (the golden ratio), so concurrent evictions seldom meet.
        const STRIDE: usize = 159;
        let start = self.cursor.fetch_add(STRIDE, Ordering::Relaxed);
        let mut cursor = start;
        std::iter::from_fn(move || {
            while cursor.wrapping_sub(start) < SHARDS {
                let number = cursor % SHARDS;
                let (marks, _) = self.shard_bit(number);
                let ahead = marks.load(Ordering::Relaxed) >> (number % 64);
                if ahead & 1 == 1 {
                    cursor = cursor.wrapping_add(1);
                    return Some((number, folded(cursor as u64) as usize >> 1));
                }
                let in_word = (64 - number % 64).min(SHARDS - number);
                cursor = cursor.wrapping_add(in_word.min(ahead.trailing_zeros() as usize));
            }
            None
        })
    }

    /// Returns the rank of a response. `epoch` must have been read under the shard's lock, because
    /// otherwise the response may have been used in a later epoch.
    #[inline(always)]
    fn rank<K, R>(&self, cached: &CachedEntry<K, R>, epoch: Epoch) -> Rank {
        if self.by_popularity { cached.popularity().score(epoch).into() } else { cached.expires }
    }

    #[inline(always)]
    fn epoch(&self) -> Epoch {
        self.epochs.current.load(Ordering::Relaxed)
    }

    fn shard_bit(&self, shard: usize) -> (&AtomicU64, u64) {
        (&self.nonempty_shards[shard / 64], 1 << (shard % 64))
    }
}

impl Schedule {
    pub fn is_estimate_due(self) -> bool {
        self.until_estimate == 0
    }

    /// Returns whether the caller must estimate the threshold now. If so, schedules the next
    /// estimate for a table of `entries` responses.
    pub fn take_estimate(&mut self, entries: usize) -> bool {
        let is_due = self.is_estimate_due();
        if is_due {
            self.until_estimate = (entries / EPOCHS_PER_TURNOVER + 1).min(MAX_ESTIMATE_INTERVAL);
        }
        is_due
    }
}

/// Locks a shard, and removes the response whose position `choose` returns.
fn remove<K, R>(
    shards: &Shards<K, R>,
    number: usize,
    choose: impl FnOnce(&Slab<K, R>) -> Option<usize>,
) -> Option<CachedEntry<K, R>> {
    let mut shard = shards.lock_number(number);
    let position = choose(&shard.cached)?;
    let victim = shard.cached.remove(position);
    let unused = shard.cached.trim_fully();
    drop((shard, unused));
    Some(victim)
}
