//! Claims of the same key with a different fingerprint.

use std::time::Duration;

use onceflight::store::{Claim, Release, Settled};

use crate::harness::*;

suite!(
    mismatch_is_rejected_while_in_progress,
    another_payload_never_takes_over,
    absent_fingerprint_differs_from_empty,
    fingerprint_is_compared_in_full,
    checkpoint_binds_the_payload,
    cancel_without_checkpoint_allows_new_payload,
    expired_record_allows_new_payload,
    different_keys_can_share_payload;
    alone:
    mismatch_is_rejected_after_completion,
);

/// Returns claims whose fingerprints differ from this payload's.
fn others() -> [Claim<'static>; 3] {
    [Some(&b"other"[..]), Some(b""), None].map(|fingerprint| Claim { fingerprint, ..claim() })
}

/// The mismatch is reported instead of `InProgress`.
fn mismatch_is_rejected_while_in_progress(world: &World) {
    let (key, store) = (world.key("k"), world.store());
    let led = store.lead(&key, &claim());
    let before = stable_fields(store.read(&key));
    for other in others() {
        mismatch(&world.another().claim(&key, &other));
        mismatch(
            &store.claim(&key, &Claim { following: Some(led.held.epoch), watch: true, ..other }),
        );
    }
    assert_eq!(stable_fields(store.read(&key)), before);
    in_progress(store.claim(&key, &claim()));
}

/// The fingerprint survives completion, and a rejected claim changes nothing.
fn mismatch_is_rejected_after_completion(world: &World) {
    let (key, store) = (world.key("k"), world.store());
    let led = store.lead(&key, &claim());
    assert_eq!(store.complete(&key, led.held, b"done", LONG), Settled::Done);
    let before = stable_fields(store.read(&key));
    for other in others() {
        mismatch(&world.another().claim(&key, &other));
        mismatch(&store.claim(&key, &Claim { following: Some(led.held.epoch), ..other }));
    }
    assert_eq!(stable_fields(store.read(&key)), before);
    assert_eq!(completed(store.claim(&key, &claim())).data(), b"done");
}

fn another_payload_never_takes_over(world: &World) {
    let (key, store) = (world.key("k"), world.store());
    let led = store.lead(&key, &claim());
    assert_eq!(store.release(&key, led.held, Release::Abandon), Settled::Done);
    for other in others() {
        mismatch(&world.another().claim(&key, &other));
    }
    assert_eq!(store.lead(&key, &claim()).grant.attempt, 2);
}

fn absent_fingerprint_differs_from_empty(world: &World) {
    let (absent, empty) = (world.key("absent"), world.key("empty"));
    let without = || Claim { fingerprint: None, ..claim() };
    let with_empty = || Claim { fingerprint: Some(b""), ..claim() };
    let store = world.store();
    let (one, two) = (store.lead(&absent, &without()), store.lead(&empty, &with_empty()));
    for completed in [false, true] {
        if completed {
            assert_eq!(store.complete(&absent, one.held, b"", LONG), Settled::Done);
            assert_eq!(store.complete(&empty, two.held, b"", LONG), Settled::Done);
        }
        mismatch(&store.claim(&absent, &with_empty()));
        mismatch(&store.claim(&empty, &without()));
        assert_eq!(store.record(&absent).fingerprint, None);
        assert_eq!(store.record(&empty).fingerprint.as_deref(), Some(&b""[..]));
    }
    self::completed(store.claim(&absent, &without()));
    self::completed(store.claim(&empty, &with_empty()));
}

fn fingerprint_is_compared_in_full(world: &World) {
    let (key, store) = (world.key("k"), world.store());
    let long = vec![0; 4096];
    let mut other = long.clone();
    other[4095] = 1;
    let _ = store.lead(&key, &Claim { fingerprint: Some(&long), ..claim() });
    in_progress(store.claim(&key, &Claim { fingerprint: Some(&long), ..claim() }));
    mismatch(&store.claim(&key, &Claim { fingerprint: Some(&other), ..claim() }));
    mismatch(&store.claim(&key, &Claim { fingerprint: Some(&long[..4095]), ..claim() }));
}

/// Partial work must not be resumed with a different payload.
fn checkpoint_binds_the_payload(world: &World) {
    let (key, store) = (world.key("k"), world.store());
    let led = store.lead(&key, &claim());
    assert_eq!(store.checkpoint(&key, led.held, b""), Settled::Done);
    assert_eq!(store.release(&key, led.held, CANCEL), Settled::Done);
    for other in others() {
        mismatch(&world.another().claim(&key, &other));
    }
    assert_eq!(store.lead(&key, &claim()).grant.attempt, 2);
}

/// Work that had no effect does not bind the key to its payload.
fn cancel_without_checkpoint_allows_new_payload(world: &World) {
    for (number, other) in others().into_iter().enumerate() {
        let (key, store) = (world.key(&number.to_string()), world.store());
        let led = store.lead(&key, &claim());
        assert_eq!(store.release(&key, led.held, CANCEL_FOR_SUCCESSOR), Settled::Done);
        let next = world.another().lead(&key, &other);
        assert_eq!((next.grant.attempt, next.grant.taken_over), (1, false));
        mismatch(&store.claim(&key, &claim()));
    }
}

fn expired_record_allows_new_payload(world: &World) {
    for (number, other) in others().into_iter().enumerate() {
        let (key, store) = (world.key(&number.to_string()), world.store());
        let led = store.lead(&key, &claim());
        assert_eq!(store.complete(&key, led.held, b"", Duration::ZERO), Settled::Done);
        assert_eq!(world.another().lead(&key, &other).grant.attempt, 1);
        mismatch(&store.claim(&key, &claim()));
    }
}

fn different_keys_can_share_payload(world: &World) {
    let _ = world.store().lead(&world.key("one"), &claim());
    let _ = world.store().lead(&world.key("two"), &claim());
}
