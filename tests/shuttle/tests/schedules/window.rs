//! Replay, expiry and eviction of cached responses.

use std::hash::BuildHasherDefault;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::sync::{Arc, Weak};

use onceflight::DedupTable;

use crate::harness::{
    A, A2, B, Fixture, IdentityHasher, LONG_TTL, Observed, SECOND, check, threads,
};

/// A response expires while it is being replayed. No later caller sees it, and its memory is freed
/// without a lookup.
#[test]
fn expired_response_is_never_replayed() {
    check(|| {
        let fixture = Fixture::new(|table| table.completed_ttl(SECOND));
        let f = &fixture;
        assert_eq!(f.call(A, 0), Observed::Led);
        let expired = AtomicBool::new(false);
        threads(|s| {
            for caller in 1..=2 {
                let expired = &expired;
                s.spawn(move || {
                    let late = expired.load(Relaxed);
                    let observed = f.call(A, caller);
                    assert!(
                        observed == Observed::Led || observed.value().is_some(),
                        "{observed:?}"
                    );
                    assert!(!late || observed.value() != Some(0), "replayed past its ttl");
                });
            }
            s.spawn(|| {
                onceflight::model::advance(SECOND);
                expired.store(true, Relaxed);
                shuttle::thread::yield_now();
                f.advance(SECOND / 10);
            });
        });
        f.advance(SECOND * 2);
        fixture.assert_quiescent(&[]);
        fixture.assert_empty();
    });
}

/// Two keys complete with capacity for one. Either is evicted, and the limit holds throughout.
#[test]
fn concurrent_completions_respect_capacity() {
    check(|| {
        let fixture = Fixture::new(|table| table.completed_ttl(SECOND).max_completed(1));
        let f = &fixture;
        threads(|s| {
            for (key, caller) in [(A, 1), (B, 2), (A2, 3), (A, 4)] {
                s.spawn(move || {
                    let observed = f.call(key, caller);
                    assert!(
                        observed == Observed::Led || key == A && observed.value().is_some(),
                        "{observed:?}"
                    );
                });
            }
        });
        let stats = fixture.assert_quiescent(&[]);
        assert_eq!((stats.completed, stats.evictions + 1), (1, stats.leads), "{stats:?}");
        fixture.assert_no_leak();
    });
}

/// Two responses each need more than half of the capacity, and a small one arrives meanwhile. Their
/// partial reservations never deadlock or leak, and the limit holds throughout.
#[test]
fn large_responses_compete_for_capacity() {
    const CAPACITY: u64 = 4;
    check(|| {
        let fixture = Fixture::new(|table| {
            let table = table.completed_ttl(LONG_TTL).max_bytes(usize::try_from(CAPACITY).unwrap());
            table.weigher(|_, value| usize::try_from(value.made_by).unwrap())
        });
        let f = &fixture;
        for key in 10..10 + CAPACITY {
            assert_eq!(f.call(key, 1), Observed::Led);
        }
        threads(|s| {
            for (key, weight) in [(A, 3), (B, CAPACITY), (A2, 1)] {
                s.spawn(move || {
                    assert_eq!(f.call(key, weight), Observed::Led);
                    assert!(f.table.stats().completed_bytes <= CAPACITY);
                });
            }
        });
        let stats = fixture.assert_quiescent(&[]);
        assert_eq!(stats.completed + stats.evictions, stats.leads, "{stats:?}");
        for key in 10..10 + CAPACITY {
            f.table.forget(&key).unwrap();
        }
        fixture.assert_no_leak();
    });
}

/// A table with thresholds evicts within the locked shard, while other threads evict from all
/// shards and forget a key. The limit holds throughout, and no weight is lost.
#[test]
fn evictions_within_a_shard_respect_the_byte_limit() {
    const CAPACITY: u64 = 6;
    check(|| {
        let fixture = Fixture::new(|table| {
            let table = table.completed_ttl(LONG_TTL).max_bytes(usize::try_from(CAPACITY).unwrap());
            table.evict_by_popularity().weigher(|_, value| usize::try_from(value.made_by).unwrap())
        });
        let f = &fixture;
        // The last key causes the first eviction, which estimates the thresholds.
        let old_keys = 10..=10 + CAPACITY;
        for key in old_keys.clone() {
            assert_eq!(f.call(key, 1), Observed::Led);
        }
        threads(|s| {
            for (key, weight) in [(A, 2), (B, 1), (A2, 3)] {
                s.spawn(move || {
                    assert_eq!(f.call(key, weight), Observed::Led);
                    assert!(f.table.stats().completed_bytes <= CAPACITY);
                });
            }
            s.spawn(|| f.table.forget(&12).unwrap());
        });
        let cached =
            old_keys.clone().chain([A, B, A2]).filter_map(|key| f.table.get(&key).unwrap());
        let weight: u64 = cached.map(|value| value.made_by).sum();
        assert_eq!(f.table.stats().completed_bytes, weight);
        for key in old_keys {
            f.table.forget(&key).unwrap();
        }
        fixture.assert_no_leak();
    });
}

/// A response whose destructor completes another key.
struct CompleteOnDrop(Weak<Chain>, Option<u64>);

type Chain = DedupTable<u64, Arc<CompleteOnDrop>, BuildHasherDefault<IdentityHasher>>;

impl Drop for CompleteOnDrop {
    fn drop(&mut self) {
        if let (Some(table), Some(key)) = (self.0.upgrade(), self.1) {
            let stored = table.run(&key, || Arc::new(Self(Weak::new(), None)));
            assert!(stored.is_ok());
        }
    }
}

/// A key is forgotten while its completion evicts another response, whose destructor needs capacity
/// too. The destructor must not wait for the capacity that its own thread has reserved.
#[test]
fn destructor_of_evicted_value_needs_capacity() {
    check(|| {
        let builder = DedupTable::builder().completed_ttl(LONG_TTL).max_completed(1);
        let table: Arc<Chain> = Arc::new(builder.hasher(BuildHasherDefault::default()).build());
        let complete_on_drop = |key| Arc::new(CompleteOnDrop(Arc::downgrade(&table), key));
        table.run(&A, || complete_on_drop(Some(B))).unwrap();
        threads(|s| {
            s.spawn(|| table.run(&A2, || complete_on_drop(None)).unwrap());
            s.spawn(|| table.forget(&A2).unwrap());
        });
        assert_eq!(table.stats().completed, 1);
    });
}

/// A slow sweep delays the next one, but does not prevent it.
#[test]
fn slow_sweep_schedules_the_next() {
    check(|| {
        let fixture = Fixture::new(|table| table.completed_ttl(SECOND));
        let f = &fixture;
        assert_eq!(f.call(A, 0), Observed::Led);
        threads(|s| {
            s.spawn(|| f.advance(SECOND * 2));
            s.spawn(|| f.advance(SECOND * 2));
            s.spawn(|| {
                let observed = f.call(B, 1);
                assert_eq!(observed, Observed::Led);
            });
        });
        f.advance(SECOND * 100);
        fixture.assert_quiescent(&[]);
        fixture.assert_empty();
    });
}
