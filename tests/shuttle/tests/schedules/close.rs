//! `close` racing with running flights.

use onceflight::ErrorKind;

use crate::harness::{A, B, Fixture, LONG_TTL, Observed, check, threads};

const CLOSED: Observed = Observed::Failed(ErrorKind::Closed);

/// Leads still settle and every follower is woken. Afterwards no request begins and nothing is
/// cached.
#[test]
fn close_wakes_followers_and_leads_still_settle() {
    check(|| {
        let fixture = Fixture::new(|table| table.completed_ttl(LONG_TTL));
        let f = &fixture;
        let lead = f.lead(A);
        let follower = f.follow(A);
        assert_eq!(f.call(B, 9), Observed::Led);
        threads(|s| {
            s.spawn(|| {
                let observed = f.finish(follower.wait(), 1);
                assert!(observed == Observed::Shared(0) || observed == CLOSED, "{observed:?}");
            });
            s.spawn(|| {
                let observed = f.call(A, 2);
                assert!(observed.value() == Some(0) || observed == CLOSED, "{observed:?}");
            });
            s.spawn(|| {
                let observed = f.call(B, 3);
                assert!(observed == Observed::Replayed(9) || observed == CLOSED, "{observed:?}");
            });
            s.spawn(|| f.table.close());
            assert_eq!(f.complete(lead, 0), Observed::Led);
        });
        assert_eq!(f.call(A, 4), CLOSED);
        assert_eq!(f.call(B, 4), CLOSED);
        fixture.assert_quiescent(&[]);
        fixture.assert_empty();
    });
}

/// A follower that joins as the table closes gets `Closed` in either order, without waiting for its
/// leader.
#[test]
fn joining_follower_gets_closed() {
    check(|| {
        let fixture = Fixture::new(|table| table);
        let f = &fixture;
        let lead = f.lead(A);
        threads(|s| {
            for caller in 1..=2 {
                s.spawn(move || assert_eq!(f.call(A, caller), CLOSED));
            }
            s.spawn(|| f.table.close());
        });
        assert_eq!(f.complete(lead, 0), Observed::Led);
        fixture.assert_quiescent(&[]);
        fixture.assert_empty();
    });
}
