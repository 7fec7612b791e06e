//! Deadlock detection, without false positives.

use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use onceflight::ErrorKind;
use shuttle::sync::Barrier;

use crate::harness::{A, B, Fixture, Observed, SECOND, check, threads};

const C: u64 = 2;
const DEADLOCK: Observed = Observed::Failed(ErrorKind::WouldDeadlock);

/// Each thread leads one key and waits for the next thread's key. At least one gets an error, and
/// all finish.
#[test]
fn cycle_of_three_is_detected() {
    const KEYS: [u64; 3] = [A, B, C];
    check(|| {
        let fixture = Fixture::new(|table| table);
        let f = &fixture;
        let all_lead = Barrier::new(KEYS.len());
        let rejected = AtomicU64::new(0);
        threads(|s| {
            for (key, next) in [(A, B), (B, C), (C, A)] {
                let (all_lead, rejected) = (&all_lead, &rejected);
                s.spawn(move || {
                    let observed = f.record_run(f.table.run(&key, || {
                        all_lead.wait();
                        match f.record_run(f.table.run(&next, || f.value(9))) {
                            DEADLOCK => drop(rejected.fetch_add(1, Relaxed)),
                            observed => assert!(
                                matches!(observed, Observed::Shared(_) | Observed::Led),
                                "{observed:?}"
                            ),
                        }
                        f.value(key)
                    }));
                    assert_eq!(observed, Observed::Led);
                });
            }
        });
        let rejected = rejected.into_inner();
        assert!((1..3).contains(&rejected), "some threads get an error, but not all: {rejected}");
        fixture.assert_quiescent(&KEYS);
        fixture.assert_no_leak();
    });
}

/// A leader that cancels and calls again waits for its successor, and not for itself.
#[test]
fn caller_waits_for_its_successor_after_cancel() {
    check(|| {
        let fixture = Fixture::new(|table| table.lease(SECOND));
        let f = &fixture;
        let lead = f.record_begin(f.table.request(&A).same_thread().begin()).expect("a vacant key");
        let follower = f.follow(A);
        threads(|s| {
            s.spawn(|| f.finish(follower.wait(), 1));
            lead.cancel().unwrap();
            let observed = f.record_run(f.table.run(&A, || f.value(2)));
            assert!(matches!(observed, Observed::Led | Observed::Shared(1)), "{observed:?}");
        });
        let stats = fixture.table.stats();
        assert_eq!((stats.in_flight, stats.waiting), (0, 0), "{stats:?}");
        fixture.assert_no_leak();
    });
}
