//! A backup that locks the MySQL table is an outage, and leaves no connections behind.

use std::ffi::OsStr;
use std::net::TcpStream;
use std::time::{Duration, Instant};
use std::{io, thread};

use mysql::prelude::Queryable;
use mysql::{Conn, Row, TxOpts};
use onceflight::store::{Claim, MysqlStore, RecordKey, Store};
use test_support::proxy::listen;
use test_support::servers::Servers;

use crate::harness::*;
use crate::mysql_server::{Database, connect, url};

/// The lock of a plain `mysqldump`.
const LOCK: &str = "LOCK TABLES onceflight_records READ";

fn key(name: &str) -> RecordKey {
    RecordKey::new("scope", name).unwrap()
}

fn lock(database: &Database) -> Conn {
    let mut backup = database.connect();
    backup.query_drop(LOCK).unwrap();
    backup
}

/// Returns the URL of a relay for one connection, which never closes its side to the server. Unlike
/// MySQL, MariaDB would otherwise notice that a waiting client has left.
fn hide_disconnect(url: &str) -> String {
    let host = url.split(['@', '/']).nth(3).expect("the URL should have a user and a host");
    let server = TcpStream::connect(host).unwrap();
    let listener = listen();
    let relayed = url.replace(host, &listener.local_addr().unwrap().to_string());
    thread::spawn(move || {
        let (client, _) = listener.accept().unwrap();
        thread::scope(|scope| {
            scope.spawn(|| io::copy(&mut &client, &mut &server));
            scope.spawn(|| io::copy(&mut &server, &mut &client));
        });
    });
    format!("{relayed}?sslmode=disable")
}

#[test]
fn abandoned_statement_ends_on_the_server() {
    let database = Database::new();
    let store = MysqlStore::open(&hide_disconnect(&url(&database.name))).unwrap();
    store.claim(&key("first"), &claim(), soon()).unwrap();
    let _backup = lock(&database);
    let mut watcher = database.connect();
    let mut is_waiting = || {
        // MySQL fails to read `information_schema.processlist` while a statement has binary values.
        let sessions: Vec<Row> = watcher.query("SHOW PROCESSLIST").unwrap();
        sessions.iter().any(|session| {
            let text =
                |column| session.get::<Option<String>, _>(column).flatten().unwrap_or_default();
            text("db") == database.name && text("State").starts_with("Waiting for table")
        })
    };
    failed(store.claim(&key("second"), &claim(), Instant::now() + Duration::from_secs(2)));
    eventually_slow("the abandoned statement", || is_waiting().then_some(()));
    eventually_slow("the end of the statement", || (!is_waiting()).then_some(()));
}

/// A large request extends the client's wait beyond the server's.
#[test]
fn timeout_of_the_server_is_not_a_busy_key() {
    let database = Database::new();
    let store = database.open();
    store.claim(&key("first"), &claim(), soon()).unwrap();
    let _backup = lock(&database);
    let fingerprint = vec![0; 12 << 20];
    let large = Claim { fingerprint: Some(&fingerprint), ..claim() };
    failed(store.claim(&key("second"), &large, Instant::now() + Duration::from_secs(13)));
}

#[test]
fn claim_in_a_transaction_fails_as_in_an_outage() {
    let database = Database::new();
    let store = database.open();
    let _backup = lock(&database);
    let mut sql = database.connect();
    sql.query_drop("SET lock_wait_timeout = 1").unwrap();
    let mut transaction = sql.start_transaction(TxOpts::default()).unwrap();
    failed(store.claim_in(&mut transaction, &key("first"), &claim()));
}

/// With this setting, a `COMMIT` begins a new transaction. Later claims would stay uncommitted,
/// and their locks would block a backup.
#[test]
fn batch_leaves_no_transaction_open_on_a_chaining_server() {
    let options = [("MARIADB_OPTIONS", OsStr::new("--completion-type=CHAIN"))];
    let servers = Servers::start("mysql", &options);
    let store = MysqlStore::open(&servers.url).unwrap();
    store.claim_many(&[(&key("first"), claim()), (&key("second"), claim())], soon()).unwrap();
    store.claim(&key("third"), &claim(), soon()).unwrap();
    let third = "SELECT count(*) FROM onceflight_records WHERE `key` = 'third'";
    assert_eq!(connect(&servers.url).query_first(third).unwrap(), Some(1));
}
