//! A full server with TLS makes calls wait, whereas one that has stopped makes them fail at once.

use std::thread;
use std::time::{Duration, Instant};

use onceflight::Error;
use onceflight::store::{self, RecordKey, RedisStore, Store};
use test_support::authority::Authority;
use test_support::proxy::Proxy;
use test_support::servers::Servers;

use crate::connection_limits::assert_all_served;
use crate::harness::*;
use crate::redis_servers::Server;
use crate::{memcached_servers, tls};

/// How long a store waits for a reply before it closes a reused connection.
const REUSED_READ_TIMEOUT: Duration = Duration::from_secs(1);

/// Starts a Redis, and returns it with the URL of its TLS port.
fn start_redis(options: &[&str]) -> (Server, String) {
    let authority = Authority::new();
    let (server, port) = tls::redis_with(&authority.issue("IP:127.0.0.1"), None, options);
    (server, format!("rediss://127.0.0.1:{port}?sslmode=require"))
}

/// Opens a store that has logged in, but has no open connection.
fn without_connection(url: &str) -> RedisStore {
    RedisStore::open(url).expect("a store").with_max_connections(16)
}

fn read(store: &dyn Store, deadline: Instant) -> Result<(), Error> {
    store.read(&RecordKey::new("scope", "key")?, deadline).map(drop)
}

#[track_caller]
fn assert_fails_fast(store: &dyn Store) {
    for _ in 0..3 {
        let start = Instant::now();
        let error = read(store, soon()).expect_err("the server has stopped");
        assert!(start.elapsed() < MAX_WAIT / 4, "the call waited for its deadline: {error}");
    }
}

fn set_max_clients(operator: &mut redis::Connection, max: u32) {
    redis::cmd("CONFIG").arg(&["SET", "maxclients"]).arg(max).exec(operator).unwrap();
}

fn info(operator: &mut redis::Connection, name: &str) -> u32 {
    let info: redis::InfoDict = redis::cmd("INFO").query(operator).unwrap();
    info.get(name).unwrap()
}

/// Reads on this many threads. Returns `None` if a stalled machine may have cost the store its
/// connection, in which case the test must start again.
fn read_at_full_server(store: &dyn Store, threads: usize) -> Option<()> {
    let start = Instant::now();
    let results = concurrently(threads, |_| read(store, soon()));
    let Some(error) = results.into_iter().find_map(Result::err) else { return Some(()) };
    assert!(start.elapsed() >= REUSED_READ_TIMEOUT, "the connection should be shared: {error}");
    None
}

/// Keeps reading on many threads until a full server has rejected another connection.
fn serve_burst(store: &dyn Store, operator: &mut redis::Connection) -> Option<()> {
    let before = info(operator, "rejected_connections");
    eventually_slow("a rejected connection", || {
        let served = read_at_full_server(store, 16);
        (served.is_none() || info(operator, "rejected_connections") > before).then_some(served)
    })
}

/// The store must have no connection, because a broken login is repeated while another one answers.
fn assert_waits_for_room(store: &dyn Store, operator: &mut redis::Connection) {
    let before = info(operator, "rejected_connections");
    thread::scope(|scope| {
        let call = scope.spawn(|| read(store, soon()));
        eventually_slow("a rejected connection", || {
            (info(operator, "rejected_connections") > before).then_some(())
        });
        set_max_clients(operator, 30);
        assert_eq!(call.join().expect("no panic"), Ok(()));
    });
}

#[test]
fn burst_shares_the_connection_to_a_full_redis() {
    eventually_slow("a served burst", || {
        let (server, url) = start_redis(&["--maxclients", "30"]);
        let store = store::open(&url).expect("a store");
        let mut operator = server.operator();
        set_max_clients(&mut operator, 1);
        serve_burst(&*store, &mut operator)
    });
}

#[test]
fn call_waits_until_a_full_redis_has_room() {
    let (server, url) = start_redis(&["--maxclients", "30"]);
    let store = without_connection(&url);
    let mut operator = server.operator();
    set_max_clients(&mut operator, 1);
    assert_waits_for_room(&store, &mut operator);
}

#[test]
fn redis_counts_as_full_again_after_a_reply() {
    eventually_slow("a served burst", || {
        let (server, url) = start_redis(&["--maxclients", "30"]);
        let store = RedisStore::open(&format!("{url}&max_connections=2")).expect("a store");
        let mut operator = server.operator();
        eventually_slow("two connections", || {
            concurrently(16, |_| read(&store, soon()).expect("the server has room"));
            (info(&mut operator, "connected_clients") == 3).then_some(())
        });
        set_max_clients(&mut operator, 1);
        // A timeout breaks one of the two connections.
        server.freeze();
        failed(read(&store, Instant::now() + SHORT));
        server.thaw();
        read_at_full_server(&store, 1)?;
        serve_burst(&store, &mut operator)?;
        // Changing the limit closes the store's connections.
        assert_waits_for_room(&store.with_max_connections(16), &mut operator);
        Some(())
    });
}

#[test]
fn first_login_at_a_full_redis_names_the_limit() {
    let (server, url) = start_redis(&[]);
    let mut operator = server.operator();
    set_max_clients(&mut operator, 1);
    let error = RedisStore::open(&url).expect_err("the server is full");
    assert!(error.to_string().contains("maxclients"), "{error}");
}

#[test]
fn small_redis_that_stops_behind_a_proxy_fails_fast() {
    let (mut server, url) = start_redis(&["--maxclients", "30"]);
    let (_proxies, url) = Proxy::for_url(&url);
    let store = RedisStore::open(&url).expect("a store");
    server.kill();
    assert_fails_fast(&store);
}

#[test]
fn large_redis_that_stops_behind_a_proxy_fails_fast_without_a_connection() {
    let (mut server, url) = start_redis(&["--maxclients", "500"]);
    let (_proxies, url) = Proxy::for_url(&url);
    let store = without_connection(&url);
    server.kill();
    assert_fails_fast(&store);
}

#[test]
fn small_redis_that_stops_fails_fast_without_a_connection() {
    let (mut server, url) = start_redis(&["--maxclients", "30"]);
    let store = without_connection(&url);
    server.kill();
    assert_fails_fast(&store);
}

#[test]
fn cluster_node_that_stops_behind_a_proxy_fails_fast() {
    let (mut server, url) = start_redis(&["--maxclients", "30", "--cluster-enabled", "yes"]);
    let (_proxies, url) = Proxy::for_url(&url.replace("rediss:", "rediss-cluster:"));
    let store = without_connection(&url);
    server.kill();
    assert_fails_fast(&store);
}

#[test]
fn memcached_with_few_connections_serves_all() {
    let authority = Authority::new();
    let (certificate, key) = authority.issue("IP:127.0.0.1");
    let files = format!("ssl_chain_cert={},ssl_key={}", certificate.display(), key.display());
    let server =
        memcached_servers::Server::start_with(&["-t", "1", "-c", "20", "-Z", "-o", &files]);
    assert_all_served(&format!("memcacheds://127.0.0.1:{}?sslmode=require", server.port));
}

#[test]
fn mysql_with_few_connections_serves_all() {
    let authority = Authority::new();
    let (certificate, key) = authority.issue("IP:127.0.0.1");
    let files = format!("--ssl-cert={} --ssl-key={}", certificate.display(), key.display());
    let options = format!("--max-connections=10 {files}");
    let server = Servers::start("mysql", &[("MARIADB_OPTIONS", options.as_ref())]);
    assert_all_served(&format!("{}?sslmode=require", server.url));
}
