//! Postgres in enterprise setups: publications, minimal privileges, a schema per tenant, and
//! programs that call the claim function.

use std::env;

use onceflight::ErrorKind;
use onceflight::store::{PostgresStatement, PostgresStore, RecordKey, Response, Settled, Store};
use postgres::error::SqlState;
use postgres::{Client as Sql, NoTls, Transaction};

use crate::harness::*;
use crate::postgres_server::Schema;

/// A dedicated database, because publications and default privileges are database-wide.
struct Database {
    name: String,
    url: String,
}

impl Database {
    fn new(set_up: &str) -> Self {
        let name = unique().replace('-', "_");
        run(&server(), &format!("CREATE DATABASE {name}"));
        let url = format!("{}/{name}", server().rsplit_once('/').expect("a database").0);
        run(&url, set_up);
        Self { name, url }
    }
}

impl Drop for Database {
    fn drop(&mut self) {
        let mut sql = Sql::connect(&server(), NoTls).expect("a connection");
        let _ = sql.batch_execute(&format!("DROP DATABASE {} WITH (FORCE)", self.name));
        let _ = sql.batch_execute(&format!("DROP ROLE IF EXISTS {}", self.name));
    }
}

fn server() -> String {
    env::var("ONCEFLIGHT_TEST_POSTGRES").expect("run this under `scripts/servers.sh run`")
}

fn run(url: &str, text: &str) {
    Sql::connect(url, NoTls).expect("a connection").batch_execute(text).expect("no error");
}

fn key() -> RecordKey {
    RecordKey::new("shop", "order 7").expect("a short scope")
}

/// Inserts, changes and deletes a record.
fn use_all_privileges(url: &str) {
    let store = PostgresStore::open(url).expect("a store");
    let lead = || {
        let claim = claim();
        led(&claim, store.claim(&key(), &claim, soon()).expect("a claim")).held
    };
    assert_eq!(store.release(&key(), lead(), CANCEL_FOR_SUCCESSOR, soon()), Ok(Settled::Done));
    let done = store.complete(&key(), lead(), &Response::new(201, b"paid"), LONG, soon());
    assert_eq!((done, store.forget(&key(), soon())), (Ok(Settled::Done), Ok(true)));
}

/// Change data capture tools such as Debezium create such a publication.
#[test]
fn works_with_publication_for_all_tables() {
    let database = Database::new("CREATE PUBLICATION everything FOR ALL TABLES");
    use_all_privileges(&database.url);
    // Restoring only the table omits its primary key.
    run(&database.url, "ALTER TABLE onceflight_records DROP CONSTRAINT onceflight_records_pkey");
    use_all_privileges(&database.url);
}

#[test]
fn documented_privileges_suffice_without_default_execute() {
    let database =
        Database::new("ALTER DEFAULT PRIVILEGES REVOKE EXECUTE ON FUNCTIONS FROM PUBLIC");
    drop(PostgresStore::open(&database.url).expect("the migration"));
    let role = &database.name;
    let grants = format!(
        "CREATE ROLE {role} LOGIN; GRANT USAGE ON SCHEMA public TO {role}; GRANT USAGE, UPDATE ON onceflight_epochs TO {role};
        GRANT SELECT ON onceflight_schema TO {role}; GRANT SELECT, INSERT, UPDATE, DELETE ON onceflight_records TO {role}"
    );
    run(&database.url, &grants);
    let url = database.url.replace("postgres@", &format!("{role}@"));
    use_all_privileges(&url);

    // After a failover, the sequence can be behind the epochs that a process has seen.
    let store = PostgresStore::open(&url).expect("a store");
    run(&database.url, "ALTER SEQUENCE onceflight_epochs RESTART");
    let claim = claim();
    led(&claim, store.claim(&key(), &claim, soon()).expect("a claim"));
}

/// Starts a transaction that fails instead of waiting for a lock.
fn begin_without_waiting(sql: &mut Sql) -> Transaction<'_> {
    let mut tx = sql.transaction().expect("a transaction");
    tx.batch_execute("SET LOCAL lock_timeout = '1ms'").expect("a setting");
    tx
}

#[test]
fn tenants_with_equal_keys_do_not_wait_for_each_other() {
    let (one, other) = (Schema::new(), Schema::new());
    let (mut first, mut second) = (one.connect(), other.connect());
    let mut transactions =
        [&mut first, &mut second].map(|sql| sql.transaction().expect("a transaction"));
    transactions[1].batch_execute("SET LOCAL lock_timeout = '10s'").expect("a setting");
    // The released function, which another test calls, locks its key in the whole database.
    let key = RecordKey::new("tenants", "order 7").expect("a short scope");
    for (schema, tx) in [&one, &other].into_iter().zip(&mut transactions) {
        let claim = claim();
        led(&claim, schema.open().claim_in(tx, &key, &claim).expect("a claim"));
    }
}

/// Epochs could decrease if the function `onceflight_claim` generated one during a claim.
#[test]
fn claim_and_function_exclude_each_other() {
    let schema = Schema::new();
    let store = schema.open();
    let by_function = |tx: &mut Transaction<'_>| {
        let (key, none) = (key(), None::<i64>);
        let (id, token) = (&key.id().0[..], &[7_u8; 16][..]);
        let text = store.sql(PostgresStatement::Claim);
        tx.query_one(
            text,
            &[
                &id,
                &key.scope(),
                &key.key(),
                &None::<&[u8]>,
                &token,
                &none,
                &none,
                &true,
                &false,
                &none,
            ],
        )
    };
    let (mut one, mut other) = (schema.connect(), schema.connect());
    let mut first = one.transaction().expect("a transaction");
    by_function(&mut first).expect("a lead");
    // The advisory lock remains, but no row conflicts.
    first.batch_execute("DELETE FROM onceflight_records").expect("no row");
    let refused = store
        .claim_in(&mut begin_without_waiting(&mut other), &key(), &claim())
        .expect_err("it waits");
    assert_eq!(refused.kind(), ErrorKind::Timeout, "{refused}");
    first.rollback().expect("a rollback");
    let mut first = one.transaction().expect("a transaction");
    store.claim_in(&mut first, &key(), &claim()).expect("a lead");
    first.batch_execute("DELETE FROM onceflight_records").expect("no row");
    let refused = by_function(&mut begin_without_waiting(&mut other)).expect_err("it waits");
    assert_eq!(refused.code(), Some(&SqlState::LOCK_NOT_AVAILABLE), "{refused:?}");
}
