//! Maintenance that locks the Postgres table is an outage, and not a busy key.

use std::collections::HashSet;
use std::sync::Arc;
use std::thread;
use std::time::{Duration, Instant};

use onceflight::idempotency::Begin;
use onceflight::store::{Claim, PostgresStore, Response, Settled, Store};
use onceflight::{Error, ErrorKind, IdempotencyTable};
use postgres::Client as Sql;
use test_support::polling::within;
use test_support::proxy::Proxy;
use test_support::servers::Servers;

use crate::flaky::{Fault, Flaky, Operation};
use crate::harness::*;
use crate::postgres_server::{Schema, key};

/// The locks of `VACUUM FULL` and of `CREATE INDEX`. The second one allows reads.
const EXCLUSIVE: &str = "LOCK onceflight_records";
const SHARE: &str = "LOCK onceflight_records IN SHARE MODE";
const REINDEX: &str = "REINDEX TABLE onceflight_records";

const STORE_TIMEOUT: Duration = Duration::from_secs(1);
/// The time that a leader has to renew its lease after the table was last found locked.
const HEARTBEAT_GRACE: Duration = Duration::from_secs(2);

/// Returns a connection that holds the locks of `statement` until it is dropped.
fn hold(schema: &Schema, statement: &str) -> Sql {
    let mut sql = schema.connect();
    sql.batch_execute(&format!("BEGIN; {statement}")).unwrap();
    sql
}

fn reports_lock(error: &Error) -> bool {
    error.to_string().contains("the table of onceflight is locked")
}

/// Waits until a store has sent `count` probes of the table's lock.
fn wait_for_probes(schema: &Schema, count: usize) {
    let probes = "SELECT query_start::text FROM pg_stat_activity
        WHERE application_name = $1 AND query LIKE 'SET LOCAL%EXPLAIN%'";
    let mut sql = schema.connect();
    let mut seen = HashSet::new();
    eventually_slow("the probes", || {
        let rows = sql.query(probes, &[&schema.name]).unwrap();
        seen.extend(rows.iter().map(|row| row.get::<_, String>(0)));
        (seen.len() >= count).then_some(())
    });
}

#[test]
fn claim_fails_as_in_an_outage() {
    for (statement, timeout) in
        [(REINDEX, Duration::ZERO), (SHARE, Duration::ZERO), (EXCLUSIVE, 2 * STORE_TIMEOUT)]
    {
        let schema = Schema::new();
        let builder = IdempotencyTable::builder().store_timeout(STORE_TIMEOUT);
        let table = builder.over(Arc::new(schema.open())).unwrap();
        let _lock = hold(&schema, statement);
        failed(table.request("report").timeout(timeout).begin());
    }
}

/// Runs `call` under a lock that ends after two of the table's claims or reads have failed.
fn outlast_lock(statement: &str, call: impl FnOnce(&IdempotencyTable) + Send) {
    let schema = Schema::new();
    let store = Flaky::wrap(Arc::new(schema.open()));
    let builder = IdempotencyTable::builder().store_timeout(2 * STORE_TIMEOUT);
    let table = builder.over(store.clone()).unwrap();
    thread::scope(|scope| {
        let _lock = hold(&schema, statement);
        let caller = scope.spawn(|| call(&table));
        eventually_slow("two failed calls", || {
            assert!(!caller.is_finished(), "the caller should still wait");
            (store.ended(Operation::Claim) + store.ended(Operation::Read) >= 2).then_some(())
        });
    });
    // The server may have granted a claim whose reply was late, so each failed claim is withdrawn.
    store.wait_ended(Operation::Withdraw, 1);
}

#[test]
fn claim_without_a_timeout_outlasts_the_lock() {
    outlast_lock(REINDEX, |table| {
        let outcome = table.request("report").run(|| Response::new(200, b"made"));
        assert_eq!(outcome.err().map(|error| error.to_string()), None);
    });
}

#[test]
fn batch_without_a_timeout_outlasts_the_lock() {
    outlast_lock(EXCLUSIVE, |table| {
        let work = |count| vec![Response::new(200, b"made"); count];
        for outcome in table.run_many(["a", "b"], |keys| work(keys.len())) {
            outcome.unwrap();
        }
    });
}

/// The release of the first claim must free the key, but must not end the caller's next lead.
#[test]
fn claim_that_is_granted_as_the_lock_ends_runs_once() {
    let schema = Schema::new();
    let postgres = Arc::new(schema.open());
    let lock = hold(&schema, EXCLUSIVE);
    let late_reply = eventually("an error about the lock", || {
        postgres.read(&key(), Instant::now() + STORE_TIMEOUT).err().filter(reports_lock)
    });
    drop(lock);

    let store = Flaky::wrap(postgres);
    store.next(Operation::Claim, Fault::ReplaceReply(late_reply));
    let release = store.hold_next(Operation::Release);
    let builder = IdempotencyTable::builder().lease(LONG).store_timeout(MAX_WAIT);
    let table = builder.at_most_once().over(store.clone()).unwrap();
    let begin = || table.request("payment").timeout(MAX_WAIT).begin().unwrap();
    thread::scope(|scope| {
        scope.spawn(|| {
            store.wait_ended(Operation::Claim, 2);
            release.open();
        });
        let Begin::Lead(lead) = begin() else { panic!("the caller should lead") };
        store.wait_ended(Operation::Release, 1);
        lead.complete(Response::new(200, b"paid")).unwrap();
    });
    assert!(matches!(begin(), Begin::Replayed(response) if response.data() == b"paid"));
}

#[test]
fn stale_response_is_served_under_a_lock_that_allows_reads() {
    let schema = Schema::new();
    let builder = || IdempotencyTable::builder().ttl(LONG).stale_for(LONG).renew_before(LONG);
    let first = builder().over(Arc::new(schema.open())).unwrap();
    first.request("page").run(|| Response::new(200, b"stale")).unwrap();
    let table = builder().store_timeout(2 * STORE_TIMEOUT).over(Arc::new(schema.open())).unwrap();
    let _lock = hold(&schema, SHARE);
    let begun = table.request("page").timeout(MAX_WAIT).begin().unwrap();
    assert!(matches!(begun, Begin::Replayed(response) if response.data() == b"stale"));
}

#[test]
fn other_calls_fail_as_in_an_outage() {
    let schema = Schema::new();
    let stores = [(); 3].map(|()| schema.open());
    let _lock = hold(&schema, REINDEX);
    let deadline = || Instant::now() + STORE_TIMEOUT;
    failed(stores[0].read(&key(), deadline()));
    failed(stores[1].read_many(&[&key()], deadline()));
    failed(stores[2].forget(&key(), deadline()));
}

/// A caller keeps waiting after an error about the lock. One late reply must not end that wait, but
/// a server that stays unreachable must.
#[test]
fn late_reply_is_attributed_only_to_a_recent_lock() {
    eventually("a round within the grace period", || {
        let schema = Schema::new();
        let (proxies, url) = Proxy::for_url(&schema.url());
        let store = PostgresStore::open(&url).unwrap();
        let read_reports_lock = |timeout| {
            let error = store.read(&key(), Instant::now() + timeout).unwrap_err();
            assert_eq!(error.kind(), ErrorKind::Store, "{error}");
            reports_lock(&error)
        };
        let _lock = hold(&schema, EXCLUSIVE);
        let start = Instant::now();
        let has_found_lock = read_reports_lock(STORE_TIMEOUT);

        proxies[0].freeze();
        let is_attributed = read_reports_lock(SHORT);
        (has_found_lock && start.elapsed() < HEARTBEAT_GRACE).then(|| {
            assert!(is_attributed, "a timeout in the grace period should report the lock");
            assert!(!read_reports_lock(HEARTBEAT_GRACE), "a later timeout should not");
        })
    });
}

#[test]
fn locked_row_is_a_busy_key() {
    let schema = Schema::new();
    let store = schema.open();
    let lost = Claim { lease: Some(Duration::from_micros(1)), ..claim() };
    store.claim(&key(), &lost, soon()).unwrap();
    let _lock = hold(&schema, "SELECT FROM onceflight_records FOR UPDATE");
    let deadline = soon();
    assert_eq!(store.claim(&key(), &claim(), deadline).unwrap_err().kind(), ErrorKind::Timeout);
    assert!(Instant::now() < deadline, "the claim should give up before its deadline");
}

#[test]
fn claim_in_a_transaction_fails_as_in_an_outage() {
    let schema = Schema::new();
    let store = schema.open();
    let _lock = hold(&schema, REINDEX);
    let mut sql = schema.connect();
    sql.batch_execute("SET lock_timeout = '20ms'").unwrap();
    // On a stalled machine, the probe can miss its own timeout.
    eventually("an error about the table", || {
        let error = store.claim_in(&mut sql.transaction().unwrap(), &key(), &claim()).unwrap_err();
        (error.kind() == ErrorKind::Store).then_some(())
    });
}

#[test]
fn leader_whose_lease_expired_under_the_lock_keeps_its_key() {
    for statement in [EXCLUSIVE, SHARE] {
        eventually("a round within the grace period", || {
            let schema = Schema::new();
            let leader = schema.open();
            let follower = schema.open();
            let first =
                Claim { lease: Some(Duration::from_micros(1)), keep: Some(SHORT), ..claim() };
            let held = led(&first, leader.claim(&key(), &first, soon()).unwrap()).held;
            let second = Claim { following: Some(held.epoch), ..claim() };
            thread::scope(|scope| {
                let mut lock = hold(&schema, statement);
                let start = Instant::now();
                let waiting = scope.spawn(|| follower.claim(&key(), &second, soon()));
                wait_for_probes(&schema, 2);
                lock.batch_execute("COMMIT").unwrap();
                let batch = follower.claim_many(&[(&key(), claim())], soon()).unwrap();
                // The heartbeat comes later than the follower's next claim.
                thread::sleep(SHORT * 5);
                let renewed = leader.renew(&key(), held, Some(LONG), soon());
                let is_in_time = start.elapsed() < HEARTBEAT_GRACE;
                let claimed = waiting.join().unwrap();
                is_in_time.then(|| {
                    assert!(batch[0].is_none(), "{batch:?}");
                    assert_eq!(renewed, Ok(Settled::Done));
                    in_progress(claimed.unwrap());
                })
            })
        });
    }
}

#[test]
fn lost_leader_is_replaced_after_the_lock() {
    let schema = Schema::new();
    let store = schema.open();
    store.claim(&key(), &short_claim(), soon()).unwrap();
    let second = claim();
    thread::scope(|scope| {
        let lock = hold(&schema, EXCLUSIVE);
        let waiting = scope.spawn(|| store.claim(&key(), &second, soon()));
        wait_for_probes(&schema, 2);
        drop(lock);
        assert!(led(&second, waiting.join().unwrap().unwrap()).grant.taken_over);
    });
}

/// The claim is repeated on a new connection, and finds its key locked by its own first commit.
#[test]
fn claim_fails_while_the_synchronous_standby_is_away() {
    let server = Servers::start("postgres", &[]);
    let table = IdempotencyTable::builder().store_timeout(3 * STORE_TIMEOUT);
    let table = eventually_slow("a table", || table.clone().open(&server.url).ok());
    let mut sql = Sql::connect(&server.url, postgres::NoTls).unwrap();
    sql.batch_execute("ALTER SYSTEM SET synchronous_standby_names = 'absent'").unwrap();
    sql.batch_execute("SELECT pg_reload_conf()").unwrap();
    // Calls succeed until the server has applied the setting.
    let error = within(MAX_WAIT, move || {
        loop {
            if let Err(error) = table.run(unique(), || Response::new(200, b"")) {
                break error;
            }
        }
    });
    assert_eq!(error.kind(), ErrorKind::Store, "{error}");
}
