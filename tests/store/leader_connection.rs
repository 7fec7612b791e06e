//! At a nearly full server, a process keeps a connection for as long as it leads.

use std::sync::Arc;
use std::time::{Duration, Instant};

use onceflight::idempotency::{Begin, Builder};
use onceflight::store::{
    self, Claim, Claimed, ConnectionHold, Held, News, Record, RecordId, RecordKey, Release,
    Response, Settled, Store, Token,
};
use onceflight::{Error, IdempotencyTable};
use test_support::polling::wait_until;
use test_support::proxy::Proxy;

use crate::connection_limits::{limited_mysql_user, limited_postgres_role};
use crate::harness::*;
use crate::{memcached_servers, redis_servers};

/// With this limit, even the first connection finds the server nearly full.
const LIMIT: u32 = 8;

#[test]
fn leader_keeps_a_connection_to_postgres() {
    assert_leader_keeps_a_connection(&limited_postgres_role(LIMIT));
}

#[test]
fn leader_keeps_a_connection_to_mysql() {
    assert_leader_keeps_a_connection(&limited_mysql_user(LIMIT));
}

#[test]
fn leader_keeps_a_connection_to_redis() {
    assert_leader_keeps_a_connection(&limited_redis().url());
}

/// The stale copy and the failure message of a key can be on another server than its record.
#[test]
fn leader_keeps_a_connection_to_each_memcached() {
    // The store subtracts 21 file descriptors that the server may need for itself.
    let limit = (LIMIT + 21).to_string();
    let start = || memcached_servers::Server::start_with(&["-t", "1", "-c", &limit]);
    let first = start();
    let second = start();
    let link = Link::to(&format!("memcached://127.0.0.1:{},127.0.0.1:{}", first.port, second.port));
    let table = builder().open(&link.url).unwrap();
    let work = || {
        for _ in 0..40 {
            table.look_up(unique()).unwrap();
        }
        link.work()
    };
    table.run("job", work).unwrap();
    link.wait_until_closed();
}

#[test]
fn leader_completes_although_the_server_refuses_connections() {
    let server = limited_redis();
    let table = builder().open(&server.url()).unwrap();
    let Ok(Begin::Lead(lead)) = table.begin("job") else { panic!("the key is new") };
    outlast_time_slice(&server.url());
    let _other_client = server.operator();
    let () = server.query("CONFIG SET maxclients 1");
    lead.renew(LONG).expect("the leader should still have its connection");
    lead.complete(done()).expect("the renewal should not close the connection");
}

#[test]
fn leader_keeps_the_last_connection_of_a_server() {
    let server = limited_redis();
    let mut operator = server.operator();
    set_max_clients(&mut operator, 2);
    let table = builder().open(&server.url()).unwrap();
    wait_for_count(&mut operator, "connected_clients", 1);
    let Ok(Begin::Lead(lead)) = table.begin("job") else { panic!("the key is new") };
    outlast_time_slice(&limited_redis().url());
    set_max_clients(&mut operator, 1);
    lead.complete(done()).expect("the leader should still have its connection");
}

#[test]
fn replicas_count_as_connections_of_a_redis() {
    let primary = redis_servers::Server::start(&["--repl-diskless-sync-delay", "0"]);
    let port = primary.port.to_string();
    let _replica = redis_servers::Server::start(&["--replicaof", "127.0.0.1", &port]);
    assert_links_count(&primary.url(), &[primary], "connected_slaves", 1);
}

#[test]
fn cluster_links_count_as_connections_of_a_redis() {
    let (nodes, url) = redis_servers::cluster(3, 0);
    // A node has two links to each other node.
    assert_links_count(&url, &nodes, "cluster_connections", 4);
}

/// Followers can poll instead, so the remaining connections are left to other processes.
#[test]
fn listener_takes_no_connection_of_a_nearly_full_server() {
    let redis = limited_redis();
    // A MySQL user is named after its limit, so each test of this process needs another one.
    for url in [limited_postgres_role(LIMIT), limited_mysql_user(LIMIT - 1), redis.url()] {
        let listener = store::open(&url).unwrap().listen(soon());
        let error = listener.map(drop).expect_err(&url);
        assert!(error.to_string().contains("no connection to spare"), "{url}: {error}");
    }
}

#[test]
fn batch_keeps_a_connection() {
    let server = limited_redis();
    let link = Link::to(&server.url());
    let table = builder().over(SlowClaims::through(&link)).unwrap();
    for outcome in table.run_many(["first", "second"], |keys| vec![link.work(); keys.len()]) {
        outcome.unwrap();
    }
    link.wait_until_closed();
}

#[test]
fn refresh_keeps_a_connection() {
    let server = limited_redis();
    let link = Link::to(&server.url());
    let table = builder().ttl(LONG).renew_before(LONG).open(&link.url).unwrap();
    table.run("job", done).unwrap();
    let Ok(Begin::Lead(refresh)) = table.begin("job") else { panic!("the result is outdated") };
    assert_eq!(refresh.stale(), Some(done()));
    refresh.complete(link.work()).unwrap();
    link.wait_until_closed();
}

#[test]
fn store_that_opens_late_keeps_a_connection() {
    let mut server = limited_redis();
    let link = Link::to(&server.url());
    server.kill();
    let table = builder().open_late(&link.url).unwrap();
    server.restart();
    table.look_up("job").unwrap();
    table.run("job", || link.work()).unwrap();
    link.wait_until_closed();
}

#[test]
fn wrapper_keeps_the_connection_of_a_slow_claim() {
    let server = limited_redis();
    let link = Link::to(&server.url());
    let table = builder().over(SlowClaims::through(&link)).unwrap();
    table.run("job", || link.work()).unwrap();
    link.wait_until_closed();
}

#[cfg(all(feature = "cli", unix))]
#[test]
fn command_keeps_a_connection() {
    let server = limited_redis();
    let link = Link::to(&server.url());
    let directory = test_support::temp_dir();
    let mut command = std::process::Command::new(env!("CARGO_BIN_EXE_onceflight"))
        .args(["run", "--store", &link.url, "--key", "job", "--lease", "1h", "--", "sh", "-c"])
        .arg("touch running; while [ -e running ]; do sleep 0.1; done")
        .current_dir(directory.path())
        .env("XDG_STATE_HOME", directory.path())
        .spawn()
        .unwrap();
    let running = directory.path().join("running");
    wait_until("the job to start", || running.exists());
    outlast_time_slice(&server.url());
    let connections = link.proxies[0].connections();
    std::fs::remove_file(running).unwrap();
    assert!(command.wait().unwrap().success());
    assert_ne!(connections, 0, "the leader has closed its last connection");
}

fn assert_leader_keeps_a_connection(url: &str) {
    let link = Link::to(url);
    let table = builder().open(&link.url).unwrap();
    table.run("job", || link.work()).unwrap();
    link.wait_until_closed();
}

/// Asserts that each server is nearly full only because of its `links` to other servers, which its
/// INFO reports in `field`.
fn assert_links_count(url: &str, servers: &[redis_servers::Server], field: &str, links: u32) {
    let mut operators: Vec<_> = servers.iter().map(redis_servers::Server::operator).collect();
    for operator in &mut operators {
        wait_for_count(operator, field, links);
        wait_for_count(operator, "connected_clients", 1);
        // The operator has a connection too.
        set_max_clients(operator, LIMIT + links + 1);
    }
    let store = store::open(url).unwrap();
    for operator in &mut operators {
        wait_for_count(operator, "connected_clients", 1);
    }
    let error = store.listen(soon()).map(drop).expect_err("the server is nearly full");
    assert!(error.to_string().contains("no connection to spare"), "{error}");
}

fn set_max_clients(operator: &mut redis::Connection, max: u32) {
    redis::cmd("CONFIG").arg("SET").arg("maxclients").arg(max).exec(operator).unwrap();
}

fn wait_for_count(operator: &mut redis::Connection, field: &str, count: u32) {
    wait_until(&format!("{field} to be {count}"), || {
        let info: redis::InfoDict = redis::cmd("INFO").query(operator).unwrap();
        info.get(field) == Some(count)
    });
}

fn limited_redis() -> redis_servers::Server {
    redis_servers::Server::start(&["--maxclients", &LIMIT.to_string()])
}

/// The lease is long, so that no heartbeat opens a new connection.
fn builder() -> Builder {
    IdempotencyTable::builder().lease(LONG).store_timeout(MAX_WAIT / 4)
}

fn done() -> Response {
    Response::new(200, b"done")
}

/// Waits until another process, which leads nothing, has had two turns at the server.
fn outlast_time_slice(url: &str) {
    let link = Link::to(url);
    let other = Client(store::open(&link.url).unwrap());
    for _ in 0..2 {
        other.read(&RecordKey::new("scope", "other").unwrap());
        link.wait_until_closed();
    }
}

/// Proxies that count the connections of one process.
struct Link {
    proxies: Vec<Proxy>,
    url: String,
    direct_url: String,
}

impl Link {
    fn to(direct_url: &str) -> Self {
        let (proxies, url) = Proxy::for_url(direct_url);
        Self { proxies, url, direct_url: direct_url.into() }
    }

    /// Works for longer than a time slice, and asserts that the process is still connected.
    fn work(&self) -> Response {
        outlast_time_slice(&self.direct_url);
        for proxy in &self.proxies {
            assert_ne!(proxy.connections(), 0, "the leader has closed its last connection");
        }
        done()
    }

    fn wait_until_closed(&self) {
        for proxy in &self.proxies {
            wait_until("the connections to close", || proxy.connections() == 0);
        }
    }
}

/// A wrapper whose claims return only after the connection's time slice has ended.
#[derive(Debug)]
struct SlowClaims {
    store: Arc<dyn Store>,
    direct_url: String,
}

impl SlowClaims {
    fn through(link: &Link) -> Arc<Self> {
        let store = store::open(&link.url).unwrap();
        Arc::new(Self { store, direct_url: link.direct_url.clone() })
    }
}

/// Defines methods that forward to the wrapped store.
macro_rules! forward {
    ($($name:ident($($argument:ident: $type:ty),*) -> $output:ty;)+) => {$(
        fn $name(&self, $($argument: $type,)* deadline: Instant) -> Result<$output, Error> {
            self.store.$name($($argument,)* deadline)
        }
    )+};
}

impl Store for SlowClaims {
    forward! {
        complete(key: &RecordKey, held: Held, response: &Response, ttl: Duration) -> Settled;
        renew(key: &RecordKey, held: Held, lease: Option<Duration>) -> Settled;
        checkpoint(key: &RecordKey, held: Held, data: &[u8]) -> Settled;
        release(key: &RecordKey, held: Held, release: Release) -> Settled;
        withdraw(key: &RecordKey, token: Token) -> ();
        forget(key: &RecordKey) -> bool;
        read(key: &RecordKey) -> Option<Record>;
        list(scope: &[u8], after: Option<RecordId>, max: usize) -> Vec<Record>;
        evict(key: &RecordKey) -> bool;
        purge(max: usize) -> usize;
        listen() -> Box<dyn News>;
    }

    fn claim(
        &self,
        key: &RecordKey,
        claim: &Claim<'_>,
        deadline: Instant,
    ) -> Result<Claimed, Error> {
        let claimed = self.store.claim(key, claim, deadline);
        outlast_time_slice(&self.direct_url);
        claimed
    }

    fn claim_many(
        &self,
        claims: &[(&RecordKey, Claim<'_>)],
        deadline: Instant,
    ) -> Result<Vec<Option<Claimed>>, Error> {
        let claimed = self.store.claim_many(claims, deadline);
        outlast_time_slice(&self.direct_url);
        claimed
    }

    fn hold_connection(&self, key: &RecordKey) -> Option<ConnectionHold> {
        self.store.hold_connection(key)
    }
}
