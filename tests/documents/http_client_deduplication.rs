//! An HTTP client sends identical requests once. Duplicates wait for the request in flight, and get
//! its response for a short time afterwards.

use std::thread;
use std::time::{Duration, Instant};

use onceflight::client::{Builder, Coalesce, Wish};
use onceflight::{DedupTable, ErrorKind, RequestKey, TryBegin};
use ureq::Agent;

use crate::harness::{Backend, LIMIT};

fn agent(terms: impl FnOnce(Builder) -> Builder) -> (Agent, Coalesce) {
    let coalesce = terms(Coalesce::builder()).build();
    let agent = Agent::config_builder().proxy(None).middleware(coalesce.clone()).build();
    (agent.into(), coalesce)
}

/// Responds with the request's number and content.
fn charge(agent: &Agent, url: &str, body: &str, wish: Wish) -> String {
    let mut response = agent.post(url).extension(wish).send(body).unwrap();
    response.body_mut().read_to_string().unwrap()
}

/// Sends identical requests concurrently, and releases the backend once all duplicates wait.
fn at_once(backend: &Backend, coalesce: &Coalesce, count: u64, send: impl Fn() -> String + Sync) {
    backend.hold();
    let before = backend.seen();
    thread::scope(|scope| {
        let callers: Vec<_> = (0..count).map(|_| scope.spawn(&send)).collect();
        backend.wait_for(before + 1);
        let start = Instant::now();
        while coalesce.stats().waiting < count - 1 {
            assert!(start.elapsed() < LIMIT, "{:?}", coalesce.stats());
            thread::yield_now();
        }
        backend.release();
        let had: Vec<_> = callers.into_iter().map(|caller| caller.join().unwrap()).collect();
        assert!(had.iter().all(|response| *response == had[0]), "{had:?}");
    });
    assert_eq!(backend.seen(), before + 1);
}

/// The first request is sent, the others wait, and all get its response.
#[test]
fn identical_requests_in_flight_are_sent_once() {
    let backend = Backend::held();
    let (agent, coalesce) = agent(|builder| builder.merge_writes(true));
    let send = || charge(&agent, &backend.url, "100", Wish::new());
    at_once(&backend, &coalesce, 8, send);
}

#[test]
fn method_url_and_body_say_which_requests_are_identical() {
    let backend = Backend::held();
    backend.release();
    let (agent, _) = agent(|it| it.ttl(LIMIT));
    let url = |path: &str| format!("{}{path}", backend.url);
    let send = |path: &str, body: &str| charge(&agent, &url(path), body, Wish::new());
    let first = send("/charge", "100");
    assert_eq!(send("/charge", "100"), first);
    assert!(send("/charge", "200").starts_with("2: "), "another body");
    assert!(send("/refund", "100").starts_with("3: "), "another URL");
    agent.put(url("/charge")).send("100").unwrap();
    assert_eq!(backend.seen(), 4, "another method");
}

/// A request's entry is removed when it expires.
#[test]
fn what_was_tracked_is_removed() {
    let backend = Backend::held();
    backend.release();
    let (agent, coalesce) = agent(|it| it.mutation_ttl(Duration::from_millis(1)));
    charge(&agent, &backend.url, "100", Wish::new());
    let start = Instant::now();
    while coalesce.stats().completed + coalesce.stats().in_flight > 0 {
        assert!(start.elapsed() < LIMIT, "{:?}", coalesce.stats());
        thread::yield_now();
    }
}

/// The second click of a double click arrives after the first response. For the same visitor, it
/// gets that response for up to 500 ms. The test retries if the machine was slower.
#[test]
fn the_second_click_of_a_double_click_finds_the_response() {
    let backend = Backend::held();
    backend.release();
    let (agent, _) = agent(|it| it);
    for payment in 0.. {
        let click =
            || charge(&agent, &backend.url, &payment.to_string(), Wish::new().caller("ada"));
        let start = Instant::now();
        let (first, second) = (click(), click());
        if start.elapsed() < Duration::from_millis(500) {
            assert_eq!(first, second);
            break;
        }
    }
}

/// Without a visitor, equal requests may be distinct operations, such as three taps on "+1".
#[test]
fn without_a_visitor_consecutive_requests_are_sent() {
    let backend = Backend::held();
    backend.release();
    let (agent, _) = agent(|it| it);
    for _ in 0..3 {
        charge(&agent, &backend.url, "+1", Wish::new());
    }
    assert_eq!(backend.seen(), 3);
}

/// Deduplication can be configured globally, per request, and with a custom key.
#[test]
fn it_is_configured_globally_and_by_request() {
    let backend = Backend::held();
    backend.release();
    let (agent, _) = agent(|it| it.enabled(false).mutation_ttl(LIMIT));
    let send = |body: &str, wish: Wish| charge(&agent, &backend.url, body, wish);
    assert_ne!(send("100", Wish::default()), send("100", Wish::default()));
    assert_eq!(send("100", Wish::new()), send("100", Wish::new()));
    assert_ne!(send("100", Wish::off()), send("100", Wish::off()));
    let custom = || Wish::new().key("custom-dedup-key");
    assert_eq!(send("100", custom()), send("200", custom()));
}

/// The underlying table offers hashing, deduplication with four outcomes, completion and
/// cancellation.
#[test]
fn each_function_has_its_counterpart() {
    let hash = |body: &str| {
        RequestKey::new("POST", "https://api.com/charge").body(body).finish().to_string()
    };
    let request = hash(r#"{"amount": 100}"#);
    assert_eq!(request, hash(r#"{"amount": 100}"#));
    assert_ne!(request, hash(r#"{"amount": 200}"#));

    let table: DedupTable<String, String> = DedupTable::builder().completed_ttl(LIMIT).build();
    let Ok(TryBegin::Lead(lead)) = table.try_begin(&request) else { panic!("execute") };
    let Ok(TryBegin::Follower(mut waiting)) = table.try_begin(&request) else { panic!("wait") };
    assert_eq!(waiting.wait_timeout(Duration::ZERO).unwrap_err().kind(), ErrorKind::Timeout);
    lead.cancel().unwrap();
    drop(waiting);
    let Ok(TryBegin::Lead(lead)) = table.try_begin(&request) else { panic!("execute again") };
    lead.complete("charged".into()).unwrap();
    assert!(matches!(table.try_begin(&request), Ok(TryBegin::Replayed(it)) if it == "charged"));
    table.close();
    assert_eq!(table.try_begin(&request).unwrap_err().kind(), ErrorKind::Closed);
}
