//! Callers, tables and applications share a server that accepts few connections.

use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use onceflight::idempotency::{Begin, Builder};
use onceflight::store::{self, RecordKey, Response};
use onceflight::{IdempotencyTable, Role};
use test_support::proxy::Proxy;

use crate::harness::*;

suite!(proxied: alone: tables_of_one_url_share_their_connections);

fn with_long_timeout() -> Builder {
    IdempotencyTable::builder().store_timeout(MAX_WAIT / 4)
}

/// Creates a table that shares no connections with others.
fn application(url: &str) -> IdempotencyTable {
    let store = eventually_slow("a store", || store::open(url).ok());
    with_long_timeout().over(store).expect("a table")
}

fn order(table: &IdempotencyTable) {
    let outcome = table.run(unique(), || Response::new(201, b"taken")).expect("an order");
    assert_eq!(outcome.role, Role::Led);
}

/// `follower` waits for a lead of `leader`, and gets its response.
fn follow(leader: &IdempotencyTable, follower: &IdempotencyTable) {
    let key = unique();
    let Ok(Begin::Lead(lead)) = leader.begin(&key) else { panic!("the key is new") };
    thread::scope(|scope| {
        let waiting = scope.spawn(|| follower.run(&key, || panic!("another leads")));
        // Give the listener time to take a connection.
        for _ in 0..5 {
            order(follower);
        }
        lead.complete(Response::new(201, b"shared")).expect("a connection");
        assert_eq!(waiting.join().expect("no panic").expect("a response").value.data(), b"shared");
    });
}

pub fn assert_all_served(url: &str) {
    let shop = application(url);
    concurrently(16, |_| order(&shop));
    // The first application stays busy, and each of the others is idle after its orders.
    let is_over = AtomicBool::new(false);
    let others = thread::scope(|scope| {
        scope.spawn(|| {
            while !is_over.load(Ordering::Relaxed) {
                order(&shop);
                thread::sleep(SHORT / 10); // This is much shorter than a time slice.
            }
        });
        let others = scope.spawn(|| {
            concurrently(6, |_| {
                let other = application(url);
                concurrently(2, |_| order(&other));
                other
            })
        });
        let others = others.join();
        is_over.store(true, Ordering::Relaxed);
        others.expect("all orders are taken")
    });
    follow(&shop, &others[0]);
    concurrently(8, |_| with_long_timeout().open(url).inspect(order).expect("a tenant's table"));
}

#[cfg(feature = "postgres")]
#[test]
fn postgres_role_with_few_connections_serves_all() {
    assert_all_served(&limited_postgres_role(5));
}

/// A leader keeps one connection, so all other processes take turns with the second.
#[cfg(feature = "postgres")]
#[test]
fn postgres_role_with_two_connections_serves_all() {
    assert_all_served(&limited_postgres_role(2));
}

/// Creates a role that may have `max` connections, and returns its URL.
#[cfg(feature = "postgres")]
pub fn limited_postgres_role(max: u32) -> String {
    let (url, role) = (World::new(&POSTGRES).url, unique().replace('-', "_"));
    let mut admin = ::postgres::Client::connect(&url, ::postgres::NoTls).expect("the server");
    let made = format!(
        "CREATE ROLE {role} LOGIN CONNECTION LIMIT {max}; CREATE SCHEMA AUTHORIZATION {role}"
    );
    admin.batch_execute(&made).expect("a role");
    format!("postgres://{role}@{}", url.split_once('@').expect("a user").1)
}

#[cfg(feature = "mysql")]
#[test]
fn mysql_user_with_few_connections_serves_all() {
    for max in [2, 5] {
        assert_all_served(&limited_mysql_user(max));
    }
}

/// Creates a user that may have `max` connections, and returns its URL.
#[cfg(feature = "mysql")]
pub fn limited_mysql_user(max: u32) -> String {
    use ::mysql::prelude::Queryable;

    let url = World::new(&MYSQL).url;
    let mut admin = ::mysql::Conn::new(&*url).expect("the server");
    let server = url.split(['@', '/']).nth(3).expect("a server");
    let user = format!("few{max}_{}", std::process::id());
    let made = format!(
        "CREATE DATABASE {user}; CREATE USER {user}@'%' WITH MAX_USER_CONNECTIONS {max}; GRANT ALL ON {user}.* TO {user}@'%'"
    );
    admin.query_drop(made).expect("a user");
    format!("mysql://{user}@{server}/{user}")
}

#[cfg(feature = "mysql")]
#[test]
fn mysql_server_with_few_connections_serves_all() {
    let fewest = std::ffi::OsStr::new("--max-connections=10");
    assert_all_served(
        &test_support::servers::Servers::start("mysql", &[("MARIADB_OPTIONS", fewest)]).url,
    );
}

#[cfg(feature = "redis")]
#[test]
fn redis_with_few_connections_serves_all() {
    for max in ["2", "5"] {
        assert_all_served(&crate::redis_servers::Server::start(&["--maxclients", max]).url());
    }
}

/// Without a backoff, the store tries about 75 times. A slow machine only lowers the count.
#[cfg(feature = "redis")]
#[test]
fn retries_at_a_full_server_back_off() {
    let server = crate::redis_servers::Server::start(&["--maxclients", "5"]);
    let store = server.store().0;
    let mut operator = server.operator();
    ::redis::cmd("CONFIG").arg(&["SET", "maxclients", "1"]).exec(&mut operator).unwrap();
    ::redis::cmd("CLIENT").arg(&["KILL", "TYPE", "normal"]).exec(&mut operator).unwrap();
    let key = RecordKey::new("scope", "key").unwrap();
    failed(store.read(&key, Instant::now() + Duration::from_secs(3)));
    let info: ::redis::InfoDict = ::redis::cmd("INFO").query(&mut operator).unwrap();
    let logins: u32 = info.get("rejected_connections").unwrap();
    assert!((1..=56).contains(&logins), "the server has refused {logins} logins");
}

#[cfg(feature = "memcached")]
#[test]
fn memcached_with_few_connections_serves_all() {
    let server = crate::memcached_servers::Server::start_with(&["-t", "1", "-c", "20"]);
    assert_all_served(&format!("memcached://127.0.0.1:{}", server.port));
}

fn tables_of_one_url_share_their_connections(world: &World) {
    let (proxies, url) = Proxy::for_url(&world.url);
    let url = format!("{url}{}max_connections=2", if url.contains('?') { '&' } else { '?' });
    let leader = application(&url);
    let mut tenants: Vec<_> =
        (0..8).map(|_| with_long_timeout().open(&url).expect("a table")).collect();
    concurrently(tenants.len(), |tenant| follow(&leader, &tenants[tenant]));
    // Allow two connections for the leader, two for the tenants, and their listener. Unshared idle
    // ones would stay open for a minute.
    let few = Instant::now() + MAX_WAIT / 4;
    while proxies.iter().any(|proxy| proxy.connections() > 5) {
        assert!(Instant::now() < few, "each table has its own");
        thread::sleep(SHORT / 10);
    }
    // The first tenant has started the listener.
    tenants.remove(0).close();
    follow(&leader, &tenants[0]);
}
