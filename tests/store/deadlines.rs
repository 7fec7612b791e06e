//! Every call to an unresponsive or dead server ends with an error by its deadline.

use std::sync::Arc;
use std::thread;
use std::time::{Duration, Instant};

use onceflight::Error;
use onceflight::store::{
    self, Claim, Claimed, Heard, RecordKey, Release, Response, Settled, Token,
};
use test_support::proxy::Proxy;

use crate::harness::*;

suite!(proxied:
    every_call_to_a_frozen_server_ends,
    pool_waiters_time_out,
    late_reply_does_not_reach_the_next_call,
    retry_returns_the_lost_reply,
    interrupted_call_is_retried,
    cut_connection_is_replaced,
    dead_server_fails_immediately,
    lost_notifications_are_an_error,
    listener_wait_ends_on_a_frozen_server;
    alone:
    frozen_server_fails_open_or_first_call,
    dropped_connection_is_replaced_before_the_deadline,
    acknowledged_request_does_not_keep_a_dropped_connection,
);

/// Far more than a call can overrun on a slow machine, but less than a hanging call would take.
const MARGIN: Duration = Duration::from_secs(30);

/// A shared server behind proxies that this test controls.
pub struct ProxiedStore {
    pub proxies: Vec<Proxy>,
    url: String,
    pub store: Client,
}

impl ProxiedStore {
    pub fn to(world: &World) -> Self {
        let (proxies, url) = Proxy::for_url(&world.url);
        let store = Self::store(&url);
        Self { proxies, url, store }
    }

    fn store(url: &str) -> Client {
        Client(store::open(url).unwrap_or_else(|error| panic!("{url}: {error}")))
    }

    /// Opens another store through the same proxies, since server names can determine record
    /// placement.
    pub fn another(&self) -> Client {
        Self::store(&self.url)
    }

    pub fn all(&self, act: fn(&Proxy)) {
        self.proxies.iter().for_each(act);
    }
}

/// Makes a call with a short deadline, and asserts that it fails in time.
#[track_caller]
fn assert_fails_in_time<T: std::fmt::Debug>(call: impl FnOnce(Instant) -> Result<T, Error>) {
    let deadline = Instant::now() + SHORT;
    failed(call(deadline));
    assert!(deadline.elapsed() < MARGIN, "{:?} late", deadline.elapsed());
}

fn every_call_to_a_frozen_server_ends(world: &World) {
    let (key, line) = (world.key("k"), ProxiedStore::to(world));
    let held = line.store.lead(&key, &claim()).held;
    line.all(Proxy::freeze);
    let store = &line.store.0;
    assert_fails_in_time(|at| store.claim(&key, &claim(), at));
    assert_fails_in_time(|at| store.claim(&key, &Claim { watch: true, ..claim() }, at));
    assert_fails_in_time(|at| store.renew(&key, held, Some(LONG), at));
    assert_fails_in_time(|at| store.checkpoint(&key, held, b"half", at));
    assert_fails_in_time(|at| store.complete(&key, held, &Response::new(200, b"done"), LONG, at));
    assert_fails_in_time(|at| store.release(&key, held, Release::Abandon, at));
    assert_fails_in_time(|at| store.withdraw(&key, held.token, at));
    assert_fails_in_time(|at| store.forget(&key, at));
    assert_fails_in_time(|at| store.read(&key, at));
    assert_fails_in_time(|at| store.evict(&key, at));
    if world.backend.lists {
        assert_fails_in_time(|at| store.list(&world.scope, None, 10, at));
    }
    line.all(Proxy::thaw);
    assert!(line.store.read(&world.key("other")).is_none());
}

/// The retry happens after a short timeout, not at the call's deadline.
fn dropped_connection_is_replaced_before_the_deadline(world: &World) {
    let (key, line) = (world.key("k"), ProxiedStore::to(world));
    let led = line.store.lead(&key, &claim());
    line.all(Proxy::drop_connections);
    let begun = Instant::now();
    let response = Response::new(200, b"done");
    let done = line.store.0.complete(&key, led.held, &response, LONG, soon());
    assert!(matches!(done, Ok(Settled::Done)), "not within {:?}", begun.elapsed());
    assert!(begun.elapsed() < MARGIN, "{:?}", begun.elapsed());
}

/// The proxy acknowledges the request, which has the size of a typical batch.
fn acknowledged_request_does_not_keep_a_dropped_connection(world: &World) {
    let key = world.key("k");
    let line = ProxiedStore::to(world);
    let led = line.store.lead(&key, &claim());
    line.all(Proxy::drop_connections);
    assert_eq!(line.store.complete(&key, led.held, &[7; 16 << 10], LONG), Settled::Done);
}

/// The error may come from opening the store or from its first call.
fn frozen_server_fails_open_or_first_call(world: &World) {
    let (proxies, url) = Proxy::for_url(&world.url);
    proxies.iter().for_each(Proxy::freeze);
    let start = Instant::now();
    match store::open(&url) {
        Ok(store) => assert_fails_in_time(|at| store.claim(&world.key("k"), &claim(), at)),
        Err(error) => failed(Err::<(), _>(error)),
    }
    assert!(start.elapsed() < MAX_WAIT / 2 + MARGIN, "{:?}", start.elapsed());
}

/// There are more callers than connections.
fn pool_waiters_time_out(world: &World) {
    let (key, line) = (world.key("k"), ProxiedStore::to(world));
    assert!(line.store.read(&key).is_none());
    line.all(Proxy::freeze);
    concurrently(20, |_| assert_fails_in_time(|at| line.store.0.read(&key, at)));
    line.all(Proxy::thaw);
    assert!(line.store.read(&key).is_none());
}

/// A call never receives the late reply to the previous call.
fn late_reply_does_not_reach_the_next_call(world: &World) {
    let line = ProxiedStore::to(world);
    let respond = |key: &RecordKey, data: &[u8]| {
        let led = line.store.lead(key, &claim());
        assert_eq!(line.store.complete(key, led.held, data, LONG), Settled::Done);
    };
    // Use enough keys that each server gets some of both kinds.
    let keys: Vec<_> = (0..8).map(|number| world.key(&number.to_string())).collect();
    for (number, key) in keys.iter().enumerate() {
        respond(key, number.to_string().as_bytes());
    }
    for (number, pair) in keys.windows(2).enumerate() {
        line.all(Proxy::freeze);
        assert_fails_in_time(|at| line.store.0.claim(&pair[0], &claim(), at));
        line.all(Proxy::thaw);
        let response = completed(line.store.claim(&pair[1], &claim()));
        assert_eq!(response.data(), (number + 1).to_string().as_bytes());
    }
}

/// If the server applied a request but its reply was lost, a retry gets the same result.
fn retry_returns_the_lost_reply(world: &World) {
    let (key, line) = (world.key("k"), ProxiedStore::to(world));
    let (store, at_last) = (&line.store.0, &line.store);
    let with_lost_reply = |call: &dyn Fn(Instant) -> Result<(), Error>| {
        assert!(at_last.read(&world.key("another")).is_none()); // Open a connection.
        line.all(Proxy::mute);
        assert_fails_in_time(call);
        line.all(Proxy::thaw);
    };
    let first = claim();
    with_lost_reply(&|at| store.claim(&key, &first, at).map(drop));
    let held = at_last.lead(&key, &first).held;
    with_lost_reply(&|at| store.checkpoint(&key, held, b"half", at).map(drop));
    assert_eq!(at_last.checkpoint(&key, held, b"half"), Settled::Done);
    with_lost_reply(&|at| store.renew(&key, held, None, at).map(drop));
    assert_eq!(at_last.renew(&key, held, Some(LONG)), Settled::Done);
    with_lost_reply(&|at| store.release(&key, held, Release::Abandon, at).map(drop));
    assert_eq!(at_last.release(&key, held, Release::Abandon), Settled::Done);
    let second = claim();
    with_lost_reply(&|at| store.claim(&key, &second, at).map(drop));
    let led = at_last.lead(&key, &second);
    assert_eq!(led.grant.attempt, 2);
    assert_eq!(led.grant.checkpoint.as_deref(), Some(&b"half"[..]));
    let done = Response::new(200, b"done");
    with_lost_reply(&|at| store.complete(&key, led.held, &done, LONG, at).map(drop));
    assert_eq!(at_last.respond(&key, led.held, &done, LONG), Settled::Done);
    assert_eq!(completed(at_last.claim(&key, &claim())), done);
}

/// The connection closes during a call that still has time left.
fn interrupted_call_is_retried(world: &World) {
    let (key, line) = (world.key("k"), ProxiedStore::to(world));
    let claim = claim();
    let cut_off = |call: &(dyn Fn() + Sync)| {
        drop(line.store.read(&key)); // Open a connection.
        line.all(Proxy::mute);
        let sent = || line.proxies.iter().map(Proxy::messages_sent).sum::<u64>();
        let before = sent();
        thread::scope(|scope| {
            let call = scope.spawn(call);
            eventually("the request", || (sent() > before).then_some(()));
            line.all(Proxy::cut);
            line.all(Proxy::thaw);
            call.join().expect("it is made again");
        });
    };
    cut_off(&|| assert_eq!(line.store.lead(&key, &claim).grant.attempt, 1));
    let held = line.store.lead(&key, &claim).held;
    cut_off(&|| assert_eq!(line.store.checkpoint(&key, held, b"half"), Settled::Done));
    cut_off(&|| assert_eq!(line.store.renew(&key, held, Some(LONG)), Settled::Done));
    cut_off(&|| assert_eq!(line.store.record(&key).checkpoint.as_deref(), Some(&b"half"[..])));
    cut_off(&|| assert_eq!(line.store.complete(&key, held, b"done", LONG), Settled::Done));
    cut_off(&|| assert_eq!(completed(line.store.claim(&key, &claim)).data(), b"done"));
}

/// A request on a connection that died while idle is retried.
fn cut_connection_is_replaced(world: &World) {
    let (key, line) = (world.key("k"), ProxiedStore::to(world));
    let claim = claim();
    let led = line.store.lead(&key, &claim);
    let calls: [&dyn Fn(); 8] = [
        &|| assert_eq!(line.store.lead(&key, &claim).held, led.held),
        &|| assert_eq!(line.store.renew(&key, led.held, Some(LONG)), Settled::Done),
        &|| assert_eq!(line.store.checkpoint(&key, led.held, b"half"), Settled::Done),
        &|| drop(line.store.record(&key)),
        &|| line.store.withdraw(&key, Token::draw().expect("randomness")),
        &|| assert!(!line.store.forget(&key)),
        &|| assert_eq!(line.store.complete(&key, led.held, b"done", LONG), Settled::Done),
        &|| assert!(line.store.evict(&key)),
    ];
    for call in calls {
        // Concurrent calls open several connections, each of which must be replaced.
        concurrently(4, |_| drop(line.store.read(&key)));
        line.all(Proxy::cut);
        call();
    }
}

fn dead_server_fails_immediately(world: &World) {
    let (key, line) = (world.key("k"), ProxiedStore::to(world));
    assert!(line.store.read(&key).is_none());
    line.all(Proxy::close);
    for _ in 0..3 {
        let far = Instant::now() + 2 * MARGIN;
        failed(line.store.0.claim(&key, &claim(), far));
        assert!(Instant::now() + MARGIN < far, "it waited for the deadline");
    }
}

/// The listener either reports an error or still delivers the notification.
fn lost_notifications_are_an_error(world: &World) {
    let (key, line) = (world.key("k"), ProxiedStore::to(world));
    let leader = line.another();
    let led = leader.lead(&key, &claim());
    let mut listener = line.store.listen();
    in_progress(line.store.claim(&key, &Claim { watch: true, ..claim() }));
    line.all(Proxy::cut);
    assert_eq!(leader.complete(&key, led.held, b"done", LONG), Settled::Done);
    let until = Instant::now() + MAX_WAIT;
    let mut is_notified = false;
    while !is_notified {
        assert!(Instant::now() < until, "no notification arrived");
        let mut listen = |notification| {
            is_notified |= notification == Heard::Any || notification == Heard::Record(key.id());
        };
        let lost = listener.wait(until, &mut listen).is_err();
        is_notified |= lost;
    }
    // After an error, the caller listens again.
    let mut listener = line.store.listen();
    listener.wait(Instant::now(), &mut |_| ()).expect("a new connection");
    assert!(matches!(line.store.claim(&key, &claim()), Claimed::Completed(_)));
}

fn listener_wait_ends_on_a_frozen_server(world: &World) {
    let line = ProxiedStore::to(world);
    let mut listener = line.store.listen();
    line.all(Proxy::freeze);
    let until = Instant::now() + SHORT;
    let _ = listener.wait(until, &mut |_| ());
    assert!(until.elapsed() < MARGIN, "{:?} late", until.elapsed());
    let store = Arc::clone(&line.store.0);
    drop(listener); // This must not wait for the server either.
    drop(line);
    drop(store);
    assert!(until.elapsed() < MARGIN, "{:?} late", until.elapsed());
}
