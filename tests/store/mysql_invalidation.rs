//! A crash of MariaDB undoes no `forget` or `evict` that has returned.

use std::sync::Arc;
use std::thread;
use std::time::Instant;

use mysql::prelude::Queryable;
use onceflight::Error;
use onceflight::store::{Claimed, MysqlStore, RecordKey, Response, Settled, Store};
use test_support::servers::Servers;

use crate::harness::*;
use crate::mysql_server::{Database, connect};

/// MariaDB shows a commit before it has logged it. The first call runs while the server postpones
/// its log, which extends that moment until the crash.
#[test]
fn repeated_invalidation_survives_a_crash() {
    type Invalidate = fn(&MysqlStore, &RecordKey, Instant) -> Result<bool, Error>;
    let cases: [(&str, Invalidate, bool); 3] = [
        ("forget", MysqlStore::forget, true),
        ("forget of a lead", MysqlStore::forget, false),
        ("evict", MysqlStore::evict, true),
    ];
    let server = Servers::start("mysql", &[]);
    let response = Response::new(200, b"outdated".as_slice());
    for (name, invalidate, is_completed) in cases {
        let mut admin = connect(&server.url);
        admin.query_drop("SET GLOBAL innodb_flush_log_at_timeout = 2700").expect("a setting");
        let store = MysqlStore::open(&server.url).expect("a store");
        let (key, first) = (RecordKey::new("scope", name).expect("a short scope"), claim());
        let held = led(&first, store.claim(&key, &first, soon()).expect("a claim")).held;
        if is_completed {
            let done = store.complete(&key, held, &response, LONG, soon()).expect("a reply");
            assert_eq!(done, Settled::Done);
        }
        for flushes in [0, 1] {
            let setting = format!("SET GLOBAL innodb_flush_log_at_trx_commit = {flushes}");
            admin.query_drop(setting).expect("a setting");
            invalidate(&store, &key, soon()).expect("a reply");
        }

        server.control("mysql", "kill");
        server.control("mysql", "start");
        let store = MysqlStore::open(&server.url).expect("a store");
        if !is_completed {
            let done = store.complete(&key, held, &response, LONG, soon()).expect("a reply");
            assert_eq!(done, Settled::Done);
        }
        let claimed = store.claim(&key, &claim(), soon()).expect("a claim");
        assert!(matches!(claimed, Claimed::Lead(_)), "after {name}: {claimed:?}");
    }
}

#[test]
fn forget_deletes_a_restored_record_after_it_has_seen_a_tombstone() {
    forget_during_a_crash(|_, _| {});
}

#[test]
fn forget_deletes_a_restored_record_after_it_has_seen_a_successor() {
    forget_during_a_crash(|store, key| {
        let successor = claim();
        led(&successor, store.claim(key, &successor, soon()).expect("a claim"));
    });
}

/// The newer epoch belongs to work that began during the call, so its response is not outdated.
#[test]
fn forget_keeps_a_record_that_replaces_the_one_it_has_seen() {
    const WRITER: &str = "SELECT id FROM information_schema.processlist
        WHERE db = database() AND id != connection_id() AND info REGEXP 'UPDATE onceflight_records'";
    let database = Database::new();
    let store = Client(Arc::new(database.open()));
    let key = RecordKey::new("scope", "key").expect("a short scope");
    let held = store.lead(&key, &claim()).held;
    assert_eq!(store.complete(&key, held, b"done", LONG), Settled::Done);

    let mut admin = database.connect();
    let replace = "BEGIN; UPDATE onceflight_records SET epoch = epoch + 1 WHERE scope = 'scope'";
    admin.query_drop(replace).expect("a lock");
    thread::scope(|scope| {
        let forget = scope.spawn(|| store.forget(&key));
        let _: u64 = eventually("a write", || admin.query_first(WRITER).expect("sessions"));
        admin.query_drop("COMMIT").expect("no error");
        assert!(!forget.join().unwrap());
    });
    assert_eq!(store.record(&key).epoch, held.epoch + 1);
}

/// Forgets a completed record and calls `change`. Another `forget` then reads the record, and a
/// simulated crash restores the completed one and ends the connection before that call returns.
fn forget_during_a_crash(change: impl Fn(&MysqlStore, &RecordKey)) {
    const WRITER: &str = "SELECT id FROM information_schema.processlist
        WHERE db = database() AND id != connection_id() AND info REGEXP 'ON DUPLICATE KEY'";
    let database = Database::new();
    let store = database.open();
    let (key, first) = (RecordKey::new("scope", "key").expect("a short scope"), claim());
    let held = led(&first, store.claim(&key, &first, soon()).expect("a claim")).held;
    let response = Response::new(200, b"outdated".as_slice());
    assert_eq!(store.complete(&key, held, &response, LONG, soon()).unwrap(), Settled::Done);
    database.run("CREATE TABLE logged AS SELECT * FROM onceflight_records");
    assert!(store.forget(&key, soon()).expect("a reply"));
    // A repeated call creates the row that every later call writes to flush the log.
    assert!(!store.forget(&key, soon()).expect("a reply"));
    change(&store, &key);

    let mut admin = database.connect();
    let block_flush = "SET TRANSACTION ISOLATION LEVEL READ COMMITTED; BEGIN;
        SELECT * FROM onceflight_records WHERE scope = '' FOR UPDATE";
    admin.query_drop(block_flush).expect("a lock");
    thread::scope(|scope| {
        let forget = scope.spawn(|| store.forget(&key, soon()));
        let writer: u64 = eventually("a write", || admin.query_first(WRITER).expect("sessions"));
        // The record is restored first, because no call reads between a crash and the recovery.
        database.run("REPLACE INTO onceflight_records SELECT * FROM logged");
        admin.query_drop(format!("KILL {writer}; COMMIT")).expect("no error");
        assert!(forget.join().unwrap().expect("a reply"), "the restored record was deleted");
    });
    assert!(store.read(&key, soon()).expect("a reply").is_none());
}
