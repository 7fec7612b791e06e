//! A server that is slow but healthy costs no leader its key.
//!
//! All stores on servers share the connection pool under test. Most tests use Redis, where each
//! write is a single request.

use std::panic::{self, AssertUnwindSafe};
use std::sync::Barrier;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use onceflight::idempotency::{Begin, Builder, Lead};
use onceflight::store::{self, Response, Store};
use onceflight::{ErrorKind, IdempotencyTable, Role};
use test_support::proxy::Proxy;
use test_support::servers::Servers;

use crate::flaky::{Flaky, Operation};
use crate::harness::{LONG, MAX_WAIT, SHORT, eventually, soon};

/// The number of callers that queue for one connection, each for a tenth of a second.
const CALLERS: usize = 30;

/// A lease whose heartbeats time out, after a quarter of it, unless they overtake those callers.
const RENEWED_LEASE: Duration = Duration::from_secs(8);

/// A private server, with one table that reaches it directly.
struct Setup {
    other: IdempotencyTable,
    proxy: Proxy,
    proxied_url: String,
    _servers: Servers,
}

fn options() -> Builder {
    IdempotencyTable::builder().ttl(Duration::ZERO).lease(LONG).store_timeout(MAX_WAIT)
}

fn receipt() -> Response {
    Response::new(201, b"paid")
}

fn lead<'t>(table: &'t IdempotencyTable, key: &str) -> Lead<'t> {
    eventually("a lead", || match table.begin_timeout(key, Duration::ZERO) {
        Ok(Begin::Lead(lead)) => Some(lead),
        _ => None,
    })
}

impl Setup {
    fn new() -> Self {
        Self::with_server("redis")
    }

    fn with_server(kind: &str) -> Self {
        let servers = Servers::start(kind, &[]);
        let (mut proxies, url) = Proxy::for_url(&servers.url);
        let other = options().open(&servers.url).unwrap();
        let proxied_url = format!("{url}?max_connections=1");
        Self { other, proxy: proxies.remove(0), proxied_url, _servers: servers }
    }

    /// Opens a table behind the proxy, and makes it load the scripts of its writes.
    fn open(&self, options: Builder) -> IdempotencyTable {
        let table = options.open(&self.proxied_url).unwrap();
        lead(&table, "cancelled").cancel().unwrap();
        lead(&table, "completed").complete(receipt()).unwrap();
        table
    }

    /// Leads the key as soon as a write behind the muted proxy has freed it. The reply to that write
    /// is held back until the pool has sent a request on a new connection.
    fn lead_before_the_repetition(&self, messages_before: u64) -> Lead<'_> {
        let next = lead(&self.other, "k");
        let is_repeated = || self.proxy.messages_received() >= messages_before + 2;
        eventually("a repetition", || is_repeated().then_some(()));
        self.proxy.thaw();
        next
    }

    fn with_slow_reply<T>(&self, write: impl FnOnce() -> T) -> T {
        let messages = self.proxy.messages_received();
        self.proxy.mute();
        thread::scope(|scope| {
            let next = scope.spawn(|| self.lead_before_the_repetition(messages));
            let result = write();
            drop(next.join().unwrap());
            result
        })
    }

    /// Runs `check` while a call waits three seconds for the store's connection. Its argument counts
    /// the calls that have ended.
    fn with_long_queue<T>(&self, store: &dyn Store, check: impl FnOnce(&AtomicUsize) -> T) -> T {
        let page = Response::new(200, &vec![0; Proxy::SLOW / 10]);
        self.other.request("page").ttl(LONG).run(|| page).unwrap();
        let key = self.other.look_up("page").unwrap().unwrap().key;
        self.proxy.slow_down();
        let calls = AtomicUsize::new(0);
        let is_over = AtomicBool::new(false);
        let started = Barrier::new(CALLERS);
        thread::scope(|scope| {
            for _ in 0..CALLERS {
                scope.spawn(|| {
                    started.wait();
                    while !is_over.load(Ordering::Relaxed) {
                        // A batch shares no request with other calls.
                        store.read_many(&[&key], soon()).unwrap();
                        calls.fetch_add(1, Ordering::Relaxed);
                    }
                });
            }
            eventually("a full queue", || (calls.load(Ordering::Relaxed) >= 10).then_some(()));
            let result = panic::catch_unwind(AssertUnwindSafe(|| check(&calls)));
            is_over.store(true, Ordering::Relaxed);
            result.unwrap_or_else(|payload| panic::resume_unwind(payload))
        })
    }

    /// Returns whether the key's lease is renewed before the queue has been served five times, and
    /// before that lease has nearly ended. Expired leads are renewed separately, even in a batch.
    fn is_renewed_beside_a_long_queue(&self, table: &IdempotencyTable) -> bool {
        let lease_left = || self.other.look_up("k").unwrap().and_then(|record| record.lease_left);
        self.with_long_queue(&**table.store(), |calls| {
            let mut previous = lease_left();
            while calls.load(Ordering::Relaxed) < 5 * CALLERS {
                thread::sleep(SHORT);
                let current = lease_left();
                if current > previous {
                    return true;
                }
                if current < Some(RENEWED_LEASE / 8) {
                    break;
                }
                previous = current;
            }
            false
        })
    }
}

#[test]
fn repeated_release_is_not_stale() {
    let setup = Setup::new();
    let table = setup.open(options());
    let lock = lead(&table, "k");
    assert_eq!(Ok(()), setup.with_slow_reply(|| lock.cancel()));
    assert_eq!(0, table.stats().stale);
}

#[test]
fn repeated_completion_is_not_stale() {
    let setup = Setup::new();
    let table = setup.open(options());
    let lead = lead(&table, "k");
    setup.with_slow_reply(|| lead.complete(receipt())).unwrap();
}

/// A batch for Redis contains its script, and the pool doesn't repeat such a long request.
#[test]
fn repeated_batch_is_not_stale() {
    let setup = &Setup::with_server("postgres");
    let table = setup.open(options());
    // The first batch prepares the statements.
    table.run_many(["a", "b"], |keys| vec![receipt(); keys.len()]);
    let outcomes = thread::scope(|scope| {
        table.run_many(["k", "l"], |keys| {
            let messages = setup.proxy.messages_received();
            setup.proxy.mute();
            scope.spawn(move || setup.lead_before_the_repetition(messages));
            vec![receipt(); keys.len()]
        })
    });
    for outcome in outcomes {
        assert_eq!(Role::Led, outcome.unwrap().role);
    }
}

#[test]
fn repeated_release_after_a_takeover_is_stale() {
    let setup = Setup::new();
    let table = setup.open(options().lease(SHORT).heartbeat(false));
    let lock = lead(&table, "k");
    let _next = lead(&setup.other, "k");
    setup.proxy.drop_connections();
    assert_eq!(ErrorKind::Stale, lock.cancel().unwrap_err().kind());
}

/// This is what a leader sees of a failover that loses its claim.
#[test]
fn lost_record_is_stale_for_a_cached_response_after_a_timeout() {
    let setup = Setup::new();
    let table = setup.open(options().ttl(LONG));
    let first = lead(&table, "k");
    setup.other.evict("k").unwrap();
    let _next = lead(&setup.other, "k");
    setup.proxy.drop_connections();
    assert_eq!(ErrorKind::Stale, first.complete(receipt()).unwrap_err().error.kind());
}

/// This is what a leader sees of a server that restarts without its data.
#[test]
fn lost_record_is_stale_after_a_closed_connection() {
    let setup = Setup::new();
    let table = setup.open(options());
    // On a loaded machine, even the failure of a closed connection can take as long as a timeout.
    let result = eventually("a prompt result", || {
        let lead = lead(&table, "k");
        setup.other.evict("k").unwrap();
        setup.proxy.cut();
        let start = Instant::now();
        let result = lead.complete(receipt());
        (start.elapsed() < Duration::from_secs(1)).then_some(result)
    });
    assert_eq!(ErrorKind::Stale, result.unwrap_err().error.kind());
}

#[test]
fn heartbeat_overtakes_other_calls() {
    let setup = Setup::new();
    let table = setup.open(options().lease(RENEWED_LEASE));
    let _lead = lead(&table, "k");
    assert!(setup.is_renewed_beside_a_long_queue(&table));
}

#[test]
fn batched_heartbeat_overtakes_other_calls() {
    let setup = Setup::new();
    let table = setup.open(options().lease(RENEWED_LEASE));
    let mut is_renewed = false;
    // Fewer than eight heartbeats are sent separately.
    let keys: Vec<_> = ('a'..='p').map(String::from).collect();
    table.run_many(&keys, |keys| {
        is_renewed = setup.is_renewed_beside_a_long_queue(&table);
        vec![receipt(); keys.len()]
    });
    assert!(is_renewed);
}

#[test]
fn due_completion_overtakes_other_calls() {
    let setup = Setup::new();
    let table = setup.open(options().lease(Duration::from_secs(1)).heartbeat(false));
    // On a loaded machine, many calls can end before a completion has joined the queue.
    let leads = ["a", "b", "c"].map(|key| lead(&table, key));
    let has_overtaken = setup.with_long_queue(&**table.store(), |calls| {
        leads.into_iter().any(|lead| {
            let before = calls.load(Ordering::Relaxed);
            lead.complete(receipt()).unwrap();
            calls.load(Ordering::Relaxed) - before < CALLERS / 2
        })
    });
    assert!(has_overtaken);
}

#[test]
fn wait_for_a_connection_is_no_part_of_the_lease() {
    // A heartbeat is due after a quarter of the lease, and that is also its timeout.
    const QUARTER: Duration = Duration::from_secs(4);
    let setup = Setup::new();
    let redis = store::open(&setup.proxied_url).unwrap();
    let store = Flaky::wrap(redis.clone());
    let table = options().lease(4 * QUARTER).over(store.clone()).unwrap();
    let (began, _lead) = setup.with_long_queue(&*redis, |_| (Instant::now(), lead(&table, "k")));
    store.wait_ended(Operation::Renew, 1);
    assert!(store.deadlines(Operation::Renew)[0] > began + 2 * QUARTER + Duration::from_secs(1));
}
