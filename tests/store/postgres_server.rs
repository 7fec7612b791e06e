//! Postgres specifics: the schema, server settings and notifications.

use std::collections::HashSet;
use std::time::{Duration, Instant};
use std::{env, thread};

use onceflight::asynchronous::StoreBegin;
use onceflight::idempotency::Begin;
use onceflight::store::RecordState::{Completed, InProgress, Released};
use onceflight::store::{
    Claim, Claimed, Heard, Held, PostgresStore, RecordKey, Release, Response, Settled, Store,
};
use onceflight::{Error, ErrorKind, IdempotencyTable};
use postgres::{Client as Sql, NoTls};
use test_support::proxy::listen;
use tokio::runtime::Builder;

use crate::harness::*;

/// A dedicated schema that is dropped with the test.
pub struct Schema {
    pub name: String,
}

impl Schema {
    pub fn new() -> Self {
        // The name needs quoting.
        let schema = Self { name: format!("Once '{}", unique()) };
        connect("").batch_execute(&format!("CREATE SCHEMA {}", schema.quoted())).expect("a schema");
        schema
    }

    pub fn quoted(&self) -> String {
        format!("\"{}\"", self.name)
    }

    /// Returns the URL parameters that select this schema. `more` adds session options.
    fn options(&self, more: &str) -> String {
        let path = self.quoted().replace('"', "%22").replace(' ', "%5C%20").replace('\'', "%27");
        let name = self.name.replace(' ', "%20").replace('\'', "%27");
        format!("?application_name={name}&options=-csearch_path%3D{path}{more}")
    }

    pub fn connect(&self) -> Sql {
        connect(&self.options(""))
    }

    pub fn run(&self, text: &str) {
        self.connect().batch_execute(text).expect("no error");
    }

    /// Kills the sessions of all stores in the schema.
    pub fn end_sessions(&self) {
        let end = "SELECT pg_terminate_backend(pid) FROM pg_stat_activity
            WHERE application_name = $1 AND pid <> pg_backend_pid()";
        self.connect().execute(end, &[&self.name]).expect("their end");
    }

    pub fn open(&self) -> PostgresStore {
        self.try_open("").expect("a store")
    }

    fn try_open(&self, more: &str) -> Result<PostgresStore, onceflight::Error> {
        PostgresStore::open(&format!("{}{}", url(), self.options(more)))
    }

    pub fn url(&self) -> String {
        format!("{}{}", url(), self.options(""))
    }
}

impl Drop for Schema {
    fn drop(&mut self) {
        let _ = connect("").batch_execute(&format!("DROP SCHEMA {} CASCADE", self.quoted()));
    }
}

fn url() -> String {
    env::var("ONCEFLIGHT_TEST_POSTGRES").expect("run this under `scripts/servers.sh run`")
}

fn connect(options: &str) -> Sql {
    Sql::connect(&format!("{}{options}", url()), NoTls).expect("a connection")
}

pub fn key() -> RecordKey {
    RecordKey::new("scope", "key").expect("a short scope")
}

#[test]
fn new_schema_can_be_opened_concurrently() {
    let schema = Schema::new();
    let stores = concurrently(8, |_| schema.open());
    let leads = stores.iter().filter(|store| {
        let claimed = store.claim(&key(), &claim(), soon()).expect("a claim");
        matches!(claimed, Claimed::Lead(_))
    });
    assert_eq!(leads.count(), 1);
}

#[test]
fn newer_schema_is_rejected() {
    let schema = Schema::new();
    drop(schema.open());
    schema.run("UPDATE onceflight_schema SET version = version + 1");
    let error = schema.try_open("").expect_err("it is newer");
    assert!(error.to_string().contains("newer"), "{error}");
    assert_eq!(error.kind(), ErrorKind::Store);
}

/// `pg_dump --schema-only`, as used for test databases, omits the version row.
#[test]
fn tables_without_version_row_are_usable() {
    let schema = Schema::new();
    drop(schema.open());
    schema.run("TRUNCATE onceflight_schema, onceflight_records");
    let claim = claim();
    led(&claim, schema.open().claim(&key(), &claim, soon()).expect("a claim"));
}

/// Programs that use the function of version 1 keep working during the migration.
#[test]
fn version_1_tables_are_migrated() {
    let schema = Schema::new();
    schema.run(include_str!("postgres_version_1.sql"));
    let mut old = schema.connect();
    let mut claim_as_of_old = |key: &RecordKey| -> (String, Option<i64>) {
        let text = "SELECT verdict, epoch FROM onceflight_claim(
            $1, $2, $3, NULL, $4, interval '1 hour', NULL, true, false, NULL)";
        let (id, token) = (key.id().0, [7_u8; 16]);
        let row =
            old.query_one(text, &[&id.as_slice(), &key.scope(), &key.key(), &token.as_slice()]);
        let row = row.expect("a row");
        (row.get(0), row.get(1))
    };
    let (verdict, first) = claim_as_of_old(&key());
    assert_eq!(verdict, "granted");
    let stores = concurrently(8, |_| schema.open());
    let version = "SELECT version FROM onceflight_schema";
    assert_eq!(schema.connect().query_one(version, &[]).expect("a row").get::<_, i32>(0), 2);
    let claim = || Claim { fingerprint: None, ..claim() };
    for store in &stores {
        in_progress(store.claim(&key(), &claim(), soon()).expect("a claim"));
    }
    let other = RecordKey::new("scope", "other").expect("a short scope");
    let second = led(&claim(), stores[0].claim(&other, &claim(), soon()).expect("a claim"));
    assert_eq!(claim_as_of_old(&other).0, "in progress");
    assert!(stores[1].evict(&other, soon()).expect("a reply"));
    let (verdict, third) = claim_as_of_old(&other);
    assert_eq!(verdict, "granted");
    let second = i64::try_from(second.held.epoch).ok();
    assert!(first < second && second < third, "{first:?} {second:?} {third:?}");
}

#[test]
fn role_without_create_can_use_existing_tables() {
    let schema = Schema::new();
    let role = format!("\"{}\"", unique());
    let quoted = schema.quoted();
    schema.run(&format!("CREATE ROLE {role}; GRANT USAGE ON SCHEMA {quoted} TO {role}"));
    let as_role = format!("%20-crole%3D{}", role.replace('"', ""));
    let error = schema.try_open(&as_role).expect_err("it may not create");
    assert!(error.to_string().contains("CREATE on the schema"), "{error}");
    drop(schema.open());
    schema.run(&format!(
        "GRANT SELECT ON onceflight_schema TO {role};
         GRANT SELECT, INSERT, UPDATE, DELETE ON onceflight_records TO {role};
         GRANT USAGE ON onceflight_epochs TO {role}"
    ));
    let store = schema.try_open(&as_role).expect("a store");
    let claim = claim();
    led(&claim, store.claim(&key(), &claim, soon()).expect("a claim"));
    schema.run(&format!("DROP OWNED BY {role}; DROP ROLE {role}"));
}

#[test]
fn dead_host_leaves_time_for_the_next() {
    let schema = Schema::new();
    let dead = listen(); // This host accepts connections but never responds.
    let dead = format!("@{},", dead.local_addr().expect("its address"));
    let url = schema.url().replacen('@', &dead, 1);
    let short_timeout = || IdempotencyTable::builder().store_timeout(Duration::from_secs(2));
    let table = eventually("the second host", || short_timeout().open(&url).ok());
    assert!(matches!(table.begin("key"), Ok(Begin::Lead(_))));
}

/// Opening must not fail just because a standby responds while the primary restarts.
#[test]
fn open_waits_for_primary_while_standby_is_up() {
    let schema = Schema::new();
    let standby = "%20-cdefault_transaction_read_only%3Don&target_session_attrs=read-write";
    let url = format!("{}{}", url(), schema.options(standby));
    IdempotencyTable::builder().open_late(&url).expect_err("it is no primary");
    let starting = listen().local_addr().expect("its address"); // This port is closed.
    let url = url.replacen('@', &format!("@{starting},"), 1);
    IdempotencyTable::builder().open_late(&url).expect("a table for later");
}

/// Some runtimes forbid a nested runtime, so the store must not start one.
#[test]
fn store_works_on_runtime_threads() {
    let schema = Schema::new();
    let (single, several) = (Builder::new_current_thread(), Builder::new_multi_thread());
    for mut runtime in [single, several] {
        let url = schema.url();
        let runtime = runtime.build().unwrap();
        let uses = move || async move {
            let table = IdempotencyTable::open(&url).unwrap();
            let request = table.request(&unique()).begin_async();
            if let StoreBegin::Lead(lead) = request.await.unwrap() {
                lead.complete(Response::new(201, b"paid")).await.unwrap();
            }
            assert!(matches!(table.begin(unique()).unwrap(), Begin::Lead(_)));
            drop(table);
        };
        runtime.block_on(uses.clone()());
        runtime.block_on(async { runtime.spawn(uses()).await }).unwrap();
    }
}

#[test]
fn missing_schema_is_reported() {
    let path = format!("{}?options=-csearch_path%3Dnowhere", url());
    let error = PostgresStore::open(&path).expect_err("nowhere to be");
    assert!(error.to_string().contains("search_path"), "{error}");
}

#[test]
fn read_only_server_replays_but_grants_no_lead() {
    let schema = Schema::new();
    let store = schema.open();
    let first = claim();
    let held = led(&first, store.claim(&key(), &first, soon()).expect("a claim")).held;
    let response = Response::new(200, b"done");
    let _ = store.complete(&key(), held, &response, LONG, soon()).expect("a reply");
    let standby = schema.try_open("%20-cdefault_transaction_read_only%3Don").expect("a store");
    let replayed = standby.claim(&key(), &claim(), soon()).expect("a claim");
    assert_eq!(completed(replayed).data(), b"done");
    let vacant = RecordKey::new("scope", "vacant").expect("a short scope");
    let error = standby.claim(&vacant, &claim(), soon()).expect_err("it can't be written");
    assert_eq!(error.kind(), ErrorKind::Store);
    assert!(error.to_string().contains("read-only"), "{error}");
}

#[test]
fn role_settings_have_no_effect() {
    let schema = Schema::new();
    let strict = "%20-cdefault_transaction_isolation%3Dserializable";
    let store = schema.try_open(strict).expect("a store");
    let leads = concurrently(8, |_| {
        let claimed = store.claim(&key(), &claim(), soon()).expect("a claim");
        matches!(claimed, Claimed::Lead(_))
    });
    assert_eq!(leads.iter().filter(|leads| **leads).count(), 1);
}

#[test]
fn role_function_checks_have_no_effect() {
    let schema = Schema::new();
    let checked = "%20-cplpgsql.extra_errors%3Dall";
    let store = schema.try_open(checked).expect("a store"); // The tables are created with these settings too.
    let lead = |claim: &Claim<'_>| led(claim, store.claim(&key(), claim, soon()).expect("a claim"));
    let first = lead(&claim());
    let settled = store.checkpoint(&key(), first.held, b"half", soon()).expect("a reply");
    assert_eq!(settled, Settled::Done);
    let settled = store.release(&key(), first.held, CANCEL_FOR_SUCCESSOR, soon()).expect("a reply");
    assert_eq!(settled, Settled::Done);
    let second = lead(&claim());
    assert_eq!(second.grant.attempt, 2);
    assert_eq!(second.grant.checkpoint.as_deref(), Some(&b"half"[..]));
    let response = Response::new(200, b"done");
    let _ = store.complete(&key(), second.held, &response, SHORT, soon()).expect("a reply");
    let third = loop {
        match store.claim(&key(), &claim(), soon()).expect("a claim") {
            Claimed::Completed(_) => thread::yield_now(), // The deadline has not passed.
            other => break led(&claim(), other),
        }
    };
    assert_eq!((third.grant.attempt, third.grant.checkpoint), (1, None));
}

#[test]
fn dropped_tables_are_reported() {
    let schema = Schema::new();
    let store = schema.open();
    schema.run("DROP TABLE onceflight_records");
    let error = store.claim(&key(), &claim(), soon()).expect_err("no table");
    assert!(error.to_string().contains("open the store again"), "{error}");
}

/// The error advises reopening the store, which must work although the version row still exists.
#[test]
fn reopening_recreates_dropped_objects() {
    let schema = Schema::new();
    let lead = || {
        let claim = claim();
        led(&claim, schema.open().claim(&key(), &claim, soon()).expect("a claim")).held.epoch
    };
    let mut last = lead();
    for drop in [
        "DELETE FROM onceflight_records; DROP TYPE onceflight_claimed CASCADE",
        "DELETE FROM onceflight_records; DROP TABLE onceflight_schema",
    ] {
        schema.run(drop);
        let next = lead();
        assert!(next > last, "{next} after {last}: {drop}");
        last = next;
    }
}

/// Recreating the tables after a migration dropped them would let completed work run again.
#[test]
fn schema_whose_tables_were_dropped_is_rejected() {
    let schema = Schema::new();
    let lead = || {
        let claim = claim();
        led(&claim, schema.open().claim(&key(), &claim, soon()).expect("a claim")).held.epoch
    };
    let mut last = lead();
    for drop in
        ["DROP TABLE onceflight_records", "DROP TABLE onceflight_records, onceflight_schema"]
    {
        schema.run(drop);
        let error = schema.try_open("").expect_err("the keys are gone").to_string();
        let (_, remedy) = error.split_once("run ").expect("a way out");
        schema.run(remedy);
        let next = lead();
        assert!(next > last, "{next} after {last}: {drop}");
        last = next;
    }
}

/// The error advises `pg_restore -t`, which restores the table without its primary key.
#[test]
fn restored_table_gets_its_missing_objects() {
    let schema = Schema::new();
    let lead = |store: &PostgresStore, name: &str| {
        let (key, claim) = (RecordKey::new("scope", name).expect("short"), claim());
        store.claim(&key, &claim, soon()).map(|claimed| led(&claim, claimed).held.epoch)
    };
    let before = schema.open();
    let mut last = lead(&before, "before").expect("a lead");
    for (number, lost) in
        ["", "DROP SEQUENCE onceflight_epochs", "DROP TYPE onceflight_claimed CASCADE"]
            .into_iter()
            .enumerate()
    {
        schema.run(&format!(
            "CREATE TABLE copy (LIKE onceflight_records); INSERT INTO copy TABLE onceflight_records;
            DROP TABLE onceflight_records, onceflight_schema; ALTER TABLE copy RENAME TO onceflight_records; {lost}"
        ));
        let error =
            lead(&before, &format!("{number}, too early")).expect_err("nothing is safe yet");
        assert!(error.to_string().contains("open the store again"), "{error}");
        let stores = concurrently(4, |_| schema.open());
        let contested = RecordKey::new("scope", "contested").expect("short");
        let leads = concurrently(8, |thread| {
            let claimed = stores[thread / 2].claim(&contested, &claim(), soon());
            matches!(claimed, Ok(Claimed::Lead(_)))
        });
        assert_eq!(leads.iter().filter(|led| **led).count(), usize::from(number == 0), "{lost}");
        let next = lead(&before, &format!("{number}, after")).expect("all is there");
        assert!(next > last, "{next} after {last}: {lost}");
        last = next;
    }
}

/// Two callers led a key while there was no primary key, which an operator has to investigate.
#[test]
fn duplicate_key_is_reported() {
    let schema = Schema::new();
    let claim = claim();
    led(&claim, schema.open().claim(&key(), &claim, soon()).expect("a claim"));
    schema.run(
        "ALTER TABLE onceflight_records DROP CONSTRAINT onceflight_records_pkey;
        INSERT INTO onceflight_records TABLE onceflight_records",
    );
    let error = schema.try_open("").expect_err("it is there twice").to_string();
    assert!(error.contains("two callers have led this key"), "{error}");
}

/// Rails and other frameworks dump the schema without our tables, but with our other objects.
#[test]
fn structure_dump_without_tables_is_usable() {
    let schema = Schema::new();
    drop(schema.open());
    schema.run(
        "DROP TABLE onceflight_records, onceflight_schema;
        DROP SEQUENCE onceflight_epochs; CREATE SEQUENCE onceflight_epochs",
    );
    let claim = claim();
    led(&claim, schema.open().claim(&key(), &claim, soon()).expect("a claim"));
}

/// A table purges once a minute, and an idle connection is closed after a minute.
#[test]
fn purge_keeps_no_connection_open() {
    let schema = Schema::new();
    let store = schema.open();
    schema.end_sessions();
    assert_eq!(store.purge(1, soon()).expect("a purge"), 0);
    let mut operator = connect("");
    let mut count = || -> i64 {
        let text = "SELECT count(*) FROM pg_stat_activity WHERE application_name = $1";
        operator.query_one(text, &[&schema.name]).expect("a row").get(0)
    };
    let until = Instant::now() + Duration::from_secs(30);
    while count() > 0 {
        assert!(Instant::now() < until, "the connection is still open");
        thread::sleep(Duration::from_millis(50));
    }
}

#[test]
fn invalid_record_is_an_error() {
    let (id, schema) = (key().id().to_string(), Schema::new());
    let (store, mut sql) = (schema.open(), schema.connect());
    let mut run = |text: &str| sql.batch_execute(text).expect("no error");
    run("ALTER TABLE onceflight_records ALTER token DROP NOT NULL");
    for damage in
        ["state = 9", "state = 2", "attempt = -1", "epoch = -1", "scope = 'other'", "key = 'other'"]
    {
        run("DELETE FROM onceflight_records");
        let first = claim();
        led(&first, store.claim(&key(), &first, soon()).expect("a claim"));
        run(&format!("UPDATE onceflight_records SET {damage}"));
        // A retried claim reads its grant from the record.
        let error = store.claim(&key(), &first, soon()).expect_err(damage);
        assert_eq!(error.kind(), ErrorKind::Store, "{damage}: {error}");
        assert!(error.to_string().contains(&id), "{damage}: {error}");
        failed(store.read(&key(), soon()));
        run("UPDATE onceflight_records SET token = NULL");
        failed(store.renew(&key(), led_by(&first), Some(LONG), soon()));
    }
}

/// Returns a lead that was never granted.
fn led_by(claim: &Claim<'_>) -> Held {
    Held { token: claim.token, epoch: 0 }
}

#[test]
fn only_watched_records_notify() {
    let schema = Schema::new();
    let other = Schema::new();
    let (store, elsewhere) = (schema.open(), other.open());
    let mut listener = store.listen(soon()).expect("a notification");
    let settle = |store: &PostgresStore, watched: bool, name: &str| {
        let key = RecordKey::new("scope", name).expect("a short scope");
        let first = claim();
        let held = led(&first, store.claim(&key, &first, soon()).expect("a claim")).held;
        if watched {
            let watching = Claim { watch: true, ..claim() };
            in_progress(store.claim(&key, &watching, soon()).expect("a claim"));
        }
        let response = Response::new(200, b"done");
        let _ = store.complete(&key, held, &response, LONG, soon()).expect("a reply");
        key.id()
    };
    settle(&store, false, "nobody waits");
    settle(&elsewhere, true, "another schema's");
    let watched = settle(&store, true, "a waiting caller");
    let mut received = Vec::new();
    while received.is_empty() {
        listener.wait(soon(), &mut |it| received.push(it)).expect("a notification");
    }
    assert_eq!(received, [Heard::Record(watched)]);
}

/// A full notification queue causes such a failure at commit.
#[test]
fn failed_notification_does_not_undo_settlement() {
    type Settle<'a> = &'a dyn Fn(&RecordKey, Held) -> Result<Settled, Error>;
    let schema = Schema::new();
    drop(schema.open());
    schema.run(
        "CREATE TABLE queue (id text);
         CREATE FUNCTION refuse() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN
             RAISE 'too many notifications in the NOTIFY queue' USING ERRCODE = '54000'; END $$;
         CREATE CONSTRAINT TRIGGER is_full AFTER INSERT ON queue DEFERRABLE INITIALLY DEFERRED
             FOR EACH ROW EXECUTE FUNCTION refuse();
         CREATE FUNCTION pg_notify(text, text) RETURNS void LANGUAGE sql AS 'INSERT INTO queue VALUES ($2)'",
    );
    let store = schema.try_open("%2Cpg_catalog").expect("a store"); // Its functions are created second.
    let settles: [Settle<'_>; 4] = [
        &|key, held| store.complete(key, held, &Response::new(200, b"done"), LONG, soon()),
        &|key, held| store.release(key, held, CANCEL_FOR_SUCCESSOR, soon()),
        &|key, held| store.release(key, held, Release::Abandon, soon()),
        &|key, _| store.evict(key, soon()).map(|_| Settled::Done),
    ];
    for (number, settle) in settles.iter().enumerate() {
        let key = RecordKey::new("scope", number.to_string()).expect("a short scope");
        let first = claim();
        let held = led(&first, store.claim(&key, &first, soon()).expect("a claim")).held;
        in_progress(store.claim(&key, &Claim { watch: true, ..claim() }, soon()).expect("a claim"));
        assert_eq!(settle(&key, held), Ok(Settled::Done), "{number}");
        let state = store.read(&key, soon()).expect("a reply").map(|record| record.state);
        assert_eq!(state, [Some(Completed), Some(Released), Some(InProgress), None][number]);
    }
}

/// While a table is rewritten, `lock_timeout` ends each attempt but not the caller's wait.
#[test]
fn locked_table_is_waited_for() {
    let schema = Schema::new();
    let store = schema.open();
    let mut sql = schema.connect();
    let mut tx = sql.transaction().expect("a transaction");
    tx.batch_execute("LOCK TABLE onceflight_records").expect("a lock");
    let mut watcher = schema.connect();
    let waits = "SELECT query_start::text FROM pg_stat_activity
        WHERE application_name = $1 AND query LIKE 'SET LOCAL%EXPLAIN%'";
    let first = claim();
    thread::scope(|scope| {
        let waiting = scope.spawn(|| store.claim(&key(), &first, soon()));
        let mut seen = HashSet::new();
        eventually("a second probe of the lock", || {
            let rows = watcher.query(waits, &[&schema.name]).expect("rows");
            seen.extend(rows.iter().map(|row| row.get::<_, String>(0)));
            (seen.len() > 1).then_some(())
        });
        tx.commit().expect("a commit");
        led(&first, waiting.join().expect("no panic").expect("a claim"));
    });
}

#[test]
fn killed_session_is_replaced() {
    let schema = Schema::new();
    let store = schema.open().with_max_connections(4);
    concurrently(4, |_| store.read(&key(), soon()).expect("a reply"));
    schema.end_sessions();
    for number in 0..8 {
        let key = RecordKey::new("scope", number.to_string()).expect("a short scope");
        let claim = claim();
        led(&claim, store.claim(&key, &claim, soon()).expect("a claim"));
    }
}

#[test]
fn timed_out_claim_ends_on_the_server() {
    let schema = Schema::new();
    let store = schema.open();
    let mut sql = schema.connect();
    let mut tx = sql.transaction().expect("a transaction");
    let first = claim();
    led(&first, store.claim_in(&mut tx, &key(), &first).expect("a claim"));
    store.read(&key(), soon()).expect("a reply"); // Open a connection.
    let mut watcher = schema.connect();
    let mut waiting = || {
        let held_up =
            "SELECT FROM pg_stat_activity WHERE application_name = $1 AND wait_event_type = 'Lock'";
        !watcher.query(held_up, &[&schema.name]).expect("rows").is_empty()
    };
    let deadline = Instant::now() + Duration::from_secs(1);
    thread::scope(|scope| {
        let second = scope.spawn(|| store.claim(&key(), &claim(), deadline));
        eventually("a claim that waits", || waiting().then_some(()));
        let late = second.join().expect("no panic").expect_err("another's key");
        assert_eq!(late.kind(), ErrorKind::Timeout, "{late}");
    });
    eventually("its end", || (!waiting()).then_some(()));
    tx.rollback().expect("a rollback");
    assert!(
        store.read(&key(), soon()).expect("a reply").is_none(),
        "the timed-out claim took effect"
    );
}

#[test]
fn no_message_leaks_the_password() {
    let server = listen();
    let address = server.local_addr().expect("its address");
    thread::spawn(move || server.incoming().for_each(drop)); // This closes the connection.
    for (rest, kind) in [
        (format!("{address}/db"), ErrorKind::Store),
        (format!("{address}/db?sslmode=maybe"), ErrorKind::Invalid),
        (format!("{address}th/db"), ErrorKind::Invalid),
        (format!("[{address}/db"), ErrorKind::Invalid),
    ] {
        let url = format!("postgres://user:s3cret@{rest}");
        let error = PostgresStore::open(&url).expect_err(&url);
        assert_eq!(error.kind(), kind, "{url}: {error}");
        assert!(!format!("{error} {error:?}").contains("s3cret"), "{error}");
    }
    assert!(!format!("{:?}", Schema::new().open()).contains("onceflight_"));
}

#[test]
fn many_threads_share_few_connections() {
    let schema = Schema::new();
    let store = schema.try_open("&max_connections=2").expect("a store");
    let leads = concurrently(16, |number| {
        let key = RecordKey::new("scope", (number % 4).to_string()).expect("a short scope");
        let claimed = store.claim(&key, &claim(), soon()).expect("a claim");
        thread::yield_now();
        matches!(claimed, Claimed::Lead(_))
    });
    assert_eq!(leads.iter().filter(|leads| **leads).count(), 4);
    let count = "SELECT count(*) FROM pg_stat_activity WHERE application_name = $1 AND pid <> pg_backend_pid()";
    let sessions: i64 = schema.connect().query_one(count, &[&schema.name]).expect("a row").get(0);
    assert!(sessions <= 2, "{sessions}");
}
