//! `at_most_once` gets no new key from a store that would lose it in a restart.

use std::time::Duration;

use onceflight::idempotency::Builder;
use onceflight::store::Response;
use onceflight::{ErrorKind, IdempotencyTable, OnLeaseExpired, Role};

use crate::harness::*;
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

    let accepting = builder().at_most_once().open(&format!("{url}?volatile=allow")).unwrap();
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
fn open_table_follows_the_setting_of_its_redis() {
    let mut server = Server::start(&[]);
    let payments = IdempotencyTable::builder().at_most_once().open(&server.url()).unwrap();
    assert_eq!(payments.run("first", paid).unwrap_err().kind(), ErrorKind::Invalid);
    server.query::<()>("CONFIG SET appendonly yes");
    assert_eq!(payments.run("first", paid).unwrap().role, Role::Led);

    // The setting was not saved, and the table learns of that when it has logged in again.
    server.restart();
    eventually_slow("a rejection", || {
        payments.run(unique(), paid).err().filter(|error| error.kind() == ErrorKind::Invalid)
    });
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
