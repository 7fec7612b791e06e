//! Timeouts measure inactivity, so a transfer on a slow network may outlast its deadline.

use std::thread;
use std::time::{Duration, Instant};

use onceflight::IdempotencyTable;
use onceflight::store::{Response, Settled};
use test_support::polling::wait_until;
use test_support::proxy::Proxy;

use crate::deadlines::ProxiedStore;
use crate::harness::*;

suite!(proxied: alone:
    progress_extends_the_deadline,
    stalled_transfer_ends_the_call,
    downloads_do_not_hold_up_a_heartbeat,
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

fn downloads_do_not_hold_up_a_heartbeat(world: &World) {
    const DOWNLOADS: usize = 4;
    let line = ProxiedStore::to(world);
    let report = world.key("report");
    let held = line.store.lead(&report, &claim()).held;
    let response = Response::new(200, &vec![7; 6 * Proxy::SLOW]);
    assert_eq!(
        line.store.0.complete(&report, held, &response, LONG, Instant::now() + LONG),
        Ok(Settled::Done)
    );
    let job = world.key("job");
    let held = line.store.lead(&job, &claim()).held;
    line.all(Proxy::slow_down);
    let connections = || line.proxies.iter().map(Proxy::connections).sum::<usize>();
    thread::scope(|scope| {
        let download = || line.store.0.read(&report, Instant::now() + LONG);
        let downloads: Vec<_> = (0..DOWNLOADS).map(|_| scope.spawn(download)).collect();
        wait_until("each download has a connection", || connections() >= DOWNLOADS);
        assert_eq!(line.store.renew(&job, held, Some(LONG)), Settled::Done);
        let is_first = !downloads.iter().any(thread::ScopedJoinHandle::is_finished);
        line.all(Proxy::close);
        assert!(is_first, "the heartbeat has waited for a download");
    });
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
