//! Tests the stored form of a credentials mark, and its effect on followers.
//! `conformance/test_credentials.py` covers which retries get a replay.

use std::sync::Arc;
use std::thread;
use std::time::{Duration, Instant};

use http::{Request, Response, StatusCode};
use onceflight::IdempotencyTable;
use onceflight::http::{Builder, Idempotency};
use onceflight::idempotency::Begin;
use onceflight::store::MemoryStore;

use crate::support::response_with;
use crate::unique::{KEY, order, outcome};

const PATIENCE: Duration = Duration::from_secs(60);

fn server(rules: Builder) -> Idempotency {
    rules.wait(PATIENCE).over(IdempotencyTable::over(Arc::new(MemoryStore::new())).unwrap())
}

fn order_with(key: &str, header: &'static str, value: &str) -> Request<&'static str> {
    let mut request = order(key, "");
    request.headers_mut().insert(header, value.parse().unwrap());
    request
}

fn send(server: &Idempotency, request: Request<&'static str>) -> String {
    outcome(&server.handle(request, |_| response_with(201)))
}

/// Stores the given data in the record of a request.
fn store(server: &Idempotency, request: &Request<&'static str>, data: &[u8]) {
    let keyed = server.identify(request).unwrap().unwrap();
    let Begin::Lead(lead) = server.begin(&keyed).unwrap() else { panic!("the key is in use") };
    lead.complete(onceflight::Response::new(201, data)).unwrap();
}

fn stored(server: &Idempotency, request: &Request<&'static str>) -> onceflight::Response {
    let keyed = server.identify(request).unwrap().unwrap();
    let Begin::Replayed(stored) = server.begin(&keyed).unwrap() else { panic!("no response") };
    stored
}

#[test]
fn unmarked_record_is_replayed() {
    const UNMARKED: &[u8] = b"\x01\0\0for Ada";
    for (key, with_other_cookies) in [("order-7", "replayed"), (KEY, "carried-out")] {
        let server = server(Idempotency::builder());
        store(&server, &order_with(key, "cookie", "sid=ada"), UNMARKED);
        let mut with_token = order_with(key, "cookie", "sid=ada");
        with_token.headers_mut().insert("x-token", "new".parse().unwrap());
        let replay = server.handle(with_token, |_| panic!("executed again"));
        assert_eq!(replay.body(), b"for Ada");
        assert_eq!(send(&server, order_with(key, "cookie", "sid=bob")), with_other_cookies);
    }
}

/// Retries find their responses by these bytes. The mark has the form of a header.
#[test]
fn mark_keeps_its_stored_form() {
    const MARKED: &[u8] = b"\x01\x01\0\x13\0Idempotent-Replayed\x3e\0\0\0\
        credentials executed 7e1c40e97ac96ae0bd2663158164133c gateway:x";
    let server = server(Idempotency::builder());
    let mut request = order_with("order-7", "cookie", "sid=ada");
    request.headers_mut().insert("x-api-key", "7".parse().unwrap());
    assert_eq!(send(&server, request.clone()), "executed");
    let data = stored(&server, &request).data().escape_ascii().to_string();
    assert_eq!(data, MARKED.escape_ascii().to_string());
}

#[test]
fn mark_without_a_gateway_word_still_admits_its_caller() {
    const MARKED_BY_0_2_0: &[u8] = b"\x01\x01\0\x13\0Idempotent-Replayed\x35\0\0\0\
        credentials executed 7e1c40e97ac96ae0bd2663158164133cx";
    let server = server(Idempotency::builder());
    let with_api_key = |api_key: &str| {
        let mut request = order_with("order-7", "cookie", "sid=ada");
        request.headers_mut().insert("x-forwarded-user", "ada".parse().unwrap());
        request.headers_mut().insert("x-api-key", api_key.parse().unwrap());
        request
    };
    store(&server, &with_api_key("7"), MARKED_BY_0_2_0);
    assert_eq!(send(&server, with_api_key("7")), "replayed");
    assert_eq!(send(&server, with_api_key("8")), "carried-out");
}

#[test]
fn gateway_user_does_not_get_a_strangers_response() {
    let server = server(Idempotency::builder());
    assert_eq!(send(&server, order("order-7", "")), "executed");
    assert_eq!(send(&server, order_with("order-7", "x-forwarded-user", "bob")), "carried-out");
}

#[test]
fn authorization_is_compared_if_it_is_not_the_principal() {
    let server = server(Idempotency::builder().principal(|_| Vec::new()));
    let outcomes = ["ada", "bob", "", "ada"].map(|token| send(&server, order("order-7", token)));
    assert_eq!(outcomes, ["executed", "carried-out", "carried-out", "replayed"]);
}

#[test]
fn record_for_a_manual_completion_is_replayed_only_to_its_guest() {
    let server = server(Idempotency::builder());
    let by = |cookie| order_with("order-7", "cookie", cookie);
    let keyed = server.identify(&by("sid=ada")).unwrap().unwrap();
    store(&server, &by("sid=ada"), server.keep(&keyed, &response_with(201)).data());
    let outcomes = ["sid=bob", "sid=ada"].map(|cookie| send(&server, by(cookie)));
    assert_eq!(outcomes, ["carried-out", "replayed"]);
}

#[test]
fn response_without_its_body_is_not_executed_again() {
    let server = server(Idempotency::builder());
    let request = order_with("order-7", "cookie", "sid=ada");
    let keyed = server.identify(&request).unwrap().unwrap();
    let Begin::Lead(lead) = server.begin(&keyed).unwrap() else { panic!("the key is in use") };
    server.settle_unkept(&keyed, lead, StatusCode::CREATED).unwrap();
    assert_eq!(send(&server, request), "response-not-kept");
}

#[test]
fn principal_makes_other_credentials_irrelevant() {
    let server = server(Idempotency::builder());
    let outcomes = ["1", "2"].map(|token| {
        let mut request = order("order-7", "Bearer ada");
        request.headers_mut().insert("x-token", token.parse().unwrap());
        send(&server, request)
    });
    assert_eq!(outcomes, ["executed", "replayed"]);
}

#[test]
fn unique_key_is_withheld_where_the_mark_cannot_be_checked() {
    let server = server(Idempotency::builder());
    assert_eq!(send(&server, order_with(KEY, "cookie", "sid=ada")), "executed");
    let mut with_principal = order(KEY, "Bearer bob");
    with_principal.headers_mut().insert("cookie", "sid=ada".parse().unwrap());
    assert_eq!(send(&server, with_principal), "carried-out");
}

#[test]
fn gateway_header_does_not_replace_the_principal() {
    let server = server(Idempotency::builder());
    let outcomes = ["Bearer gateway", "", "Bearer other"].map(|token| {
        let mut request = order(KEY, token);
        request.headers_mut().insert("x-user-id", "ada".parse().unwrap());
        send(&server, request)
    });
    assert_eq!(outcomes, ["executed", "carried-out", "carried-out"]);
}

#[test]
fn follower_with_other_credentials_learns_only_the_outcome() {
    for (status, expected) in [(201, "carried-out"), (402, "in-progress"), (500, "outcome-unknown")]
    {
        // With this option, a follower of the same caller gets the 500 itself.
        let server = &server(Idempotency::builder().at_most_once(false));
        let follow = |token| move || send(server, order_with("order-7", "x-token", token));
        thread::scope(|scope| {
            let mut followers = Vec::new();
            let lead = |_| -> Response<Vec<u8>> {
                followers.extend(["ada", "bob"].map(|token| scope.spawn(follow(token))));
                let start = Instant::now();
                while server.table().stats().waiting < 2 {
                    assert!(start.elapsed() < PATIENCE, "the followers don't wait");
                    thread::yield_now();
                }
                response_with(status)
            };
            server.handle(order_with("order-7", "x-token", "ada"), lead);
            let outcomes: Vec<_> =
                followers.into_iter().map(|follower| follower.join().unwrap()).collect();
            assert_eq!(outcomes, ["replayed", expected], "{status}");
        });
    }
}
