//! What each thread has of its own in a table: counters, entries to use again, and places among the flights.
//!
//! So a cycle of begin and complete writes to no cache line that another thread writes to, except the one of the key's
//! shard. The counters of all threads together are the table's.
//!
//! A part belongs to the thread that has its number (see `crate::platform::thread`). When a thread ends, its number and its part pass on
//! to a later thread.

use std::cell::Cell;
use std::sync::atomic::{AtomicU64, Ordering};

use once_cell::sync::OnceCell;

use super::entry::{Entry, StoredKey};
use super::stats::Stats;
use crate::platform::sync::{AtomicUsize, ByteGuard, ByteMutex};
use crate::platform::{fork, thread};

/// On cache lines of its own, so that threads don't slow each other down.
#[repr(align(128))]
pub(super) struct ThreadPart<K, R> {
    pub counters: Counters,
    /// How many places among the flights the thread takes at once.
    batch: usize,
    /// How many it keeps at most for later.
    keeps: usize,
    owned: Owned<K, R>,
}

type Spare<K, R> = Cell<Option<Box<Entry<K, R>>>>;

/// What only the thread touches that has the part.
struct Owned<K, R> {
    /// Places among the flights that the thread has taken and doesn't need yet.
    places: Cell<usize>,
    /// Entries to use again, and how many there are.
    spares: [Spare<K, R>; SPARES],
    spared: Cell<usize>,
}

// SAFETY: the only access to the cells is by `Parts::mine` and `mine_unlocked`, which give a part to the thread alone that has its number, or, for
// threads without one, to the thread that holds a lock. Numbers pass from thread to thread through a lock. `Parts::sum`
// reads the counters alone, which are atomic. The entries may be sent, since keys and responses may be sent and shared.
unsafe impl<K: Send + Sync, R: Send + Sync> Sync for Owned<K, R> {}

/// As many entries as a thread leads at once, usually. With one more, a part would take 128 bytes more.
const SPARES: usize = 31;

/// Counters that one thread writes and all may read.
#[derive(Default)]
pub(super) struct Counters {
    pub leads: Counter,
    pub shared: Counter,
    pub replayed: Counter,
    pub bypassed: Counter,
    pub timeouts: Counter,
    pub cancels: Counter,
    pub promotions: Counter,
    pub takeovers: Counter,
    pub stale: Counter,
    pub evictions: Counter,
    pub ended: Counter,
    pub joined: Counter,
    /// Followers that left the queue, or have the lead on offer.
    pub left: Counter,
}

/// A number that one thread adds to. (A `std` atomic in models, too: nothing is decided by it.)
#[derive(Default)]
pub(super) struct Counter(AtomicU64);

impl Counter {
    #[inline(always)]
    pub fn add(&self, more: u64) {
        // No read-modify-write, which would cost as much as a lock: there is no other writer.
        self.0.store(self.0.load(Ordering::Relaxed).wrapping_add(more), Ordering::Relaxed);
    }

    #[inline(always)]
    pub fn increment(&self) {
        self.add(1);
    }

    fn get(&self) -> u64 {
        self.0.load(Ordering::Relaxed)
    }
}

impl<K: StoredKey, R> ThreadPart<K, R> {
    /// No other thread can use the places that a thread holds. So threads take more than one at once only if the limit is
    /// large, and only as many threads as can't hold more than a sixteenth of it.
    fn new(number: u32, limit: usize) -> Self {
        let many = limit >= 1 << 16 && number as usize <= limit >> 10;
        Self {
            counters: Counters::default(),
            batch: if many { 32 } else { 1 },
            keeps: if many { 64 } else { 0 },
            owned: Owned {
                places: Cell::new(0),
                spares: [const { Cell::new(None) }; SPARES],
                spared: Cell::new(0),
            },
        }
    }

    /// An entry to fill in.
    #[inline(always)]
    pub fn take_spare(&self) -> Option<Box<Entry<K, R>>> {
        let last = self.owned.spared.get().wrapping_sub(1);
        let entry = self.owned.spares.get(last)?.take();
        self.owned.spared.set(last);
        entry
    }

    /// Keeps an entry for the next flight. Its key and its content must own nothing, since dropping them runs code of users.
    #[inline(always)]
    pub fn keep_spare(&self, entry: Box<Entry<K, R>>) {
        let spared = self.owned.spared.get();
        if let Some(place) = self.owned.spares.get(spared) {
            // Forgotten and not dropped: there is none past the last, and the compiler doesn't know.
            std::mem::forget(place.replace(Some(entry)));
            self.owned.spared.set(spared + 1);
        }
    }
}

/// The parts of all threads, and the limit on flights.
pub(super) struct Parts<K, R> {
    /// Those of the first threads, which are found a little quicker.
    first: [ThreadPart<K, R>; FIRST],
    first_thread: u64,
    /// Chunk `n` has those of the 2^n threads from number 2^n on.
    chunks: [Chunk<K, R>; 32],
    /// For threads that have no number any more because they end.
    late: ByteMutex<()>,
    late_part: ThreadPart<K, R>,
    limit: usize,
    /// Places among the flights that are taken, or held by some thread.
    taken: AtomicUsize,
}

/// One less than a power of two, so that a chunk begins after it.
const FIRST: usize = 7;

type Chunk<K, R> = OnceCell<Box<[ThreadPart<K, R>]>>;

/// The part of the calling thread. Not to be held across code of users, nor beside another one.
pub(super) struct Mine<'a, K, R> {
    part: &'a ThreadPart<K, R>,
    _turn: Option<ByteGuard<'a, ()>>,
}

impl<K, R> std::ops::Deref for Mine<'_, K, R> {
    type Target = ThreadPart<K, R>;

    #[inline(always)]
    fn deref(&self) -> &ThreadPart<K, R> {
        self.part
    }
}

impl<K: StoredKey, R> Parts<K, R> {
    pub fn new(limit: usize) -> Self {
        Self {
            first: std::array::from_fn(|_| ThreadPart::new(1, limit)),
            first_thread: thread::first(fork::generation()),
            chunks: [const { OnceCell::new() }; 32],
            late: ByteMutex::new(()),
            late_part: ThreadPart::new(u32::MAX, limit),
            limit,
            taken: AtomicUsize::new(0),
        }
    }

    #[inline(always)]
    pub fn mine(&self) -> Mine<'_, K, R> {
        self.mine_unlocked().map_or_else(|| self.mine_late(), |part| Mine { part, _turn: None })
    }

    /// The part of a thread that has a number.
    #[inline(always)]
    pub fn mine_unlocked(&self) -> Option<&ThreadPart<K, R>> {
        self.first.get(thread::above(self.first_thread)).or_else(|| self.mine_elsewhere())
    }

    #[cold]
    #[inline(never)]
    fn mine_elsewhere(&self) -> Option<&ThreadPart<K, R>> {
        let number = thread::number()?;
        let first = 1 << number.ilog2();
        self.first.get(number.get() as usize - 1).or_else(|| {
            let chunk = self.chunks[number.ilog2() as usize].get_or_init(|| self.chunk(first));
            chunk.get((number.get() - first) as usize)
        })
    }

    #[cold]
    fn mine_late(&self) -> Mine<'_, K, R> {
        Mine { _turn: Some(self.late.lock()), part: &self.late_part }
    }

    /// The parts of thread `first` and of as many as it says.
    #[cold]
    fn chunk(&self, first: u32) -> Box<[ThreadPart<K, R>]> {
        (first..=first + (first - 1)).map(|number| ThreadPart::new(number, self.limit)).collect()
    }

    /// Takes a place for one more flight, if there is one.
    #[inline(always)]
    pub fn take_place(&self, mine: &ThreadPart<K, R>) -> bool {
        let places = &mine.owned.places;
        if places.get() == 0 && !self.take_places(mine) {
            return false;
        }
        places.set(places.get() - 1);
        true
    }

    #[cold]
    fn take_places(&self, mine: &ThreadPart<K, R>) -> bool {
        [mine.batch, 1].into_iter().any(|batch| {
            let taken = self.taken.fetch_update(Ordering::Relaxed, Ordering::Relaxed, |taken| {
                taken.checked_add(batch).filter(|sum| *sum <= self.limit)
            });
            if taken.is_ok() {
                mine.owned.places.set(batch);
            }
            taken.is_ok()
        })
    }

    /// Whether a thread that has no place left would get one.
    pub fn has_places(&self) -> bool {
        self.taken.load(Ordering::Relaxed) < self.limit
    }

    /// Gives a place back.
    #[inline(always)]
    pub fn return_place(&self, mine: &ThreadPart<K, R>) {
        mine.counters.ended.increment();
        let places = mine.owned.places.get() + 1;
        if places <= mine.keeps {
            mine.owned.places.set(places);
        } else {
            // Other threads may need them more.
            self.taken.fetch_sub(mine.batch, Ordering::Relaxed);
            mine.owned.places.set(places - mine.batch);
        }
    }

    /// The counters of all threads together.
    ///
    /// They are read one after the other, so one thread may have counted out what another one counts in later.
    pub fn sum(&self) -> Stats {
        let chunks = self.chunks.iter().filter_map(OnceCell::get).flatten();
        let parts = self.first.iter().chain(chunks).chain([&self.late_part]);
        let sum = |counter: fn(&Counters) -> &Counter| {
            let counts = parts.clone().map(|part| counter(&part.counters).get());
            counts.fold(0, u64::wrapping_add)
        };
        let (leads, promotions, takeovers) =
            (sum(|it| &it.leads), sum(|it| &it.promotions), sum(|it| &it.takeovers));
        Stats {
            leads,
            shared: sum(|it| &it.shared),
            replayed: sum(|it| &it.replayed),
            bypassed: sum(|it| &it.bypassed),
            timeouts: sum(|it| &it.timeouts),
            cancels: sum(|it| &it.cancels),
            promotions,
            takeovers,
            stale: sum(|it| &it.stale),
            evictions: sum(|it| &it.evictions),
            // A lead is the first of a flight, or follows another one.
            in_flight: leads.saturating_sub(promotions + takeovers + sum(|it| &it.ended)),
            waiting: sum(|it| &it.joined).saturating_sub(sum(|it| &it.left)),
            ..Stats::default()
        }
    }
}
