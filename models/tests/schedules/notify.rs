//! Notifying one of several followers that sleep on the same condvar.

use onceflight::ErrorKind;

use crate::harness::{A, Got, Line, SECOND, World, check, threads};

/// The lead is offered to one of three sleeping followers, and the condvar may wake any of them.
#[test]
fn wrong_follower_is_woken() {
    check(|| {
        let world = World::new(|table| table);
        let w = &world;
        let lead = w.lead(A);
        let line = [w.follow(A), w.follow(A), w.follow(A)];
        threads(|s| {
            for (me, follower) in (1..).zip(line) {
                s.spawn(move || {
                    let got = w.finish(follower.wait(), me);
                    assert_eq!(got, if me == 1 { Got::Led } else { Got::Shared(1) });
                });
            }
            lead.cancel().unwrap();
        });
        world.settled(&[A]);
        world.nothing_left();
    });
}

/// The wrongly woken follower is about to time out.
#[test]
fn wrongly_woken_follower_times_out() {
    check(|| {
        let world = World::new(|table| table);
        let w = &world;
        let lead = w.lead(A);
        let (first, second) = (w.follow(A), w.follow(A));
        let hang_on = |mut follower: Line<'_>, me| match follower.wait_timeout(SECOND) {
            Err(error) if error.kind() == ErrorKind::Timeout => drop(follower),
            started => drop(w.finish(started, me)),
        };
        threads(|s| {
            s.spawn(move || {
                let got = w.finish(first.wait(), 1);
                assert_eq!(got, Got::Led);
            });
            s.spawn(move || {
                let got = w.finish(w.table.begin_timeout(&A, SECOND), 3);
                let failed = got == Got::Failed(ErrorKind::Timeout);
                assert!(failed || matches!(got, Got::Led | Got::Shared(1)), "{got:?}");
            });
            s.spawn(|| w.pass(SECOND * 2));
            s.spawn(|| lead.cancel().unwrap());
            hang_on(second, 2);
        });
        assert_eq!(world.table.stats().waiting, 0);
        world.nothing_left();
    });
}

/// One offer expires and the next is made before the first notification is seen. Both notified
/// followers eventually lead.
#[test]
fn two_notifications_are_pending() {
    check(|| {
        let world = World::new(|table| table.offer(SECOND));
        let w = &world;
        let lead = w.lead(A);
        w.alone(&lead);
        let line = [w.follow(A), w.follow(A), w.follow(A)];
        threads(|s| {
            for follower in line {
                s.spawn(move || {
                    let lead = w.started(follower.wait()).expect("each leads in its turn");
                    w.alone(&lead);
                    shuttle::thread::yield_now();
                    w.no_more(&lead);
                    lead.cancel().unwrap();
                });
            }
            s.spawn(|| (0..2).for_each(|_| w.pass(SECOND)));
            w.no_more(&lead);
            lead.cancel().unwrap();
        });
        let stats = world.settled(&[A]);
        assert_eq!((stats.leads, stats.cancels, stats.in_flight), (4, 4, 0), "{stats:?}");
        world.nothing_left();
    });
}
