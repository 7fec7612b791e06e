//! Lease expiry, renewal and takeover.

use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use onceflight::store::{Claim, Claimed, Release, Settled};

use crate::harness::*;

suite!(
    lead_without_a_lease_is_never_taken_over,
    expired_lease_permits_takeover,
    zero_lease_differs_from_no_lease,
    outcome_is_unknown_without_take_over,
    abandoned_lead_can_be_taken_over_immediately,
    abandoned_lead_without_a_lease_can_be_taken_over,
    abandoned_lead_without_expiry_keeps_fingerprint,
    one_concurrent_takeover_succeeds,
    takeover_racing_with_renewal_has_one_winner,
    renewed_lease_does_not_expire,
    renewed_lease_expires_at_its_new_end,
    renewal_can_end_or_remove_lease,
    expired_lead_renews_without_takeover,
    expired_lead_completes_without_takeover,
    watching_does_not_extend_the_lease,
    lost_lead_expires_after_retention,
    lost_lead_without_expiry_is_retained,
    lease_lasts_with_zero_retention,
    takeover_starts_new_lease,
    huge_durations_do_not_overflow,
);

fn lead_without_a_lease_is_never_taken_over(world: &World) {
    let (key, store) = (world.key("k"), world.store());
    let led = store.lead(&key, &Claim { lease: None, keep: Some(Duration::ZERO), ..claim() });
    thread::sleep(SHORT); // A store that treats `None` as zero would expire it now.
    for other in [store.clone(), world.another()] {
        assert_eq!(in_progress(other.claim(&key, &claim())), (led.held.epoch, None));
    }
    let record = store.record(&key);
    assert_eq!(record.lease_left, None);
    assert_eq!(record.expires_in, None);
    assert_eq!(store.complete(&key, led.held, b"done", LONG), Settled::Done);
}

fn expired_lease_permits_takeover(world: &World) {
    let (key, store) = (world.key("k"), world.store());
    let first = store.lead(&key, &short_claim());
    let claim = claim();
    let second = led(&claim, world.another().claim_after_lease(&key, &claim));
    assert!(second.grant.taken_over);
    assert_eq!(second.grant.attempt, 2);
    assert!(second.held.epoch > first.held.epoch);
    assert_eq!(in_progress(store.claim(&key, &short_claim())).0, second.held.epoch);
}

/// No caller leads before the reported end of the lease, to a fraction of a millisecond.
fn lease_lasts_with_zero_retention(world: &World) {
    let (store, lease) = (world.store(), Some(Duration::from_micros(5_900)));
    let short_claim = || Claim { lease, keep: Some(Duration::ZERO), ..claim() };
    for number in 0..20 {
        let key = world.key(&number.to_string());
        let first = store.lead(&key, &short_claim());
        if number % 2 == 0 {
            let _ = store.renew(&key, first.held, lease); // The renewal may lose the race.
        }
        let mut promised = Instant::now();
        loop {
            let sent_at = Instant::now();
            match store.claim(&key, &short_claim()) {
                Claimed::InProgress { lease_left, .. } => {
                    promised = promised.max(sent_at + lease_left.expect("a lease"));
                }
                next => break assert!(Instant::now() >= promised, "{next:?}"),
            }
        }
        assert!(store.evict(&key));
    }
}

/// A zero lease has expired, whereas no lease never does.
fn zero_lease_differs_from_no_lease(world: &World) {
    let (key, store) = (world.key("k"), world.store());
    let _ = store.lead(&key, &Claim { lease: Some(Duration::ZERO), ..claim() });
    let claim = claim();
    let second = led(&claim, world.another().claim_after_lease(&key, &claim));
    assert_eq!(second.grant.attempt, 2);
}

/// Every claim gets `Unknown` until one is allowed to take over.
fn outcome_is_unknown_without_take_over(world: &World) {
    let (key, store) = (world.key("k"), world.store());
    let first = store.lead(&key, &short_claim());
    let hold = || Claim { take_over: false, ..claim() };
    unknown(&store.claim_after_lease(&key, &hold()));
    unknown(&world.another().claim_after_lease(&key, &hold()));
    mismatch(&store.claim(&key, &Claim { fingerprint: None, ..claim() }));
    let record = store.record(&key);
    assert_eq!((record.epoch, record.attempt), (first.held.epoch, 1));
    assert_eq!(record.lease_left, Some(Duration::ZERO));
    assert_eq!(store.lead(&key, &claim()).grant.attempt, 2);
}

fn abandoned_lead_can_be_taken_over_immediately(world: &World) {
    let (key, store) = (world.key("k"), world.store());
    let first = store.lead(&key, &claim());
    assert_eq!(store.release(&key, first.held, Release::Abandon), Settled::Done);
    unknown(&world.another().claim(&key, &Claim { take_over: false, ..claim() }));
    assert_eq!(store.record(&key).lease_left, Some(Duration::ZERO));
    let second = world.another().lead(&key, &claim());
    assert!(second.grant.taken_over);
    assert_eq!(second.grant.attempt, 2);
    assert!(second.held.epoch > first.held.epoch);
}

fn abandoned_lead_without_a_lease_can_be_taken_over(world: &World) {
    let (key, store) = (world.key("k"), world.store());
    let first = store.lead(&key, &Claim { lease: None, keep: None, ..claim() });
    assert_eq!(store.release(&key, first.held, Release::Abandon), Settled::Done);
    assert_eq!(world.another().lead(&key, &claim()).grant.attempt, 2);
}

/// If the record expired, a payment that may have happened could be repeated, even with another
/// payload.
fn abandoned_lead_without_expiry_keeps_fingerprint(world: &World) {
    let (key, store) = (world.key("k"), world.store());
    let first = store.lead(&key, &Claim { keep: None, lease: Some(SHORT), ..claim() });
    assert_eq!(store.release(&key, first.held, Release::Abandon), Settled::Done);
    thread::sleep(2 * SHORT);
    assert_eq!(store.record(&key).expires_in, None);
    let hold = Claim { take_over: false, ..claim() };
    unknown(&world.another().claim(&key, &hold));
    mismatch(&world.another().claim(&key, &Claim { fingerprint: Some(b"card B"), ..hold }));
    // Rejected claims have not given the record an expiry.
    assert_eq!(store.record(&key).expires_in, None);
}

/// A takeover is a compare-and-swap.
fn one_concurrent_takeover_succeeds(world: &World) {
    let stores = world.others(4);
    for round in 0..3 {
        let key = world.key(&format!("round {round}"));
        let first = stores[0].lead(&key, &short_claim());
        let outcomes = concurrently(16, |number| {
            let store = &stores[number % 4];
            eventually("a takeover", || match store.claim(&key, &claim()) {
                Claimed::InProgress { epoch, .. } if epoch == first.held.epoch => None,
                other => Some(other),
            })
        });
        let takes = |outcome: &Claimed| matches!(outcome, Claimed::Lead(_));
        let leads: Vec<_> = outcomes.iter().filter(|outcome| takes(outcome)).collect();
        let [Claimed::Lead(second)] = *leads else { panic!("expected one takeover: {outcomes:?}") };
        assert!(second.taken_over && second.attempt == 2 && second.epoch > first.held.epoch);
        let epoch = second.epoch;
        for outcome in outcomes.into_iter().filter(|outcome| !takes(outcome)) {
            assert_eq!(in_progress(outcome).0, epoch);
        }
    }
}

/// A renewal races with a takeover as the lease expires. Exactly one of them wins.
fn takeover_racing_with_renewal_has_one_winner(world: &World) {
    let (old, new) = (world.another(), world.another());
    for round in 0..10 {
        let key = world.key(&format!("round {round}"));
        let first = old.lead(&key, &short_claim());
        let renewing = AtomicBool::new(true);
        let (overtaken, second) = thread::scope(|scope| {
            let renewals = scope.spawn(|| {
                eventually("the takeover", || {
                    let last = !renewing.load(Ordering::SeqCst);
                    let renewed = old.renew(&key, first.held, Some(Duration::from_micros(300)));
                    assert!(!last || renewed == Settled::Stale, "renewed after the takeover");
                    (renewed == Settled::Stale).then_some(())
                });
                old.complete(&key, first.held, b"first", LONG)
            });
            let claim = claim();
            let second = led(&claim, new.claim_after_lease(&key, &claim));
            renewing.store(false, Ordering::SeqCst);
            (renewals.join().expect("no panic"), second)
        });
        assert_eq!(overtaken, Settled::Stale);
        assert_eq!(new.complete(&key, second.held, b"second", LONG), Settled::Done);
        assert_eq!(completed(old.claim(&key, &claim())).data(), b"second");
    }
}

fn renewed_lease_does_not_expire(world: &World) {
    let (key, store) = (world.key("k"), world.store());
    let led = store.lead(&key, &short_claim());
    // The renewal succeeds even if the lease has expired, because there was no takeover.
    assert_eq!(store.renew(&key, led.held, Some(LONG)), Settled::Done);
    thread::sleep(2 * SHORT);
    let (epoch, left) = in_progress(world.another().claim(&key, &claim()));
    assert_eq!(epoch, led.held.epoch);
    assert!(left.expect("a lease") > LONG / 2);
    in_progress(store.claim(&key, &claim()));
}

fn renewed_lease_expires_at_its_new_end(world: &World) {
    let (key, store) = (world.key("k"), world.store());
    let led = store.lead(&key, &claim());
    in_progress(world.another().claim(&key, &claim()));
    assert_eq!(store.renew(&key, led.held, Some(SHORT)), Settled::Done);
    unknown(&world.another().claim_after_lease(&key, &Claim { take_over: false, ..claim() }));
}

fn renewal_can_end_or_remove_lease(world: &World) {
    let (key, store) = (world.key("k"), world.store());
    let led = store.lead(&key, &short_claim());
    assert_eq!(store.renew(&key, led.held, None), Settled::Done);
    thread::sleep(2 * SHORT);
    assert_eq!(in_progress(world.another().claim(&key, &claim())), (led.held.epoch, None));
    assert_eq!(store.renew(&key, led.held, Some(Duration::ZERO)), Settled::Done);
    unknown(&world.another().claim_after_lease(&key, &Claim { take_over: false, ..claim() }));
}

fn expired_lead_renews_without_takeover(world: &World) {
    let (key, store) = (world.key("k"), world.store());
    let led = store.lead(&key, &short_claim());
    unknown(&store.claim_after_lease(&key, &Claim { take_over: false, ..claim() }));
    assert_eq!(store.renew(&key, led.held, Some(LONG)), Settled::Done);
    assert_eq!(in_progress(world.another().claim(&key, &claim())).0, led.held.epoch);
    assert_eq!(in_progress(store.claim(&key, &claim())).0, led.held.epoch);
}

fn expired_lead_completes_without_takeover(world: &World) {
    let (key, store) = (world.key("k"), world.store());
    let led = store.lead(&key, &short_claim());
    unknown(&store.claim_after_lease(&key, &Claim { take_over: false, ..claim() }));
    assert_eq!(store.checkpoint(&key, led.held, b"late"), Settled::Done);
    assert_eq!(store.complete(&key, led.held, b"late", LONG), Settled::Done);
    assert_eq!(completed(world.another().claim(&key, &claim())).data(), b"late");
}

/// Setting the watched flag is not a heartbeat.
fn watching_does_not_extend_the_lease(world: &World) {
    let (key, stores) = (world.key("k"), world.others(2));
    let _ = stores[0].lead(&key, &short_claim());
    concurrently(4, |number| {
        let hold = Claim { take_over: false, watch: true, ..claim() };
        unknown(&stores[number % 2].claim_after_lease(&key, &hold));
    });
}

/// After the retention, only the epoch of a lost lead survives.
fn lost_lead_expires_after_retention(world: &World) {
    let (key, store) = (world.key("k"), world.store());
    let first = store.lead(&key, &Claim { keep: Some(SHORT), ..short_claim() });
    assert_eq!(store.checkpoint(&key, first.held, b"half"), Settled::Done);
    let second = eventually("the record to expire", || {
        let claim = Claim { take_over: false, ..claim() };
        match store.claim(&key, &claim) {
            Claimed::InProgress { .. } | Claimed::Unknown => None,
            lead => Some(led(&claim, lead)),
        }
    });
    assert_eq!((second.grant.attempt, second.grant.taken_over), (1, false));
    assert_eq!(second.grant.checkpoint, None);
    assert!(second.held.epoch > first.held.epoch);
}

fn lost_lead_without_expiry_is_retained(world: &World) {
    let (key, store) = (world.key("k"), world.store());
    let _ = store.lead(&key, &Claim { keep: None, ..short_claim() });
    unknown(&store.claim_after_lease(&key, &Claim { take_over: false, ..claim() }));
    assert_eq!(store.record(&key).expires_in, None);
    thread::sleep(2 * SHORT);
    unknown(&store.claim(&key, &Claim { take_over: false, ..claim() }));
}

/// The takeover also has its own retention.
fn takeover_starts_new_lease(world: &World) {
    let (key, store) = (world.key("k"), world.store());
    let first = store.lead(&key, &Claim { lease: None, keep: None, ..claim() });
    assert_eq!(store.release(&key, first.held, Release::Abandon), Settled::Done);
    let second = store.lead(&key, &claim());
    let left = in_progress(store.claim(&key, &claim())).1.expect("a lease");
    assert!(left <= LONG && left > LONG / 2);
    let expires = store.record(&key).expires_in.expect("a time");
    assert!(expires > LONG && expires <= 2 * LONG + GRACE, "{expires:?}");
    assert_eq!(store.release(&key, second.held, Release::Abandon), Settled::Done);
    let _ = store.lead(&key, &Claim { lease: None, ..claim() });
    assert_eq!(in_progress(store.claim(&key, &claim())).1, None);
    assert_eq!(store.record(&key).expires_in, None);
}

/// Very long durations must not overflow into the past.
fn huge_durations_do_not_overflow(world: &World) {
    let (key, store) = (world.key("k"), world.store());
    for endless in [Duration::MAX, Duration::from_hours(100 * 365 * 24)] {
        let led = store.lead(&key, &Claim { lease: Some(endless), keep: Some(endless), ..claim() });
        in_progress(world.another().claim(&key, &claim()));
        in_progress(store.claim(&key, &claim()));
        assert_eq!(store.renew(&key, led.held, Some(endless)), Settled::Done);
        in_progress(store.claim(&key, &claim()));
        assert_eq!(
            store.release(&key, led.held, Release::Cancel { successor: true, keep: endless }),
            Settled::Done
        );
        let led = store.lead(&key, &claim());
        assert_eq!(led.grant.attempt, 2);
        assert_eq!(store.complete(&key, led.held, b"kept", endless), Settled::Done);
        assert_eq!(completed(world.another().claim(&key, &claim())).data(), b"kept");
        assert!(store.evict(&key));
    }
}
