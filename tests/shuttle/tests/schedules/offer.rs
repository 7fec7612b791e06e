//! Offers of the lead that expire or are withdrawn while followers accept, leave or ignore them.

use std::time::Duration;

use onceflight::ErrorKind;

use crate::harness::{A, Fixture, LONG_TTL, ModelLead, Observed, SECOND, check, threads};

/// Followers are dropped while they have an offer, and while it expires. The offer passes to the
/// remaining follower and no further.
#[test]
fn dropped_follower_passes_offer_on() {
    check(|| {
        let fixture = Fixture::new(|table| table.offer(SECOND));
        let f = &fixture;
        let lead = f.lead(A);
        let (first, second, third) = (f.follow(A), f.follow(A), f.follow(A));
        threads(|s| {
            s.spawn(move || drop(first));
            s.spawn(move || drop(second));
            s.spawn(move || {
                let lead = f.record_begin(third.wait()).expect("the remaining follower leads");
                lead.cancel().unwrap();
            });
            s.spawn(|| f.advance(SECOND * 2));
            lead.cancel().unwrap();
        });
        let stats = fixture.assert_quiescent(&[A]);
        assert_eq!((stats.leads, stats.in_flight), (2, 0), "{stats:?}");
        fixture.assert_no_leak();
    });
}

/// A follower times out as it is offered the lead. It either leads or leaves, and the next follower
/// never waits for a missing leader.
#[test]
fn offer_races_with_timeout() {
    check(|| {
        let fixture = Fixture::new(|table| table);
        let f = &fixture;
        let lead = f.lead(A);
        f.enter_exclusive(&lead);
        threads(|s| {
            s.spawn(|| {
                let observed = f.finish_exclusive(f.table.begin_timeout(&A, SECOND), 1);
                assert!(
                    !matches!(observed, Observed::Failed(kind) if kind != ErrorKind::Timeout),
                    "{observed:?}"
                );
            });
            s.spawn(|| {
                let observed = f.finish_exclusive(f.table.begin(&A), 2);
                assert!(matches!(observed, Observed::Led | Observed::Shared(1)), "{observed:?}");
            });
            s.spawn(|| f.advance(SECOND * 2));
            f.exit_exclusive(&lead);
            lead.cancel().unwrap();
        });
        let stats = fixture.assert_quiescent(&[A]);
        assert_eq!(stats.in_flight, 0, "{stats:?}");
        fixture.assert_no_leak();
    });
}

/// Returns the second leader of a flight whose first leader has abandoned it.
fn successor_of_abandoned_lead(fixture: &Fixture) -> ModelLead<'_> {
    let first = fixture.lead(A);
    let follower = fixture.follow(A);
    first.abandon().unwrap();
    fixture.record_begin(follower.wait()).expect("the only follower leads")
}

/// The offer reaches the newest follower, although the condvar may wake an older one.
#[test]
fn newest_follower_leads_after_two_abandonments() {
    check(|| {
        let fixture = Fixture::new(|table| table);
        let f = &fixture;
        let second = successor_of_abandoned_lead(f);
        let followers = [f.follow(A), f.follow(A), f.follow(A)];
        threads(|s| {
            for (caller, follower) in (1..).zip(followers) {
                s.spawn(move || {
                    let expected = if caller == 3 { Observed::Led } else { Observed::Shared(3) };
                    assert_eq!(f.finish_exclusive(follower.wait(), caller), expected);
                });
            }
            second.abandon().unwrap();
        });
        fixture.assert_quiescent(&[A]);
        fixture.assert_no_leak();
    });
}

/// The newest follower leaves, and another caller joins, while the lead is offered to the newest
/// follower. Exactly one of the remaining callers does the work.
#[test]
fn offer_to_newest_follower_races_with_its_departure() {
    check(|| {
        let fixture = Fixture::new(|table| table.completed_ttl(LONG_TTL));
        let f = &fixture;
        let second = successor_of_abandoned_lead(f);
        let oldest = f.follow(A);
        let newest = f.follow(A);
        threads(|s| {
            s.spawn(move || assert_has_value(f.finish_exclusive(oldest.wait(), 1)));
            s.spawn(move || drop(newest));
            s.spawn(|| assert_has_value(f.finish_exclusive(f.table.begin(&A), 2)));
            second.abandon().unwrap();
        });
        assert_eq!(fixture.completions(), 1);
        fixture.assert_quiescent(&[A]);
        fixture.assert_no_leak();
    });
}

/// The receiver gets a message for an offer or an outcome, even if that precedes the call to
/// `receiver`.
#[test]
fn receiver_is_notified() {
    check(|| {
        let fixture = Fixture::new(|table| table);
        let f = &fixture;
        let lead = f.lead(A);
        let followers = [f.follow(A), f.follow(A)];
        threads(|s| {
            for (caller, mut follower) in (1..).zip(followers) {
                s.spawn(move || {
                    // `recv` would block the OS thread on which the whole model runs.
                    while follower.receiver().try_recv().is_err() {
                        shuttle::thread::yield_now();
                    }
                    let observed = f.finish(follower.wait_timeout(Duration::ZERO), caller);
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

/// A leader cancels after its lease has expired, while followers join. The first follower gets the
/// offer regardless of which thread notices the expiry, and the old leader cannot regain the lead.
#[test]
fn late_cancel_leaves_offer_intact() {
    check(|| {
        let fixture = Fixture::new(|table| table.lease(SECOND).completed_ttl(LONG_TTL));
        let f = &fixture;
        let lead = f.lead(A);
        threads(|s| {
            for caller in 1..=2 {
                s.spawn(move || {
                    let observed = f.call(A, caller);
                    // A follower that is promoted before the clock advances may lose its lease too.
                    assert!(
                        matches!(observed, Observed::Led | Observed::Stale)
                            || observed.value().is_some(),
                        "{observed:?}"
                    );
                });
            }
            s.spawn(|| f.advance(SECOND * 2));
            f.record_settlement(lead.cancel());
        });
        assert_eq!(fixture.completions(), 1);
        let stats = fixture.assert_quiescent(&[A]);
        assert_eq!(stats.stale, stats.takeovers, "{stats:?}");
        fixture.assert_no_leak();
    });
}

/// An expired leader renews while a follower accepts its lead. Either the renewal succeeds and the
/// follower keeps waiting, or the leader is superseded.
#[test]
fn renewal_races_with_accept() {
    check(|| {
        let fixture = Fixture::new(|table| table.lease(SECOND).completed_ttl(LONG_TTL));
        let f = &fixture;
        let late = f.lead(A);
        let followers = [f.follow(A), f.follow(A)];
        f.advance(SECOND * 2);
        threads(|s| {
            for (caller, follower) in (1..).zip(followers) {
                s.spawn(move || assert_has_value(f.finish(follower.wait(), caller)));
            }
            s.spawn(|| assert_has_value(f.call(A, 3)));
            let renewed = f.record_settlement(late.renew(LONG_TTL));
            shuttle::thread::yield_now();
            let completed = f.complete(late, 0) == Observed::Led;
            assert_eq!(renewed, completed, "only a renewed lead may complete");
        });
        assert_eq!(fixture.completions(), 1, "exactly one completes");
        let stats = fixture.assert_quiescent(&[A]);
        assert_eq!((stats.stale > 0, stats.in_flight), (stats.takeovers == 1, 0), "{stats:?}");
        fixture.assert_no_leak();
    });
}

fn assert_has_value(observed: Observed) {
    assert!(observed == Observed::Led || observed.value().is_some(), "{observed:?}");
}

/// An offer expires, is withdrawn by a renewal or is accepted, while another follower joins. No
/// follower waits for an offer that no longer exists.
#[test]
fn join_and_renewal_race_with_offer_expiry() {
    check(|| {
        let fixture =
            Fixture::new(|table| table.lease(SECOND).offer(SECOND).completed_ttl(LONG_TTL));
        let f = &fixture;
        let late = f.lead(A);
        // This follower stays queued but never responds to an offer.
        let unresponsive = f.follow(A);
        f.advance(SECOND * 2);
        threads(|s| {
            s.spawn(|| assert_has_value(f.call(A, 1)));
            s.spawn(|| {
                while f.completions() == 0 {
                    f.advance(SECOND);
                    shuttle::thread::yield_now();
                }
            });
            f.record_settlement(late.renew(SECOND));
            std::mem::forget(late);
        });
        assert_eq!(f.finish(unresponsive.wait(), 2), Observed::Shared(1));
        assert_eq!(fixture.completions(), 1);
        fixture.assert_quiescent(&[A]);
        fixture.assert_no_leak();
    });
}
