//! `forget` racing with a running flight.

use crate::harness::{A, Fixture, LONG_TTL, Observed, check, threads};

/// A forgotten flight completes in every order. Its followers receive its value, which is never
/// replayed.
#[test]
fn forgotten_flight_completes_uncached() {
    check(|| {
        let fixture = Fixture::new(|table| table.completed_ttl(LONG_TTL));
        let f = &fixture;
        let lead = f.lead(A);
        let follower = f.follow(A);
        threads(|s| {
            s.spawn(|| assert_eq!(f.finish(follower.wait(), 1), Observed::Shared(0)));
            s.spawn(|| {
                let observed = f.call(A, 2);
                assert!(
                    observed == Observed::Led || matches!(observed.value(), Some(0 | 3)),
                    "{observed:?}"
                );
            });
            s.spawn(|| {
                assert!(f.table.forget(&A).unwrap(), "the key must be in flight or cached");
                let after = f.call(A, 3);
                assert!(after == Observed::Led || after.value() == Some(2), "forgotten: {after:?}");
            });
            assert_eq!(f.complete(lead, 0), Observed::Led);
        });
        let last = f.call(A, 4).value();
        assert!(matches!(last, Some(2 | 3)), "a later flight must be cached: {last:?}");
        fixture.assert_quiescent(&[A]);
        fixture.assert_no_leak();
    });
}
