//! With `?replicas=1`, no write is acknowledged that a failover could undo.

use std::time::{Duration, Instant};

use onceflight::store::{self, Held, RecordKey, Release, Store};
use onceflight::{Error, IdempotencyTable};

use crate::harness::*;
use crate::redis_servers::{Server, reply_contains};

type Operation = fn(&dyn Store, &RecordKey, Held, Instant) -> Result<(), Error>;

const OPERATIONS: [(&str, Operation); 6] = [
    ("cancel", |store, key, held, at| store.release(key, held, CANCEL, at).map(drop)),
    ("abandon", |store, key, held, at| store.release(key, held, Release::Abandon, at).map(drop)),
    ("withdraw", |store, key, held, at| store.withdraw(key, held.token, at)),
    ("checkpoint", |store, key, held, at| store.checkpoint(key, held, b"half", at).map(drop)),
    ("forget", |store, key, _, at| store.forget(key, at).map(drop)),
    ("evict", |store, key, _, at| store.evict(key, at).map(drop)),
];

/// Without this wait, a released key could be blocked again after a failover.
#[test]
fn release_waits_for_the_replica() {
    let primary = Server::start(&["--repl-diskless-sync-delay", "0"]);
    let replica = Server::start(&["--replicaof", &format!("127.0.0.1 {}", primary.port)]);
    eventually_slow("a replica", || {
        reply_contains(primary.port, "state=online", &["INFO"]).then_some(())
    });
    let open = || Client(store::open(&format!("{}?replicas=1", primary.url())).expect("a store"));
    for (name, operation) in OPERATIONS {
        let key = RecordKey::new("shop", name).expect("short");
        // Each store has its own connection, and the replica has received all their writes.
        let (first, again, direct) = (open(), open(), primary.store());
        let held = first.lead(&key, &claim()).held;
        replica.freeze();
        failed(operation(&*first.0, &key, held, Instant::now() + Duration::from_millis(500)));
        operation(&*direct.0, &key, held, soon()).expect("the primary has it");
        failed(operation(&*again.0, &key, held, Instant::now() + Duration::from_millis(500)));
        replica.thaw();
        operation(&*again.0, &key, held, soon()).expect(name);
    }
}

/// If each withdrawal waited for the replica, keys would stay blocked after the process exits.
#[test]
fn unconfirmed_claims_are_withdrawn_without_delay() {
    const ORDERS: usize = 100;
    let primary = Server::start(&["--appendonly", "yes", "--appendfsync", "no"]);
    let table = IdempotencyTable::builder().at_most_once().store_timeout(Duration::from_secs(1));
    let table = eventually_slow("a table", || {
        table.clone().open(&format!("{}?replicas=1&max_connections={ORDERS}", primary.url())).ok()
    });
    concurrently(ORDERS, |order| failed(table.begin(order.to_string())));
    let store = primary.store();
    let is_free =
        |order: usize| store.read(&RecordKey::new("", order.to_string()).expect("short")).is_none();
    let mut locked: Vec<_> = (0..ORDERS).collect();
    eventually_slow("free keys", || {
        while locked.pop_if(|order| is_free(*order)).is_some() {}
        locked.is_empty().then_some(())
    });
}

/// If each member of an unconfirmed batch waited for the replica again, the last would take minutes.
#[test]
fn members_of_an_unconfirmed_batch_fail_together() {
    const ORDERS: usize = 100;
    let primary = Server::start(&["--appendonly", "yes", "--appendfsync", "no"]);
    let table = IdempotencyTable::builder().at_most_once().store_timeout(Duration::from_secs(1));
    let url = format!("{}?replicas=1&max_connections=1", primary.url());
    let table = eventually_slow("a table", || table.clone().open(&url).ok());
    let start = Instant::now();
    concurrently(ORDERS, |order| failed(table.begin(order.to_string())));
    assert!(start.elapsed() < Duration::from_secs(20), "{:?}", start.elapsed());
    let store = primary.store();
    let is_free =
        |order: usize| store.read(&RecordKey::new("", order.to_string()).expect("short")).is_none();
    eventually_slow("free keys", || (0..ORDERS).all(is_free).then_some(()));
}

/// A withdrawal that waits for the replica must not block the others at shutdown.
#[test]
fn hanging_retry_does_not_block_withdrawals_at_shutdown() {
    use crate::flaky::{
        Fault, Flaky,
        Operation::{Claim, Release},
    };

    let memory = store::MemoryStore::new();
    let flaky = Flaky::over(&memory);
    let table = IdempotencyTable::builder().at_most_once().store_timeout(Duration::from_secs(5));
    let table = table.over(flaky.clone()).expect("a table");
    flaky.every(Claim, Fault::LoseReply);
    flaky.next(Release, Fault::Fail);
    let _hangs = flaky.hold_next(Release);
    failed(table.begin_timeout("first", Duration::ZERO));
    eventually_slow("its retry", || (flaky.begun(Release) == 2).then_some(()));
    failed(table.begin_timeout("second", Duration::ZERO));
    drop(table);
    let second = RecordKey::new("", "second").expect("short");
    assert!(memory.read(&second, soon()).expect("a reply").is_none());
}
