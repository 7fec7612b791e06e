//! A table without `at_most_once` takes over lost leads, except those that block their key.

use std::convert::Infallible;
use std::time::Duration;

use onceflight::idempotency::{Begin, Builder};
use onceflight::store::{Claim, Release, Response};
use onceflight::{ErrorKind, IdempotencyTable, Role};

use crate::harness::*;

suite!(
    blocked_key_is_taken_over_only_by_a_recovery,
    lost_lead_with_an_endless_ttl_or_lease_is_taken_over,
    endless_request_takes_over_a_lost_lead_without_an_expiry;
    alone: batch_takes_over_only_the_keys_that_are_not_blocked,
);

fn open(world: &World, builder: Builder) -> IdempotencyTable {
    builder.scope(&world.scope).over(world.another().0).expect("a table")
}

fn abandon(table: &IdempotencyTable, key: &str) {
    let Ok(Begin::Lead(lead)) = table.begin(key) else { panic!("the key is new") };
    lead.abandon().expect("a release");
}

fn paid() -> Response {
    Response::new(201, b"paid")
}

fn blocked_key_is_taken_over_only_by_a_recovery(world: &World) {
    abandon(&open(world, IdempotencyTable::builder().at_most_once()), "payment");
    let worker = open(world, IdempotencyTable::builder());
    let repeated = worker.run("payment", || unreachable!("the key is blocked"));
    assert_eq!(repeated.unwrap_err().kind(), ErrorKind::Unknown);
    assert_eq!(worker.request("payment").recover().run(paid).unwrap().role, Role::Led);
}

fn batch_takes_over_only_the_keys_that_are_not_blocked(world: &World) {
    abandon(&open(world, IdempotencyTable::builder().at_most_once()), "payment");
    let worker = open(world, IdempotencyTable::builder());
    abandon(&worker, "report");
    let mut calls = Vec::new();
    let requests = ["payment", "report", "new"].map(|key| worker.request(key));
    let Ok(outcomes) = worker.try_run_many(requests, |places| {
        calls.push(places.to_vec());
        Ok::<_, Infallible>(vec![paid(); places.len()])
    });
    assert_eq!(calls, [[1, 2]]);
    assert_eq!(outcomes[0].as_ref().unwrap_err().kind(), ErrorKind::Unknown);
}

fn lost_lead_with_an_endless_ttl_or_lease_is_taken_over(world: &World) {
    abandon(&open(world, IdempotencyTable::builder().ttl(Duration::MAX)), "ttl");
    abandon(&open(world, IdempotencyTable::builder().lease(Duration::MAX)), "lease");
    let worker = open(world, IdempotencyTable::builder());
    for key in ["ttl", "lease"] {
        assert_eq!(worker.run(key, paid).expect(key).role, Role::Led);
    }
}

fn endless_request_takes_over_a_lost_lead_without_an_expiry(world: &World) {
    let builder = IdempotencyTable::builder;
    for (name, builder) in
        [("ttl", builder().ttl(Duration::MAX)), ("lease", builder().lease(Duration::MAX))]
    {
        let key = world.key(name);
        let led = world
            .store()
            .lead(&key, &Claim { fingerprint: None, keep: Some(Duration::MAX), ..claim() });
        let _ = world.store().release(&key, led.held, Release::Abandon);
        assert_eq!(open(world, builder).run(name, paid).expect(name).role, Role::Led);
    }
}

#[test]
#[cfg(feature = "sqlite")]
fn transaction_takes_over_only_a_key_that_is_not_blocked() {
    use onceflight::idempotency::BeginIn;

    let world = World::new(&SQLITE);
    abandon(&open(&world, IdempotencyTable::builder().at_most_once()), "payment");
    let worker = open(&world, IdempotencyTable::builder());
    abandon(&worker, "report");

    let path = world.url.strip_prefix("sqlite:").expect("its URL");
    let mut connection = rusqlite::Connection::open(path).unwrap();
    let mut transaction =
        connection.transaction_with_behavior(rusqlite::TransactionBehavior::Immediate).unwrap();
    let blocked = worker.request("payment").claim_in(&mut transaction);
    assert_eq!(blocked.unwrap_err().kind(), ErrorKind::Unknown);
    let lost = worker.request("report").claim_in(&mut transaction).unwrap();
    assert!(matches!(lost, BeginIn::Lead(lead) if lead.attempt() == 2));
}
