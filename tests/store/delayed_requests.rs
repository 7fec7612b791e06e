//! A request that timed out may still arrive from a network, a pooler or a paused server. It must
//! not overwrite newer state.

use std::time::Duration;

use onceflight::store::Settled;
use test_support::proxy::Proxy;

use crate::deadlines::ProxiedStore;
use crate::harness::*;

suite!(proxied: alone:
    late_claim_does_not_lead,
    late_checkpoint_does_not_replace_newer_one,
    late_renewal_does_not_undo_newer_one,
    late_forget_keeps_newer_record,
    late_evict_keeps_newer_record,
);

/// Runs `call` while the proxy holds back its request after `skip` messages, which forces a retry
/// on another connection. Then runs `newer`, and finally delivers the delayed request.
fn late(line: &ProxiedStore, skip: u64, call: impl FnOnce(), newer: impl FnOnce()) {
    line.proxies.iter().for_each(|proxy| proxy.drop_connections_after(skip));
    call();
    newer();
    let held_up: usize = line.proxies.iter().map(Proxy::deliver).sum();
    assert!(skip > 0 || held_up > 0, "nothing was held up");
}

/// Makes each kind of call once, so that a connection is open and its statements are prepared.
fn warm_up(world: &World, line: &ProxiedStore) {
    let key = world.key("k");
    let led = line.store.lead(&key, &claim());
    assert_eq!(line.store.renew(&key, led.held, Some(LONG)), Settled::Done);
    assert_eq!(line.store.checkpoint(&key, led.held, b"half"), Settled::Done);
    line.store.forget(&key);
    line.store.evict(&key);
}

fn late_claim_does_not_lead(world: &World) {
    let (key, line) = (world.key("k"), ProxiedStore::to(world));
    warm_up(world, &line);
    late(
        &line,
        0,
        || {
            let led = line.store.lead(&key, &claim());
            assert_eq!(line.store.complete(&key, led.held, b"done", LONG), Settled::Done);
        },
        || assert!(line.another().evict(&key)),
    );
    assert!(line.store.read(&key).is_none());
    line.store.lead(&key, &claim());
}

fn late_checkpoint_does_not_replace_newer_one(world: &World) {
    let (key, line) = (world.key("k"), ProxiedStore::to(world));
    warm_up(world, &line);
    let held = line.store.lead(&key, &claim()).held;
    let leave = |data: &[u8]| assert_eq!(line.store.checkpoint(&key, held, data), Settled::Done);
    late(&line, 0, || leave(b"not charged yet"), || leave(b"charged"));
    assert_eq!(line.store.record(&key).checkpoint.as_deref(), Some(&b"charged"[..]));
}

fn late_renewal_does_not_undo_newer_one(world: &World) {
    let (key, line) = (world.key("k"), ProxiedStore::to(world));
    warm_up(world, &line);
    let held = line.store.lead(&key, &claim()).held;
    let renew = |lease| assert_eq!(line.store.renew(&key, held, Some(lease)), Settled::Done);
    late(&line, 0, || renew(Duration::from_secs(60)), || renew(LONG));
    assert!(line.store.record(&key).lease_left.expect("a lease") > LONG / 2);
}

fn late_forget_keeps_newer_record(world: &World) {
    assert_keeps_newer_record(world, |store, key| store.forget(key));
}

fn late_evict_keeps_newer_record(world: &World) {
    assert_keeps_newer_record(world, |store, key| store.evict(key));
}

/// Delays each message of the call in turn.
fn assert_keeps_newer_record(
    world: &World,
    drop: fn(&Client, &onceflight::store::RecordKey) -> bool,
) {
    let line = ProxiedStore::to(world);
    warm_up(world, &line);
    let key = world.key("k");
    for skip in 0..2 {
        let complete = |data: &[u8]| {
            let other = line.another();
            let led = other.lead(&key, &claim());
            assert_eq!(other.complete(&key, led.held, data, LONG), Settled::Done);
        };
        line.store.evict(&key);
        complete(b"old");
        late(&line, skip, || assert!(drop(&line.store, &key)), || complete(b"new"));
        assert_eq!(completed(line.store.claim(&key, &claim())).data(), b"new");
    }
}
