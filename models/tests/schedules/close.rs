//! `close` racing with running flights.

use onceflight::ErrorKind;

use crate::harness::{A, B, Got, KEPT, World, check, threads};

const CLOSED: Got = Got::Failed(ErrorKind::Closed);

/// Leads still settle and every follower is woken. Afterwards no request begins and nothing is
/// cached.
#[test]
fn with_everything_in_flight() {
    check(|| {
        let world = World::new(|table| table.completed_ttl(KEPT));
        let w = &world;
        let lead = w.lead(A);
        let follower = w.follow(A);
        assert_eq!(w.call(B, 9), Got::Led);
        threads(|s| {
            s.spawn(|| {
                let got = w.finish(follower.wait(), 1);
                assert!(got == Got::Shared(0) || got == CLOSED, "{got:?}");
            });
            s.spawn(|| {
                let got = w.call(A, 2);
                assert!(got.value() == Some(0) || got == CLOSED, "{got:?}");
            });
            s.spawn(|| {
                let got = w.call(B, 3);
                assert!(got == Got::Replayed(9) || got == CLOSED, "{got:?}");
            });
            s.spawn(|| w.table.close());
            assert_eq!(w.complete(lead, 0), Got::Led);
        });
        assert_eq!(w.call(A, 4), CLOSED);
        assert_eq!(w.call(B, 4), CLOSED);
        world.settled(&[]);
        world.empty();
    });
}

/// A follower that joins as the table closes gets `Closed` in either order, without waiting for its
/// leader.
#[test]
fn while_joining() {
    check(|| {
        let world = World::new(|table| table);
        let w = &world;
        let lead = w.lead(A);
        threads(|s| {
            for me in 1..=2 {
                s.spawn(move || assert_eq!(w.call(A, me), CLOSED));
            }
            s.spawn(|| w.table.close());
        });
        assert_eq!(w.complete(lead, 0), Got::Led);
        world.settled(&[]);
        world.empty();
    });
}
