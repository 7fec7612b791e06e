//! The completed window: how many responses are kept, and when they go.
//!
//! A response is counted before it is kept, and until it has left its shard. So the limits hold at every instant. Responses
//! are in no list: the thread that removes expired ones walks over all shards. A list in the order of expiry would take 16 bytes
//! for each response, and one more lock for each completion.
//!
//! No response is missed. A walk forgets when the next one expires, and then locks every shard. A thread that keeps a response
//! looks at that time afterwards. So the walk sees the response, or the thread sees that it has to plan a walk.

use std::mem::take;
use std::sync::atomic::Ordering;

use super::entry::{StoredKey, StoredResponse};
use super::kept::Kept;
use super::shards::{SHARDS, Shards, folded, shard_of};
use super::slab::Slab;
use crate::platform::clock::{self, Moment, NEVER};
use crate::platform::signals::survive;
use crate::platform::sync::{AtomicU64, AtomicUsize, Mutex, yield_now};

const MILLISECOND: u64 = 1_000_000;

/// How many responses a walk looks at while it holds a lock. Callers of the shard wait meanwhile.
const STEP: usize = if cfg!(onceflight_shuttle) { 1 } else { 128 };

/// Expired responses whose blocks are merged at once. The allocator holds a lock meanwhile, so they are few.
const MERGED: usize = 32;

/// The number of entries whose overhead is treated as part of the table's fixed size. It lets a
/// small byte limit hold as many small responses as their sizes suggest.
const ENTRIES_WITHOUT_OVERHEAD: usize = 1024;

pub(super) struct Window {
    max_entries: usize,
    max_bytes: usize,
    entry_overhead: usize,
    held: Mutex<WindowContents>,
    /// One thread at a time makes room for its response.
    making_room: Mutex<()>,
    /// How many shards the search for room has passed, in all its rounds.
    hand: AtomicUsize,
    /// A bit for each shard that may have a response, so that this search is short in a small window. It changes under the shard's lock.
    marks: [AtomicU64; SHARDS.div_ceil(64)],
    /// When the first response expires that no walk has come for; never later than that.
    soonest: AtomicU64,
    /// The earliest time of the next walk.
    walk_from: AtomicU64,
}

#[derive(Clone, Copy, Default)]
struct WindowContents {
    entries: usize,
    bytes: usize,
    /// The weight of a response that room is being made for. Others wait, so that they don't take that room.
    claimed: Option<usize>,
}

impl Window {
    pub fn new(max_entries: usize, max_bytes: usize, entry_overhead: usize) -> Self {
        Self {
            max_entries,
            max_bytes,
            entry_overhead,
            held: Mutex::default(),
            making_room: Mutex::default(),
            hand: AtomicUsize::new(0),
            marks: std::array::from_fn(|_| AtomicU64::new(0)),
            soonest: AtomicU64::new(NEVER),
            walk_from: AtomicU64::new(0),
        }
    }

    /// Whether a response of that weight would fit into an empty window.
    pub fn admits(&self, weight: usize) -> bool {
        self.max_entries > 0 && weight <= self.max_bytes
    }

    /// Counts a response, if there is room for it.
    pub fn reserve(&self, weight: usize) -> bool {
        let mut held = self.held.lock();
        held.claimed.is_none() && self.add(&mut held, weight)
    }

    fn add(&self, held: &mut WindowContents, weight: usize) -> bool {
        let overhead = held.entries.saturating_sub(ENTRIES_WITHOUT_OVERHEAD) * self.entry_overhead;
        let limit = self.max_bytes.saturating_sub(overhead);
        let fits = held.entries < self.max_entries
            && held.bytes.checked_add(weight).is_some_and(|sum| sum <= limit);
        if fits {
            held.entries += 1;
            held.bytes += weight;
        }
        fits
    }

    pub fn release(&self, weight: usize) {
        let mut held = self.held.lock();
        held.entries -= 1;
        held.bytes -= weight;
    }

    /// Releases the capacity of every response in a slab that is about to be dropped.
    pub fn release_all<K: StoredKey, R: StoredResponse>(&self, slab: &Slab<K, R>) {
        let bytes: usize = slab.all().iter().map(Kept::weight).sum();
        let mut held = self.held.lock();
        held.entries -= slab.all().len();
        held.bytes -= bytes;
    }

    /// Counts a response of weight `new` in place of one of weight `old`, if it fits.
    pub fn exchange(&self, old: usize, new: usize) -> bool {
        let mut held = self.held.lock();
        let mut next =
            WindowContents { entries: held.entries - 1, bytes: held.bytes - old, ..*held };
        let fits = (new <= old || held.claimed.is_none()) && self.add(&mut next, new);
        if fits {
            *held = next;
        }
        fits
    }

    /// Keeps a response that has been counted.
    #[inline]
    pub fn insert<K, R>(&self, slab: &mut Slab<K, R>, kept: Kept<K, R>) {
        let (marks, bit) = self.mark(shard_of(kept.hash()));
        if marks.load(Ordering::Relaxed) & bit == 0 {
            marks.fetch_or(bit, Ordering::Relaxed);
        }
        slab.insert(kept);
    }

    /// Takes a response out of its shard. Dropping it runs code of users.
    pub fn remove<K: StoredKey, R: StoredResponse>(
        &self,
        slab: &mut Slab<K, R>,
        place: usize,
    ) -> Kept<K, R> {
        let kept = slab.remove(place);
        self.release(kept.weight());
        kept
    }

    fn mark(&self, shard: usize) -> (&AtomicU64, u64) {
        (&self.marks[shard / 64], 1 << (shard % 64))
    }

    /// Responses and their weight.
    pub fn held(&self) -> (u64, u64) {
        let held = *self.held.lock();
        (held.entries as u64, held.bytes as u64)
    }

    /// Takes responses out until one of that weight fits, and counts it. The caller drops what was taken out, with nothing
    /// locked. Returns how many of them hadn't expired.
    pub fn make_room<K: StoredKey, R: StoredResponse>(
        &self,
        shards: &Shards<K, R>,
        weight: usize,
        removed: &mut Vec<Kept<K, R>>,
    ) -> u64 {
        let _turn = self.making_room.lock();
        self.held.lock().claimed = Some(weight);
        let mut evicted = 0;
        loop {
            {
                let mut held = self.held.lock();
                if self.add(&mut held, weight) {
                    held.claimed = None;
                    return evicted;
                }
            }
            if let Some(kept) = self.evict(shards) {
                evicted += u64::from(kept.is_valid());
                removed.push(kept);
            } else {
                // Another thread has counted its response and hasn't put it into its shard yet.
                yield_now();
            }
        }
    }

    /// Of 16 responses, or of all if there are fewer, the one goes that would expire first. The next time others are looked at.
    fn evict<K: StoredKey, R: StoredResponse>(&self, shards: &Shards<K, R>) -> Option<Kept<K, R>> {
        const SAMPLE: usize = 16;
        // They come from several shards, since all responses of a small one may be young.
        let each = if self.held.lock().entries > SAMPLE { 2 } else { SAMPLE };
        let start = self.hand.load(Ordering::Relaxed);
        let (mut hand, mut seen) = (start, 0);
        let mut first: Option<(Moment, usize, usize)> = None;
        while seen < SAMPLE && hand.wrapping_sub(start) < SHARDS {
            let number = hand % SHARDS;
            let (marks, bit) = self.mark(number);
            let ahead = marks.load(Ordering::Relaxed) >> (number % 64);
            if ahead & 1 == 0 {
                let in_word = (64 - number % 64).min(SHARDS - number);
                hand = hand.wrapping_add(in_word.min(ahead.trailing_zeros() as usize));
                continue;
            }
            hand = hand.wrapping_add(1);
            let shard = shards.lock_number(number);
            let all = shard.kept.all();
            if all.is_empty() {
                marks.fetch_and(!bit, Ordering::Relaxed);
            }
            // Neighbours in a slab are about as old, so the places are far apart, and others in each shard.
            let (count, from) = (each.min(all.len()), folded(hand as u64) as usize >> 1);
            for place in (0..count).map(|nth| (from + nth * all.len() / count) % all.len()) {
                let candidate = (all[place].expires, number, place);
                first = Some(first.map_or(candidate, |first| first.min(candidate)));
                seen += 1;
            }
        }
        self.hand.store(hand, Ordering::Relaxed);
        let (expires, number, place) = first?;
        let mut shard = shards.lock_number(number);
        let is_there = shard.kept.all().get(place).is_some_and(|kept| kept.expires <= expires);
        let evicted = is_there.then(|| self.remove(&mut shard.kept, place));
        let unused = shard.kept.trim_fully();
        drop((shard, unused));
        evicted
    }

    /// Whether a walk has to be planned for a response that expires then.
    #[inline]
    pub fn is_sooner(&self, expires: Moment) -> bool {
        expires < self.soonest.load(Ordering::Relaxed)
    }

    /// When the next walk is due, given that a response expires then. A short delay lets it find many at once.
    pub fn plan(&self, expires: Moment) -> Moment {
        const DELAY: u64 = 10 * MILLISECOND;
        self.soonest.fetch_min(expires, Ordering::Relaxed);
        expires.saturating_add(DELAY).max(self.walk_from.load(Ordering::Relaxed))
    }

    /// Drops the responses that have expired. Returns when the next one expires.
    ///
    /// The walk takes one short step in each shard in turn, so that a caller never waits for two steps. A step takes out one
    /// response at most. So while a destructor is slow, all others are still in their shards, where another walk finds them.
    pub fn walk<K: StoredKey, R: StoredResponse>(&self, shards: &Shards<K, R>) -> Moment {
        self.soonest.store(NEVER, Ordering::Relaxed);
        let (began, mut elsewhere) = (clock::now(), 0);
        let (mut next, mut unmerged) = (NEVER, 0);
        let mut ahead: Vec<_> = (0..SHARDS).map(|number| (number, usize::MAX)).collect();
        while !ahead.is_empty() {
            let now = clock::now();
            ahead.retain_mut(|(number, unseen)| {
                let mut shard = shards.lock_number(*number);
                let due = self.step(&mut shard.kept, unseen, now, &mut next);
                let unused = (*unseen == 0).then(|| shard.kept.trim_fully());
                drop((shard, unused));
                if let Some(kept) = due {
                    let left = clock::now();
                    unmerged += 1;
                    // A destructor that panics mustn't keep others from being dropped.
                    _ = survive(|| drop(kept));
                    if unmerged >= MERGED {
                        merge_beside(shards, *number);
                        unmerged = 0;
                    }
                    elsewhere += clock::now() - left;
                }
                *unseen > 0
            });
        }
        // A long walk must not take up a processor.
        let now = clock::now();
        let walked = (now - began).saturating_sub(elsewhere);
        let pause = (10 * walked).min(1000 * MILLISECOND);
        self.walk_from.store(now + pause, Ordering::Relaxed);
        next
    }

    /// Looks at some responses below the place `unseen`, until it can take out an expired one. Lowers `next` to when the others
    /// expire.
    ///
    /// It goes from the end of the slab to its start. Between two steps a response can move only towards the start, so none escapes.
    fn step<K: StoredKey, R: StoredResponse>(
        &self,
        slab: &mut Slab<K, R>,
        unseen: &mut usize,
        now: Moment,
        next: &mut Moment,
    ) -> Option<Kept<K, R>> {
        *unseen = slab.all().len().min(*unseen);
        let end = unseen.saturating_sub(STEP);
        while *unseen > end {
            *unseen -= 1;
            match slab.all()[*unseen].expires {
                expires if expires <= now => return Some(self.remove(slab, *unseen)),
                expires => *next = expires.min(*next),
            }
        }
        None
    }
}

/// Has the allocator merge free blocks where the responses of that shard come from.
fn merge_beside<K, R>(shards: &Shards<K, R>, number: usize) {
    let mut foothold = take(&mut shards.lock_number(number).kept.foothold);
    foothold.merge();
    let mut shard = shards.lock_number(number);
    if shard.kept.foothold.is_none() {
        shard.kept.foothold = foothold;
    }
}
