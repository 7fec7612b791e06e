//! Limits under contention.

use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Duration;

use onceflight::ErrorKind;

use crate::harness::{A, A2, B, Got, World, check, threads};

const OVERLOADED: Got = Got::Failed(ErrorKind::Overloaded);

/// A caller that only looks up a key in flight never takes a permit, so the last permit stays
/// available to another key.
#[test]
fn follower_takes_no_permit() {
    check(|| {
        let world = World::new(|table| table.max_in_flight(2));
        let w = &world;
        let lead = w.lead(A);
        threads(|s| {
            s.spawn(move || {
                // A thread that has led before has a flight to use again, and goes the quick way.
                assert_eq!(w.call(B, 1), Got::Led);
                s.spawn(move || assert_eq!(w.call(B, 2), Got::Led));
                for _ in 0..2 {
                    let got = w.finish(w.table.begin_timeout(&A, Duration::ZERO), 3);
                    assert_eq!(got, Got::Failed(ErrorKind::Timeout));
                }
            });
        });
        lead.cancel().unwrap();
        world.settled(&[]);
        world.nothing_left();
    });
}

/// A small limit holds at every instant, and no permit is leaked by a follower, a reclaimed flight,
/// a cancellation or a completion.
#[test]
fn in_flight_limit_is_never_exceeded() {
    const KEYS: [u64; 4] = [A, B, A2, 3];
    const LIMIT: u64 = 2;
    check(|| {
        let world = World::new(|table| table.max_in_flight(2));
        let w = &world;
        let leading = AtomicU64::new(0);
        threads(|s| {
            for (key, me) in (KEYS.into_iter()).zip(1..) {
                let leading = &leading;
                s.spawn(move || match w.started(w.table.begin(&key)) {
                    Ok(lead) => {
                        let others = leading.fetch_add(1, Relaxed);
                        assert!(others < LIMIT, "{others} others lead");
                        let in_flight = w.table.stats().in_flight;
                        assert!(in_flight <= LIMIT, "{in_flight} in flight");
                        shuttle::thread::yield_now();
                        leading.fetch_sub(1, Relaxed);
                        match me {
                            1 => drop(lead),
                            2 => assert!(w.in_time(lead.cancel())),
                            _ => assert_eq!(w.complete(lead, me), Got::Led),
                        }
                    }
                    Err(got) => assert_eq!(got, OVERLOADED),
                });
            }
        });
        // As many as are allowed, and no more; the orphan made room, if there was one.
        let leads = [w.lead(B), w.lead(A2)];
        assert_eq!(w.call(3, 9), OVERLOADED);
        for lead in leads {
            lead.cancel().unwrap();
        }
        world.settled(&KEYS);
        world.nothing_left();
    });
}
