//! `forget` racing with a running flight.

use crate::harness::{A, Got, KEPT, World, check, threads};

/// A forgotten flight completes in every order. Its followers receive its value, which is never
/// replayed.
#[test]
fn then_complete() {
    check(|| {
        let world = World::new(|table| table.completed_ttl(KEPT));
        let w = &world;
        let lead = w.lead(A);
        let follower = w.follow(A);
        threads(|s| {
            s.spawn(|| assert_eq!(w.finish(follower.wait(), 1), Got::Shared(0)));
            s.spawn(|| {
                let got = w.call(A, 2);
                assert!(got == Got::Led || matches!(got.value(), Some(0 | 3)), "{got:?}");
            });
            s.spawn(|| {
                assert!(w.table.forget(&A).unwrap(), "there is a flight, or its response");
                let after = w.call(A, 3);
                assert!(after == Got::Led || after.value() == Some(2), "forgotten: {after:?}");
            });
            assert_eq!(w.complete(lead, 0), Got::Led);
        });
        let last = w.call(A, 4).value();
        assert!(matches!(last, Some(2 | 3)), "what was begun afterwards is kept: {last:?}");
        world.settled(&[A]);
        world.nothing_left();
    });
}
