//! Allocations per call, measured by a global allocator with per-thread counts.

use std::alloc::{GlobalAlloc, Layout, System};
use std::cell::Cell;
use std::time::Duration;

use onceflight::{Begin, Builder, DedupTable, ErrorKind, TryBegin, Value};

/// Wraps the system allocator and counts this thread's allocations.
struct Counting;

thread_local! {
    static COUNT: Cell<usize> = const { Cell::new(0) };
    static LARGEST: Cell<usize> = const { Cell::new(0) };
    static FREED: Cell<usize> = const { Cell::new(0) };
}

// SAFETY: Every call is forwarded to the system allocator unchanged. The cells are constants without a
// destructor, so touching them allocates nothing and works even while a thread exits.
unsafe impl GlobalAlloc for Counting {
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        COUNT.set(COUNT.get() + 1);
        LARGEST.set(LARGEST.get().max(layout.size()));
        // SAFETY: The caller upholds the system allocator's contract.
        unsafe { System.alloc(layout) }
    }

    unsafe fn dealloc(&self, pointer: *mut u8, layout: Layout) {
        FREED.set(FREED.get() + 1);
        // SAFETY: The caller upholds the system allocator's contract.
        unsafe { System.dealloc(pointer, layout) }
    }
}

#[global_allocator]
static ALLOCATOR: Counting = Counting;

/// Returns the number of allocations in `work` and the size of the largest.
fn allocations<T>(work: impl FnOnce() -> T) -> (usize, usize) {
    COUNT.set(0);
    LARGEST.set(0);
    let done = work();
    let counted = (COUNT.get(), LARGEST.get());
    drop(done);
    counted
}

/// Returns a key that is larger than any other allocation, so that a copy is detectable.
fn key() -> String {
    "k".repeat(1 << 16)
}

type Table = DedupTable<String, u64>;

fn lead(table: &Table, key: &str) {
    match table.begin(key).unwrap() {
        Begin::Lead(lead) => lead.complete(1).unwrap(),
        other => panic!("{other:?}"),
    }
}

#[test]
fn allocator_counts_allocations() {
    let (count, largest) = allocations(key);
    assert_eq!((1, 1 << 16), (count, largest));
}

#[test]
fn a_replay_allocates_nothing() {
    let table: Table = DedupTable::builder().completed_ttl(Duration::from_secs(3600)).build();
    let key = key();
    lead(&table, &key);
    let replay = || {
        assert!(matches!(table.begin(&*key), Ok(Begin::Replayed(1))));
        assert!(matches!(table.try_begin(&*key), Ok(TryBegin::Replayed(1))));
        assert_eq!(1, table.run(&*key, || 2).unwrap().value);
    };
    assert_eq!(0, allocations(replay).0);
    // The table allocates its hints once, when its first key becomes popular.
    let many_replays = || (0..100).for_each(|_| replay());
    assert_eq!(1, allocations(many_replays).0);
    assert_eq!(0, allocations(many_replays).0);
}

#[test]
fn zero_timeout_begin_allocates_nothing() {
    let table = Table::new();
    let key = key();
    let _lead = table.begin(&*key).unwrap();
    let look = || {
        let result = table.begin_timeout(&*key, Duration::ZERO);
        assert_eq!(ErrorKind::Timeout, result.map(drop).unwrap_err().kind());
    };
    assert_eq!(0, allocations(look).0);
}

#[test]
fn a_mismatch_or_forget_allocates_nothing() {
    let table: Table = DedupTable::builder().completed_ttl(Duration::from_secs(3600)).build();
    let key = key();
    lead(&table, &key);
    let calls = || {
        let result = table.request(&*key).fingerprint(b"f").begin();
        assert_eq!(ErrorKind::Mismatch, result.map(drop).unwrap_err().kind());
        assert!(table.forget(&*key).unwrap());
    };
    assert_eq!(0, allocations(calls).0);
}

/// A follower allocates its own state, and the first one also allocates the queue.
#[test]
fn a_follower_never_copies_the_key() {
    let table = Table::new();
    let key = key();
    let _lead = table.begin(&*key).unwrap();
    let first = allocations(|| table.try_begin(&*key).unwrap());
    assert!(first.1 < 4096, "an allocation of {} bytes", first.1);
    let _stays = table.try_begin(&*key).unwrap();
    let next = allocations(|| table.try_begin(&*key).unwrap());
    assert!(next.1 < 4096, "an allocation of {} bytes", next.1);
    assert!(next.0 <= 3, "{} allocations for a follower", next.0);
}

/// The owned key is the only allocation.
#[test]
fn uncontended_flight_allocates_only_its_key() {
    let table = Table::new();
    let key = key();
    // The first call allocates the per-thread state.
    lead(&table, &key);
    assert_eq!((1, key.len()), allocations(|| lead(&table, &key)));
    let cancelled = || match table.begin(&*key).unwrap() {
        Begin::Lead(lead) => lead.cancel().unwrap(),
        other => panic!("{other:?}"),
    };
    assert_eq!((1, key.len()), allocations(cancelled));
}

/// Caches `count` results in each of three ways. Returns the number of allocations that remain, and
/// the results' total weight.
fn fill<V: Value + Clone>(builder: Builder<String, V>, value: &V, count: usize) -> (usize, u64) {
    let table = builder.completed_ttl(Duration::from_secs(3600)).max_completed(3 * count).build();
    FREED.set(0);
    let (allocated, _) = allocations(|| {
        for number in 0..count {
            table.insert(&format!("inserted {number}"), value.clone()).unwrap();
            table.run(&format!("plain {number}"), || value.clone()).unwrap();
            let key = format!("with options {number}");
            table.request(&key).ttl(Duration::from_secs(7200)).run(|| value.clone()).unwrap();
        }
    });
    (allocated - FREED.get(), table.stats().completed_bytes)
}

/// The byte limit would not count such allocations.
#[test]
fn a_weigher_leaves_no_allocation_in_a_cached_result() {
    const RESULTS: usize = 300;
    const WEIGHT: usize = 10;

    fn check<V: Value + Clone>(value: &V) {
        let (plain, _) = fill(DedupTable::builder(), value, RESULTS);
        let (weighed, weight) = fill(DedupTable::builder().weigher(|_, _| WEIGHT), value, RESULTS);
        assert_eq!(weight, (3 * RESULTS * WEIGHT) as u64);
        assert!(weighed < plain + RESULTS / 2, "{weighed} allocations instead of {plain}");
    }

    // The table stores the first type inline, and the second in an `Arc`.
    #[cfg(target_pointer_width = "64")]
    check(&1_u64);
    check(&Ok::<u64, String>(1));
}

/// Returns a snapshot with a valid checksum in which the counts at `positions` are forged.
fn forged(table: &onceflight::SessionTable, positions: &[(usize, u32)]) -> Vec<u8> {
    let mut bytes = table.freeze().unwrap().to_bytes();
    bytes.truncate(bytes.len() - 8);
    for (position, number) in positions {
        bytes[*position..position + 4].copy_from_slice(&number.to_le_bytes());
    }
    let mut seal = siphasher::sip::SipHasher24::new();
    std::hash::Hasher::write(&mut seal, &bytes);
    bytes.extend(std::hash::Hasher::finish(&seal).to_le_bytes());
    bytes
}

/// Restoring allocates for a snapshot's actual contents, not for the sizes that it claims.
#[test]
fn forged_snapshot_counts_cause_no_large_allocation() {
    let max = usize::try_from(u32::MAX).unwrap();
    let limits = onceflight::SessionTable::builder().max_response_len(1 << 31);
    let mut table = limits.max_bytes(max).max_session_bytes(max).build().unwrap();
    let request = onceflight::session::SessionRequest::implicit(b"c", 1);
    table.apply(&request, 0, || (0, "data")).unwrap();
    let end = table.freeze().unwrap().to_bytes().len() - 8;
    // The forged fields are `max_sessions`, the number of sessions, and a response's length.
    for lies in [&[(16, u32::MAX - 1), (20, u32::MAX - 1)][..], &[(end - 8, 1 << 31)]] {
        let bytes = forged(&table, lies);
        let (count, largest) = allocations(|| {
            let error = onceflight::SessionTable::restore(&bytes).unwrap_err();
            assert_eq!(ErrorKind::Format, error.kind());
        });
        assert!(count < 20 && largest < 1 << 13, "{count} allocations, one of {largest} bytes");
    }
    assert!(onceflight::SessionTable::restore(&forged(&table, &[])).is_ok());
}
