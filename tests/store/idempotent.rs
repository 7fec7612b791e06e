//! Every operation can be retried, and returns its first result.

use std::time::{Duration, Instant};

use onceflight::ErrorKind;
use onceflight::store::{Claim, RecordState, Release, Settled, Token};

use crate::harness::*;

suite!(
    concurrent_copies_of_claim_share_one_lead,
    retried_claim_leads_after_lease_expiry,
    retried_claim_does_not_lead_after_takeover,
    retried_claim_gets_its_own_response,
    timed_out_claim_can_be_retried,
    retried_completion_succeeds,
    retried_completion_with_zero_ttl_succeeds,
    retried_release_succeeds,
    retried_renewal_and_checkpoint_succeed,
    withdrawal_vacates_key,
    withdrawal_discards_checkpoint,
    withdrawn_takeover_leaves_the_outcome_unknown,
    withdrawal_of_unknown_token_changes_nothing,
    withdrawal_keeps_a_response;
    alone:
    retried_claim_gets_its_lead,
    retried_takeover_gets_its_lead,
);

fn retried_claim_gets_its_lead(world: &World) {
    let (key, store) = (world.key("k"), world.store());
    let claim = claim();
    let first = store.lead(&key, &claim);
    assert_eq!(store.checkpoint(&key, first.held, b"half"), Settled::Done);
    for again in [store.clone(), world.another()] {
        let again = again.lead(&key, &claim);
        assert_eq!((again.held, again.grant.attempt), (first.held, 1));
        assert_eq!(again.grant.checkpoint.as_deref(), Some(&b"half"[..]));
    }
    in_progress(store.claim(&key, &self::claim()));
    assert_eq!(store.complete(&key, first.held, b"done", LONG), Settled::Done);
}

fn concurrent_copies_of_claim_share_one_lead(world: &World) {
    let stores = world.others(4);
    for round in 0..5 {
        let (key, claim) = (world.key(&round.to_string()), claim());
        let leads = concurrently(12, |number| stores[number % 4].lead(&key, &claim));
        assert!(leads.iter().all(|led| led.held == leads[0].held), "{leads:?}");
        assert!(leads.iter().all(|led| led.grant.attempt == 1), "{leads:?}");
    }
}

fn retried_takeover_gets_its_lead(world: &World) {
    let (key, store) = (world.key("k"), world.store());
    let first = store.lead(&key, &claim());
    assert_eq!(store.checkpoint(&key, first.held, b"half"), Settled::Done);
    assert_eq!(store.release(&key, first.held, Release::Abandon), Settled::Done);
    let claim = claim();
    let second = store.lead(&key, &claim);
    let again = world.another().lead(&key, &claim);
    assert_eq!((again.held, again.grant.attempt), (second.held, 2));
    assert_eq!(again.grant.checkpoint.as_deref(), Some(&b"half"[..]));
    assert!(
        second.grant.taken_over && again.grant.taken_over,
        "the lost lead may have taken effect"
    );
}

fn retried_claim_leads_after_lease_expiry(world: &World) {
    let (key, store) = (world.key("k"), world.store());
    let short_claim = short_claim();
    let first = store.lead(&key, &short_claim);
    unknown(&store.claim_after_lease(&key, &Claim { take_over: false, ..claim() }));
    let again = store.lead(&key, &Claim { take_over: false, ..short_claim });
    assert_eq!((again.held, again.grant.attempt), (first.held, 1));
}

fn retried_claim_does_not_lead_after_takeover(world: &World) {
    let (key, store) = (world.key("k"), world.store());
    let old = claim();
    let first = store.lead(&key, &old);
    assert_eq!(store.release(&key, first.held, Release::Abandon), Settled::Done);
    let second = world.another().lead(&key, &claim());
    assert_eq!(in_progress(store.claim(&key, &old)).0, second.held.epoch);
}

fn retried_claim_gets_its_own_response(world: &World) {
    let (key, store) = (world.key("k"), world.store());
    let claim = claim();
    let led = store.lead(&key, &claim);
    assert_eq!(store.complete(&key, led.held, b"done", LONG), Settled::Done);
    assert_eq!(completed(world.another().claim(&key, &claim)).data(), b"done");
}

/// A claim that timed out may or may not have been applied. Its retry must not hang.
fn timed_out_claim_can_be_retried(world: &World) {
    let (key, store) = (world.key("k"), world.store());
    for _ in 0..3 {
        let claim = claim();
        if let Err(error) = store.0.claim(&key, &claim, Instant::now()) {
            assert_eq!(error.kind(), ErrorKind::Store, "{error}");
        }
        let led = store.lead(&key, &claim);
        assert_eq!(led.grant.attempt, 1);
        assert_eq!(store.release(&key, led.held, CANCEL), Settled::Done);
    }
}

fn retried_completion_succeeds(world: &World) {
    let (key, store) = (world.key("k"), world.store());
    let led = store.lead(&key, &claim());
    for again in [store.clone(), world.another(), store.clone()] {
        assert_eq!(again.complete(&key, led.held, b"done", LONG), Settled::Done);
    }
    assert_eq!(completed(store.claim(&key, &claim())).data(), b"done");
}

fn retried_completion_with_zero_ttl_succeeds(world: &World) {
    let (key, store) = (world.key("k"), world.store());
    for watch in [false, true] {
        let led = store.lead(&key, &claim());
        if watch {
            in_progress(store.claim(&key, &Claim { watch, ..claim() }));
        }
        for again in [store.clone(), world.another()] {
            assert_eq!(again.complete(&key, led.held, b"done", Duration::ZERO), Settled::Done);
        }
        assert!(store.read(&key).is_none());
    }
}

fn retried_release_succeeds(world: &World) {
    for release in [CANCEL, CANCEL_FOR_SUCCESSOR, Release::Abandon] {
        let (key, store) = (world.key(&format!("{release:?}")), world.store());
        let led = store.lead(&key, &claim());
        for again in [store.clone(), world.another(), store.clone()] {
            assert_eq!(again.release(&key, led.held, release), Settled::Done);
        }
        let next = store.lead(&key, &claim());
        assert_eq!(next.grant.attempt, if release == CANCEL { 1 } else { 2 });
        assert_eq!(next.grant.taken_over, release == Release::Abandon);
    }
}

fn retried_renewal_and_checkpoint_succeed(world: &World) {
    let (key, store) = (world.key("k"), world.store());
    let led = store.lead(&key, &claim());
    for again in [store.clone(), world.another(), store.clone()] {
        assert_eq!(again.renew(&key, led.held, Some(LONG)), Settled::Done);
        assert_eq!(again.checkpoint(&key, led.held, b"half"), Settled::Done);
    }
    assert_eq!(store.record(&key).checkpoint.as_deref(), Some(&b"half"[..]));
}

fn withdrawal_vacates_key(world: &World) {
    let (key, store) = (world.key("k"), world.store());
    let claim = claim();
    let _ = store.lead(&key, &claim);
    world.another().withdraw(&key, claim.token);
    store.withdraw(&key, claim.token);
    assert!(store.read(&key).is_none());
    assert_eq!(store.lead(&key, &self::claim()).grant.attempt, 1);
}

fn withdrawal_discards_checkpoint(world: &World) {
    let (key, store) = (world.key("k"), world.store());
    let led = store.lead(&key, &claim());
    assert_eq!(store.checkpoint(&key, led.held, b"half"), Settled::Done);
    store.withdraw(&key, led.held.token);
    assert!(world.another().read(&key).is_none());
    let next = store.lead(&key, &Claim { fingerprint: None, ..claim() });
    assert_eq!((next.grant.attempt, next.grant.checkpoint), (1, None));
}

/// The attempt that was taken over may have taken effect, so it stays unknown. The withdrawn
/// attempt never ran, so it is not counted.
fn withdrawn_takeover_leaves_the_outcome_unknown(world: &World) {
    let (key, store) = (world.key("k"), world.store());
    let first = store.lead(&key, &claim());
    assert_eq!(store.checkpoint(&key, first.held, b"half"), Settled::Done);
    assert_eq!(store.release(&key, first.held, Release::Abandon), Settled::Done);
    let second = store.lead(&key, &claim());
    world.another().withdraw(&key, second.held.token);
    store.withdraw(&key, second.held.token);
    let record = store.record(&key);
    assert_eq!((record.state, record.attempt), (RecordState::InProgress, 1));
    assert_eq!(record.lease_left, Some(Duration::ZERO));
    unknown(&store.claim(&key, &Claim { take_over: false, ..claim() }));
    mismatch(&store.claim(&key, &Claim { fingerprint: None, ..claim() }));
    let third = world.another().lead(&key, &claim());
    assert_eq!((third.grant.attempt, third.grant.taken_over), (2, true));
    assert_eq!(third.grant.checkpoint.as_deref(), Some(&b"half"[..]));
}

fn withdrawal_of_unknown_token_changes_nothing(world: &World) {
    let (key, store) = (world.key("k"), world.store());
    let token = || Token::draw().expect("randomness");
    store.withdraw(&key, token());
    assert!(store.read(&key).is_none());
    let led = store.lead(&key, &claim());
    let before = stable_fields(store.read(&key));
    store.withdraw(&key, token());
    assert_eq!(stable_fields(store.read(&key)), before);
    assert_eq!(store.complete(&key, led.held, b"done", LONG), Settled::Done);
}

fn withdrawal_keeps_a_response(world: &World) {
    let (key, store) = (world.key("k"), world.store());
    let led = store.lead(&key, &claim());
    assert_eq!(store.complete(&key, led.held, b"done", LONG), Settled::Done);
    store.withdraw(&key, led.held.token);
    assert_eq!(store.record(&key).state, RecordState::Completed);
}
