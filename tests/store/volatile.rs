//! `at_most_once` gets no new key from a store that would lose it in a restart.

use std::time::Duration;

use mysql::prelude::Queryable;
use onceflight::idempotency::Builder;
use onceflight::store::{self, Response};
use onceflight::{ErrorKind, IdempotencyTable, OnLeaseExpired, Role};
use postgres::NoTls;
use test_support::servers::Servers;

use crate::batching_store::with_parameter;
use crate::harness::*;
use crate::mysql_server;
use crate::redis_servers::Server;

fn paid() -> Response {
    Response::new(201, b"paid")
}

fn assert_only_new_payments_are_rejected(url: &str, remedy: &str) {
    let scope = unique();
    let builder = || IdempotencyTable::builder().scope(&scope);
    let open = |builder: Builder| builder.open(url).expect("a table");
    let holding = open(builder().on_lease_expired(OnLeaseExpired::Hold));
    holding.run("paid", paid).expect("the policy alone accepts any store");
    drop(holding.begin("blocked").unwrap());

    let payments = open(builder().at_most_once());
    let error = payments.run("new", || unreachable!("the store is volatile")).unwrap_err();
    assert!(error.kind() == ErrorKind::Invalid && error.to_string().contains(remedy), "{error}");
    let error = holding.request("new").at_most_once().begin().unwrap_err();
    assert_eq!(error.kind(), ErrorKind::Invalid);
    assert_eq!(payments.run("paid", paid).unwrap().role, Role::Replayed);
    assert_eq!(payments.begin("blocked").unwrap_err().kind(), ErrorKind::Unknown);
    let lock = payments.request("lock").ttl(Duration::ZERO).recover();
    assert_eq!(lock.run(paid).unwrap().role, Role::Led);

    let outcomes = payments.run_many(&["new", "paid", "other"], |_| unreachable!("no key leads"));
    let roles = outcomes.into_iter().map(|outcome| outcome.map(|found| found.role));
    let roles: Vec<_> = roles.map(|role| role.map_err(|error| error.kind())).collect();
    assert_eq!(roles, [Err(ErrorKind::Invalid), Ok(Role::Replayed), Err(ErrorKind::Invalid)]);

    let accepting = builder().at_most_once().open(&with_parameter(url, "volatile=allow")).unwrap();
    assert_eq!(accepting.run("new", paid).unwrap().role, Role::Led);
}

#[test]
fn memcached_rejects_new_payments() {
    assert_only_new_payments_are_rejected(&World::new(&MEMCACHED).url, "?volatile=allow");
}

#[test]
fn redis_without_appendonly_rejects_new_payments() {
    assert_only_new_payments_are_rejected(&Server::start(&[]).url(), "CONFIG SET appendonly yes");
}

#[test]
fn redis_that_refuses_info_rejects_new_payments() {
    let server = Server::start(&["--appendonly", "yes"]);
    server.query::<()>("ACL SETUSER default -info");
    assert_only_new_payments_are_rejected(&server.url(), "+info");
}

#[test]
fn postgres_without_synchronous_commit_rejects_new_payments() {
    let url = with_parameter(&World::new(&POSTGRES).url, "options=-csynchronous_commit%3Doff");
    assert_only_new_payments_are_rejected(&url, "synchronous_commit=off");
}

/// A session keeps the setting that its role had at the login.
#[test]
fn postgres_closes_its_volatile_sessions_once_a_new_one_is_durable() {
    let world = World::new(&POSTGRES);
    let key = world.key("order");
    world.store(); // This creates the tables, which the new role must not own.
    let mut admin = postgres::Client::connect(&world.url, NoTls).unwrap();
    let role = unique().replace('-', "_");
    let create = format!(
        "CREATE ROLE {role} LOGIN SUPERUSER; ALTER ROLE {role} SET synchronous_commit TO off"
    );
    admin.batch_execute(&create).unwrap();
    let store = store::open(&world.url.replace("postgres@", &format!("{role}@"))).unwrap();
    let sessions = format!("SELECT pid FROM pg_stat_activity WHERE usename = '{role}'");
    let old_session: i32 = admin.query_one(&sessions, &[]).unwrap().get(0);
    admin.batch_execute(&format!("ALTER ROLE {role} RESET synchronous_commit")).unwrap();
    assert_eq!(store.check_durability(&key, soon()).unwrap_err().kind(), ErrorKind::Invalid);

    // A check that finds the old session in use opens a new one.
    concurrently(4, |_| eventually("a new session", || store.check_durability(&key, soon()).ok()));
    let old = format!("{sessions} AND pid = {old_session}");
    eventually("its end", || admin.query(&old, &[]).unwrap().is_empty().then_some(()));
    admin.batch_execute(&format!("DROP ROLE {role}")).unwrap();
}

#[test]
fn mysql_that_postpones_its_log_rejects_new_payments() {
    let server = Servers::start("mysql", &[]);
    let mut admin = mysql_server::connect(&server.url);
    admin.query_drop("SET GLOBAL innodb_flush_log_at_trx_commit = 0").unwrap();
    assert_only_new_payments_are_rejected(&server.url, "innodb_flush_log_at_trx_commit=0");

    // With this value, only a power cut loses commits.
    let payments = IdempotencyTable::builder().at_most_once().open(&server.url).unwrap();
    admin.query_drop("SET GLOBAL innodb_flush_log_at_trx_commit = 2").unwrap();
    assert_eq!(payments.run("order", paid).unwrap().role, Role::Led);
}

#[test]
fn open_table_follows_the_setting_of_its_redis() {
    let mut server = Server::start(&[]);
    let payments = IdempotencyTable::builder().at_most_once().open(&server.url()).unwrap();
    assert_eq!(payments.run("first", paid).unwrap_err().kind(), ErrorKind::Invalid);
    server.query::<()>("CONFIG SET appendonly yes");
    assert_eq!(payments.run("first", paid).unwrap().role, Role::Led);

    // The setting was not saved, and only the retry's own claim logs in again.
    server.restart();
    let error = payments.run("first", || unreachable!("the order was paid")).unwrap_err();
    assert_eq!(error.kind(), ErrorKind::Invalid, "{error}");
    eventually_slow("a release", || payments.look_up("first").unwrap().is_none().then_some(()));
}

#[test]
fn store_that_opens_late_is_checked() {
    let mut server = Server::start(&[]);
    server.kill();
    let payments = IdempotencyTable::builder().at_most_once().open_timeout(Duration::ZERO);
    let payments = payments.open_late(&server.url()).unwrap();
    assert_eq!(payments.run("order", paid).unwrap_err().kind(), ErrorKind::Store);
    let _restarted = Server::start_at(server.port, Vec::new()).expect("the port is still free");
    assert_eq!(payments.run("order", paid).unwrap_err().kind(), ErrorKind::Invalid);
}
