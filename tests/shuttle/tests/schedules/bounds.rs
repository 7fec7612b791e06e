//! Limits under contention.

use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Duration;

use onceflight::ErrorKind;

use crate::harness::{A, A2, B, Fixture, Observed, check, threads};

const OVERLOADED: Observed = Observed::Failed(ErrorKind::Overloaded);

/// A caller that only looks up a key in flight never takes a permit, so the last permit stays
/// available to another key.
#[test]
fn follower_takes_no_permit() {
    check(|| {
        let fixture = Fixture::new(|table| table.max_in_flight(2));
        let f = &fixture;
        let lead = f.lead(A);
        threads(|s| {
            s.spawn(move || {
                // The first call creates the per-thread state that the fast path needs.
                assert_eq!(f.call(B, 1), Observed::Led);
                s.spawn(move || assert_eq!(f.call(B, 2), Observed::Led));
                for _ in 0..2 {
                    let observed = f.finish(f.table.begin_timeout(&A, Duration::ZERO), 3);
                    assert_eq!(observed, Observed::Failed(ErrorKind::Timeout));
                }
            });
        });
        lead.cancel().unwrap();
        fixture.assert_quiescent(&[]);
        fixture.assert_no_leak();
    });
}

/// A small limit holds at every instant, and no permit is leaked by a follower, a reclaimed flight,
/// a cancellation or a completion.
#[test]
fn in_flight_limit_is_never_exceeded() {
    const KEYS: [u64; 4] = [A, B, A2, 3];
    const LIMIT: u64 = 2;
    check(|| {
        let fixture = Fixture::new(|table| table.max_in_flight(2));
        let f = &fixture;
        let leading = AtomicU64::new(0);
        threads(|s| {
            for (key, caller) in (KEYS.into_iter()).zip(1..) {
                let leading = &leading;
                s.spawn(move || match f.record_begin(f.table.begin(&key)) {
                    Ok(lead) => {
                        let others = leading.fetch_add(1, Relaxed);
                        assert!(others < LIMIT, "{others} others lead");
                        let in_flight = f.table.stats().in_flight;
                        assert!(in_flight <= LIMIT, "{in_flight} in flight");
                        shuttle::thread::yield_now();
                        leading.fetch_sub(1, Relaxed);
                        match caller {
                            1 => drop(lead),
                            2 => assert!(f.record_settlement(lead.cancel())),
                            _ => assert_eq!(f.complete(lead, caller), Observed::Led),
                        }
                    }
                    Err(observed) => assert_eq!(observed, OVERLOADED),
                });
            }
        });
        // Exactly `LIMIT` permits are available again, once any abandoned flight is reclaimed.
        let leads = [f.lead(B), f.lead(A2)];
        assert_eq!(f.call(3, 9), OVERLOADED);
        for lead in leads {
            lead.cancel().unwrap();
        }
        fixture.assert_quiescent(&KEYS);
        fixture.assert_no_leak();
    });
}
