//! Tests what the default policy for an unknown outcome stores, and that no request waits for its
//! note. The conformance suite covers what a client sees.

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::thread;
use std::time::{Duration, Instant};

use onceflight::http::{Builder, Idempotency};
use onceflight::idempotency::Begin;
use onceflight::store::{MemoryStore, Record, RecordKey, Store};
use onceflight::{Fingerprint, IdempotencyTable, OnLeaseExpired};

use crate::flaky::{Flaky, Operation};
use crate::support::response_with;
use crate::unique::{KEY, order, outcome, send};

const MAX_WAIT: Duration = Duration::from_secs(60);
const DAY: Duration = Duration::from_hours(24);

struct Shop {
    server: Idempotency,
    store: MemoryStore,
    flaky: Arc<Flaky>,
}

impl Shop {
    fn new(rules: Builder) -> Self {
        Self::with_table(rules, IdempotencyTable::builder())
    }

    fn with_table(rules: Builder, table: onceflight::idempotency::Builder) -> Self {
        let store = MemoryStore::new();
        let flaky = Flaky::over(&store);
        let server = rules.over(table.over(flaky.clone()).unwrap());
        // The first request marks the new store in the background.
        server.handle(order("first", "ada"), |_| response_with(201));
        flaky.wait_ended(Operation::Complete, 2);
        Self { server, store, flaky }
    }

    fn name(&self) -> RecordKey {
        self.server.records_of(KEY, &order(KEY, "ada")).remove(0)
    }

    fn record(&self) -> Record {
        self.store.read(&self.name(), Instant::now() + MAX_WAIT).unwrap().unwrap()
    }

    fn has_note(&self) -> bool {
        let owner = Fingerprint::of([self.name().scope()]);
        let scope = [&b"\0onceflight: notes"[..], owner.as_bytes()].concat();
        !self.store.list(&scope, None, 1, Instant::now() + MAX_WAIT).unwrap().is_empty()
    }

    fn wait_for_note(&self, exists: bool) {
        let deadline = Instant::now() + MAX_WAIT;
        while self.has_note() != exists {
            assert!(Instant::now() < deadline, "the note's existence is not {exists}");
            thread::sleep(Duration::from_millis(5));
        }
    }

    fn fail_with_500(&self) {
        assert_eq!(send(&self.server, "ada", 500), "executed");
    }

    fn fail_with_panic(&self) {
        let handle = || self.server.handle(order(KEY, "ada"), |_| panic!("the handler failed"));
        assert!(catch_unwind(AssertUnwindSafe(handle)).is_err());
    }

    fn lose_lead(&self) {
        let keyed = self.server.identify(&order(KEY, "ada")).unwrap().unwrap();
        assert!(matches!(self.server.begin(&keyed), Ok(Begin::Lead(_))));
    }

    fn expires_within_a_day(&self) -> bool {
        self.record().expires_in.is_some_and(|time_left| time_left <= DAY)
    }
}

const FAILURES: [fn(&Shop); 3] = [Shop::fail_with_500, Shop::fail_with_panic, Shop::lose_lead];

#[test]
fn only_a_lost_lead_blocks_its_key_beyond_the_ttl() {
    for (fail, expires) in FAILURES.into_iter().zip([true, true, false]) {
        let shop = Shop::new(Idempotency::builder());
        fail(&shop);
        assert_eq!(send(&shop.server, "ada", 201), "outcome-unknown");
        assert_eq!(shop.expires_within_a_day(), expires);
        shop.wait_for_note(true);
    }
}

#[test]
fn success_keeps_its_default_ttl() {
    let shop = Shop::new(Idempotency::builder());
    assert_eq!(send(&shop.server, "ada", 201), "executed");
    assert!(shop.expires_within_a_day());
}

#[test]
fn explicit_options_replace_the_default() {
    let with_policy = |policy| {
        let table = IdempotencyTable::builder().ttl(DAY).on_lease_expired(policy);
        Shop::with_table(Idempotency::builder(), table)
    };
    for fail in FAILURES {
        let repeating = Shop::new(Idempotency::builder().at_most_once(false));
        for shop in [repeating, with_policy(OnLeaseExpired::TakeOver)] {
            fail(&shop);
            assert_eq!(send(&shop.server, "ada", 201), "executed");
        }
        let strict = Shop::new(Idempotency::builder().at_most_once(true));
        for shop in [strict, with_policy(OnLeaseExpired::Hold)] {
            fail(&shop);
            assert_eq!(send(&shop.server, "ada", 201), "outcome-unknown");
            assert_eq!(shop.record().expires_in, None);
        }
    }
}

#[test]
fn slow_request_has_a_note_without_waiting_for_it() {
    for status in [201, 402] {
        let shop = Shop::new(Idempotency::builder());
        let before = Flaky::calls_of_this_thread();
        let response = shop.server.handle(order(KEY, "ada"), |_| {
            shop.wait_for_note(true);
            response_with(status)
        });
        assert_eq!(outcome(&response), "executed");
        assert_eq!(Flaky::calls_of_this_thread() - before, 2, "{status}");
        shop.wait_for_note(false);
    }
}

#[test]
fn note_that_arrives_after_the_response_is_deleted() {
    let shop = Shop::new(Idempotency::builder());
    shop.flaky.hold_next(Operation::Claim).open();
    let note = shop.flaky.hold_next_reply(Operation::Claim);
    shop.server.handle(order(KEY, "ada"), |_| {
        note.wait_arrived(1);
        response_with(201)
    });
    note.open();
    shop.wait_for_note(false);
}
