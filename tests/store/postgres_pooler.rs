//! The Postgres store behind `PgBouncer`.

use std::net::TcpStream;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;
use std::{env, fs};

use onceflight::IdempotencyTable;
use onceflight::idempotency::Begin;
use onceflight::store::Response;
use postgres::{Client as Sql, Config, NoTls};
use test_support::proxy::listen;

use crate::harness::*;
use crate::orders::{Orders, options};
use crate::postgres_plans::make_every_call;
use crate::postgres_server::Schema;

/// The number of server sessions that all clients share.
const SESSIONS: usize = 2;

/// A `PgBouncer` process that is killed on drop.
struct Pooler {
    child: Child,
    settings: PathBuf,
    url: String,
    role: String,
    schema: Schema,
}

impl Pooler {
    fn start(mode: &str) -> Self {
        let schema = Schema::new();
        let role = unique();
        // `PgBouncer` rejects the `options` parameter by which other tests select their schema.
        schema.run(&format!(
            "CREATE ROLE \"{role}\" SUPERUSER LOGIN; ALTER ROLE \"{role}\" SET search_path TO {}",
            schema.quoted()
        ));
        let server: Config = schema.url().parse().expect("a URL");
        let settings = env::temp_dir().join(format!("onceflight-{role}.ini"));
        let (child, port) = eventually_slow("a free port", || {
            let port = listen().local_addr().expect("its address").port();
            let text = format!(
                "[databases]\npostgres = host=127.0.0.1 port={} user={role}\n\
                 [pgbouncer]\nlisten_addr = 127.0.0.1\nlisten_port = {port}\nunix_socket_dir =\n\
                 auth_type = any\npool_mode = {mode}\ndefault_pool_size = {SESSIONS}\n",
                server.get_ports()[0]
            );
            fs::write(&settings, text).expect("a temporary file");
            let mut child = launch(&settings);
            eventually_slow("its port", || {
                let ended = child.try_wait().expect("a child").is_some();
                let there = TcpStream::connect(("127.0.0.1", port)).is_ok();
                (ended || there).then_some(!ended)
            })
            .then_some((child, port))
        });
        let url = format!("postgres://anybody@127.0.0.1:{port}/postgres");
        Self { child, settings, url, role, schema }
    }

    fn connect(&self) -> Sql {
        Sql::connect(&self.url, NoTls).expect("a connection")
    }
}

/// Starts the process. If run as root, it needs another user to switch to.
fn launch(settings: &Path) -> Child {
    let mut command = Command::new("pgbouncer");
    let path = env::var("PATH").expect("a path");
    command.env("PATH", format!("{path}:/usr/sbin")).arg("-q").arg(settings);
    if fs::metadata("/proc/self").expect("ourselves").uid() == 0 {
        command.args(["-u", "nobody"]);
    }
    command.stderr(Stdio::null()).spawn().expect("pgbouncer: scripts/setup.sh installs it")
}

impl Drop for Pooler {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
        let _ = fs::remove_file(&self.settings);
        let role = format!("\"{}\"", self.role);
        self.schema.run(&format!("DROP OWNED BY {role} CASCADE; DROP ROLE {role}"));
    }
}

/// Returns the state that clients have left in a session, except for their names.
fn left_in(session: &mut Sql) -> Vec<String> {
    let left = "SELECT name || ' = ' || setting FROM pg_settings
            WHERE source = 'session' AND name NOT IN ('application_name', 'client_encoding')
        UNION ALL SELECT 'prepared: ' || statement FROM pg_prepared_statements
        UNION ALL SELECT 'listens to ' || pg_listening_channels()
        UNION ALL SELECT 'locks: ' || mode FROM pg_locks
            WHERE locktype = 'advisory' AND pid = pg_backend_pid()";
    let rows = session.query_typed(left, &[]).expect("rows");
    rows.iter().map(|row| row.get(0)).collect()
}

/// Forty callers in two processes share two sessions, and leave no state for other clients.
#[test]
fn works_with_transaction_pooling() {
    let pooler = Pooler::start("transaction");
    let tables = [(); 2].map(|()| IdempotencyTable::open(&pooler.url).expect("a table"));
    let executed = AtomicUsize::new(0);
    concurrently(40, |caller| {
        for round in 0..3 {
            let key = format!("{round}, {}", caller / 10);
            let run = tables[caller % 2].run(key, || {
                executed.fetch_add(1, Ordering::Relaxed);
                Response::new(200, b"done")
            });
            assert_eq!(run.expect("a response").value.data(), b"done");
        }
    });
    assert_eq!(executed.into_inner(), 12);
    // With one connection, the calls of many callers are batches.
    assert_eq!(Orders::new(&pooler.url, options()).assert_survive(|| ()), []);

    let mut clients = [(); SESSIONS].map(|()| pooler.connect());
    // Open the transactions concurrently, so that each gets a different session.
    let sessions = clients.each_mut().map(|client| {
        client.batch_execute("BEGIN").expect("a transaction");
        left_in(client)
    });
    assert_eq!(sessions, [(); SESSIONS].map(|()| Vec::<String>::new()));
}

/// A table would hide the failure of a batch, because it falls back to single calls.
#[test]
fn single_calls_and_batches_work_behind_pooler() {
    let pooler = Pooler::start("transaction");
    make_every_call(&Client(onceflight::store::open(&pooler.url).expect("a store")), "pooled");
}

/// A paused pooler may resume with another server while its clients stay connected.
#[test]
fn fences_increase_across_failover_behind_pooler() {
    let pooler = Pooler::start("transaction");
    let table = IdempotencyTable::open(&pooler.url).expect("a table");
    let fence = |key: &str| match table.begin(key).expect("a reply") {
        Begin::Lead(lead) => lead.fence(),
        other => panic!("{other:?}"),
    };
    let before = fence("before");
    // Reset the sequence, as on a logical replica.
    pooler.schema.run("ALTER SEQUENCE onceflight_epochs RESTART");
    let after = fence("after");
    assert!(after > before, "{before} {after}");
}

#[test]
fn locked_table_is_an_outage_behind_pooler() {
    let pooler = Pooler::start("transaction");
    let table = IdempotencyTable::open(&pooler.url).expect("a table");
    let mut maintenance = pooler.schema.connect();
    maintenance.batch_execute("BEGIN; REINDEX TABLE onceflight_records").expect("a lock");
    failed(table.request("report").timeout(Duration::ZERO).begin());
    assert_eq!(left_in(&mut pooler.connect()), Vec::<String>::new());
}
