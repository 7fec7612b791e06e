//! Same-transaction mode on Postgres: the record and the caller's rows commit atomically.

#[path = "sql_transaction.rs"]
#[allow(clippy::duplicate_mod, reason = "once for each database")]
mod shared_cases;

use std::future::Future;
use std::sync::{Arc, mpsc};
use std::task::{Context, Waker};
use std::thread;
use std::time::{Duration, Instant};

use onceflight::asynchronous::StoreBegin;
use onceflight::idempotency::Begin;
use onceflight::store::{
    Claim, Claimed, PostgresStatement, PostgresStore, RecordKey, Response, Settled, Store,
};
use onceflight::{ErrorKind, IdempotencyTable};
use postgres::{Client as Sql, Transaction};

use self::shared_cases::{key, second_claim_during};
use crate::harness::*;
use crate::postgres_server::Schema;

/// A schema with the store's tables and an application table.
struct Shop {
    schema: Schema,
    store: PostgresStore,
}

impl Shop {
    fn new() -> Self {
        let schema = Schema::new();
        schema.run("CREATE TABLE orders (name text)");
        let store = schema.open();
        Self { schema, store }
    }

    fn order(&self, tx: &mut Transaction<'_>, claim: &Claim<'_>) {
        let claimed = self.store.claim_in(tx, &key(), claim).expect("a claim");
        let held = led(claim, claimed).held;
        add_order(tx);
        let response = Response::new(201, b"ordered");
        let done = self.store.complete_in(tx, &key(), held, &response, LONG).expect("a reply");
        assert_eq!(done, Settled::Done);
    }

    fn orders(&self) -> i64 {
        self.schema.connect().query_one("SELECT count(*) FROM orders", &[]).expect("a row").get(0)
    }

    fn connect(&self) -> Sql {
        self.schema.connect()
    }

    /// Waits until a session of this schema is blocked by another.
    fn until_session_blocks(&self) {
        let mut sql = self.connect();
        eventually("a session that waits", || {
            (sessions_that_wait(&mut sql, &self.schema) > 0).then_some(())
        });
    }
}

fn add_order(tx: &mut Transaction<'_>) {
    tx.execute("INSERT INTO orders VALUES ('one')", &[]).expect("an order");
}

fn begin(sql: &mut Sql) -> Transaction<'_> {
    sql.transaction().expect("a transaction")
}

fn sessions_that_wait(sql: &mut Sql, schema: &Schema) -> usize {
    let waiting =
        "SELECT FROM pg_stat_activity WHERE application_name = $1 AND wait_event_type = 'Lock'";
    sql.query(waiting, &[&schema.name]).expect("rows").len()
}

#[test]
fn second_caller_leads_after_crash() {
    let shop = Shop::new();
    let second = second_claim_during(&shop, |mut tx| {
        let pid: i32 = tx.query_one("SELECT pg_backend_pid()", &[]).expect("a row").get(0);
        shop.connect().execute("SELECT pg_terminate_backend($1)", &[&pid]).expect("its end");
        assert!(tx.commit().is_err());
    });
    assert!(matches!(second, Claimed::Lead(grant) if grant.attempt == 1));
    assert_eq!(shop.orders(), 0);
}

#[test]
fn claim_without_a_transaction_waits_too() {
    let shop = Shop::new();
    let mut sql = shop.connect();
    let mut tx = begin(&mut sql);
    shop.order(&mut tx, &claim());
    let claimed = thread::scope(|scope| {
        let second = scope.spawn(|| shop.store.claim(&key(), &claim(), soon()).expect("a claim"));
        shop.until_session_blocks();
        tx.commit().expect("a commit");
        second.join().expect("no panic")
    });
    assert_eq!(completed(claimed).data(), b"ordered");
}

#[test]
fn lock_timeout_ends_the_wait() {
    let shop = Shop::new();
    let (mut one, mut two) = (shop.connect(), shop.connect());
    let mut first = begin(&mut one);
    shop.order(&mut first, &claim());
    let mut second = begin(&mut two);
    second.batch_execute("SET LOCAL lock_timeout = '20ms'").expect("a setting");
    let error = shop.store.claim_in(&mut second, &key(), &claim()).expect_err("its time is up");
    assert_eq!(error.kind(), ErrorKind::Timeout, "{error}");
}

#[test]
fn duplicates_order_once_at_every_isolation_level() {
    for level in ["read committed", "repeatable read", "serializable"] {
        let shop = Shop::new();
        let ordered = concurrently(4, |_| {
            let mut sql = shop.connect();
            loop {
                let mut tx = begin(&mut sql);
                tx.batch_execute(&format!("SET TRANSACTION ISOLATION LEVEL {level}"))
                    .expect("a level");
                let claim = claim();
                let leads = match shop.store.claim_in(&mut tx, &key(), &claim) {
                    Ok(Claimed::Completed(_)) => return false,
                    Ok(claimed) => led(&claim, claimed),
                    Err(error) => {
                        // The transaction had a serialization failure and must be retried.
                        assert_eq!(error.kind(), ErrorKind::Store, "{level}: {error}");
                        continue;
                    }
                };
                tx.execute("INSERT INTO orders VALUES ('one')", &[]).expect("an order");
                let response = Response::new(201, b"ordered");
                let done = shop.store.complete_in(&mut tx, &key(), leads.held, &response, LONG);
                if done.is_ok() && tx.commit().is_ok() {
                    return true;
                }
            }
        });
        assert_eq!(ordered.iter().filter(|led| **led).count(), 1, "{level}");
        assert_eq!(shop.orders(), 1, "{level}");
    }
}

#[test]
fn completion_notifies_on_commit() {
    let shop = Shop::new();
    let first = claim();
    let led = led(&first, shop.store.claim(&key(), &first, soon()).expect("a claim"));
    let mut listener = shop.store.listen(soon()).expect("a notification");
    let watching = Claim { watch: true, ..claim() };
    in_progress(shop.store.claim(&key(), &watching, soon()).expect("a claim"));
    let mut sql = shop.connect();
    let mut tx = begin(&mut sql);
    let response = Response::new(200, b"done");
    let done = shop.store.complete_in(&mut tx, &key(), led.held, &response, LONG).expect("a reply");
    assert_eq!(done, Settled::Done);
    let (received, sender) = mpsc::channel();
    thread::scope(|scope| {
        scope.spawn(move || listener.wait(soon(), &mut |_| received.send(()).expect("a listener")));
        assert_eq!(sender.try_recv(), Err(mpsc::TryRecvError::Empty));
        tx.commit().expect("a commit");
        sender.recv_timeout(MAX_WAIT).expect("a notification");
    });
}

#[test]
fn rejected_claim_writes_nothing() {
    let shop = Shop::new();
    let mut sql = shop.connect();
    let mut tx = begin(&mut sql);
    shop.order(&mut tx, &claim());
    tx.commit().expect("a commit");
    let mut tx = begin(&mut sql);
    completed(shop.store.claim_in(&mut tx, &key(), &claim()).expect("a claim"));
    let other = Claim { fingerprint: Some(b"other"), ..claim() };
    mismatch(&shop.store.claim_in(&mut tx, &key(), &other).expect("a claim"));
    let wrote: bool = tx
        .query_one("SELECT pg_current_xact_id_if_assigned() IS NOT NULL", &[])
        .expect("a row")
        .get(0);
    assert!(!wrote, "only a writing transaction has an ID");
}

#[test]
fn public_statements_suffice_for_other_languages() {
    let shop = Shop::new();
    let mut sql = shop.connect();
    let text = shop.store.sql(PostgresStatement::Claim);
    let (id, token) = (key().id().0, [7_u8; 16]);
    let row = sql
        .query_one(
            text,
            &[
                &id.as_slice(),
                &key().scope(),
                &key().key(),
                &None::<&[u8]>,
                &token.as_slice(),
                &Some(1_000_000_i64),
                &None::<i64>,
                &true,
                &false,
                &None::<i64>,
            ],
        )
        .expect("a row");
    assert_eq!(row.get::<_, &str>("verdict"), "granted");
    let epoch: i64 = row.get("epoch");
    let text = shop.store.sql(PostgresStatement::Complete);
    let changed = sql
        .execute(
            text,
            &[&id.as_slice(), &token.as_slice(), &epoch, &7_i32, &b"x".as_slice(), &None::<i64>],
        )
        .expect("no error");
    assert_eq!(changed, 1);
    let same = Claim { fingerprint: None, ..claim() };
    let response = completed(shop.store.claim(&key(), &same, soon()).expect("a claim"));
    assert_eq!((response.status(), response.data()), (7, b"x".as_slice()));
}

/// The wait may exceed the store timeout, because the store is up and the key is in progress.
#[test]
fn outside_callers_wait_until_their_own_deadline() {
    let shop = Shop::new();
    let mut sql = shop.connect();
    let mut tx = begin(&mut sql);
    shop.order(&mut tx, &claim());
    let table = IdempotencyTable::builder().scope("shop").store_timeout(Duration::from_secs(2));
    let table = table.over(Arc::new(shop.schema.open())).expect("a table");
    let ask = |time| {
        let request = table.request("order 1").timeout(time);
        match claim().fingerprint {
            Some(fingerprint) => request.fingerprint(fingerprint).begin(),
            None => request.begin(),
        }
    };
    let (start, time) = (Instant::now(), Duration::from_millis(2500));
    assert_eq!(ask(time).expect_err("nobody knows yet").kind(), ErrorKind::Timeout);
    assert!(start.elapsed() >= time);
    tx.commit().expect("a commit");
    assert!(matches!(ask(LONG), Ok(Begin::Replayed(_) | Begin::Shared(_))));
}

/// Waiting for other transactions must not occupy all of a table's threads.
#[test]
fn tasks_waiting_for_transaction_do_not_block_others() {
    let shop = Shop::new();
    let mut sql = shop.connect();
    let mut tx = begin(&mut sql);
    let names: Vec<_> = (0..12).map(|number| format!("locked {number}")).collect();
    for name in &names {
        let key = RecordKey::new("shop", name).expect("a short scope");
        shop.store.claim_in(&mut tx, &key, &claim()).expect("a claim");
    }
    let table = IdempotencyTable::builder().scope("shop").over(Arc::new(shop.schema.open()));
    let table = table.expect("a table");
    let begin =
        |name: &str| Box::pin(table.request(name).timeout(Duration::from_secs(20)).begin_async());
    let mut waiting: Vec<_> = names.iter().map(|name| begin(name)).collect();
    for task in &mut waiting {
        assert!(task.as_mut().poll(&mut Context::from_waker(Waker::noop())).is_pending());
    }
    shop.until_session_blocks();
    assert!(matches!(pollster::block_on(begin("free")), Ok(StoreBegin::Lead(_))));
    tx.rollback().expect("a rollback");
    for task in waiting {
        assert!(matches!(pollster::block_on(task), Ok(StoreBegin::Lead(_))));
    }
}

/// Callers that wait for locked keys must leave connections for other claims and completions.
#[test]
fn transaction_waiters_leave_connections_free() {
    let shop = Shop::new();
    let mut sql = shop.connect();
    let mut tx = begin(&mut sql);
    let names: Vec<_> = (0..12).map(|number| format!("locked {number}")).collect();
    for name in &names {
        let key = RecordKey::new("shop", name).expect("a short scope");
        shop.store.claim_in(&mut tx, &key, &claim()).expect("a claim");
    }
    let table = IdempotencyTable::builder().scope("shop").over(Arc::new(shop.schema.open()));
    let table = table.expect("a table");
    thread::scope(|scope| {
        let begin = |name| table.request(name).timeout(MAX_WAIT).begin().map(drop);
        let waiting: Vec<_> = names.iter().map(|name| scope.spawn(move || begin(name))).collect();
        shop.until_session_blocks();
        let mut sql = shop.connect();
        let mut few = 0;
        eventually("few that wait", || {
            let count = sessions_that_wait(&mut sql, &shop.schema);
            few = if count <= 2 { few + 1 } else { 0 };
            thread::sleep(Duration::from_millis(5));
            (few == 100).then_some(())
        });
        tx.rollback().expect("a rollback");
        for caller in waiting {
            assert_eq!(Ok(()), caller.join().expect("no panic"));
        }
    });
}

/// A leader must not lose its lease because waiting callers hold all connections.
#[test]
fn transaction_waiter_releases_its_connection() {
    let shop = Shop::new();
    let mut sql = shop.connect();
    let mut tx = begin(&mut sql);
    shop.store.claim_in(&mut tx, &key(), &claim()).expect("a claim");
    let store = Arc::new(shop.schema.open().with_max_connections(1));
    let (other, claim) = (RecordKey::new("shop", "other").expect("a short scope"), claim());
    let held = led(&claim, store.claim(&other, &claim, soon()).expect("a reply")).held;
    let table = IdempotencyTable::builder().scope("shop").over(store.clone()).expect("a table");
    thread::scope(|scope| {
        // The timeout ends the test if it fails.
        let waits = scope
            .spawn(|| table.request("order 1").timeout(Duration::from_secs(20)).begin().map(drop));
        shop.until_session_blocks();
        let within = Instant::now() + Duration::from_secs(10);
        assert_eq!(Ok(Settled::Done), store.renew(&other, held, Some(LONG), within));
        tx.rollback().expect("a rollback");
        assert_eq!(Ok(()), waits.join().expect("no panic"));
    });
}

/// A caller must stop retrying a locked key once its table is closed.
#[test]
fn transaction_waiter_stops_when_table_closes() {
    let shop = Shop::new();
    let mut sql = shop.connect();
    let mut tx = begin(&mut sql);
    shop.store.claim_in(&mut tx, &key(), &claim()).expect("a claim");
    let table = IdempotencyTable::builder().scope("shop").store_timeout(Duration::from_secs(1));
    let table = table.over(Arc::new(shop.schema.open())).expect("a table");
    thread::scope(|scope| {
        // The timeout ends the test if it fails.
        let waits = scope
            .spawn(|| table.request("order 1").timeout(Duration::from_secs(20)).begin().map(drop));
        shop.until_session_blocks();
        table.close();
        assert_eq!(
            Err(ErrorKind::Closed),
            waits.join().expect("no panic").map_err(|error| error.kind())
        );
    });
}
