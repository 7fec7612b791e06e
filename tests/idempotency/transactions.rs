//! A record commits or rolls back together with the caller's own rows.

use rusqlite::{Connection, TransactionBehavior};
use test_support::{TempDir, temp_dir};

use onceflight::idempotency::BeginIn;
use onceflight::store::Response;
use onceflight::{ErrorKind, IdempotencyTable};

use crate::hangs::{LOCAL, LOG_WAIT_AFTER, PATIENCE, only_line};
use crate::logs::{LongWaits, count_during};
use crate::support::{kind, pass};

struct Ledger {
    path: std::path::PathBuf,
    _dir: TempDir,
}

impl Ledger {
    fn new() -> Self {
        let dir = temp_dir();
        let path = dir.path().join("ledger.db");
        let ledger = Self { path, _dir: dir };
        ledger.connect().execute_batch("CREATE TABLE paid (cents INTEGER)").unwrap();
        ledger
    }

    fn connect(&self) -> Connection {
        let connection = Connection::open(&self.path).unwrap();
        connection.busy_timeout(std::time::Duration::from_secs(30)).unwrap();
        connection
    }

    fn table(&self) -> IdempotencyTable {
        IdempotencyTable::open(&format!("sqlite:{}", self.path.display())).unwrap()
    }

    fn paid(&self) -> i64 {
        let count = "SELECT count(*) FROM paid";
        self.connect().query_row(count, [], |row| row.get(0)).unwrap()
    }
}

/// Makes one payment request, and returns whether it led.
fn pay(ledger: &Ledger, table: &IdempotencyTable, key: &str) -> bool {
    let mut connection = ledger.connect();
    let mut tx = connection.transaction_with_behavior(TransactionBehavior::Deferred).unwrap();
    match table.request(key).claim_in(&mut tx).unwrap() {
        BeginIn::Lead(lead) => {
            tx.execute("INSERT INTO paid VALUES (100)", []).unwrap();
            let done = lead.complete_in(&mut tx, Response::new(201, b"paid")).unwrap();
            done.commit(tx).unwrap();
            true
        }
        BeginIn::Shared(response) | BeginIn::Replayed(response) => {
            assert_eq!((response.status(), response.data()), (201, &b"paid"[..]));
            false
        }
        BeginIn::Bypass => unreachable!("nobody declines"),
    }
}

#[test]
fn one_of_many_concurrent_transactions_leads() {
    let ledger = Ledger::new();
    let tables = [ledger.table(), ledger.table()];
    let led: usize = std::thread::scope(|scope| {
        let threads: Vec<_> = (0..16)
            .map(|n| {
                let (ledger, table) = (&ledger, &tables[n % 2]);
                scope.spawn(move || usize::from(pay(ledger, table, "k")))
            })
            .collect();
        threads.into_iter().map(|thread| thread.join().unwrap()).sum()
    });
    assert_eq!((led, ledger.paid()), (1, 1));
}

#[test]
fn rollback_leaves_neither_record_nor_row() {
    let ledger = Ledger::new();
    let table = ledger.table();
    let mut connection = ledger.connect();
    let mut tx = connection.transaction().unwrap();
    let BeginIn::Lead(lead) = table.request("k").claim_in(&mut tx).unwrap() else {
        panic!("a vacant key");
    };
    tx.execute("INSERT INTO paid VALUES (100)", []).unwrap();
    drop(lead.complete_in(&mut tx, Response::new(201, b"paid")).unwrap());
    drop(tx);
    assert_eq!(ledger.paid(), 0);
    assert!(table.look_up("k").unwrap().is_none());
    assert!(pay(&ledger, &table, "k"));
    assert_eq!(ledger.paid(), 1);
}

#[test]
fn transaction_cannot_claim_a_leased_key() {
    let ledger = Ledger::new();
    let table = ledger.table();
    let other = ledger.table();
    let lead = table.begin("k").unwrap();
    let mut connection = ledger.connect();
    let mut tx = connection.transaction().unwrap();
    let error = other.request("k").claim_in(&mut tx).unwrap_err();
    assert_eq!(error.kind(), ErrorKind::Timeout);
    drop(lead);
}

#[test]
fn transaction_of_another_store_is_rejected() {
    let ledger = Ledger::new();
    let store = std::sync::Arc::new(onceflight::store::MemoryStore::new());
    let table = IdempotencyTable::over(store).unwrap();
    let mut connection = ledger.connect();
    let mut tx = connection.transaction().unwrap();
    let error = table.request("k").claim_in(&mut tx).unwrap_err();
    assert_eq!(error.kind(), ErrorKind::Invalid);
}

#[test]
fn hung_transaction_is_logged_once_and_names_no_limit() {
    let log = LongWaits::capture();
    let ledger = Ledger::new();
    let url = format!("sqlite:{}", ledger.path.display());
    let table = IdempotencyTable::builder().log_wait_after(LOG_WAIT_AFTER).open(&url).unwrap();
    let mut connection = ledger.connect();
    let mut hung = connection.transaction().unwrap();
    let Ok(BeginIn::Lead(_lead)) = table.request("k").claim_in(&mut hung) else {
        panic!("a new key")
    };
    let mut other = ledger.connect();
    let line = only_line(&log, LOCAL, || {
        let mut tx = other.transaction().unwrap();
        assert_eq!(
            kind(table.request("k").timeout(PATIENCE).claim_in(&mut tx)),
            ErrorKind::Timeout
        );
    });
    assert!(!line.contains("the option"), "{line}");
}

#[test]
fn repeated_replays_are_not_logged_as_a_wait() {
    let _log = LongWaits::capture();
    let ledger = Ledger::new();
    let url = format!("sqlite:{}", ledger.path.display());
    let table = IdempotencyTable::builder().log_wait_after(LOG_WAIT_AFTER).open(&url).unwrap();
    assert!(pay(&ledger, &table, "k"));
    let replay = || {
        for _ in 0..20 {
            assert!(!pay(&ledger, &table, "k"));
            pass(LOG_WAIT_AFTER / 10);
        }
    };
    assert_eq!(count_during("another process leads", replay), 0);
}
