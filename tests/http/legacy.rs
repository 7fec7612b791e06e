//! Tests that an old store is searched for records in old formats, and that a new one is not.
//!
//! The digests in this file were computed by 4992602. `tests/released` has whole stores.

use std::sync::Arc;
use std::time::{Duration, Instant};

use http::Request;
use onceflight::IdempotencyTable;
use onceflight::http::{Builder, Idempotency};
use onceflight::store::{
    Claim, Claimed, Held, MemoryStore, Record, RecordKey, Response, Store, Token,
};
use test_support::polling::eventually;

use crate::flaky::{Fault, Flaky, Operation};
use crate::support::response_with;
use crate::unique::{KEY, by_users, order, outcome, send};

const HOUR: Duration = Duration::from_secs(3600);
const DAY: Duration = Duration::from_hours(24);

/// The length of a fingerprint without its reader mark.
const PAYLOAD_LEN: usize = 16;

fn soon() -> Instant {
    Instant::now() + Duration::from_secs(60)
}

/// Starts a process. `Flaky` hides that the store is in memory, as a store of a new process is.
fn start(store: &MemoryStore, rules: Builder) -> (Idempotency, Arc<Flaky>) {
    let flaky = Flaky::over(store);
    let table = IdempotencyTable::over(flaky.clone()).unwrap();
    (rules.wait(Duration::ZERO).over(table), flaky)
}

fn claim_with(token: Token, fingerprint: &[u8], lease: Duration) -> Claim<'_> {
    Claim {
        token,
        fingerprint: Some(fingerprint),
        lease: Some(lease),
        keep: Some(lease),
        take_over: true,
        watch: false,
        following: None,
    }
}

fn put_in_progress(store: &MemoryStore, name: &RecordKey, claim: &Claim<'_>) -> Held {
    let Claimed::Lead(grant) = store.claim(name, claim, soon()).unwrap() else {
        panic!("the name is free")
    };
    Held { token: claim.token, epoch: grant.epoch }
}

fn put(store: &MemoryStore, name: &RecordKey, fingerprint: &[u8], response: &Response) {
    let held = put_in_progress(store, name, &claim_with(Token::draw().unwrap(), fingerprint, HOUR));
    let _ = store.complete(name, held, response, HOUR, soon()).unwrap();
}

/// Returns a store that already has a record.
fn old_store() -> MemoryStore {
    let store = MemoryStore::new();
    put(&store, &RecordKey::new("", "old").unwrap(), b"", &Response::new(0, b""));
    store
}

/// Returns the record that a request with [`KEY`] leaves in a new store.
fn sample_record(request: Request<&'static str>) -> Record {
    let store = MemoryStore::new();
    let (server, _) = start(&store, Idempotency::builder());
    let name = server.records_of(KEY, &request).remove(0);
    server.handle(request, |_| response_with(201));
    store.read(&name, soon()).unwrap().unwrap()
}

fn sample_response() -> Response {
    sample_record(order(KEY, "ada")).response.unwrap()
}

fn payload_fingerprint() -> Vec<u8> {
    sample_record(order(KEY, "ada")).fingerprint.unwrap()[..PAYLOAD_LEN].to_vec()
}

fn digest(hex: &str) -> [u8; 16] {
    u128::from_str_radix(hex, 16).unwrap().to_be_bytes()
}

/// Sends a request, and returns its outcome and the number of store calls that it waits for.
fn count(server: &Idempotency, key: &str) -> (String, usize) {
    let before = Flaky::calls_of_this_thread();
    let response = server.handle(order(key, "ada"), |_| response_with(201));
    (outcome(&response), Flaky::calls_of_this_thread() - before)
}

/// Sends the first request of a new store, and waits until the store is marked.
fn mark(store: &MemoryStore) {
    let (server, flaky) = start(store, Idempotency::builder());
    assert_eq!(count(&server, "first").0, "executed");
    flaky.wait_ended(Operation::Complete, 2);
}

#[test]
fn new_store_is_never_searched() {
    for (rules, key, calls) in [
        (Idempotency::builder(), "order-7", 2),
        (Idempotency::builder(), KEY, 2),
        (by_users(), "order-7", 2),
        (by_users(), KEY, 3),
    ] {
        let store = MemoryStore::new();
        mark(&store);
        let (server, _) = start(&store, rules);
        assert_eq!(count(&server, "reads the marker"), ("executed".into(), 3));
        assert_eq!(count(&server, key), ("executed".into(), calls), "{key}");
        assert_eq!(count(&server, key), ("replayed".into(), 1), "{key}");
    }
}

#[test]
fn old_store_is_searched_after_every_restart() {
    let store = old_store();
    for key in ["order-7", "order-8"] {
        let (server, _) = start(&store, Idempotency::builder());
        let legacy_name = server.records_of(key, &order(key, "ada")).pop().unwrap();
        assert_eq!(legacy_name.key(), key.as_bytes());
        assert_eq!(count(&server, &format!("before {key}")).0, "executed");
        put(&store, &legacy_name, &payload_fingerprint(), &sample_response());
        assert_eq!(count(&server, key).0, "replayed");
    }
}

/// The marker may be on another server than the request's record.
#[test]
fn unreadable_marker_fails_no_request_and_is_read_again() {
    let store = MemoryStore::new();
    mark(&store);
    let (server, flaky) = start(&store, Idempotency::builder());
    flaky.next(Operation::Read, Fault::Fail);
    let expected = [("a", 4), ("b", 3), ("c", 2)];
    for (key, calls) in expected {
        assert_eq!(count(&server, key), ("executed".into(), calls), "{key}");
    }
}

#[test]
fn silent_marker_delays_only_the_first_request() {
    let store = MemoryStore::new();
    mark(&store);
    let flaky = Flaky::over(&store);
    let options = IdempotencyTable::builder().store_timeout(Duration::from_secs(2));
    let server = Idempotency::new(options.over(flaky.clone()).unwrap());
    let _never_opened = flaky.hold_next(Operation::Read);
    assert_eq!(count(&server, "a").0, "executed");
    // Both requests search for a legacy name, and neither reads the marker.
    for key in ["b", "c"] {
        assert_eq!(count(&server, key), ("executed".into(), 3), "{key}");
    }
}

#[test]
fn store_is_marked_despite_failed_claims() {
    let store = MemoryStore::new();
    let (server, flaky) = start(&store, Idempotency::builder());
    flaky.every(Operation::Claim, Fault::Fail);
    assert_eq!(count(&server, "a").0, "unavailable");
    flaky.clear_faults();
    // The request's claim succeeds, and the marker's first claim fails.
    flaky.hold_next(Operation::Claim).open();
    flaky.next(Operation::Claim, Fault::Fail);
    let marker = RecordKey::new("\0onceflight: formats", "no legacy HTTP names").unwrap();
    eventually("the store is marked", || {
        count(&server, "b");
        store.read(&marker, soon()).unwrap()
    });
}

#[test]
fn upload_is_found_by_each_fingerprint_of_the_first_release() {
    const SCOPE: &str = "f4c062cebd957d46837a48c7aacdfbf1";
    const OF_PARTS: &str = "5bf2b9ce96ee5d38cd0db9138d23cd26";
    const OF_BYTES: &str = "f3353c65045f80b3be4669e3e0fb4c70";

    for fingerprint in [OF_PARTS, OF_BYTES] {
        let store = MemoryStore::new();
        let name = RecordKey::new(digest(SCOPE), "k").unwrap();
        put(&store, &name, &digest(fingerprint), &sample_response());
        let (server, _) = start(&store, Idempotency::builder());
        let upload = |body| {
            let request = post("multipart/form-data; boundary=b", body);
            outcome(&server.handle(request, |_| response_with(201)))
        };
        assert_eq!(upload("--b\r\n\r\ntea\r\n--b--\r\n"), "replayed");
        assert_eq!(upload("--b\r\n\r\nmilk\r\n--b--\r\n"), "key-reused");
    }
}

#[test]
fn form_is_found_by_its_unfiltered_fingerprint() {
    const OF_ALL_FIELDS: &str = "f3598f53d185fceb233dbdd76ed7ebea";

    let store = MemoryStore::new();
    let (server, _) = start(&store, Idempotency::builder());
    let form = post("application/x-www-form-urlencoded", "tea=1&altcha=2");
    put(&store, &server.records_of("k", &form)[0], &digest(OF_ALL_FIELDS), &sample_response());
    assert_eq!(outcome(&server.handle(form, |_| response_with(201))), "replayed");
}

fn post(content_type: &str, body: &'static str) -> Request<&'static str> {
    Request::post("https://shop.example/orders")
        .header("authorization", "Bearer ada")
        .header("idempotency-key", "k")
        .header("content-type", content_type)
        .body(body)
        .unwrap()
}

/// A process has crashed, and left a record under the caller's own name.
#[test]
fn copy_is_recognised_regardless_of_its_remaining_lease() {
    for (is_copy, days, expected) in [(true, 1, "executed"), (false, 20, "in-progress")] {
        let store = MemoryStore::new();
        let (server, _) = start(&store, Idempotency::builder());
        let own = server.records_of(KEY, &order(KEY, "ada")).remove(1);
        let token = if is_copy { Token(own.id().0) } else { Token::draw().unwrap() };
        put_in_progress(&store, &own, &claim_with(token, &payload_fingerprint(), DAY * days));
        assert_eq!(send(&server, "ada", 201), expected);
    }
}

/// The proxy of d6d4f8b stored a UUID under the caller's cookies, which have changed since.
#[test]
#[cfg(feature = "tower")]
fn unique_key_is_found_under_the_callers_previous_name() {
    use onceflight::layers::internal::Caller;

    let store = MemoryStore::new();
    let (server, _) = start(&store, Idempotency::builder());
    let by = |client_id: u8, earlier: &[[u8; 16]]| {
        let mut order = order(KEY, "ada");
        order.extensions_mut().insert(Caller::new([9; 16], &[client_id; 16], earlier));
        order
    };
    let previous = server.records_of(KEY, &by(1, &[])).remove(1);
    put(&store, &previous, &payload_fingerprint(), &sample_response());
    assert_eq!(outcome(&server.handle(by(2, &[[1; 16]]), |_| response_with(201))), "replayed");
}

/// An attempt under the caller's own name was lost, so its successor must know of it.
#[test]
fn lost_attempt_under_the_own_name_is_taken_over() {
    let store = MemoryStore::new();
    let (server, _) = start(&store, Idempotency::builder().at_most_once(false));
    let own = server.records_of(KEY, &order(KEY, "ada")).remove(1);
    let fingerprint = payload_fingerprint();
    let held =
        put_in_progress(&store, &own, &claim_with(Token::draw().unwrap(), &fingerprint, HOUR));
    let _ = store.release(&own, held, onceflight::store::Release::Abandon, soon()).unwrap();

    let (by_default, _) = start(&store, Idempotency::builder());
    assert_eq!(send(&by_default, "ada", 201), "outcome-unknown");
    let response = server.handle(order(KEY, "ada"), |request| {
        assert_eq!(crate::support::execution(&request).attempt, 2);
        response_with(201)
    });
    assert_eq!(outcome(&response), "executed");
    assert_eq!(send(&server, "ada", 201), "replayed");
}
