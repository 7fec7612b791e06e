//! The note of an HTTP request, over a store that fails. `tests/http/crash_notes.rs` has what operators read in it.

use std::sync::Arc;
use std::thread;
use std::time::{Duration, Instant};

use onceflight::http::{Idempotency, Keyed};
use onceflight::idempotency::Begin;
use onceflight::store::{MemoryStore, RecordKey};
use onceflight::{Fingerprint, IdempotencyTable};

use crate::flaky::Gate;
use crate::support::*;

/// So long a caller waits for a note at most.
const BRIEF: Duration = Duration::from_millis(250);

/// A server with one order, and an operator who reaches the store without faults.
struct Shop {
    server: Idempotency,
    wire: Arc<Flaky>,
    order: Keyed,
    record: RecordKey,
    operator: Process,
}

impl Shop {
    fn new() -> Self {
        let store = MemoryStore::new();
        let wire = Flaky::over(&store);
        let table = IdempotencyTable::over(wire.clone()).unwrap();
        let server = Idempotency::builder().at_most_once(true).over(table);
        let request = http::Request::post("/pay").header("idempotency-key", "7").body("").unwrap();
        let order = server.identify(&request).unwrap().unwrap();
        let record = server.records_of("7", &request).remove(0);
        let operator = Process::new(&store, |table| table.scope(record.scope()));
        Self { server, wire, order, record, operator }
    }

    fn begin(&self) -> Begin<'_> {
        self.server.begin(&self.order).unwrap()
    }

    /// The next call is for the record, and the one after it for the note.
    fn note_has(&self, verb: Verb, fault: Fault) {
        self.wire.hold_next(verb).open();
        self.wire.next(verb, fault);
    }

    fn has_note(&self) -> bool {
        let owner = Fingerprint::of([self.record.scope()]);
        let scope = [&b"\0onceflight: notes"[..], owner.as_bytes()].concat();
        !self.operator.list_scope(scope, 1).unwrap().is_empty()
    }

    /// Whether the second call had little time.
    fn was_brief(&self, verb: Verb) -> bool {
        self.wire.deadlines(verb)[1] <= Instant::now() + BRIEF
    }
}

fn complete(begun: Begin<'_>) {
    Ok(begun).lead().complete(response(201)).unwrap();
}

/// Catches a lead without heartbeats while its note hangs: a `recover` would run the work again.
#[test]
fn a_lead_is_cared_for_while_its_note_is_written() {
    let (shop, gate) = (Shop::new(), Arc::new(Gate::default()));
    shop.note_has(Verb::Claim, Fault::Wait(Arc::clone(&gate)));
    thread::scope(|scope| {
        let leader = scope.spawn(|| shop.begin());
        gate.wait_arrived(1);
        assert_eq!(1, shop.server.table().stats().in_flight);
        assert!(shop.was_brief(Verb::Claim));
        gate.send_back();
        complete(leader.join().unwrap());
    });
}

/// Catches orders that each wait for a server which hangs.
#[test]
fn a_server_that_has_failed_gets_no_notes_for_a_while() {
    let (shop, began) = (Shop::new(), Instant::now());
    shop.note_has(Verb::Claim, Fault::Fail);
    Ok(shop.begin()).lead().cancel().unwrap();
    let _lead = shop.begin();
    let pause_is_over = began.elapsed() > Duration::from_secs(5);
    assert!(!shop.has_note() || pause_is_over);
}

/// Catches a user's id that stays for a year, and an answer that waits for its note.
#[test]
fn a_note_goes_although_a_call_has_failed() {
    for (verb, fault) in [(Verb::Claim, Fault::LoseAnswer), (Verb::Release, Fault::Fail)] {
        let shop = Shop::new();
        shop.note_has(verb, fault);
        let lead = Ok(shop.begin()).lead();
        assert!(shop.has_note());
        lead.cancel().unwrap();
        assert!(shop.was_brief(verb));
        wait_until("the note's end", || !shop.has_note());
    }
}

#[test]
fn a_note_goes_with_a_cancel_that_the_table_has_to_repeat() {
    let shop = Shop::new();
    let lead = Ok(shop.begin()).lead();
    shop.wire.next(Verb::Release, Fault::Panic);
    let cancel = std::panic::AssertUnwindSafe(|| drop(lead.cancel()));
    assert!(std::panic::catch_unwind(cancel).is_err());
    wait_until("the note's end", || !shop.has_note());
}

#[test]
fn a_note_goes_when_an_operator_decides() {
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
fn a_note_goes_with_its_scope_even_without_its_record() {
    let shop = Shop::new();
    drop(shop.begin());
    assert!(shop.operator.store().evict(&shop.record, Instant::now() + MAX_WAIT).unwrap());
    assert!(shop.has_note());
    shop.operator.evict_scope(shop.record.scope()).unwrap();
    assert!(!shop.has_note());
}

#[test]
fn a_note_that_fails_keeps_no_record_from_being_evicted() {
    let shop = Shop::new();
    drop(shop.begin());
    shop.operator.wire.next(Verb::Evict, Fault::Fail);
    assert!(shop.operator.evict(shop.record.key()).unwrap());
    wait_until("the note's end", || !shop.has_note());
}
