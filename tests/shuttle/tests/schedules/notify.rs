//! Notifying one of several followers that sleep on the same condvar.

use onceflight::ErrorKind;

use crate::harness::{A, Fixture, ModelFollower, Observed, SECOND, check, threads};

/// The lead is offered to one of three sleeping followers, and the condvar may wake any of them.
#[test]
fn wrong_follower_is_woken() {
    check(|| {
        let fixture = Fixture::new(|table| table);
        let f = &fixture;
        let lead = f.lead(A);
        let followers = [f.follow(A), f.follow(A), f.follow(A)];
        threads(|s| {
            for (caller, follower) in (1..).zip(followers) {
                s.spawn(move || {
                    let observed = f.finish(follower.wait(), caller);
                    assert_eq!(
                        observed,
                        if caller == 1 { Observed::Led } else { Observed::Shared(1) }
                    );
                });
            }
            lead.cancel().unwrap();
        });
        fixture.assert_quiescent(&[A]);
        fixture.assert_no_leak();
    });
}

/// The wrongly woken follower is about to time out.
#[test]
fn wrongly_woken_follower_times_out() {
    check(|| {
        let fixture = Fixture::new(|table| table);
        let f = &fixture;
        let lead = f.lead(A);
        let (first, second) = (f.follow(A), f.follow(A));
        let wait_briefly =
            |mut follower: ModelFollower<'_>, caller| match follower.wait_timeout(SECOND) {
                Err(error) if error.kind() == ErrorKind::Timeout => drop(follower),
                started => drop(f.finish(started, caller)),
            };
        threads(|s| {
            s.spawn(move || {
                let observed = f.finish(first.wait(), 1);
                assert_eq!(observed, Observed::Led);
            });
            s.spawn(move || {
                let observed = f.finish(f.table.begin_timeout(&A, SECOND), 3);
                let failed = observed == Observed::Failed(ErrorKind::Timeout);
                assert!(
                    failed || matches!(observed, Observed::Led | Observed::Shared(1)),
                    "{observed:?}"
                );
            });
            s.spawn(|| f.advance(SECOND * 2));
            s.spawn(|| lead.cancel().unwrap());
            wait_briefly(second, 2);
        });
        assert_eq!(fixture.table.stats().waiting, 0);
        fixture.assert_no_leak();
    });
}

/// One offer expires and the next is made before the first notification is seen. Both notified
/// followers eventually lead.
#[test]
fn two_notifications_are_pending() {
    check(|| {
        let fixture = Fixture::new(|table| table.offer(SECOND));
        let f = &fixture;
        let lead = f.lead(A);
        f.enter_exclusive(&lead);
        let followers = [f.follow(A), f.follow(A), f.follow(A)];
        threads(|s| {
            for follower in followers {
                s.spawn(move || {
                    let lead =
                        f.record_begin(follower.wait()).expect("every follower eventually leads");
                    f.enter_exclusive(&lead);
                    shuttle::thread::yield_now();
                    f.exit_exclusive(&lead);
                    lead.cancel().unwrap();
                });
            }
            s.spawn(|| (0..2).for_each(|_| f.advance(SECOND)));
            f.exit_exclusive(&lead);
            lead.cancel().unwrap();
        });
        let stats = fixture.assert_quiescent(&[A]);
        assert_eq!((stats.leads, stats.cancels, stats.in_flight), (4, 4, 0), "{stats:?}");
        fixture.assert_no_leak();
    });
}
