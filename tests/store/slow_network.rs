//! Timeouts measure inactivity, so a transfer on a slow network may outlast its deadline.

use std::time::{Duration, Instant};

use onceflight::IdempotencyTable;
use onceflight::store::{Response, Settled};
use test_support::proxy::Proxy;

use crate::deadlines::ProxiedStore;
use crate::harness::*;

suite!(proxied: alone:
    progress_extends_the_deadline,
    stalled_transfer_ends_the_call,
    retries_through_slow_tunnel_get_longer_timeouts,
);

/// Returns a payload that takes two seconds on the throttled link.
fn photo() -> Response {
    Response::new(200, &(0..=255).cycle().take(2 * Proxy::SLOW).collect::<Vec<u8>>())
}

/// Returns a deadline that is shorter than the transfer. A busy machine may stall for longer, so
/// the tests retry.
fn in_a_second() -> Instant {
    Instant::now() + Duration::from_secs(1)
}

fn progress_extends_the_deadline(world: &World) {
    let (key, line, photo) = (world.key("k"), ProxiedStore::to(world), photo());
    let (store, held) = (&line.store.0, line.store.lead(&key, &claim()).held);
    line.all(Proxy::slow_down);
    let saved =
        eventually("it is saved", || store.complete(&key, held, &photo, LONG, in_a_second()).ok());
    assert_eq!(saved, Settled::Done);
    // Two transfers share one deadline, as after an outage.
    let replayed = eventually("it is read", || {
        let deadline = in_a_second();
        store.read(&key, deadline).and_then(|_| store.claim(&key, &claim(), deadline)).ok()
    });
    assert_eq!(completed(replayed), photo);
}

fn stalled_transfer_ends_the_call(world: &World) {
    let (key, line) = (world.key("k"), ProxiedStore::to(world));
    let held = line.store.lead(&key, &claim()).held;
    line.all(Proxy::freeze);
    failed(line.store.0.complete(&key, held, &photo(), LONG, in_a_second()));
}

/// The sender cannot observe the progress of this transfer.
fn retries_through_slow_tunnel_get_longer_timeouts(world: &World) {
    let (proxies, url) = Proxy::for_url(&world.url);
    let table =
        IdempotencyTable::builder().scope(&world.scope).store_timeout(Duration::from_secs(1));
    let table = eventually("a table", || table.clone().open(&url).ok());
    let work = || {
        proxies.iter().for_each(Proxy::slow_down_with_large_buffer);
        photo()
    };
    eventually("the work", || table.run("k", work).ok());
    eventually_slow("the stored response", || (table.stats().in_flight == 0).then_some(()));
    assert_eq!(eventually("a replay", || table.run("k", || panic!("it ran")).ok()).value, photo());
}
