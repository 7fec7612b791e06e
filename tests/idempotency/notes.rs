//! The operator note of an HTTP request, over a store that fails. `tests/http` checks its contents.

use std::sync::Arc;
use std::thread;
use std::time::{Duration, Instant};

use onceflight::http::{Idempotency, Keyed};
use onceflight::idempotency::Begin;
use onceflight::store::{MemoryStore, RecordKey};
use onceflight::{Fingerprint, IdempotencyTable};

use crate::flaky::Gate;
use crate::support::*;

/// The maximum time that a caller waits for a note.
const BRIEF: Duration = Duration::from_millis(250);

/// A server with one order, and an operator who reaches the store without faults.
struct Shop {
    server: Idempotency,
    flaky: Arc<Flaky>,
    order: Keyed,
    record: RecordKey,
    operator: Process,
}

impl Shop {
    fn new() -> Self {
        let store = MemoryStore::new();
        // An empty store is marked in the background, and that write could take the note's fault.
        let other = IdempotencyTable::over(Arc::new(store.clone())).unwrap();
        complete(other.begin("another record").unwrap());
        let flaky = Flaky::over(&store);
        let table = IdempotencyTable::over(flaky.clone()).unwrap();
        let server = Idempotency::builder().at_most_once(true).over(table);
        let request = http::Request::post("/pay").header("idempotency-key", "7").body("").unwrap();
        let order = server.identify(&request).unwrap().unwrap();
        let record = server.records_of("7", &request).remove(0);
        let operator = Process::new(&store, |table| table.scope(record.scope()));
        Self { server, flaky, order, record, operator }
    }

    fn begin(&self) -> Begin<'_> {
        self.server.begin(&self.order).unwrap()
    }

    /// Injects a fault into the second call of this operation, which is the one for the note.
    fn note_has(&self, operation: Operation, fault: Fault) {
        self.flaky.hold_next(operation).open();
        self.flaky.next(operation, fault);
    }

    fn has_note(&self) -> bool {
        let owner = Fingerprint::of([self.record.scope()]);
        let scope = [&b"\0onceflight: notes"[..], owner.as_bytes()].concat();
        !self.operator.list_scope(scope, 1).unwrap().is_empty()
    }

    /// Returns whether the call for the note had a short deadline.
    fn was_brief(&self, operation: Operation) -> bool {
        self.flaky.deadlines(operation)[1] <= Instant::now() + BRIEF
    }
}

fn complete(begun: Begin<'_>) {
    Ok(begun).lead().complete(response(201)).unwrap();
}

/// Otherwise a request with `recover` could repeat the work while the note's server hangs.
#[test]
fn lease_is_renewed_while_the_note_is_written() {
    let (shop, gate) = (Shop::new(), Arc::new(Gate::default()));
    shop.note_has(Operation::Claim, Fault::DelayRequest(Arc::clone(&gate)));
    thread::scope(|scope| {
        let leader = scope.spawn(|| shop.begin());
        gate.wait_arrived(1);
        assert_eq!(1, shop.server.table().stats().in_flight);
        assert!(shop.was_brief(Operation::Claim));
        gate.fail_all();
        complete(leader.join().unwrap());
    });
}

#[test]
fn notes_are_skipped_after_a_server_failure() {
    let (shop, began) = (Shop::new(), Instant::now());
    shop.note_has(Operation::Claim, Fault::Fail);
    Ok(shop.begin()).lead().cancel().unwrap();
    let _lead = shop.begin();
    let pause_is_over = began.elapsed() > Duration::from_secs(5);
    assert!(!shop.has_note() || pause_is_over);
}

#[test]
fn notes_are_skipped_after_a_late_success() {
    let (shop, began) = (Shop::new(), Instant::now());
    shop.note_has(Operation::Claim, Fault::SucceedLate);
    Ok(shop.begin()).lead().cancel().unwrap();
    wait_until("the note's end", || !shop.has_note());
    let _lead = shop.begin();
    let pause_is_over = began.elapsed() > Duration::from_secs(5);
    assert!(!shop.has_note() || pause_is_over);
}

/// A note may contain personal data, and its deletion must not delay the response.
#[test]
fn note_is_deleted_despite_a_failed_call() {
    for (operation, fault) in
        [(Operation::Claim, Fault::LoseReply), (Operation::Release, Fault::Fail)]
    {
        let shop = Shop::new();
        shop.note_has(operation, fault);
        let lead = Ok(shop.begin()).lead();
        assert!(shop.has_note());
        lead.cancel().unwrap();
        assert!(shop.was_brief(operation));
        wait_until("the note's end", || !shop.has_note());
    }
}

#[test]
fn note_is_deleted_after_a_retried_cancel() {
    let shop = Shop::new();
    let lead = Ok(shop.begin()).lead();
    shop.flaky.next(Operation::Release, Fault::Panic);
    let cancel = std::panic::AssertUnwindSafe(|| drop(lead.cancel()));
    assert!(std::panic::catch_unwind(cancel).is_err());
    wait_until("the note's end", || !shop.has_note());
}

#[test]
fn note_is_deleted_when_an_operator_decides() {
    let shop = Shop::new();
    drop(shop.begin());
    let request = shop.operator.request(shop.record.key());
    let fingerprint =
        shop.operator.look_up(shop.record.key()).unwrap().unwrap().fingerprint.unwrap();
    let lead = request.fingerprint(&fingerprint).recover().begin().lead();
    assert!(shop.has_note());
    lead.complete(response(201)).unwrap();
    assert!(!shop.has_note());
}

#[test]
fn evict_scope_deletes_orphaned_notes() {
    let shop = Shop::new();
    drop(shop.begin());
    assert!(shop.operator.store().evict(&shop.record, Instant::now() + MAX_WAIT).unwrap());
    assert!(shop.has_note());
    shop.operator.evict_scope(shop.record.scope()).unwrap();
    assert!(!shop.has_note());
}

#[test]
fn failed_note_deletion_does_not_prevent_eviction() {
    let shop = Shop::new();
    drop(shop.begin());
    shop.operator.flaky.next(Operation::Evict, Fault::Fail);
    assert!(shop.operator.evict(shop.record.key()).unwrap());
    wait_until("the note's end", || !shop.has_note());
}
