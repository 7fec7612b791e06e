//! Two chained proxies, where the outer one adopts the inner one's decision about a key.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::thread;

use hyper::StatusCode;

use crate::admin::metric;
use crate::harness::{Backend, Proxy, Scratch, read_head, run, scripted, wait_until};
use crate::idempotency::{HOST, pay, problem};
use crate::server::text;

/// Returns the outer and the inner proxy.
fn chain(backend: &str, flags: &[&str]) -> (Proxy, Proxy) {
    let inner = Proxy::start(&[&["--backend", backend], flags].concat());
    let outer = Proxy::start(&["--backend", &inner.url("")]);
    (outer, inner)
}

/// The outer proxy must not treat the 504 as an unknown outcome, or the late response is lost.
#[test]
fn a_late_response_gets_through_two_proxies() {
    let backend = Backend::held();
    let (outer, _inner) = chain(&backend.url, &["--backend-timeout-ms", "100"]);
    let url = outer.url("/orders");
    let first = pay(&url, "1", "tea");
    assert_eq!((first.status, first.header("retry-after")), (504, "1"));
    backend.release();
    let late = pay(&url, "1", "tea");
    assert_eq!((late.status, &late.body[..]), (200, &b"1: POST /orders tea\n"[..]));
    let again = pay(&url, "1", "tea");
    assert_eq!((again.header("idempotent-replayed"), &again.body), ("true", &late.body));
    assert_eq!(backend.seen(), 1);
}

/// Otherwise an operator would have to evict the key twice, and a corrected request would be
/// rejected. Only a block that never expires lets the outer proxy release its key.
#[test]
fn outer_proxy_does_not_store_an_inner_rejection() {
    let requests = Arc::new(AtomicUsize::new(0));
    let backend = scripted({
        let requests = Arc::clone(&requests);
        move |_, mut stream| {
            read_head(&mut stream);
            if requests.fetch_add(1, Relaxed) > 0 {
                let answer = b"HTTP/1.1 201 Created\r\ncontent-length: 4\r\n\r\npaid";
                std::io::Write::write_all(&mut stream, answer).unwrap();
            }
        }
    });
    let scratch = Scratch::new();
    let store = scratch.store();
    let (outer, inner) = chain(&backend, &["--store", &store, "--at-most-once"]);
    let url = outer.url("/");
    assert_eq!(pay(&url, "1", "").status, 502);
    for _ in 0..2 {
        assert_eq!(problem(&pay(&url, "1", "")), "outcome-unknown");
    }
    assert_eq!(requests.load(Relaxed), 1);
    let public_url = format!("http://{HOST}/");
    let evicted = run(&["evict", "--store", &store, "--url", &public_url, "--key", "1"]);
    assert!(evicted.status.success(), "{evicted:?}");
    assert_eq!(pay(&url, "1", "").status, 201);
    drop(inner);
    assert_eq!(pay(&url, "1", "").role(), "replayed");
}

/// The application's `Onceflight-Keep` header decides whether a response is stored.
#[test]
fn keep_header_applies_at_both_proxies() {
    let backend = Backend::start(|nth, _| {
        let mut response = text(StatusCode::OK, nth.to_string());
        response.headers_mut().insert("onceflight-keep", "no".parse().unwrap());
        response
    });
    let (outer, _inner) = chain(&backend.url, &[]);
    for nth in ["1\n", "2\n"] {
        let paid = pay(&outer.url("/"), "1", "");
        assert_eq!((&paid.body[..], paid.header("onceflight-keep")), (nth.as_bytes(), ""));
    }
}

/// A stored failure would be replayed although the inner proxy would execute the next request.
#[test]
fn outer_proxy_does_not_store_a_shared_inner_failure() {
    let backend = Backend::start(|nth, _| {
        let status = if nth == 1 { StatusCode::SERVICE_UNAVAILABLE } else { StatusCode::CREATED };
        let mut response = text(status, nth.to_string());
        response.headers_mut().insert("retry-after", "1".parse().unwrap());
        response
    });
    backend.hold();
    let (outer, inner) = chain(&backend.url, &["--admin", "127.0.0.1:0"]);
    let direct = inner.url("/");
    let first = thread::spawn(move || pay(&direct, "1", "tea"));
    backend.wait_for(1);
    let url = outer.url("/");
    let second = thread::spawn(move || pay(&url, "1", "tea"));
    wait_until("the second", || metric(&inner, "onceflight_waiting{kind=\"keyed\"}") == 1);
    backend.release();
    assert_eq!([first, second].map(|client| client.join().unwrap().status), [503, 503]);
    let retry = pay(&outer.url("/"), "1", "tea");
    assert_eq!((retry.status, &retry.body[..]), (201, &b"2\n"[..]));
}

/// Storing the replay would extend the TTL that the application has set.
#[test]
fn outer_proxy_does_not_store_an_inner_replay() {
    let backend = Backend::held();
    backend.release();
    let scratch = Scratch::new();
    let store = scratch.store();
    let (outer, inner) = chain(&backend.url, &["--store", &store]);
    let first = pay(&inner.url("/"), "1", "tea");
    let replay = pay(&outer.url("/"), "1", "tea");
    assert_eq!((replay.header("idempotent-replayed"), &replay.body), ("true", &first.body));
    let public_url = format!("http://{HOST}/");
    let evicted = run(&["evict", "--store", &store, "--url", &public_url, "--key", "1"]);
    assert!(evicted.status.success(), "{evicted:?}");
    assert_eq!(pay(&outer.url("/"), "1", "tea").body, b"2: POST / tea\n");
}
