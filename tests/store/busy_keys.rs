//! A follower in another process receives a response, although the next claim replaces each one.

use std::sync::Arc;
use std::thread;
use std::time::{Duration, Instant};

use onceflight::idempotency::{Begin, Lead};
use onceflight::store::{Response, Store};
use onceflight::{Fingerprint, IdempotencyTable};

use crate::flaky::{Fault, Flaky, Gate, Operation};
use crate::harness::*;

suite!(alone: missed_response_is_forwarded);

/// Three leads suffice, but on a loaded machine a key may not count as busy, or a copy may expire.
const MAX_LEADS: i32 = 100;

const COPY_TTL: Duration = Duration::from_secs(3);

fn table(world: &World, store: Arc<dyn Store>) -> IdempotencyTable {
    let builder = IdempotencyTable::builder().scope(&world.scope).ttl(Duration::ZERO);
    builder.lease(LONG).store_timeout(MAX_WAIT).over(store).unwrap()
}

fn lead(table: &IdempotencyTable) -> Lead<'_> {
    // Postgres and MySQL may replay a response in the instant of its completion.
    eventually("a lead", || match table.begin("k").unwrap() {
        Begin::Lead(lead) => Some(lead),
        _ => None,
    })
}

fn missed_response_is_forwarded(world: &World) {
    let busy = table(world, world.another().0);
    let slow_store = Flaky::wrap(world.another().0);
    let slow = table(world, slow_store.clone());
    let start = Instant::now();
    thread::scope(|scope| {
        let mut current = lead(&busy);
        let follower = scope.spawn(|| slow.begin("k").unwrap());
        for status in 0.. {
            // The follower's claims reach the store only while a lead is in progress.
            let claims = slow_store.begun(Operation::Claim);
            let has_claimed = || slow_store.ended(Operation::Claim) > claims;
            eventually("a claim", || (has_claimed() || follower.is_finished()).then_some(()));
            if follower.is_finished() {
                break;
            }
            assert!(status < MAX_LEADS, "the follower starves");
            let gate = Arc::new(Gate::default());
            slow_store.every(Operation::Claim, Fault::DelayRequest(Arc::clone(&gate)));
            eventually("earlier claims to end", || {
                let held_or_ended = slow_store.ended(Operation::Claim) + gate.waiting();
                (held_or_ended == slow_store.begun(Operation::Claim)).then_some(())
            });
            current.complete(Response::new(status, b"stock")).unwrap();
            current = lead(&busy);
            gate.open();
            // A leader checks for a request at a limited rate, so the work must take time.
            thread::sleep(SHORT);
        }
        let Begin::Shared(response) = follower.join().unwrap() else { panic!("no response") };
        assert_eq!(b"stock", response.data());
        if world.backend.lists {
            assert_copies_are_hidden_and_expire(world, &busy, start);
        }
    });
}

fn assert_copies_are_hidden_and_expire(world: &World, table: &IdempotencyTable, start: Instant) {
    let owner = Fingerprint::of([&world.scope]);
    let reserved = [&b"\0onceflight: missed"[..], owner.as_bytes()].concat();
    assert_eq!(1, table.list_scope(&world.scope, 10).unwrap().len());
    let records = table.list_scope(&reserved, 100).unwrap();
    assert!(!records.is_empty() || start.elapsed() >= COPY_TTL);
    assert!(records.iter().all(|record| record.expires_in.is_some_and(|left| left < GRACE)));
    assert_eq!(1, table.evict_scope(&world.scope).unwrap());
    for copy in records.iter().filter(|record| record.lease_left.is_none()) {
        assert!(world.store().read(&copy.key).is_none());
    }
}
