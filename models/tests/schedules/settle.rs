//! A leader settles while followers join and leave.

use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};

use onceflight::ErrorKind;

use crate::harness::{A, Got, KEPT, SECOND, World, check, place, threads};

/// The leader completes while one follower joins, one times out and one leaves. Each has exactly
/// one outcome, and any value is the leader's.
#[test]
fn complete_is_shared() {
    check(|| {
        let world = World::new(|table| table.completed_ttl(KEPT));
        let w = &world;
        let lead = w.lead(A);
        threads(|s| {
            s.spawn(|| assert_eq!(w.call(A, 1).value(), Some(0)));
            s.spawn(|| {
                let got = w.finish(w.table.begin_timeout(&A, SECOND), 2);
                let timed_out = got == Got::Failed(ErrorKind::Timeout);
                assert!(timed_out || got.value() == Some(0), "{got:?}");
            });
            s.spawn(|| match place(w.table.try_begin(&A)) {
                Ok(follower) => drop(follower),
                Err(started) => assert_eq!(w.finish(started, 3), Got::Replayed(0)),
            });
            s.spawn(|| w.pass(SECOND * 2));
            assert_eq!(w.complete(lead, 0), Got::Led);
        });
        assert_eq!(world.completions(), 1);
        assert_eq!(world.settled(&[A]).leads, 1);
        world.nothing_left();
    });
}

/// A leader panics while others run the same key. The panic propagates, one follower takes over,
/// and none hangs.
#[test]
fn follower_takes_over_after_panic() {
    check(|| {
        let world = World::new(|table| table.completed_ttl(KEPT));
        let w = &world;
        threads(|s| {
            for me in 1..=2 {
                s.spawn(move || {
                    let got = w.ran(w.table.run(&A, || w.value(me)));
                    assert!(!matches!(got, Got::Failed(_) | Got::Bypass), "{got:?}");
                });
            }
            // Not `panic!`, whose hook would print each of them.
            let run = || w.table.run(&A, || resume_unwind(Box::new("boom")));
            match catch_unwind(AssertUnwindSafe(run)) {
                Ok(outcome) => assert!(w.ran(outcome).value().is_some()),
                Err(panic) => assert_eq!(panic.downcast_ref(), Some(&"boom")),
            }
        });
        let stats = world.settled(&[A]);
        assert_eq!(stats.leads, 1 + stats.takeovers, "one completes: {stats:?}");
        assert!(stats.takeovers <= 1);
        world.nothing_left();
    });
}
