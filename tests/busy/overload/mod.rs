//! New keys arrive at a fixed rate that a slow store can't serve, and then at a low rate.
//!
//! Two servers share the store, with `at_most_once`. The *busy* one receives the load, and runs a few
//! long jobs throughout. The *other* one has a fast connection. It waits for those jobs, and retries
//! each key that the busy server has rejected.

mod server;

use std::collections::HashSet;
use std::hash::{BuildHasher, RandomState};
use std::thread;
use std::time::{Duration, Instant};

use test_support::polling::{MAX_WAIT, wait_until};
use test_support::proxy::Proxy;
use test_support::servers::{Servers, accepting_volatile};
use test_support::{TempDir, temp_dir};

use crate::deployment::Disk;
use server::{Caller, Outcome, Server, Settings};

/// The calls a second after the overload.
const LOW_RATE: u32 = 2;
/// The overload consists of periods, each of which must have successful calls.
const PERIODS: usize = 5;
const PERIOD_SECONDS: u32 = 6;
const MIN_EXECUTIONS_PER_PERIOD: usize = 12;
const CALLS_AFTER_RECOVERY: u32 = 10;
const LONG_JOBS: usize = 3;
/// These calls open the connections before the store becomes slow.
const WARM_UP_CALLS: usize = 32;
const MAX_CONCURRENT_RETRIES: usize = 32;

const LEASE_SECONDS: u64 = 8;
const TIMEOUT_SECONDS: u64 = 3;
const STORE_TIMEOUT_SECONDS: u64 = 2;
const SYNC_TIME: Duration = Duration::from_millis(500);

macro_rules! overloads {
    ($($store:ident),+) => {$(
        mod $store {
            overloads!($store: threads Threads, tasks Tasks, wsgi Wsgi, asgi Asgi, proxy Proxy);
        }
    )+};
    ($store:ident: $($name:ident $caller:ident),+) => {$(
        #[test]
        fn $name() {
            super::test(stringify!($store), super::Caller::$caller);
        }
    )+};
}

overloads!(sqlite, postgres, mysql, redis, memcached);

fn test(store: &str, caller: Caller) {
    let mut run = Run::start(SlowStore::start(store, caller), caller);
    run.warm_up();
    let long_jobs = run.start_long_jobs();

    run.store.slow_down();
    let rate = overload_rate(caller);
    let mut overload = Vec::new();
    let executions = [(); PERIODS].map(|()| {
        let before = run.busy.executions.len();
        overload.extend(run.send(rate, rate * PERIOD_SECONDS));
        run.busy.executions.len() - before
    });
    run.send_until_answered(LOW_RATE, &overload);
    let recovered = run.send(LOW_RATE, CALLS_AFTER_RECOVERY);
    run.finish();

    let Run { busy, other, .. } = &run;
    println!("executions in each period: {executions:?}; rejections: {:#?}", busy.reasons);
    let least = executions.into_iter().min();
    assert!(least >= Some(MIN_EXECUTIONS_PER_PERIOD), "calls stopped succeeding");
    assert!(busy.has_served(&busy.executions), "a call failed although its work had run");
    assert!(busy.rejected.len() > overload.len() / 5, "the store was not overloaded");
    assert!(busy.has_served(&recovered), "the failures went on");

    let mut executed = HashSet::new();
    for key in busy.executions.iter().chain(&other.executions) {
        assert!(executed.insert(key), "{key} ran twice");
    }
    for key in &long_jobs {
        let outcomes = [&busy.outcomes[key], &other.outcomes[key]];
        assert_eq!(outcomes, [&Outcome::Served; 2], "a running leader lost its key");
    }
    let retried: HashSet<_> = other.executions.iter().collect();
    for key in &busy.rejected {
        assert!(retried.contains(key), "a retry did not run: {:?}", other.outcomes[key]);
    }
    for outcome in busy.outcomes.values().chain(other.outcomes.values()) {
        assert!(!matches!(outcome, Outcome::Failed(_)), "{outcome:?}");
    }
}

/// Returns a number of calls a second that is at least twice what any of the slow stores can serve.
fn overload_rate(caller: Caller) -> u32 {
    if caller == Caller::Tasks { 120 } else { 70 }
}

struct Run {
    busy: Server,
    other: Server,
    /// The number of rejected keys that have been sent to the other server.
    retries: usize,
    store: SlowStore,
}

impl Run {
    fn start(store: SlowStore, caller: Caller) -> Self {
        let start = |url, timeout, store_timeout| {
            let lease = LEASE_SECONDS;
            let settings = Settings { caller, url, lease, timeout, store_timeout };
            Server::start(&settings, &store.disk)
        };
        let busy = start(&store.slow_url, TIMEOUT_SECONDS, STORE_TIMEOUT_SECONDS);
        let other = start(&store.direct_url, 5 * MAX_WAIT.as_secs(), MAX_WAIT.as_secs());
        Self { busy, other, retries: 0, store }
    }

    fn warm_up(&mut self) {
        for server in [&mut self.busy, &mut self.other] {
            for _ in 0..WARM_UP_CALLS {
                server.call(&new_key());
            }
            wait_until("the first calls", || server.poll() == 0);
        }
    }

    fn start_long_jobs(&mut self) -> [String; LONG_JOBS] {
        let keys = [(); LONG_JOBS].map(|()| new_key());
        for key in &keys {
            self.busy.call_long_job(key);
            wait_until("a long job", || {
                self.busy.poll();
                self.busy.executions.contains(key)
            });
            self.other.call_long_job(key);
        }
        keys
    }

    /// Starts calls at a fixed rate, whether or not the earlier ones have ended. Returns their keys.
    fn send(&mut self, rate: u32, count: u32) -> Vec<String> {
        let keys: Vec<_> = (0..count).map(|_| new_key()).collect();
        let mut due = Instant::now();
        for key in &keys {
            self.busy.call(key);
            self.busy.poll();
            // On SQLite, the retries would compete for the slow disk, so they follow later.
            if self.store.relay.is_some() {
                self.retry_rejected_keys();
            }
            due += Duration::from_secs(1) / rate;
            thread::sleep(due.saturating_duration_since(Instant::now()));
        }
        keys
    }

    fn send_until_answered(&mut self, rate: u32, keys: &[String]) {
        let start = Instant::now();
        while !keys.iter().all(|key| self.busy.outcomes.contains_key(key)) {
            assert!(start.elapsed() < MAX_WAIT, "the calls of the overload have not ended");
            self.send(rate, 1);
        }
    }

    fn retry_rejected_keys(&mut self) {
        while let Some(key) = self.busy.rejected.get(self.retries)
            && self.other.poll() < MAX_CONCURRENT_RETRIES
        {
            self.other.call(key);
            self.retries += 1;
        }
    }

    /// Ends the long jobs, and waits for all calls and retries.
    fn finish(&mut self) {
        self.store.disk.reset();
        self.busy.end_long_jobs();
        self.other.end_long_jobs();
        wait_until("the busy server's calls", || self.busy.poll() == 0);
        wait_until("the retries", || {
            self.retry_rejected_keys();
            self.other.poll() == 0 && self.retries == self.busy.rejected.len()
        });
    }
}

/// A store whose disk or network can be made slow.
struct SlowStore {
    direct_url: String,
    slow_url: String,
    /// The relay to the server, and its round trip while it is slow. SQLite has none.
    relay: Option<(Proxy, Duration)>,
    disk: Disk,
    _servers: Option<Servers>,
    _directory: TempDir,
}

impl SlowStore {
    fn start(store: &str, caller: Caller) -> Self {
        let directory = temp_dir();
        let file_url = format!("sqlite:{}", directory.path().join("store.db").display());
        let servers = (store != "sqlite").then(|| Servers::start(store, &[]));
        let (direct_url, slow_url, relay) = match &servers {
            None => (file_url.clone(), file_url, None),
            Some(servers) => {
                // Threads queue for a connection. With enough of those, async callers queue for
                // the table's workers instead.
                let (connections, round_trip_ms) = match caller {
                    Caller::Threads | Caller::Wsgi => (4, 100),
                    Caller::Tasks | Caller::Asgi | Caller::Proxy => (16, 150),
                };
                // Each Memcached server would have a pool of its own, so only the first is used.
                let url = servers.url.split(',').next().unwrap();
                let (mut relays, relayed_url) = Proxy::for_url(url);
                let relay = (relays.remove(0), Duration::from_millis(round_trip_ms));
                let slow_url = format!("{relayed_url}?max_connections={connections}");
                (accepting_volatile(url), accepting_volatile(&slow_url), Some(relay))
            }
        };
        let disk = Disk::new(SYNC_TIME);
        Self { direct_url, slow_url, relay, disk, _servers: servers, _directory: directory }
    }

    fn slow_down(&self) {
        match &self.relay {
            Some((relay, round_trip)) => relay.delay_replies(*round_trip),
            None => self.disk.slow_down(),
        }
    }
}

/// Returns a random UUID. The middleware claims two records for such a key.
fn new_key() -> String {
    let [high, low] = [0, 1].map(|half| RandomState::new().hash_one(half));
    let hex = format!("{high:016x}{low:016x}");
    format!("{}-{}-4{}-8{}-{}", &hex[..8], &hex[8..12], &hex[13..16], &hex[17..20], &hex[20..])
}
