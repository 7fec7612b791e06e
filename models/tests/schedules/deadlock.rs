//! Deadlock detection, without false positives.

use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use onceflight::ErrorKind;
use shuttle::sync::Barrier;

use crate::harness::{A, B, Got, SECOND, World, check, threads};

const C: u64 = 2;
const DEADLOCK: Got = Got::Failed(ErrorKind::WouldDeadlock);

/// Each thread leads one key and waits for the next thread's key. At least one gets an error, and
/// all finish.
#[test]
fn cycle_of_three_is_detected() {
    const KEYS: [u64; 3] = [A, B, C];
    check(|| {
        let world = World::new(|table| table);
        let w = &world;
        let all_lead = Barrier::new(KEYS.len());
        let told = AtomicU64::new(0);
        threads(|s| {
            for (key, next) in [(A, B), (B, C), (C, A)] {
                let (all_lead, told) = (&all_lead, &told);
                s.spawn(move || {
                    let got = w.ran(w.table.run(&key, || {
                        all_lead.wait();
                        match w.ran(w.table.run(&next, || w.value(9))) {
                            DEADLOCK => drop(told.fetch_add(1, Relaxed)),
                            got => assert!(matches!(got, Got::Shared(_) | Got::Led), "{got:?}"),
                        }
                        w.value(key)
                    }));
                    assert_eq!(got, Got::Led);
                });
            }
        });
        let told = told.into_inner();
        assert!((1..3).contains(&told), "some threads get an error, but not all: {told}");
        world.settled(&KEYS);
        world.nothing_left();
    });
}

/// A leader that cancels and calls again waits for its successor, and not for itself.
#[test]
fn cancelled_and_called_again() {
    check(|| {
        let world = World::new(|table| table.lease(SECOND));
        let w = &world;
        let lead = w.started(w.table.request(&A).same_thread().begin()).expect("a vacant key");
        let follower = w.follow(A);
        threads(|s| {
            s.spawn(|| w.finish(follower.wait(), 1));
            lead.cancel().unwrap();
            let got = w.ran(w.table.run(&A, || w.value(2)));
            assert!(matches!(got, Got::Led | Got::Shared(1)), "{got:?}");
        });
        let stats = world.table.stats();
        assert_eq!((stats.in_flight, stats.waiting), (0, 0), "{stats:?}");
        world.nothing_left();
    });
}
