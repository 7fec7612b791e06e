//! Offers of the lead that expire or are withdrawn while followers accept, leave or ignore them.

use std::time::Duration;

use onceflight::ErrorKind;

use crate::harness::{A, Got, KEPT, SECOND, World, check, threads};

/// Followers are dropped while they have an offer, and while it expires. The offer passes to the
/// remaining follower and no further.
#[test]
fn dropped_while_offered() {
    check(|| {
        let world = World::new(|table| table.offer(SECOND));
        let w = &world;
        let lead = w.lead(A);
        let (first, second, third) = (w.follow(A), w.follow(A), w.follow(A));
        threads(|s| {
            s.spawn(move || drop(first));
            s.spawn(move || drop(second));
            s.spawn(move || {
                let lead = w.started(third.wait()).expect("it is the only one that stays");
                lead.cancel().unwrap();
            });
            s.spawn(|| w.pass(SECOND * 2));
            lead.cancel().unwrap();
        });
        let stats = world.settled(&[A]);
        assert_eq!((stats.leads, stats.in_flight), (2, 0), "{stats:?}");
        world.nothing_left();
    });
}

/// A follower times out as it is offered the lead. It either leads or leaves, and the next follower
/// never waits for a missing leader.
#[test]
fn offered_while_timing_out() {
    check(|| {
        let world = World::new(|table| table);
        let w = &world;
        let lead = w.lead(A);
        w.alone(&lead);
        threads(|s| {
            s.spawn(|| {
                let got = w.finish_alone(w.table.begin_timeout(&A, SECOND), 1);
                assert!(!matches!(got, Got::Failed(kind) if kind != ErrorKind::Timeout), "{got:?}");
            });
            s.spawn(|| {
                let got = w.finish_alone(w.table.begin(&A), 2);
                assert!(matches!(got, Got::Led | Got::Shared(1)), "{got:?}");
            });
            s.spawn(|| w.pass(SECOND * 2));
            w.no_more(&lead);
            lead.cancel().unwrap();
        });
        let stats = world.settled(&[A]);
        assert_eq!(stats.in_flight, 0, "{stats:?}");
        world.nothing_left();
    });
}

/// The receiver gets a message for an offer or an outcome, even if that precedes the call to
/// `receiver`.
#[test]
fn receiver_is_notified() {
    check(|| {
        let world = World::new(|table| table);
        let w = &world;
        let lead = w.lead(A);
        let line = [w.follow(A), w.follow(A)];
        threads(|s| {
            for (me, mut follower) in (1..).zip(line) {
                s.spawn(move || {
                    // `recv` would block the one thread that all of the model runs on.
                    while follower.receiver().try_recv().is_err() {
                        shuttle::thread::yield_now();
                    }
                    let got = w.finish(follower.wait_timeout(Duration::ZERO), me);
                    assert_eq!(got, if me == 1 { Got::Led } else { Got::Shared(1) });
                });
            }
            lead.cancel().unwrap();
        });
        world.settled(&[A]);
        world.nothing_left();
    });
}

/// A leader cancels after its lease has expired, while followers join. The first follower gets the
/// offer regardless of which thread notices the expiry, and the old leader cannot regain the lead.
#[test]
fn late_cancel_leaves_offer_intact() {
    check(|| {
        let world = World::new(|table| table.lease(SECOND).completed_ttl(KEPT));
        let w = &world;
        let lead = w.lead(A);
        threads(|s| {
            for me in 1..=2 {
                s.spawn(move || {
                    let got = w.call(A, me);
                    // Promoted in time, it may be overdue itself once time has passed.
                    assert!(
                        matches!(got, Got::Led | Got::Stale) || got.value().is_some(),
                        "{got:?}"
                    );
                });
            }
            s.spawn(|| w.pass(SECOND * 2));
            w.in_time(lead.cancel());
        });
        assert_eq!(world.completions(), 1);
        let stats = world.settled(&[A]);
        assert_eq!(stats.stale, stats.takeovers, "{stats:?}");
        world.nothing_left();
    });
}

/// An expired leader renews while a follower accepts its lead. Either the renewal succeeds and the
/// follower keeps waiting, or the leader is superseded.
#[test]
fn renewed_while_the_offer_is_accepted() {
    check(|| {
        let world = World::new(|table| table.lease(SECOND).completed_ttl(KEPT));
        let w = &world;
        let late = w.lead(A);
        let line = [w.follow(A), w.follow(A)];
        w.pass(SECOND * 2);
        threads(|s| {
            for (me, follower) in (1..).zip(line) {
                s.spawn(move || answered(w.finish(follower.wait(), me)));
            }
            s.spawn(|| answered(w.call(A, 3)));
            let renewed = w.in_time(late.renew(KEPT));
            shuttle::thread::yield_now();
            let completed = w.complete(late, 0) == Got::Led;
            assert_eq!(renewed, completed, "renewed, it completes; overtaken, it is stale");
        });
        assert_eq!(world.completions(), 1, "exactly one completes");
        let stats = world.settled(&[A]);
        assert_eq!((stats.stale > 0, stats.in_flight), (stats.takeovers == 1, 0), "{stats:?}");
        world.nothing_left();
    });
}

fn answered(got: Got) {
    assert!(got == Got::Led || got.value().is_some(), "{got:?}");
}

/// An offer expires, is withdrawn by a renewal or is accepted, while another follower joins. No
/// follower waits for an offer that no longer exists.
#[test]
fn join_and_renewal_race_with_offer_expiry() {
    check(|| {
        let world = World::new(|table| table.lease(SECOND).offer(SECOND).completed_ttl(KEPT));
        let w = &world;
        let late = w.lead(A);
        // Asleep: it holds its place and looks at nothing.
        let asleep = w.follow(A);
        w.pass(SECOND * 2);
        threads(|s| {
            s.spawn(|| answered(w.call(A, 1)));
            s.spawn(|| {
                while w.completions() == 0 {
                    w.pass(SECOND);
                    shuttle::thread::yield_now();
                }
            });
            w.in_time(late.renew(SECOND));
            std::mem::forget(late);
        });
        assert_eq!(w.finish(asleep.wait(), 2), Got::Shared(1));
        assert_eq!(world.completions(), 1);
        world.settled(&[A]);
        world.nothing_left();
    });
}
