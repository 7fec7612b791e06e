//! New keys arrive at a fixed rate that a slow store can't serve, and then at a low rate.
//!
//! This file has the scenarios. `run.rs` plays one, and `checks.rs` finds its faults.

mod checks;
mod run;
mod server;
mod store;

use run::Run;
use server::{Caller, Options};
use store::Store;

/// Times are in seconds, unless their name has a unit.
#[derive(Clone, Copy)]
struct Scenario {
    store: Store,
    caller: Caller,
    options: Options,
    /// The timeout of each call. The HTTP servers need one.
    timeout: Option<u64>,
    /// The connections that the busy server can use. SQLite ignores this.
    connections: usize,
    /// Whether the store's server limits the connections, instead of the pool.
    has_full_server: bool,
    /// The relay's delay for each reply. SQLite ignores this.
    round_trip_ms: u64,
    /// The calls a second during the overload, which must be far more than the store can serve.
    rate: u32,
    /// The calls a second after the overload.
    low_rate: u32,
    /// Whether the capacity is measured first, and the overload must keep most of it.
    keeps_capacity: bool,
    /// The duration of each call's work during the overload.
    work: u64,
    /// The overload consists of periods, each of which must have successful calls.
    periods: usize,
    period_seconds: u32,
    /// Whether the overload ends with `close()` and an exit, instead of a low rate.
    closes: bool,
}

const AT_MOST_ONCE: Options =
    Options { lease: 8, store_timeout: 2, at_most_once: true, stale_for: None };

const WITH_DEFAULT_STORE_TIMEOUT: Options = Options { store_timeout: 5, ..AT_MOST_ONCE };

/// Threads queue for a connection.
const THREADS: Scenario = Scenario {
    store: Store::Postgres,
    caller: Caller::Threads,
    options: AT_MOST_ONCE,
    timeout: Some(3),
    connections: 4,
    has_full_server: false,
    round_trip_ms: 150,
    rate: 20,
    low_rate: 2,
    keeps_capacity: false,
    work: 0,
    periods: 5,
    period_seconds: 6,
    closes: false,
};

const TASKS: Scenario = Scenario { caller: Caller::Tasks, ..THREADS };

const SQLITE: Scenario = Scenario { store: Store::Sqlite, rate: 70, ..THREADS };

/// With enough connections, async callers queue for the table's workers instead. An HTTP key is
/// short, so the store is Memcached, whose calls share no round trip.
const ASGI: Scenario = Scenario {
    store: Store::Memcached,
    caller: Caller::Asgi,
    connections: 16,
    round_trip_ms: 400,
    rate: 35,
    ..THREADS
};

/// A save takes several requests, which share one store timeout.
const STALE: Scenario = Scenario {
    options: Options { at_most_once: false, stale_for: Some(60), ..WITH_DEFAULT_STORE_TIMEOUT },
    keeps_capacity: true,
    periods: 3,
    period_seconds: 10,
    ..THREADS
};

const SHORT_LEASE: u64 = 4;

/// A table may admit no job until earlier ones have ended, so a period is longer than a job.
const LONG_WORK: Scenario = Scenario {
    options: Options { lease: SHORT_LEASE, at_most_once: false, ..AT_MOST_ONCE },
    work: 3 * SHORT_LEASE,
    periods: 2,
    period_seconds: 15,
    ..THREADS
};

/// Generates a test for each name and scenario.
macro_rules! tests {
    ($($name:ident: $scenario:expr,)+) => {$(
        #[test]
        fn $name() {
            test($scenario);
        }
    )+};
}

tests! {
    threads_on_sqlite: SQLITE,
    tasks_on_sqlite: Scenario { caller: Caller::Tasks, rate: 120, ..SQLITE },
    wsgi_on_sqlite: Scenario { caller: Caller::Wsgi, ..SQLITE },
    asgi_on_sqlite: Scenario { caller: Caller::Asgi, ..SQLITE },
    proxy_on_sqlite: Scenario { caller: Caller::Proxy, ..SQLITE },
    threads_on_memcached: Scenario { store: Store::Memcached, rate: 40, ..THREADS },
    tasks_on_memcached: Scenario { caller: Caller::Tasks, ..ASGI },
    wsgi_on_memcached: Scenario { store: Store::Memcached, caller: Caller::Wsgi, rate: 40, ..THREADS },
    asgi_on_memcached: ASGI,
    proxy_on_memcached: Scenario { caller: Caller::Proxy, ..ASGI },
    threads_on_postgres: THREADS,
    threads_on_mysql: Scenario { store: Store::Mysql, ..THREADS },
    threads_on_redis: Scenario { store: Store::Redis, ..THREADS },
    tasks_on_postgres: TASKS,
    tasks_on_mysql: Scenario { store: Store::Mysql, ..TASKS },
    tasks_on_redis: Scenario { store: Store::Redis, ..TASKS },
}

#[test]
fn batches_on_postgres() {
    test(Scenario { caller: Caller::Batches, keeps_capacity: true, ..THREADS });
}

/// Saves queue until they are due, so up to a period's results are unsaved at any time. Only several
/// periods tell that from a backlog that keeps growing.
#[test]
fn stale_threads_on_postgres() {
    test(Scenario { timeout: None, connections: 8, work: 3, periods: 7, ..STALE });
}

/// With more connections than workers, the pool doesn't slow the claims down when saves lag.
#[test]
fn stale_tasks_on_redis() {
    test(Scenario { store: Store::Redis, caller: Caller::Tasks, connections: 24, ..STALE });
}

/// Claims are so slow that only a few heartbeats become due together.
#[test]
fn long_work_on_redis() {
    test(Scenario { store: Store::Redis, connections: 6, round_trip_ms: 80, ..LONG_WORK });
}

/// Memcached can't renew leases in a batch, so the table must reject the jobs that it couldn't renew.
#[test]
fn long_work_on_memcached() {
    test(Scenario { store: Store::Memcached, connections: 8, ..LONG_WORK });
}

/// The pool keeps giving up its connections for other processes, so it serves only two calls a second.
#[test]
fn full_server_on_postgres() {
    test(Scenario {
        caller: Caller::Tasks,
        options: WITH_DEFAULT_STORE_TIMEOUT,
        has_full_server: true,
        round_trip_ms: 50,
        low_rate: 1,
        periods: 2,
        period_seconds: 15,
        ..THREADS
    });
}

#[test]
fn close_on_postgres() {
    // With the default store timeout, many claims are still queued when the table closes.
    let options = WITH_DEFAULT_STORE_TIMEOUT;
    test(Scenario { options, timeout: None, periods: 1, closes: true, ..THREADS });
}

fn test(scenario: Scenario) {
    let run = Run::play(scenario);
    checks::print_counts(&run);
    let faults = checks::faults(&run);
    assert!(faults.is_empty(), "{faults:#?}");
}
