//! The completed window: how many responses are kept, and when they go.
//!
//! A response is counted before it is kept, and until it has left its bucket. So the limits hold at every instant. Responses
//! are in no list: the thread that removes expired ones walks over the buckets that are marked as having some. A list in the order of
//! expiry would take 16 bytes for each response, and one more lock for each completion.

use std::sync::atomic::Ordering;

use super::entry::{Entry, StoredKey, StoredResponse};
use super::index::{Guard, Index};
use super::marks;
use crate::clock::{self, Moment, NEVER, Span};
use crate::sync::{AtomicU64, AtomicUsize, Mutex, yield_now};

const MILLISECOND: u64 = 1_000_000;
const CENTURY: Span = 100 * 365 * 24 * 60 * 60 * 1_000_000_000;

pub(super) struct Window {
    max_entries: usize,
    max_bytes: usize,
    held: Mutex<WindowContents>,
    /// One thread at a time makes room for its response.
    making_room: Mutex<()>,
    /// The bucket at which the search for room goes on.
    hand: AtomicUsize,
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
    pub fn new(max_entries: usize, max_bytes: usize) -> Self {
        Self {
            max_entries,
            max_bytes,
            held: Mutex::default(),
            making_room: Mutex::default(),
            hand: AtomicUsize::new(0),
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
        let fits = held.entries < self.max_entries
            && held.bytes.checked_add(weight).is_some_and(|sum| sum <= self.max_bytes);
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

    /// Responses and their weight.
    pub fn held(&self) -> (u64, u64) {
        let held = *self.held.lock();
        (held.entries as u64, held.bytes as u64)
    }

    /// Takes responses out until one of that weight fits, and counts it. The caller drops what was taken out, with nothing
    /// locked. Returns how many of them hadn't expired.
    pub fn make_room<K: StoredKey, R: StoredResponse>(
        &self,
        index: &Index<K, R>,
        weight: usize,
        removed: &mut Vec<Box<Entry<K, R>>>,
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
            if let Some((entry, expires)) = self.evict(index) {
                evicted += u64::from(clock::before(expires));
                removed.push(entry);
            } else {
                // Another thread has counted its response and hasn't put it into its bucket yet.
                yield_now();
            }
        }
    }

    /// Of 16 responses, or of all if there are fewer, the one goes that would expire first. The next time others are looked at.
    fn evict<K: StoredKey, R: StoredResponse>(
        &self,
        index: &Index<K, R>,
    ) -> Option<(Box<Entry<K, R>>, Moment)> {
        const SAMPLE: usize = 16;
        let start = self.hand.load(Ordering::Relaxed);
        let (mut seen, mut number, mut around) = (0, start, false);
        let mut first: Option<(Moment, usize)> = None;
        while seen < SAMPLE {
            match index.marked_from(number).filter(|marked| !around || *marked < start) {
                None if around => break,
                None => (number, around) = (0, true),
                Some(marked) => {
                    number = marked + 1;
                    let bucket = index.lock_number(marked);
                    let here = expiries(&bucket);
                    seen += here.clone().count();
                    match here.min() {
                        None => index.unmark(marked),
                        Some(expires) if first.is_none_or(|(soonest, _)| expires < soonest) => {
                            first = Some((expires, marked));
                        }
                        Some(_) => {}
                    }
                }
            }
        }
        self.hand.store(number, Ordering::Relaxed);
        let (expires, number) = first?;
        let mut bucket = index.lock_number(number);
        self.take_expired(index, &mut bucket, expires)
    }

    /// Takes out a response that expires by then.
    fn take_expired<K: StoredKey, R: StoredResponse>(
        &self,
        index: &Index<K, R>,
        bucket: &mut Guard<'_, K, R>,
        by: Moment,
    ) -> Option<(Box<Entry<K, R>>, Moment)> {
        let slot = bucket.find_any(|entry| entry.kept().is_some_and(|kept| kept.expires <= by))?;
        let entry = index.remove(bucket, slot);
        self.release(entry.weight());
        let expires = entry.kept()?.expires;
        Some((entry, expires))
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

    /// Walks over all buckets with responses, and passes those that have expired to `discard`, with nothing locked. Returns when
    /// the next one expires.
    pub fn walk<K: StoredKey, R: StoredResponse>(
        &self,
        index: &Index<K, R>,
        mut discard: impl FnMut(Box<Entry<K, R>>),
    ) -> Moment {
        marks::begin_walk(&self.soonest);
        let (began, mut elsewhere) = (clock::now(), 0);
        let (mut next, mut number) = (NEVER, 0);
        while let Some(marked) = index.marked_from(number) {
            number = marked + 1;
            loop {
                let mut bucket = index.lock_number(marked);
                let now = clock::now();
                let Some((entry, _)) = self.take_expired(index, &mut bucket, now) else {
                    match expiries(&bucket).min() {
                        None => index.unmark(marked),
                        Some(expires) => next = next.min(expires),
                    }
                    break;
                };
                drop(bucket);
                let left = clock::now();
                discard(entry);
                elsewhere += clock::now() - left;
            }
        }
        // A long walk must not take up a processor.
        let now = clock::now();
        let walked = (now - began).saturating_sub(elsewhere);
        let pause = (10 * walked).min(1000 * MILLISECOND);
        self.walk_from.store(now + pause, Ordering::Relaxed);
        next
    }
}

/// When the responses of a bucket expire.
fn expiries<'a, K: StoredKey, R: StoredResponse>(
    bucket: &'a Guard<'_, K, R>,
) -> impl Iterator<Item = Moment> + Clone + 'a {
    bucket.entries().filter_map(|entry| entry.kept()).map(|kept| kept.expires)
}

/// When a response completed now expires. The longest ttl is a century.
pub(super) fn expiry(ttl: Span) -> Moment {
    clock::after(ttl.min(CENTURY))
}

/// Whether a response that expires then is still valid. No machine runs for a century, so the longest ttl needs no clock.
#[inline(always)]
pub(super) fn lasts(expires: Moment) -> bool {
    expires >= CENTURY || clock::before(expires)
}
