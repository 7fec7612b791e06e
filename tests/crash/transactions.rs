//! In same-transaction mode, the application's row and the key's record commit atomically, even if
//! the process is killed or the reply to the commit is lost.

use std::sync::Arc;
use std::time::Duration;

use onceflight::idempotency::{Begin, BeginIn};
use onceflight::store::{Claim, Claimed, Held, RecordKey, RecordState, Settled, Transaction};
use onceflight::{Error, ErrorKind, IdempotencyTable};
use serde::{Deserialize, Serialize};

use crate::harness::{
    BeginExt, Fixture, MAX_WAIT, Random, eventually, on_every_database, response, seed,
};
use crate::kills::{Task, kill_many};
use crate::worker::{self, CrashPlan, Worker};

on_every_database!(
    record_and_row_are_atomic_under_kills,
    lost_commit_reply_is_resolved,
    killed_transaction_does_not_block_key
);

/// The points at which a worker can kill itself.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
enum Point {
    Begun,
    Claimed,
    RowWritten,
    ResponseWritten,
    /// The commit has succeeded, but the caller does not know yet.
    Committed,
    AfterCommit,
}

const POINTS: [Point; 6] = [
    Point::Begun,
    Point::Claimed,
    Point::RowWritten,
    Point::ResponseWritten,
    Point::Committed,
    Point::AfterCommit,
];

/// A database with a payments table next to the records.
trait Bank {
    fn set_up(&mut self);
    /// Attempts a payment in its own transaction, and returns whether it led.
    fn pay(&mut self, payer: &Payer<'_>) -> Result<bool, Error>;
    /// Returns the key and value of every payment.
    fn all(&mut self) -> Vec<(String, String)>;
}

fn bank(fixture: &Fixture) -> Box<dyn Bank> {
    match fixture.store {
        "sqlite" => Box::new(in_sqlite::Bank::open(fixture)),
        #[cfg(feature = "postgres")]
        "postgres" => Box::new(in_postgres::Bank::open(fixture)),
        #[cfg(feature = "mysql")]
        "mysql" => Box::new(in_mysql::Bank::open(fixture)),
        other => unreachable!("{other} has no transactions"),
    }
}

/// One attempt at a payment.
struct Payer<'t> {
    table: &'t IdempotencyTable,
    crash_plan: &'t Arc<CrashPlan<Point>>,
    key: String,
    value: String,
    /// If set, the reply to the commit is lost, and this is the commit's real outcome.
    lost: Option<Lost>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Lost {
    Committed,
    RolledBack,
}

impl Payer<'_> {
    /// Pays in `tx`, and returns whether this attempt led.
    fn pay<T: Transaction>(
        &self,
        mut tx: T,
        insert: impl FnOnce(&mut T, &str, &str),
    ) -> Result<bool, Error> {
        self.crash_plan.pass(Point::Begun);
        let request = self.table.request(&self.key).timeout(Duration::from_millis(500));
        // The lease only matters if a claim is wrongly committed on its own.
        match request.lease(Duration::from_millis(50)).claim_in(&mut tx)? {
            BeginIn::Lead(lead) => {
                self.crash_plan.pass(Point::Claimed);
                insert(&mut tx, &self.key, &self.value);
                self.crash_plan.pass(Point::RowWritten);
                let done = lead.complete_in(&mut tx, response(&self.value))?;
                self.crash_plan.pass(Point::ResponseWritten);
                let crash_plan = Arc::clone(self.crash_plan);
                done.commit(FaultyTransaction { tx, crash_plan, lost: self.lost })?;
                self.crash_plan.pass(Point::AfterCommit);
                Ok(true)
            }
            BeginIn::Shared(_) | BeginIn::Replayed(_) => Ok(false),
            BeginIn::Bypass => unreachable!("no leader declines"),
        }
    }
}

/// A transaction that can kill its process after the commit, or lose the commit's reply.
struct FaultyTransaction<T> {
    tx: T,
    crash_plan: Arc<CrashPlan<Point>>,
    lost: Option<Lost>,
}

impl<T: Transaction> Transaction for FaultyTransaction<T> {
    type Store = T::Store;

    fn claim(
        &mut self,
        store: &T::Store,
        key: &RecordKey,
        claim: &Claim<'_>,
    ) -> Result<Claimed, Error> {
        self.tx.claim(store, key, claim)
    }

    fn complete(
        &mut self,
        store: &T::Store,
        key: &RecordKey,
        held: Held,
        response: &onceflight::store::Response,
        ttl: Duration,
    ) -> Result<Settled, Error> {
        self.tx.complete(store, key, held, response, ttl)
    }

    fn commit(self) -> Result<(), Error> {
        if self.lost == Some(Lost::RolledBack) {
            drop(self.tx);
        } else {
            self.tx.commit()?;
            self.crash_plan.pass(Point::Committed);
        }
        if self.lost.is_some() { Err(Error::store("the reply was lost")) } else { Ok(()) }
    }
}

fn record_and_row_are_atomic_under_kills(fixture: &Fixture) {
    if let Some(task) = worker::task() {
        return work(fixture, &task);
    }
    let mut bank = bank(fixture);
    bank.set_up();
    let kills = kill_many(fixture, seed(), &POINTS);
    let table = fixture.table(|table| table);
    let keys = table.list(None, usize::MAX).expect("the store");
    for record in &keys {
        assert_eq!(record.state, RecordState::Completed, "a transaction committed half");
    }
    let rows = bank.all();
    for (key, value) in &rows {
        assert_eq!(table.begin(key).response().data(), value.as_bytes(), "{key}");
    }
    assert_eq!(keys.len(), rows.len(), "one row a key, and one key a row");
    println!("{}: {kills} kills, {} keys paid", fixture.store, rows.len());
    assert!(!rows.is_empty(), "no payment was made");
}

fn work(fixture: &Fixture, task: &Task<Point>) {
    let (crash_plan, mut random) = (Arc::new(task.crash_plan()), Random(task.seed));
    let (table, mut bank) = (fixture.table(|table| table), bank(fixture));
    task.request_keys(&mut random, |number, random| {
        let (key, value) = (format!("key {number}"), random.next().to_string());
        let payer = Payer { table: &table, crash_plan: &crash_plan, key, value, lost: None };
        let paid = bank.pay(&payer);
        let kind = paid.as_ref().err().map(Error::kind);
        assert!(matches!(kind, None | Some(ErrorKind::Timeout | ErrorKind::Store)), "{paid:?}");
        paid.is_ok()
    });
}

/// After a lost reply, the outcome depends on whether the database committed.
fn lost_commit_reply_is_resolved(fixture: &Fixture) {
    let mut bank = bank(fixture);
    bank.set_up();
    let table = fixture.table(|table| table);
    let crash_plan = Arc::new(CrashPlan::none());
    let payer = |key: &str, lost| {
        let (key, value) = (key.into(), format!("paid for {key}"));
        Payer { table: &table, crash_plan: &crash_plan, key, value, lost }
    };
    assert_eq!(bank.pay(&payer("committed", Some(Lost::Committed))), Ok(true));
    let paid = |key: &str| (key.to_string(), format!("paid for {key}"));
    assert_eq!(bank.all(), [paid("committed")]);
    assert_eq!(bank.pay(&payer("committed", None)), Ok(false));
    assert_eq!(table.begin("committed").response().data(), b"paid for committed");

    let error = bank.pay(&payer("rolled back", Some(Lost::RolledBack))).unwrap_err();
    assert_eq!(error.kind(), ErrorKind::Store);
    assert_eq!(bank.all(), [paid("committed")]);
    assert_eq!(bank.pay(&payer("rolled back", None)), Ok(true));
    assert_eq!(bank.all(), [paid("committed"), paid("rolled back")]);
}

/// A process is killed after it has claimed and written. The next one sees none of that, and leads.
fn killed_transaction_does_not_block_key(fixture: &Fixture) {
    if worker::task::<()>().is_some() {
        let mut bank = bank(fixture);
        let table = fixture.table(|table| table);
        let crash_plan = Arc::new(CrashPlan::new(Point::ResponseWritten, 1));
        let (key, value) = ("k".into(), "lost".into());
        let payer = Payer { table: &table, crash_plan: &crash_plan, key, value, lost: None };
        let _ = bank.pay(&payer);
        unreachable!("it dies");
    }
    let mut bank = bank(fixture);
    bank.set_up();
    Worker::start(fixture, ()).expect_killed();
    let table = fixture.table(|table| table);
    assert!(bank.all().is_empty());
    let crash_plan = Arc::new(CrashPlan::none());
    let (key, value) = ("k".into(), "kept".into());
    let payer = Payer { table: &table, crash_plan: &crash_plan, key, value, lost: None };
    // The server may take a while to notice that its client has died.
    eventually("the rollback of the killed transaction", || bank.pay(&payer).ok());
    assert_eq!(bank.all(), [("k".into(), "kept".into())]);
    match table.begin_timeout("k", MAX_WAIT) {
        Ok(Begin::Replayed(response)) => assert_eq!(response.data(), b"kept"),
        other => panic!("{other:?}"),
    }
}

mod in_sqlite {
    use onceflight::Error;
    use rusqlite::{Connection, TransactionBehavior, params};

    use super::{Fixture, MAX_WAIT, Payer};

    pub struct Bank(Connection);

    impl Bank {
        pub fn open(fixture: &Fixture) -> Self {
            let connection = Connection::open(fixture.file()).expect("a file");
            connection.busy_timeout(MAX_WAIT).expect("a setting");
            Self(connection)
        }
    }

    impl super::Bank for Bank {
        fn set_up(&mut self) {
            self.0.execute_batch("CREATE TABLE paid (key TEXT, value TEXT)").expect("a table");
        }

        fn pay(&mut self, payer: &Payer<'_>) -> Result<bool, Error> {
            let tx = self.0.transaction_with_behavior(TransactionBehavior::Immediate);
            payer.pay(tx.expect("a transaction"), |tx, key, value| {
                tx.execute("INSERT INTO paid VALUES (?1, ?2)", params![key, value]).expect("a row");
            })
        }

        fn all(&mut self) -> Vec<(String, String)> {
            let mut all = self.0.prepare("SELECT key, value FROM paid").expect("a statement");
            let rows = all.query_map([], |row| Ok((row.get(0)?, row.get(1)?))).expect("rows");
            rows.collect::<Result<_, _>>().expect("text")
        }
    }
}

#[cfg(feature = "postgres")]
mod in_postgres {
    use onceflight::Error;
    use postgres::{Client, NoTls};

    use super::{Fixture, Payer};

    pub struct Bank {
        client: Client,
        /// The name of this test's payments table.
        paid: String,
    }

    impl Bank {
        pub fn open(fixture: &Fixture) -> Self {
            let client = Client::connect(&fixture.url, NoTls).expect("a server");
            Self { client, paid: format!("\"paid {}\"", fixture.scope) }
        }
    }

    impl super::Bank for Bank {
        fn set_up(&mut self) {
            let columns = "number SERIAL, key TEXT, value TEXT";
            let create = format!("CREATE TABLE {} ({columns})", self.paid);
            self.client.batch_execute(&create).expect("a table");
        }

        fn pay(&mut self, payer: &Payer<'_>) -> Result<bool, Error> {
            let insert = format!("INSERT INTO {} (key, value) VALUES ($1, $2)", self.paid);
            payer.pay(self.client.transaction().expect("a transaction"), |tx, key, value| {
                tx.execute(&insert, &[&key, &value]).expect("a row");
            })
        }

        fn all(&mut self) -> Vec<(String, String)> {
            let select = format!("SELECT key, value FROM {} ORDER BY number", self.paid);
            let rows = self.client.query(&select, &[]).expect("rows");
            rows.iter().map(|row| (row.get(0), row.get(1))).collect()
        }
    }
}

#[cfg(feature = "mysql")]
mod in_mysql {
    use mysql::prelude::Queryable;
    use mysql::{Conn, Opts, TxOpts};
    use onceflight::Error;

    use super::{Fixture, Payer};

    pub struct Bank {
        client: Conn,
        /// The name of this test's payments table.
        paid: String,
    }

    impl Bank {
        pub fn open(fixture: &Fixture) -> Self {
            let client = Conn::new(Opts::from_url(&fixture.url).expect("a URL")).expect("a server");
            Self { client, paid: format!("`paid {}`", fixture.scope) }
        }
    }

    impl super::Bank for Bank {
        fn set_up(&mut self) {
            let columns = "number int AUTO_INCREMENT PRIMARY KEY, name text, value text";
            let create = format!("CREATE TABLE {} ({columns}) ENGINE = InnoDB", self.paid);
            self.client.query_drop(create).expect("a table");
        }

        fn pay(&mut self, payer: &Payer<'_>) -> Result<bool, Error> {
            let insert = format!("INSERT INTO {} (name, value) VALUES (?, ?)", self.paid);
            let tx = self.client.start_transaction(TxOpts::default()).expect("a transaction");
            payer.pay(tx, |tx, key, value| tx.exec_drop(&insert, (key, value)).expect("a row"))
        }

        fn all(&mut self) -> Vec<(String, String)> {
            let select = format!("SELECT name, value FROM {} ORDER BY number", self.paid);
            self.client.query(select).expect("rows")
        }
    }
}
