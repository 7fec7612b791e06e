//! Only the current lead can change its record.

use std::time::Duration;

use onceflight::store::{
    Claim, Claimed, Held, RecordKey, RecordState, Release, Response, Settled, Token,
};

use crate::harness::*;

suite!(
    completion_is_replayed_to_all,
    first_completion_wins,
    taken_over_lead_changes_nothing,
    completed_record_is_not_released,
    released_record_is_not_completed,
    completion_and_takeover_are_mutually_exclusive,
    abandoned_lead_settles_nothing,
    cancelled_key_is_vacant,
    watched_cancel_keeps_the_attempt,
    cancel_for_a_successor_keeps_the_attempt,
    checkpoint_outlives_a_cancel,
    last_checkpoint_wins,
    completion_drops_the_checkpoint,
    lead_without_record_is_stale;
    alone:
    only_token_and_epoch_together_settle,
    completion_and_cancel_are_mutually_exclusive,
    checkpoint_reaches_the_successor,
);

fn completion_is_replayed_to_all(world: &World) {
    let (key, store) = (world.key("k"), world.store());
    let led = store.lead(&key, &claim());
    let response = Response::new(-7, b"done");
    assert_eq!(store.respond(&key, led.held, &response, LONG), Settled::Done);
    assert_eq!(completed(store.claim(&key, &claim())), response);
    assert_eq!(completed(world.another().claim(&key, &claim())), response);
}

/// Two threads complete one lead. Both get `Done`, and the response never changes.
fn first_completion_wins(world: &World) {
    let (key, store) = (world.key("k"), world.store());
    let led = store.lead(&key, &claim());
    assert_eq!(store.complete(&key, led.held, b"first", LONG), Settled::Done);
    assert_eq!(world.another().complete(&key, led.held, b"second", LONG), Settled::Done);
    assert_eq!(completed(store.claim(&key, &claim())).data(), b"first");
}

/// Sends every operation of a lead, and asserts that each returns `Stale`.
#[track_caller]
fn assert_all_stale(store: &Client, key: &RecordKey, held: Held) {
    let before = stable_fields(store.read(key));
    assert_eq!(store.renew(key, held, Some(LONG)), Settled::Stale);
    assert_eq!(store.renew(key, held, None), Settled::Stale);
    assert_eq!(store.checkpoint(key, held, b"stale"), Settled::Stale);
    assert_eq!(store.complete(key, held, b"stale", LONG), Settled::Stale);
    assert_eq!(store.release(key, held, Release::Abandon), Settled::Stale);
    assert_eq!(store.release(key, held, CANCEL), Settled::Stale);
    assert_eq!(store.release(key, held, CANCEL_FOR_SUCCESSOR), Settled::Stale);
    assert_eq!(stable_fields(store.read(key)), before);
}

fn only_token_and_epoch_together_settle(world: &World) {
    let (key, store) = (world.key("k"), world.store());
    let held = store.lead(&key, &claim()).held;
    assert_all_stale(store, &key, Held { token: Token::draw().expect("randomness"), ..held });
    for epoch in [held.epoch - 1, held.epoch + 1, 0, i64::MAX.unsigned_abs(), u64::MAX] {
        assert_all_stale(store, &key, Held { epoch, ..held });
    }
    assert_eq!(store.complete(&key, held, b"done", LONG), Settled::Done);
}

/// A superseded leader never overwrites its successor's record.
fn taken_over_lead_changes_nothing(world: &World) {
    let (key, old, new) = (world.key("k"), world.store(), world.another());
    let first = old.lead(&key, &short_claim());
    assert_eq!(old.checkpoint(&key, first.held, b"first"), Settled::Done);
    let claim = claim();
    let second = led(&claim, new.claim_after_lease(&key, &claim));
    assert_all_stale(old, &key, first.held);
    assert_eq!(new.checkpoint(&key, second.held, b"second"), Settled::Done);
    assert_all_stale(old, &key, first.held);
    assert_eq!(new.complete(&key, second.held, b"second", LONG), Settled::Done);
    assert_all_stale(old, &key, first.held);
    assert_eq!(completed(old.claim(&key, &claim)).data(), b"second");
}

fn completed_record_is_not_released(world: &World) {
    let (key, store) = (world.key("k"), world.store());
    let led = store.lead(&key, &claim());
    assert_eq!(store.complete(&key, led.held, b"done", LONG), Settled::Done);
    let before = stable_fields(store.read(&key));
    for release in [CANCEL, CANCEL_FOR_SUCCESSOR, Release::Abandon] {
        assert_eq!(store.release(&key, led.held, release), Settled::Stale);
    }
    assert_eq!(store.renew(&key, led.held, Some(LONG)), Settled::Stale);
    assert_eq!(store.checkpoint(&key, led.held, b"late"), Settled::Stale);
    assert_eq!(stable_fields(store.read(&key)), before);
}

fn released_record_is_not_completed(world: &World) {
    let (key, store) = (world.key("k"), world.store());
    for (release, left) in [(CANCEL, None), (CANCEL_FOR_SUCCESSOR, Some(RecordState::Released))] {
        let led = store.lead(&key, &claim());
        assert_eq!(store.release(&key, led.held, release), Settled::Done);
        assert_eq!(store.complete(&key, led.held, b"late", LONG), Settled::Stale);
        assert_eq!(store.renew(&key, led.held, Some(LONG)), Settled::Stale);
        assert_eq!(store.checkpoint(&key, led.held, b"late"), Settled::Stale);
        assert_eq!(store.read(&key).map(|record| record.state), left);
    }
}

/// Two threads end one lead in different ways concurrently, and exactly one succeeds.
fn completion_and_cancel_are_mutually_exclusive(world: &World) {
    let stores = world.others(2);
    for round in 0..50 {
        let (key, release) =
            (world.key(&round.to_string()), [CANCEL, CANCEL_FOR_SUCCESSOR][round % 2]);
        let held = stores[0].lead(&key, &claim()).held;
        let settled = concurrently(2, |number| match number {
            0 => stores[0].complete(&key, held, b"done", LONG),
            _ => stores[1].release(&key, held, release),
        });
        let then = stores[0].claim(&key, &claim());
        match *settled {
            [Settled::Done, Settled::Stale] => assert_eq!(completed(then).data(), b"done"),
            [Settled::Stale, Settled::Done] => assert!(matches!(then, Claimed::Lead(_))),
            _ => panic!("expected one winner: {settled:?}"),
        }
    }
}

fn completion_and_takeover_are_mutually_exclusive(world: &World) {
    let stores = world.others(2);
    for round in 0..50 {
        let key = world.key(&round.to_string());
        let held = stores[0].lead(&key, &Claim { lease: Some(Duration::ZERO), ..claim() }).held;
        let did = concurrently(2, |number| match number {
            0 => Outcome::Settle(stores[0].complete(&key, held, b"done", LONG)),
            _ => Outcome::Claim(stores[1].claim(&key, &claim())),
        });
        match &*did {
            [Outcome::Settle(Settled::Done), Outcome::Claim(Claimed::Completed(response))] => {
                assert_eq!(response.data(), b"done");
            }
            [Outcome::Settle(Settled::Stale), Outcome::Claim(Claimed::Lead(grant))] => {
                assert!(grant.taken_over);
            }
            other => panic!("expected one winner: {other:?}"),
        }
    }
}

#[derive(Debug)]
enum Outcome {
    Settle(Settled),
    Claim(Claimed),
}

/// A renewal that was in flight when the lead was abandoned does not revive it.
fn abandoned_lead_settles_nothing(world: &World) {
    let (key, store) = (world.key("k"), world.store());
    let old = claim();
    let held = store.lead(&key, &old).held;
    assert_eq!(store.checkpoint(&key, held, b"half"), Settled::Done);
    assert_eq!(store.release(&key, held, Release::Abandon), Settled::Done);
    let before = stable_fields(store.read(&key));
    for store in [store.clone(), world.another()] {
        assert_eq!(store.renew(&key, held, Some(LONG)), Settled::Stale);
        assert_eq!(store.renew(&key, held, None), Settled::Stale);
        assert_eq!(store.checkpoint(&key, held, b"late"), Settled::Stale);
        assert_eq!(store.complete(&key, held, b"late", LONG), Settled::Stale);
        // The record is already released, so the call succeeds.
        assert_eq!(store.release(&key, held, CANCEL), Settled::Done);
        assert!(matches!(store.claim(&key, &Claim { take_over: false, ..old }), Claimed::Unknown));
        assert_eq!(stable_fields(store.read(&key)), before);
    }
    assert_eq!(store.lead(&key, &old).grant.attempt, 2);
}

fn cancelled_key_is_vacant(world: &World) {
    let (key, store) = (world.key("k"), world.store());
    let first = store.lead(&key, &claim());
    assert_eq!(store.release(&key, first.held, CANCEL), Settled::Done);
    assert!(store.read(&key).is_none());
    let second = world.another().lead(&key, &claim());
    assert_eq!(second.grant.attempt, 1);
    assert!(!second.grant.taken_over);
    assert!(second.held.epoch > first.held.epoch);
}

fn cancel_for_a_successor_keeps_the_attempt(world: &World) {
    let (key, store) = (world.key("k"), world.store());
    let mut before = store.lead(&key, &claim());
    for attempt in 2..5 {
        assert_eq!(store.release(&key, before.held, CANCEL_FOR_SUCCESSOR), Settled::Done);
        // The work had no effect, so the next claim leads without a takeover.
        let claim = Claim { take_over: false, ..claim() };
        let next = world.another().lead(&key, &claim);
        assert_eq!(next.grant.attempt, attempt);
        assert!(!next.grant.taken_over);
        assert!(next.held.epoch > before.held.epoch);
        before = next;
    }
}

/// A waiter in any process becomes the successor. Once it leads, the record is no longer watched.
fn watched_cancel_keeps_the_attempt(world: &World) {
    let (key, store, other) = (world.key("k"), world.store(), world.another());
    let first = store.lead(&key, &claim());
    in_progress(other.claim(&key, &Claim { watch: true, ..claim() }));
    assert_eq!(store.release(&key, first.held, CANCEL), Settled::Done);
    assert_eq!(store.record(&key).state, RecordState::Released);
    let second = other.lead(&key, &Claim { take_over: false, ..claim() });
    assert_eq!((second.grant.attempt, second.grant.taken_over), (2, false));
    assert_eq!(other.release(&key, second.held, CANCEL), Settled::Done);
    assert_eq!(store.lead(&key, &claim()).grant.attempt, 1);
}

fn checkpoint_reaches_the_successor(world: &World) {
    let (key, store) = (world.key("k"), world.store());
    let first = store.lead(&key, &claim());
    assert_eq!(store.checkpoint(&key, first.held, b"half"), Settled::Done);
    assert_eq!(store.release(&key, first.held, Release::Abandon), Settled::Done);
    let second = world.another().lead(&key, &claim());
    assert_eq!(second.grant.checkpoint.as_deref(), Some(&b"half"[..]));
    // The checkpoint also reaches the next successor, although this one stored none.
    assert_eq!(store.release(&key, second.held, CANCEL_FOR_SUCCESSOR), Settled::Done);
    let third = world.another().lead(&key, &claim());
    assert_eq!(third.grant.checkpoint.as_deref(), Some(&b"half"[..]));
    assert_eq!(third.grant.attempt, 3);
}

/// The checkpoint is kept even without a waiter, because it describes finished work.
fn checkpoint_outlives_a_cancel(world: &World) {
    let (key, store) = (world.key("k"), world.store());
    let first = store.lead(&key, &claim());
    assert_eq!(store.checkpoint(&key, first.held, b"half"), Settled::Done);
    assert_eq!(store.release(&key, first.held, CANCEL), Settled::Done);
    assert_eq!(store.record(&key).state, RecordState::Released);
    let second = world.another().lead(&key, &claim());
    assert_eq!(second.grant.attempt, 2);
    assert_eq!(second.grant.checkpoint.as_deref(), Some(&b"half"[..]));
}

fn last_checkpoint_wins(world: &World) {
    let (key, store) = (world.key("k"), world.store());
    let first = store.lead(&key, &claim());
    for data in [&b"a longer one"[..], b"b", b""] {
        assert_eq!(store.checkpoint(&key, first.held, data), Settled::Done);
        assert_eq!(store.record(&key).checkpoint.as_deref(), Some(data));
    }
    assert_eq!(store.release(&key, first.held, Release::Abandon), Settled::Done);
    assert_eq!(store.lead(&key, &claim()).grant.checkpoint.as_deref(), Some(&b""[..]));
}

fn completion_drops_the_checkpoint(world: &World) {
    let (key, store) = (world.key("k"), world.store());
    for ttl in [LONG, Duration::ZERO] {
        let led = store.lead(&key, &claim());
        assert_eq!((led.grant.attempt, led.grant.checkpoint), (1, None));
        assert_eq!(store.checkpoint(&key, led.held, b"half"), Settled::Done);
        assert_eq!(store.complete(&key, led.held, b"done", ttl), Settled::Done);
        assert!(store.read(&key).is_none_or(|record| record.checkpoint.is_none()));
        assert_eq!(store.forget(&key), ttl == LONG);
    }
    assert_eq!(store.lead(&key, &claim()).grant.checkpoint, None);
}

fn lead_without_record_is_stale(world: &World) {
    let (key, store) = (world.key("k"), world.store());
    let held = Held { token: Token::draw().expect("randomness"), epoch: 1 };
    assert_eq!(store.renew(&key, held, None), Settled::Stale);
    assert_eq!(store.checkpoint(&key, held, b"x"), Settled::Stale);
    assert_eq!(store.complete(&key, held, b"x", LONG), Settled::Stale);
    // A release succeeds because its goal is already met.
    assert_eq!(store.release(&key, held, CANCEL), Settled::Done);
    assert_eq!(store.release(&key, held, Release::Abandon), Settled::Done);
    assert!(store.read(&key).is_none());
}
