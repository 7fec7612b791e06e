//! Same-transaction mode on MySQL: the record and the caller's rows commit atomically.

#[path = "sql_transaction.rs"]
#[allow(clippy::duplicate_mod, reason = "once for each database")]
mod shared_cases;

use std::thread;
use std::time::{Duration, Instant};

use mysql::prelude::Queryable;
use mysql::{Conn, Row, Transaction, TxOpts};
use onceflight::ErrorKind;
use onceflight::store::{Claim, Claimed, MysqlStore, Response, Settled, Store};

use self::shared_cases::key;
use crate::harness::*;
use crate::mysql_server::Database;

/// A database with the store's tables and an application table.
struct Shop {
    database: Database,
    store: MysqlStore,
}

impl Shop {
    fn new() -> Self {
        let database = Database::new();
        database.run("CREATE TABLE orders (name text) ENGINE = InnoDB");
        let store = database.open();
        Self { database, store }
    }

    fn order(&self, tx: &mut Transaction<'_>, claim: &Claim<'_>) {
        let claimed = self.store.claim_in(tx, &key(), claim).expect("a claim");
        let held = led(claim, claimed).held;
        add_order(tx);
        let response = Response::new(201, b"ordered");
        let done = self.store.complete_in(tx, &key(), held, &response, LONG).expect("a reply");
        assert_eq!(done, Settled::Done);
    }

    fn orders(&self) -> u64 {
        let count = self.database.connect().query_first("SELECT count(*) FROM orders");
        count.expect("a row").expect("a row")
    }

    fn connect(&self) -> Conn {
        self.database.connect()
    }

    /// Waits until a session is blocked by another. The store retries every second, so no wait gets
    /// older than that.
    fn until_session_blocks(&self) {
        self.until_some_run(5 * SHORT, 1);
    }

    /// Waits until all sessions are idle.
    fn until_all_idle(&self) {
        self.until_some_run(Duration::ZERO, 0);
    }

    /// Waits until the given number of sessions were running in every poll for the given time.
    fn until_some_run(&self, time: Duration, sessions: usize) {
        let mut sql = self.database.connect();
        let me = u64::from(sql.connection_id());
        // MySQL's `information_schema.processlist` fails while a statement with binary data runs.
        let runs = |row: &Row| {
            let text = |column| row.get::<Option<String>, _>(column).flatten().unwrap_or_default();
            text("db") == self.database.name
                && row.get("Id") != Some(me)
                && text("Command") != "Sleep"
        };
        let mut since = None;
        eventually_slow("so many sessions that run", || {
            let rows: Vec<Row> = sql.query("SHOW PROCESSLIST").expect("rows");
            let do_run = rows.into_iter().filter(runs).count() == sessions;
            since = do_run.then(|| since.unwrap_or_else(Instant::now));
            since.filter(|since| since.elapsed() >= time)
        });
    }
}

fn add_order(tx: &mut Transaction<'_>) {
    tx.query_drop("INSERT INTO orders VALUES ('one')").expect("an order");
}

fn begin(sql: &mut Conn) -> Transaction<'_> {
    sql.start_transaction(TxOpts::default()).expect("a transaction")
}

/// A slow replay must not block other replays of the same key.
#[test]
fn replays_do_not_block_each_other() {
    let shop = Shop::new();
    let (mut one, mut two) = (shop.connect(), shop.connect());
    two.query_drop("SET innodb_lock_wait_timeout = 1").expect("a setting");
    let mut tx = begin(&mut one);
    shop.order(&mut tx, &claim());
    tx.commit().expect("a commit");
    let (mut first, mut second) = (begin(&mut one), begin(&mut two));
    for tx in [&mut first, &mut second] {
        let claimed = shop.store.claim_in(tx, &key(), &claim()).expect("a claim");
        assert_eq!(completed(claimed).data(), b"ordered");
    }
}

/// A claim that returns `InProgress` must not block the leader's renewals.
#[test]
fn follower_does_not_block_the_leader() {
    let shop = Shop::new();
    let first = claim();
    let held = led(&first, shop.store.claim(&key(), &first, soon()).expect("a claim")).held;
    let mut sql = shop.connect();
    sql.query_drop("SET SESSION TRANSACTION ISOLATION LEVEL READ COMMITTED").expect("a level");
    let mut tx = begin(&mut sql);
    in_progress(shop.store.claim_in(&mut tx, &key(), &claim()).expect("a claim"));
    assert_eq!(shop.store.renew(&key(), held, Some(LONG), soon()), Ok(Settled::Done));
}

/// The server must not abort the waiting transactions as deadlock victims.
#[test]
fn next_waiter_leads_after_each_rollback() {
    let shop = Shop::new();
    assert_each_waiter_leads(&shop);
    // Repeat with an existing tombstone.
    let first = claim();
    let held = led(&first, shop.store.claim(&key(), &first, soon()).expect("a claim")).held;
    assert_eq!(shop.store.release(&key(), held, CANCEL, soon()), Ok(Settled::Done));
    assert_each_waiter_leads(&shop);
}

/// The first leader works for a few seconds, as if it called another service.
fn assert_each_waiter_leads(shop: &Shop) {
    let mut first = shop.connect();
    let mut tx = begin(&mut first);
    shop.order(&mut tx, &claim());
    thread::scope(|scope| {
        let others: Vec<_> = (0..5)
            .map(|_| {
                scope.spawn(|| {
                    let mut sql = shop.connect();
                    let mut tx = begin(&mut sql);
                    let claimed = shop.store.claim_in(&mut tx, &key(), &claim());
                    tx.rollback().expect("a rollback");
                    claimed
                })
            })
            .collect();
        shop.until_some_run(Duration::from_secs(4), 5);
        tx.rollback().expect("a rollback");
        for other in others {
            let claimed = other.join().expect("no panic");
            assert!(matches!(claimed, Ok(Claimed::Lead(_))), "{claimed:?}");
        }
    });
}

/// Each waiter's own lock timeout applies, however long the queue is.
#[test]
fn each_waiter_keeps_its_own_lock_timeout() {
    let shop = Shop::new();
    let mut first = shop.connect();
    let mut tx = begin(&mut first);
    shop.order(&mut tx, &claim());
    let wait = |seconds: u8| {
        let mut sql = shop.connect();
        sql.query_drop(format!("SET innodb_lock_wait_timeout = {seconds}")).expect("a setting");
        let start = Instant::now();
        let claimed = shop.store.claim_in(&mut begin(&mut sql), &key(), &claim());
        (claimed, start.elapsed())
    };
    thread::scope(|scope| {
        let next = scope.spawn(|| wait(50));
        shop.until_session_blocks();
        let (claimed, took) = wait(1);
        tx.rollback().expect("a rollback");
        assert_eq!(claimed.expect_err("it is held").kind(), ErrorKind::Timeout);
        assert!(took < Duration::from_secs(8), "{took:?}");
        assert!(matches!(next.join().expect("no panic").0, Ok(Claimed::Lead(_))));
    });
}

/// The waiter's snapshot must include the leader's commit. This also covers MariaDB's error 1020.
#[test]
fn follower_sees_the_leaders_rows() {
    for is_strict in [false, true] {
        let shop = Shop::new();
        let mut first = shop.connect();
        let mut tx = begin(&mut first);
        shop.order(&mut tx, &claim());
        thread::scope(|scope| {
            let second = scope.spawn(|| {
                let mut sql = shop.connect();
                if is_strict {
                    let _ = sql.query_drop("SET innodb_snapshot_isolation = ON"); // Only MariaDB has this variable.
                }
                let mut tx = begin(&mut sql);
                let claimed = shop.store.claim_in(&mut tx, &key(), &claim()).expect("a claim");
                assert_eq!(completed(claimed).data(), b"ordered");
                tx.query_first::<u64, _>("SELECT count(*) FROM orders").expect("a row")
            });
            shop.until_session_blocks();
            tx.commit().expect("a commit");
            assert_eq!(second.join().expect("no panic"), Some(1));
        });
    }
}

/// A claim that committed after its deadline would block the key with a lead that has no caller.
#[test]
fn claim_unblocked_after_its_deadline_leaves_nothing() {
    let shop = Shop::new();
    late_claim_leaves_nothing(&shop);
    // Repeat with an existing tombstone.
    let first = claim();
    let held = led(&first, shop.store.claim(&key(), &first, soon()).expect("a claim")).held;
    assert_eq!(shop.store.release(&key(), held, CANCEL, soon()), Ok(Settled::Done));
    let mut sql = shop.connect();
    let mut tx = begin(&mut sql);
    // This lock lets the claim read, but blocks its write.
    tx.query_drop("SELECT * FROM onceflight_records LOCK IN SHARE MODE").expect("a lock");
    times_out_during(&shop, tx);
}

fn late_claim_leaves_nothing(shop: &Shop) {
    let mut sql = shop.connect();
    let mut tx = begin(&mut sql);
    shop.order(&mut tx, &claim());
    times_out_during(shop, tx);
}

fn times_out_during(shop: &Shop, tx: Transaction<'_>) {
    let deadline = Instant::now() + Duration::from_millis(600);
    thread::scope(|scope| {
        let late = scope.spawn(|| shop.store.claim(&key(), &claim(), deadline));
        late.join().expect("no panic").expect_err("it is held");
        tx.rollback().expect("a rollback");
    });
    shop.until_all_idle();
    assert!(shop.store.read(&key(), soon()).expect("a reply").is_none());
}

#[test]
fn claim_outside_transaction_reports_locked_key() {
    let shop = Shop::new();
    let mut sql = shop.connect();
    let mut tx = begin(&mut sql);
    shop.order(&mut tx, &claim());
    let error = shop.store.claim(&key(), &claim(), soon()).expect_err("it is held");
    assert_eq!(error.kind(), ErrorKind::Timeout, "{error}");
    tx.commit().expect("a commit");
    let claimed = shop.store.claim(&key(), &claim(), soon()).expect("a claim");
    assert_eq!(completed(claimed).data(), b"ordered");
}

/// A response that is later rolled back must never be replayed.
#[test]
fn uncommitted_response_is_never_replayed() {
    let shop = Shop::new();
    let first = claim();
    let led = led(&first, shop.store.claim(&key(), &first, soon()).expect("a claim"));
    let (mut one, mut two) = (shop.connect(), shop.connect());
    let mut tx = begin(&mut one);
    let response = Response::new(201, b"ordered");
    let done = shop.store.complete_in(&mut tx, &key(), led.held, &response, LONG);
    assert_eq!(done, Ok(Settled::Done));
    two.query_drop("SET SESSION TRANSACTION ISOLATION LEVEL READ UNCOMMITTED").expect("a level");
    two.query_drop("SET innodb_lock_wait_timeout = 1").expect("a setting");
    let mut other = begin(&mut two);
    let error = shop.store.claim_in(&mut other, &key(), &claim()).expect_err("it isn't committed");
    assert_eq!(error.kind(), ErrorKind::Timeout, "{error}");
}

#[test]
fn duplicates_order_once_at_every_isolation_level() {
    for level in ["READ COMMITTED", "REPEATABLE READ", "SERIALIZABLE"] {
        let shop = Shop::new();
        let ordered = concurrently(4, |_| {
            let mut sql = shop.connect();
            sql.query_drop(format!("SET SESSION TRANSACTION ISOLATION LEVEL {level}"))
                .expect("a level");
            loop {
                let mut tx = begin(&mut sql);
                // At some isolation levels, this read fixes the snapshot.
                tx.query_drop("SELECT * FROM orders").expect("rows");
                let claim = claim();
                let leads = match shop.store.claim_in(&mut tx, &key(), &claim) {
                    Ok(Claimed::Completed(_)) => return false,
                    Ok(claimed) => led(&claim, claimed),
                    Err(error) => {
                        // The transaction was a deadlock victim and must be retried.
                        assert_eq!(error.kind(), ErrorKind::Store, "{level}: {error}");
                        continue;
                    }
                };
                if tx.query_drop("INSERT INTO orders VALUES ('one')").is_err() {
                    continue;
                }
                let response = Response::new(201, b"ordered");
                let done = shop.store.complete_in(&mut tx, &key(), leads.held, &response, LONG);
                if matches!(done, Ok(Settled::Done)) && tx.commit().is_ok() {
                    return true;
                }
            }
        });
        assert_eq!(ordered.iter().filter(|led| **led).count(), 1, "{level}");
        assert_eq!(shop.orders(), 1, "{level}");
    }
}

/// A commit must not report success after the server rolled back a deadlock victim.
#[test]
fn commit_fails_after_server_rollback() {
    let shop = Shop::new();
    let (mut one, mut two) = (shop.connect(), shop.connect());
    shop.database.run("CREATE TABLE stock (item int PRIMARY KEY, count int) ENGINE = InnoDB");
    shop.database.run("INSERT INTO stock VALUES (1, 9), (2, 9)");
    let take = |tx: &mut Transaction<'_>, item: u8| {
        tx.query_drop(format!("UPDATE stock SET count = count - 1 WHERE item = {item}"))
    };
    let mut first = begin(&mut one);
    shop.order(&mut first, &claim());
    take(&mut first, 1).expect("the first item");
    let mut second = begin(&mut two);
    // The server aborts the transaction that has changed fewer rows.
    second.query_drop("INSERT INTO stock WITH RECURSIVE more (item) AS (SELECT 10 UNION ALL SELECT item + 1 FROM more WHERE item < 200) SELECT item, 9 FROM more").expect("rows");
    take(&mut second, 2).expect("the second item");
    thread::scope(|scope| {
        let waits = scope.spawn(|| take(&mut second, 1));
        // The order in which the two start to wait does not matter.
        take(&mut first, 2).expect_err("a deadlock");
        waits.join().expect("no panic").expect("it goes on");
    });
    let committed = onceflight::store::Transaction::commit(first);
    assert!(committed.expect_err("it was rolled back").to_string().contains("run it again"));
    second.commit().expect("a commit");
    assert_eq!(shop.orders(), 0);
    assert!(shop.store.read(&key(), soon()).expect("a reply").is_none());
}
