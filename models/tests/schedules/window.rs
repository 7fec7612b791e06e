//! Replay, expiry and eviction of cached responses.

use std::hash::BuildHasherDefault;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::sync::{Arc, Weak};

use onceflight::DedupTable;

use crate::harness::{A, A2, B, Got, KEPT, SECOND, Spread, World, check, threads};

/// A response expires while it is being replayed. No later caller sees it, and its memory is freed
/// without a lookup.
#[test]
fn replay_or_expiry() {
    check(|| {
        let world = World::new(|table| table.completed_ttl(SECOND));
        let w = &world;
        assert_eq!(w.call(A, 0), Got::Led);
        let expired = AtomicBool::new(false);
        threads(|s| {
            for me in 1..=2 {
                let expired = &expired;
                s.spawn(move || {
                    let late = expired.load(Relaxed);
                    let got = w.call(A, me);
                    assert!(got == Got::Led || got.value().is_some(), "{got:?}");
                    assert!(!late || got.value() != Some(0), "replayed past its ttl");
                });
            }
            s.spawn(|| {
                onceflight::model::advance(SECOND);
                expired.store(true, Relaxed);
                shuttle::thread::yield_now();
                w.pass(SECOND / 10);
            });
        });
        w.pass(SECOND * 2);
        world.settled(&[]);
        world.empty();
    });
}

/// Two keys complete with capacity for one. Either is evicted, and the limit holds throughout.
#[test]
fn concurrent_completions_respect_capacity() {
    check(|| {
        let world = World::new(|table| table.completed_ttl(SECOND).max_completed(1));
        let w = &world;
        threads(|s| {
            for (key, me) in [(A, 1), (B, 2), (A2, 3), (A, 4)] {
                s.spawn(move || {
                    let got = w.call(key, me);
                    assert!(got == Got::Led || key == A && got.value().is_some(), "{got:?}");
                });
            }
        });
        let stats = world.settled(&[]);
        assert_eq!((stats.completed, stats.evictions + 1), (1, stats.leads), "{stats:?}");
        world.nothing_left();
    });
}

/// Two responses each need more than half of the capacity, and a small one arrives meanwhile. Their
/// partial reservations never deadlock or leak, and the limit holds throughout.
#[test]
fn large_responses_compete_for_capacity() {
    const CAPACITY: u64 = 4;
    check(|| {
        let world = World::new(|table| {
            let table = table.completed_ttl(KEPT).max_bytes(usize::try_from(CAPACITY).unwrap());
            table.weigher(|_, value| usize::try_from(value.made_by).unwrap())
        });
        let w = &world;
        for key in 10..10 + CAPACITY {
            assert_eq!(w.call(key, 1), Got::Led);
        }
        threads(|s| {
            for (key, weight) in [(A, 3), (B, CAPACITY), (A2, 1)] {
                s.spawn(move || {
                    assert_eq!(w.call(key, weight), Got::Led);
                    assert!(w.table.stats().completed_bytes <= CAPACITY);
                });
            }
        });
        let stats = world.settled(&[]);
        assert_eq!(stats.completed + stats.evictions, stats.leads, "{stats:?}");
        for key in 10..10 + CAPACITY {
            w.table.forget(&key).unwrap();
        }
        world.nothing_left();
    });
}

/// A response whose destructor completes another key.
struct Storing(Weak<Chain>, Option<u64>);

type Chain = DedupTable<u64, Arc<Storing>, BuildHasherDefault<Spread>>;

impl Drop for Storing {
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
        let builder = DedupTable::builder().completed_ttl(KEPT).max_completed(1);
        let table: Arc<Chain> = Arc::new(builder.hasher(BuildHasherDefault::default()).build());
        let storing = |key| Arc::new(Storing(Arc::downgrade(&table), key));
        table.run(&A, || storing(Some(B))).unwrap();
        threads(|s| {
            s.spawn(|| table.run(&A2, || storing(None)).unwrap());
            s.spawn(|| table.forget(&A2).unwrap());
        });
        assert_eq!(table.stats().completed, 1);
    });
}

/// A slow sweep delays the next one, but does not prevent it.
#[test]
fn slow_sweep_schedules_the_next() {
    check(|| {
        let world = World::new(|table| table.completed_ttl(SECOND));
        let w = &world;
        assert_eq!(w.call(A, 0), Got::Led);
        threads(|s| {
            s.spawn(|| w.pass(SECOND * 2));
            s.spawn(|| w.pass(SECOND * 2));
            s.spawn(|| {
                let got = w.call(B, 1);
                assert_eq!(got, Got::Led);
            });
        });
        w.pass(SECOND * 100);
        world.settled(&[]);
        world.empty();
    });
}
