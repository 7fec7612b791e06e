//! MySQL and MariaDB specifics: the schema, server settings and rejected configurations.

use std::collections::HashSet;
use std::env;
use std::io::{Read, Write};
use std::net::{Shutdown, TcpStream};
#[cfg(feature = "capi")]
use std::process::{Command, Stdio};
use std::thread;
use std::time::{Duration, Instant};

use mysql::prelude::Queryable;
use mysql::{Conn, Opts, params};
use onceflight::store::{
    Claim, Claimed, Completion, MysqlStatement, MysqlStore, RecordKey, Release, Response, Settled,
    Store,
};
use onceflight::{Error, ErrorKind, IdempotencyTable};
use test_support::proxy::listen;
use test_support::servers::Servers;

use crate::harness::*;

/// A dedicated database that is dropped with the test.
pub struct Database {
    pub name: String,
}

impl Database {
    pub fn new() -> Self {
        let database = Self { name: unique().replace('-', "_") };
        connect(&url(""))
            .query_drop(format!("CREATE DATABASE {}", database.name))
            .expect("a database");
        database
    }

    pub fn connect(&self) -> Conn {
        connect(&url(&self.name))
    }

    pub fn run(&self, text: &str) {
        self.connect().query_drop(text).expect("no error");
    }

    pub fn open(&self) -> MysqlStore {
        self.try_open("").expect("a store")
    }

    fn try_open(&self, parameters: &str) -> Result<MysqlStore, Error> {
        MysqlStore::open(&format!("{}{parameters}", url(&self.name)))
    }

    /// Kills the sessions of all stores in the database.
    fn end_sessions(&self) {
        let mut sql = connect(&url(""));
        let all = "SELECT id FROM information_schema.processlist WHERE db = ?";
        for id in sql.exec::<u64, _, _>(all, (&self.name,)).expect("sessions") {
            let _ = sql.query_drop(format!("KILL {id}")); // The session may already have ended.
        }
    }
}

impl Drop for Database {
    fn drop(&mut self) {
        let _ = connect(&url("")).query_drop(format!("DROP DATABASE {}", self.name));
    }
}

/// Returns the test server's URL with another database.
pub fn url(database: &str) -> String {
    let url = env::var("ONCEFLIGHT_TEST_MYSQL").expect("run this under `scripts/servers.sh run`");
    let (server, _) = url.rsplit_once('/').expect("a database");
    format!("{server}/{database}")
}

pub fn connect(url: &str) -> Conn {
    Conn::new(Opts::from_url(url).expect("a URL")).expect("a connection")
}

fn key() -> RecordKey {
    RecordKey::new("scope", "key").expect("a short scope")
}

fn lead(store: &MysqlStore, key: &RecordKey) -> u64 {
    let claim = claim();
    led(&claim, store.claim(key, &claim, soon()).expect("a claim")).held.epoch
}

#[test]
fn new_database_can_be_opened_concurrently() {
    let database = Database::new();
    let stores = concurrently(8, |_| database.open());
    let leads = stores.iter().filter(|store| {
        let claimed = store.claim(&key(), &claim(), soon()).expect("a claim");
        matches!(claimed, Claimed::Lead(_))
    });
    assert_eq!(leads.count(), 1);
}

/// A statement that locked the index of epochs before the row would deadlock with a batch.
#[test]
fn updates_of_a_lead_find_its_row_by_the_primary_key() {
    use MysqlStatement::{Abandon, Checkpoint, Complete, Evict, Fence, Forget, Renew, Watch};

    let database = Database::new();
    let store = database.open();
    for number in 0..50 {
        lead(&store, &RecordKey::new("scope", number.to_string()).expect("a short scope"));
    }
    let epoch = lead(&store, &key());
    let mut connection = database.connect();
    let release = MysqlStatement::Release;
    for statement in [Abandon, Checkpoint, Complete, Evict, Fence, Forget, release, Renew, Watch] {
        let text = MysqlStore::sql(statement);
        let lines: Vec<_> = text.lines().filter(|line| !line.starts_with("--")).collect();
        let mut text = lines.join(" ").replace(":id", &format!("x'{}'", key().id()));
        text = text.replace(":epoch", &epoch.to_string()).replace(":scope", "'scope'");
        // The other parameters become user variables, whose values don't affect the plan.
        let explain = format!("EXPLAIN {}", text.replace(":state", "1").replace(':', "@"));
        let plan: mysql::Row = connection.query_first(explain).expect("a plan").expect("a row");
        let index: Option<String> = plan.get("key").expect("a column");
        assert_eq!(index.as_deref(), Some("PRIMARY"), "{statement:?}");
    }
}

#[test]
fn newer_tables_are_rejected() {
    let database = Database::new();
    drop(database.open());
    database.run("UPDATE onceflight_schema SET version = version + 1");
    let error = database.try_open("").expect_err("they are newer");
    assert!(error.to_string().contains("newer"), "{error}");
}

/// Recreating the tables after a migration dropped them would let completed work run again.
#[test]
fn database_whose_tables_were_dropped_is_rejected() {
    let database = Database::new();
    let store = database.open();
    let before = lead(&store, &key());
    database.run("DROP TABLE onceflight_records, onceflight_schema");
    let error = store.claim(&key(), &claim(), soon()).expect_err("no table");
    assert!(error.to_string().contains("open the store again"), "{error}");
    let error = database.try_open("").expect_err("the keys are gone").to_string();
    let (_, remedy) = error.split_once("run ").expect("a way out");
    database.run(remedy);
    assert!(lead(&database.open(), &key()) > before);
}

/// A dump without routines omits the procedure.
#[test]
fn missing_procedure_is_created() {
    let database = Database::new();
    let before = lead(&database.open(), &key());
    database.run("DROP PROCEDURE onceflight_claim");
    let other = RecordKey::new("scope", "other").expect("a short scope");
    assert!(lead(&database.open(), &other) > before);
}

#[test]
fn older_procedure_is_replaced() {
    let database = Database::new();
    drop(database.open());
    database.run("DROP PROCEDURE onceflight_claim");
    database.run("CREATE PROCEDURE onceflight_claim() SELECT 'old'");
    lead(&database.open(), &key());
    assert_eq!(claim_by_procedure(&database), "in progress");
}

/// Returns the outcome of the public `Claim` statement.
fn claim_by_procedure(database: &Database) -> String {
    let (key, claim) = (key(), claim());
    let params = params! {
        "id" => key.id().0, "scope" => key.scope(), "key" => key.key(), "fingerprint" => claim.fingerprint, "token" => claim.token.0,
        "lease" => None::<i64>, "keep" => None::<i64>, "take_over" => true, "watch" => false, "following" => None::<i64>,
    };
    let row = database.connect().exec_first(MysqlStore::sql(MysqlStatement::Claim), params);
    row.expect("no error").and_then(|row: mysql::Row| row.get(0)).expect("a verdict")
}

#[test]
fn lead_from_procedure_blocks_store_claims() {
    let database = Database::new();
    let store = database.open();
    assert_eq!(claim_by_procedure(&database), "granted");
    in_progress(store.claim(&key(), &claim(), soon()).expect("a claim"));
}

/// The server must not evaluate a sum with NULL as floating point, which cannot represent "never".
#[test]
fn claim_without_expiry_takes_over() {
    let database = Database::new();
    let store = database.open();
    for _ in 0..2 {
        let endless = Claim { lease: None, keep: None, ..claim() };
        let held = led(&endless, store.claim(&key(), &endless, soon()).expect("a claim")).held;
        let record = store.read(&key(), soon()).expect("a reply").expect("a record");
        assert_eq!((record.lease_left, record.expires_in), (None, None));
        assert_eq!(store.release(&key(), held, Release::Abandon, soon()), Ok(Settled::Done));
    }
}

/// Without the primary key, every insert would succeed and every claim would lead.
#[test]
fn table_without_its_primary_key_is_an_error() {
    let database = Database::new();
    let store = database.open();
    lead(&store, &key());
    database.run("ALTER TABLE onceflight_records DROP PRIMARY KEY");
    let error = store.claim(&key(), &claim(), soon()).expect_err("nothing keeps a second lead out");
    assert!(error.to_string().contains("lacks its primary key"), "{error}");
}

/// Such a server is another product, whose epochs are not known to increase.
#[test]
fn server_without_stored_procedures_is_rejected() {
    let database = Database::new();
    let address = url("").split_once('@').expect("a user").1.trim_end_matches('/').to_owned();
    let listener = listen();
    let url = url(&database.name)
        .replace(&address, &listener.local_addr().expect("its address").to_string());
    // This proxy inserts a keyword that the server does not know.
    thread::spawn(move || {
        let (mut client, _) = listener.accept().expect("a client");
        let mut server = TcpStream::connect(&address).expect("the server");
        let (mut from, mut to) =
            (server.try_clone().expect("a socket"), client.try_clone().expect("a socket"));
        thread::spawn(move || std::io::copy(&mut from, &mut to));
        let mut head = [0; 4];
        while client.read_exact(&mut head).is_ok() {
            let mut packet = vec![0; usize::from(head[0]) + 256 * usize::from(head[1])];
            client.read_exact(&mut packet).expect("a packet");
            if packet[1..].starts_with(b"CREATE PROCEDURE") {
                packet[8] = b'X';
            }
            server.write_all(&[&head[..], &packet].concat()).expect("the server");
        }
    });
    let error =
        MysqlStore::open(&format!("{url}?sslmode=disable")).expect_err("it makes no procedure");
    assert!(error.to_string().contains("supports stored procedures"), "{error}");
}

#[test]
fn fences_outlive_truncation() {
    let database = Database::new();
    let store = database.open();
    let mut before = lead(&store, &key());
    for round in 0..2 {
        database.run("TRUNCATE onceflight_records");
        // A new store does not know the last epoch.
        let after = lead(&database.open(), &key());
        assert!(after > before, "{before} {after}");
        before = after;
        database.run("TRUNCATE onceflight_records");
        let after = concurrently(8, |number| {
            let key = RecordKey::new("scope", format!("{round} {number}")).expect("a short scope");
            // Half of the threads use a store that knows the last fence, and half use a new one.
            if number < 4 { lead(&store, &key) } else { lead(&database.open(), &key) }
        });
        assert!(after.iter().all(|epoch| *epoch > before), "{before} {after:?}");
        assert_eq!(after.iter().collect::<HashSet<_>>().len(), 8);
        before = after.into_iter().max().expect("eight");
    }
}

#[test]
fn invalid_record_is_an_error() {
    let (id, database) = (key().id().to_string(), Database::new());
    let store = database.open();
    for damage in [
        "state = 9",
        "state = 2",
        "attempt = -1",
        "epoch = -1",
        "scope = 'other'",
        "`key` = 'other'",
    ] {
        let first = claim();
        led(&first, store.claim(&key(), &first, soon()).expect("a claim"));
        database.run(&format!("UPDATE onceflight_records SET {damage}"));
        let error = store.claim(&key(), &first, soon()).expect_err(damage);
        assert_eq!(error.kind(), ErrorKind::Store, "{damage}: {error}");
        assert!(error.to_string().contains(&id), "{damage}: {error}");
        failed(store.read(&key(), soon()));
        assert!(store.evict(&key(), soon()).expect("a reply"), "{damage}");
        lead(&store, &key());
        database.run("DELETE FROM onceflight_records");
    }
}

#[test]
fn killed_session_is_replaced() {
    let database = Database::new();
    let store = database.open().with_max_connections(4);
    concurrently(4, |_| store.read(&key(), soon()).expect("a reply"));
    database.end_sessions();
    for number in 0..8 {
        lead(&store, &RecordKey::new("scope", number.to_string()).expect("a short scope"));
    }
}

/// Runs all cases that need dedicated servers on one pair. The order matters, because each case
/// reconfigures them.
#[test]
fn only_the_primary_is_used() {
    let start = |options: &str| Servers::start("mysql", &[("MARIADB_OPTIONS", options.as_ref())]);
    let (primary, replica) = (start("--server-id=1 --log-bin"), start("--server-id=2"));
    store_sends_quit_on_close(&primary);
    writable_replica_is_rejected(&primary, &replica);
    let fresh = "STOP SLAVE; DROP DATABASE onceflight; CREATE DATABASE onceflight";
    connect(&replica.url).query_drop(fresh).expect("a server without a primary or records");
    server_defaults_have_no_effect(&replica);
    replica_is_rejected(&replica);
}

/// The server's default time zone, SQL mode and isolation level have no effect.
fn server_defaults_have_no_effect(server: &Servers) {
    connect(&server.url)
        .query_drop(
            "SET GLOBAL time_zone = '+11:00', GLOBAL sql_mode = 'ANSI,NO_BACKSLASH_ESCAPES,NO_AUTO_VALUE_ON_ZERO', GLOBAL autocommit = 0,
             GLOBAL innodb_lock_wait_timeout = 50, GLOBAL character_set_server = 'ucs2';
             SET GLOBAL TRANSACTION ISOLATION LEVEL SERIALIZABLE",
        )
        .expect("settings");
    let (one, other) = (MysqlStore::open(&server.url), MysqlStore::open(&server.url));
    let (one, other) = (one.expect("a store"), other.expect("a store"));
    let first = claim();
    let led = led(&first, one.claim(&key(), &first, soon()).expect("a claim"));
    let (_, left) = in_progress(other.claim(&key(), &claim(), soon()).expect("a claim"));
    assert!(left.is_some_and(|left| left <= LONG && left > LONG / 2), "{left:?}");
    let response = Response::new(200, "déjà vu".as_bytes());
    let done = one.complete(&key(), led.held, &response, LONG, soon()).expect("a reply");
    assert_eq!(done, Settled::Done);
    assert_eq!(completed(other.claim(&key(), &claim(), soon()).expect("a claim")), response);
}

/// If a writable replica were used, a key could have two leads while the primary restarts.
fn writable_replica_is_rejected(primary: &Servers, replica: &Servers) {
    let port = Opts::from_url(&primary.url).expect("a URL").get_tcp_port();
    connect(&replica.url)
        .query_drop(format!(
            "CHANGE MASTER TO master_host = '127.0.0.1', master_port = {port}, master_user = 'root'; START SLAVE"
        ))
        .expect("a replica");
    let both = primary
        .url
        .replace("/onceflight", &format!(",{}", replica.url.split_once('@').expect("a user").1));
    let store = MysqlStore::open(&both).expect("the primary");
    lead(&store, &key());
    connect(&primary.url).query_drop("SET GLOBAL binlog_format = 'STATEMENT'").expect("a setting");
    let error = MysqlStore::open(&primary.url).expect_err("each claim would fail");
    assert!(error.to_string().contains("set binlog_format"), "{error}");
    primary.control("mysql", "stop");
    let error = MysqlStore::open(&both).expect_err("there is no primary");
    assert!(error.to_string().contains("is a replica"), "{error}");
    store.claim(&key(), &claim(), soon()).expect_err("there is no primary");
    MysqlStore::open(&format!("{}?replica=allow", replica.url)).expect("a store");
}

/// A replica lags, so work would run twice.
fn replica_is_rejected(server: &Servers) {
    let store = MysqlStore::open(&server.url).expect("a store");
    lead(&store, &RecordKey::new("scope", "before").expect("a short scope"));
    connect(&server.url).query_drop("SET GLOBAL read_only = 1").expect("a setting");
    // `read_only` does not stop a user with SUPER, such as this one.
    let after = RecordKey::new("scope", "after").expect("a short scope");
    store.claim(&after, &claim(), soon()).expect_err("another server is the primary now");
    let error = MysqlStore::open(&server.url).expect_err("a replica is rejected");
    assert!(error.to_string().contains("is a replica"), "{error}");
    // If the URL lists both servers, the primary is selected.
    let (_, primary) = url("onceflight")
        .split_once('@')
        .map(|(a, b)| (a.to_owned(), b.to_owned()))
        .expect("a user");
    let (replica, _) = server.url.rsplit_once('/').expect("a database");
    MysqlStore::open(&format!("{replica},{primary}")).expect("the primary");
    // While the primary restarts, its port refuses connections.
    let starting = listen().local_addr().expect("its address");
    let url = server.url.replacen('@', &format!("@{starting},"), 1);
    IdempotencyTable::builder().open_late(&url).expect("a table for later");
}

/// Without `COM_QUIT`, the server logs a warning for each closed connection.
fn store_sends_quit_on_close(server: &Servers) {
    let store = MysqlStore::open(&server.url).expect("a store");
    lead(&store, &RecordKey::new("scope", "brief").expect("a short scope"));
    drop(store);
    let mut sql = connect(&server.url);
    let others = "SELECT count(*) FROM information_schema.processlist WHERE id <> connection_id() AND user = 'root'";
    eventually_slow("the end of its sessions", || {
        sql.query_first::<u64, _>(others).expect("a row").filter(|count| *count == 0)
    });
    let aborted = sql.query_first::<(String, u64), _>("SHOW GLOBAL STATUS LIKE 'Aborted_clients'");
    assert_eq!(aborted.expect("a row").expect("a row").1, 0);
}

/// The call must wait until its deadline, not just for two read timeouts of 2.5 s.
#[test]
fn locked_table_is_waited_for() {
    let database = Database::new();
    let url = url(&database.name);
    // The first of several hosts gets a share of the time to connect, but all of it for queries.
    let host = url.split(['@', '/']).nth(3).expect("a user and a host");
    let store = MysqlStore::open(&url.replace(host, &format!("{host},{host}"))).expect("a store");
    let (mut sql, mut watcher) = (database.connect(), database.connect());
    sql.query_drop("LOCK TABLES onceflight_records WRITE").expect("a lock");
    thread::scope(|scope| {
        let waiting = scope.spawn(|| store.read(&key(), soon()));
        // A reused connection would time out early, so this must be a new one.
        let long = "SELECT id FROM information_schema.processlist
            WHERE db = database() AND state LIKE 'Waiting for table%' AND time > 4";
        eventually_slow("a long wait", || watcher.query_first::<u64, _>(long).expect("a reply"));
        sql.query_drop("UNLOCK TABLES").expect("no lock");
        assert!(waiting.join().expect("no panic").expect("a reply").is_none());
    });
}

/// The scan must finish even if reading the whole table takes longer than one call.
#[test]
fn large_table_is_scanned_for_undecided_records() {
    let database = Database::new();
    let store = database.open();
    let lost = Claim { keep: None, take_over: false, ..claim() };
    let held = led(&lost, store.claim(&key(), &lost, soon()).expect("a claim")).held;
    assert_eq!(store.release(&key(), held, Release::Abandon, soon()), Ok(Settled::Done));
    for number in 0..200 {
        lead(&store, &RecordKey::new("scope", number.to_string()).expect("a short scope"));
    }
    // This view takes a few seconds to read, as if it had millions of rows.
    database.run(
        "RENAME TABLE onceflight_records TO many;
        CREATE VIEW onceflight_records AS SELECT id, scope, `key`, attempt, sleep(0.005) + state AS state, keep, lease_until, status, body,
            checkpoint, expires_at FROM many",
    );
    let found = eventually_slow("a reply", || {
        store.undecided(9, Instant::now() + Duration::from_millis(500)).ok()
    });
    assert_eq!(found.into_iter().map(|it| it.key).collect::<Vec<_>>(), [key()]);
}

/// The comment at the top of the script promises that the `mysql` client can run it.
#[cfg(feature = "capi")]
#[test]
fn schema_script_runs_in_mysql_client() {
    let (mut text, mut size) = (vec![0_u8; 1 << 16], 1 << 16);
    // SAFETY: Both strings are NUL-terminated, and the size matches the buffer.
    let code = unsafe {
        let (url, statement) = (c"mysql:".as_ptr(), c"schema".as_ptr());
        onceflight::ffi::onceflight_sql(url, statement, text.as_mut_ptr().cast(), &raw mut size)
    };
    assert_eq!(code, 0);
    let text = str::from_utf8(&text[..size - 1]).expect("text");
    let (_, line) = text.split_once("DELIMITER").expect("what to do");
    let line = line.lines().next().expect("a delimiter");
    let database = Database::new();
    let server = Opts::from_url(&url(&database.name)).expect("a URL");
    let mut program = Command::new("mariadb")
        .args(["--no-defaults", "--protocol=tcp", "--user=root", &database.name])
        .args([
            format!("--host={}", server.get_ip_or_hostname()),
            format!("--port={}", server.get_tcp_port()),
        ])
        .stdin(Stdio::piped())
        .spawn()
        .expect("mariadb");
    let mut input = program.stdin.take().expect("its input");
    write!(input, "DELIMITER{line}\n{text}").expect("it reads");
    drop(input);
    assert!(program.wait().expect("its end").success());
    let sql = &mut database.connect();
    let made = "SELECT count(*) FROM information_schema.routines WHERE routine_schema = database()";
    assert_eq!(sql.query_first(made).expect("a row"), Some(1));
}

/// A flush of the log writes a row without a scope.
#[test]
fn healthy_calls_do_not_flush_the_log() {
    let database = Database::new();
    let store = database.open();
    // A timeout on a slow machine resends a statement, so the calls are repeated until none was.
    eventually("calls without a flush", || {
        database.run("DELETE FROM onceflight_records");
        let (key, response) = (key(), Response::new(200, b"done"));
        let lead = || {
            let claim = claim();
            led(&claim, store.claim(&key, &claim, soon()).expect("a claim")).held
        };
        assert_eq!(store.release(&key, lead(), Release::Abandon, soon()), Ok(Settled::Done));
        let held = lead();
        assert_eq!(store.renew(&key, held, Some(LONG), soon()), Ok(Settled::Done));
        assert_eq!(store.checkpoint(&key, held, b"step", soon()), Ok(Settled::Done));
        assert_eq!(store.complete(&key, held, &response, LONG, soon()), Ok(Settled::Done));
        completed(store.claim(&key, &claim(), soon()).expect("a claim"));

        assert_eq!(store.evict_many(&[&key], soon()), Ok(vec![true]));
        let claim = claim();
        let claimed = store.claim_many(&[(&key, claim)], soon()).expect("a batch").remove(0)?;
        let held = led(&claim, claimed).held;
        store.renew_many(&[(&key, held)], Some(LONG), soon()).expect("a batch");
        let completion = Completion { key: &key, held, response: &response, ttl: LONG };
        assert_eq!(store.complete_many(&[completion], soon()), Ok(vec![true]));

        let flushes = "SELECT count(*) FROM onceflight_records WHERE scope = ''";
        (database.connect().query_first(flushes).expect("a count") == Some(0)).then_some(())
    });
}

#[test]
fn urls_of_other_clients_are_accepted() {
    for scheme in ["mysql2", "mysql+pymysql", "mariadb+mariadbconnector"] {
        let url = url("onceflight").replace("mysql:", &format!("{scheme}:"));
        onceflight::store::open(&url).expect(scheme);
    }
}

/// Returns the URL of a proxy that edits the server's greeting. The callback gets the offset at
/// which the version ends.
fn proxy_with_greeting(change: impl Fn(&mut Vec<u8>, usize) + Send + 'static) -> String {
    let address = url("").split_once('@').expect("a user").1.trim_end_matches('/').to_owned();
    let listener = listen();
    let proxy = listener.local_addr().expect("its address");
    thread::spawn(move || {
        for client in listener.incoming() {
            let (mut client, server) = (client.expect("a client"), TcpStream::connect(&address));
            let mut server = server.expect("the server");
            let mut head = [0; 4];
            server.read_exact(&mut head).expect("a greeting");
            let mut greeting = vec![0; usize::from(head[0]) + 256 * usize::from(head[1])];
            server.read_exact(&mut greeting).expect("a greeting");
            let end = greeting.iter().skip(1).position(|byte| *byte == 0).expect("its end");
            change(&mut greeting, 1 + end);
            head[0] = u8::try_from(greeting.len()).expect("a short greeting");
            client.write_all(&[&head[..], &greeting].concat()).expect("a client");
            let halves = [(client.try_clone(), server.try_clone()), (Ok(server), Ok(client))];
            for (from, to) in halves {
                let (mut from, mut to) = (from.expect("a socket"), to.expect("a socket"));
                thread::spawn(move || {
                    let _ = std::io::copy(&mut from, &mut to);
                    let _ = to.shutdown(Shutdown::Both);
                });
            }
        }
    });
    url("onceflight").replace(
        &url("").split_once('@').expect("a user").1.trim_end_matches('/').to_owned(),
        &proxy.to_string(),
    )
}

#[test]
fn proxy_is_rejected_unless_allowed() {
    // The greeting contains the connection ID, and a proxy assigns its own.
    let url = proxy_with_greeting(|greeting, version_end| greeting[version_end + 1] ^= 0x55);
    let error = MysqlStore::open(&url).expect_err("a proxy is rejected");
    assert!(
        error.to_string().contains("ProxySQL") && error.to_string().contains("?proxy=allow"),
        "{error}"
    );
    MysqlStore::open(&format!("{url}?proxy=allow")).expect("a store");
}

#[test]
fn servers_before_mysql_8_and_mariadb_10_6_are_rejected() {
    for (version, is_old) in [
        ("5.7.44", true),
        ("8.0.1", false),
        ("5.5.5-10.5.29-MariaDB", true),
        ("5.5.5-10.6.0-MariaDB", false),
    ] {
        let url = proxy_with_greeting(move |greeting, version_end| {
            greeting.splice(1..version_end, version.bytes());
        });
        // The real server may be the other product.
        let error = MysqlStore::open(&url).err().map(|error| error.to_string());
        let is_refused = error.as_ref().is_some_and(|it| it.contains("needs MySQL 8.0 or MariaDB"));
        assert_eq!(is_refused, is_old, "{version}: {error:?}");
    }
}

#[test]
fn errors_give_advice_and_omit_password() {
    let database = Database::new();
    let user = &database.name[database.name.len() - 20..];
    database.run(&format!("CREATE USER '{user}'@'%' IDENTIFIED BY 's3cret'"));
    let server = url("").split_once('@').expect("a user").1.to_owned();
    let fails = |login: &str, name: &str, why: &str| {
        let error = MysqlStore::open(&format!("mysql://{login}@{server}{name}")).expect_err(why);
        let text = format!("{error} {error:?}");
        assert!(text.contains(why) && !text.contains("s3cret"), "{text}");
    };
    fails(&format!("{user}:s3cretly"), &database.name, "check user and password");
    fails(&format!("{user}:s3cret"), &database.name, "this user needs");
    fails("root", "nowhere", "create the database");
    database.run(&format!(
        "GRANT SELECT, INSERT, UPDATE, DELETE ON {}.* TO '{user}'@'%'",
        database.name
    ));
    fails(&format!("{user}:s3cret"), &database.name, "CREATE ROUTINE");
    // These privileges suffice once the tables exist.
    drop(database.open());
    let store = MysqlStore::open(&format!("mysql://{user}:s3cret@{server}{}", database.name));
    lead(&store.expect("a store"), &key());
    database.run(&format!("DROP USER '{user}'@'%'"));
}
