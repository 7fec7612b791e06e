//! A request that timed out may still arrive from a network, a pooler or a paused server. It must
//! not overwrite newer state.

use std::time::Duration;

use onceflight::store::Settled;

use crate::deadlines::Line;
use crate::harness::*;
use crate::proxy::Proxy;

suite!(proxied: alone:
    a_late_claim_does_not_lead,
    a_late_checkpoint_replaces_no_later_one,
    a_late_renewal_undoes_no_later_one,
    a_late_forget_drops_nothing_newer,
    a_late_evict_drops_nothing_newer,
);

/// Runs `call` while the proxy holds back its request after `skip` messages, which forces a retry
/// on another connection. Then runs `newer`, and finally delivers the delayed request.
fn late(line: &Line, skip: u64, call: impl FnOnce(), newer: impl FnOnce()) {
    line.proxies.iter().for_each(|proxy| proxy.forget_after(skip));
    call();
    newer();
    let held_up: usize = line.proxies.iter().map(Proxy::deliver).sum();
    assert!(skip > 0 || held_up > 0, "nothing was held up");
}

/// Makes each kind of call once, so that a connection is open and its statements are prepared.
fn warm_up(world: &World, line: &Line) {
    let key = world.key("k");
    let led = line.store.lead(&key, &claim());
    assert_eq!(line.store.renew(&key, led.held, Some(LONG)), Settled::Done);
    assert_eq!(line.store.checkpoint(&key, led.held, b"half"), Settled::Done);
    line.store.forget(&key);
    line.store.evict(&key);
}

fn a_late_claim_does_not_lead(world: &World) {
    let (key, line) = (world.key("k"), Line::to(world));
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

fn a_late_checkpoint_replaces_no_later_one(world: &World) {
    let (key, line) = (world.key("k"), Line::to(world));
    warm_up(world, &line);
    let held = line.store.lead(&key, &claim()).held;
    let leave = |data: &[u8]| assert_eq!(line.store.checkpoint(&key, held, data), Settled::Done);
    late(&line, 0, || leave(b"not charged yet"), || leave(b"charged"));
    assert_eq!(line.store.record(&key).checkpoint.as_deref(), Some(&b"charged"[..]));
}

fn a_late_renewal_undoes_no_later_one(world: &World) {
    let (key, line) = (world.key("k"), Line::to(world));
    warm_up(world, &line);
    let held = line.store.lead(&key, &claim()).held;
    let renew = |lease| assert_eq!(line.store.renew(&key, held, Some(lease)), Settled::Done);
    late(&line, 0, || renew(Duration::from_secs(60)), || renew(LONG));
    assert!(line.store.record(&key).lease_left.expect("a lease") > LONG / 2);
}

fn a_late_forget_drops_nothing_newer(world: &World) {
    drops_nothing_newer(world, |store, key| store.forget(key));
}

fn a_late_evict_drops_nothing_newer(world: &World) {
    drops_nothing_newer(world, |store, key| store.evict(key));
}

/// Delays each message of the call in turn.
fn drops_nothing_newer(world: &World, drop: fn(&Client, &onceflight::store::RecordKey) -> bool) {
    let line = Line::to(world);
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
