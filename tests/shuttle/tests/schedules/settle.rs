//! A leader settles while followers join and leave.

use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};

use onceflight::ErrorKind;

use crate::harness::{A, Fixture, LONG_TTL, Observed, SECOND, check, into_follower, threads};

/// The leader completes while one follower joins, one times out and one leaves. Each has exactly
/// one outcome, and any value is the leader's.
#[test]
fn completion_is_shared() {
    check(|| {
        let fixture = Fixture::new(|table| table.completed_ttl(LONG_TTL));
        let f = &fixture;
        let lead = f.lead(A);
        threads(|s| {
            s.spawn(|| assert_eq!(f.call(A, 1).value(), Some(0)));
            s.spawn(|| {
                let observed = f.finish(f.table.begin_timeout(&A, SECOND), 2);
                let timed_out = observed == Observed::Failed(ErrorKind::Timeout);
                assert!(timed_out || observed.value() == Some(0), "{observed:?}");
            });
            s.spawn(|| match into_follower(f.table.try_begin(&A)) {
                Ok(follower) => drop(follower),
                Err(started) => assert_eq!(f.finish(started, 3), Observed::Replayed(0)),
            });
            s.spawn(|| f.advance(SECOND * 2));
            assert_eq!(f.complete(lead, 0), Observed::Led);
        });
        assert_eq!(fixture.completions(), 1);
        assert_eq!(fixture.assert_quiescent(&[A]).leads, 1);
        fixture.assert_no_leak();
    });
}

/// A leader panics while others run the same key. The panic propagates, one follower takes over,
/// and none hangs.
#[test]
fn follower_takes_over_after_panic() {
    check(|| {
        let fixture = Fixture::new(|table| table.completed_ttl(LONG_TTL));
        let f = &fixture;
        threads(|s| {
            for caller in 1..=2 {
                s.spawn(move || {
                    let observed = f.record_run(f.table.run(&A, || f.value(caller)));
                    assert!(
                        !matches!(observed, Observed::Failed(_) | Observed::Bypass),
                        "{observed:?}"
                    );
                });
            }
            // Unlike `panic!`, `resume_unwind` prints no message in each execution.
            let run = || f.table.run(&A, || resume_unwind(Box::new("boom")));
            match catch_unwind(AssertUnwindSafe(run)) {
                Ok(outcome) => assert!(f.record_run(outcome).value().is_some()),
                Err(panic) => assert_eq!(panic.downcast_ref(), Some(&"boom")),
            }
        });
        let stats = fixture.assert_quiescent(&[A]);
        assert_eq!(stats.leads, 1 + stats.takeovers, "one completes: {stats:?}");
        assert!(stats.takeovers <= 1);
        fixture.assert_no_leak();
    });
}
