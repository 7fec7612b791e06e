//! A table that is freed before its first regular purge still purges a built-in SQL store.

use std::convert::Infallible;
use std::sync::Arc;
use std::time::{Duration, Instant};

use onceflight::IdempotencyTable;
use onceflight::store::{Response, SqliteStore, Store};
use rusqlite::Connection;
use test_support::{TempDir, temp_dir};

use crate::flaky::{Flaky, Operation};
use crate::harness::*;

/// A table with this many leads always purges when it is freed.
const ENOUGH_LEADS: usize = 32;
const FIRST_PURGE_DELAY: Duration = Duration::from_secs(5);

/// A SQLite file with expired records.
struct Backlog(TempDir);

impl Backlog {
    fn new() -> Self {
        let backlog = Self(temp_dir());
        run_job(backlog.open(), 3);
        let expire = "UPDATE onceflight_records SET expires = 1000, boot = randomblob(16)";
        assert_eq!(backlog.connect().execute(expire, []), Ok(3));
        backlog
    }

    fn open(&self) -> Arc<dyn Store> {
        let url = format!("sqlite:{}", self.0.path().join("records.db").display());
        Arc::new(SqliteStore::open(&url).expect("a store"))
    }

    fn connect(&self) -> Connection {
        Connection::open(self.0.path().join("records.db")).expect("a connection")
    }

    fn len(&self) -> u32 {
        let count = "SELECT count(*) FROM onceflight_records WHERE expires = 1000";
        self.connect().query_row(count, [], |row| row.get(0)).expect("a count")
    }
}

/// Opens a table, leads new keys in one batch, and frees the table.
fn run_job(store: Arc<dyn Store>, leads: usize) {
    drop(table_after_job(store, leads));
}

fn table_after_job(store: Arc<dyn Store>, leads: usize) -> IdempotencyTable {
    let table = IdempotencyTable::builder().store_timeout(MAX_WAIT).over(store).expect("a table");
    let keys: Vec<_> = (0..leads).map(|_| unique()).collect();
    let requests = keys.iter().map(|key| table.request(key).ttl(LONG));
    let work =
        |missing: &[usize]| Ok::<_, Infallible>(vec![Response::new(200, b"done"); missing.len()]);
    let Ok(outcomes) = table.try_run_many(requests, work);
    assert!(outcomes.iter().all(Result::is_ok));
    table
}

/// On a slow machine, a purge may time out, or a job may last until its regular purge. Such a job
/// proves nothing, so the test is repeated.
#[test]
fn short_lived_table_purges() {
    eventually("a purge", || {
        let backlog = Backlog::new();
        let started = Instant::now();
        run_job(backlog.open(), ENOUGH_LEADS);
        (started.elapsed() < FIRST_PURGE_DELAY && backlog.len() == 0).then_some(())
    });
}

/// A child process cannot open a file that was open at the fork.
#[test]
fn purge_of_a_closed_table_closes_the_file_again() {
    eventually("a purge", || {
        let backlog = Backlog::new();
        let store = backlog.open();
        let table = table_after_job(Arc::clone(&store), ENOUGH_LEADS);
        table.close();
        drop(table);
        let is_open = backlog.0.path().join("records.db-wal").exists();
        (!is_open && backlog.len() == 0).then_some(())
    });
}

#[test]
fn custom_store_is_not_purged() {
    let backlog = Backlog::new();
    eventually("a job without a purge", || {
        let wrapper = Flaky::wrap(backlog.open());
        run_job(wrapper.clone(), ENOUGH_LEADS);
        (wrapper.begun(Operation::Purge) == 0).then_some(())
    });
}

#[test]
fn table_without_leads_does_not_purge() {
    let backlog = Backlog::new();
    for _ in 0..8 {
        drop(IdempotencyTable::over(backlog.open()).expect("a table"));
    }
    assert_eq!(backlog.len(), 3);
}
