//! Requests with an `Idempotency-Key` to a backend that ignores it. `conformance.rs` covers the
//! rules, and this module covers the remaining flags and proxy-specific behaviour.

use std::io::Write;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};

use hyper::{Request, StatusCode};

use crate::harness::{
    Backend, DeadBackend, Proxy, Reply, Scratch, join_all, read_head, scripted, send_request,
    spawn_clients,
};
use crate::raw::Client;
use crate::server::text;

/// The backend's public host name.
pub const HOST: &str = "shop.example";

/// Sends a POST with this key in quotes.
pub fn pay(url: &str, key: &str, body: &str) -> Reply {
    send_request(order(url, key).body(body.to_owned()).unwrap())
}

/// Builds a request with the public host, whichever proxy it goes to.
fn order(url: &str, key: &str) -> hyper::http::request::Builder {
    Request::post(url).header("host", HOST).header("idempotency-key", format!("\"{key}\""))
}

/// Starts a backend that echoes the execution's number, attempt and body.
fn counting_backend() -> Backend {
    Backend::start(|nth, request| {
        let attempt = request.headers().get("onceflight-attempt");
        let attempt = attempt.map_or("-", |value| value.to_str().unwrap());
        let body = String::from_utf8_lossy(request.body());
        text(StatusCode::CREATED, format!("{nth}: attempt {attempt}, {body}"))
    })
}

/// Returns the last part of a problem's type.
pub fn problem(reply: &Reply) -> String {
    assert_eq!(reply.header("content-type"), "application/problem+json");
    let body: serde_json::Value = serde_json::from_slice(&reply.body).unwrap();
    assert_eq!(body["status"], reply.status);
    let kind = body["type"].as_str().unwrap();
    kind.strip_prefix("urn:onceflight:problem:").unwrap().to_owned()
}

#[test]
fn scope_header_identifies_the_caller() {
    let proxy = Proxy::for_backend(&counting_backend(), &["--scope-header", "X-Tenant"]);
    let role = |who| {
        let request = order(&proxy.url("/orders"), "1").header("x-tenant", who);
        send_request(request.body("tea").unwrap()).role().to_owned()
    };
    assert_eq!(["ada", "bob", "bob"].map(role), ["led", "led", "replayed"]);
}

#[test]
fn ignore_field_takes_a_list_separated_by_commas() {
    let flags = ["--ignore-field", "sent_at, device name,", "--ignore-field", "cell[1,2]"];
    let proxy = Proxy::for_backend(&counting_backend(), &flags);
    let send = |item: &str, varying: u32| {
        let body = serde_json::json!({
            "item": item, "sent_at": varying, "device name": varying, "cell[1,2]": varying,
        });
        let request = order(&proxy.url("/orders"), "1").header("content-type", "application/json");
        send_request(request.body(body.to_string()).unwrap())
    };
    assert_eq!(send("tea", 1).role(), "led");
    assert_eq!(send("tea", 2).role(), "replayed");
    assert_eq!(send("coffee", 2).status, 422);
}

#[test]
fn server_error_is_executed_again_only_with_take_over() {
    let backend = Backend::start(|_, request| {
        let attempt = request.headers()["onceflight-attempt"].to_str().unwrap();
        text(StatusCode::INTERNAL_SERVER_ERROR, attempt)
    });
    let proxy = Proxy::for_backend(&backend, &[]);
    assert_eq!([(); 2].map(|()| pay(&proxy.url("/"), "1", "").status), [500, 409]);
    let proxy = Proxy::for_backend(&backend, &["--take-over"]);
    assert_eq!([(); 2].map(|()| pay(&proxy.url("/"), "2", "").body), [b"1\n", b"2\n"]);
}

#[test]
fn keys_are_scoped_by_host() {
    let backend = Backend::start(|nth, request| {
        let host = request.headers()["host"].to_str().unwrap();
        text(StatusCode::CREATED, format!("{nth}: {host}"))
    });
    let proxy = Proxy::for_backend(&backend, &[]);
    let at = |proxy: &Proxy, host: &str| {
        let mut client = Client::connect(proxy);
        let lines = "idempotency-key: \"1\"\r\nconnection: close\r\ncontent-length: 0\r\n\r\n";
        client.send(format!("POST / HTTP/1.1\r\nhost: {host}\r\n{lines}")).read_to_end()
    };
    for (host, answer) in [
        ("a.example", "1: a.example\n"),
        ("b.example", "2: b.example\n"),
        ("a.example:8080", "3: a.example:8080\n"),
        ("a.example", "1: a.example\n"),
        // This is another spelling of the first host.
        ("A.Example:80", "1: a.example\n"),
    ] {
        let reply_text = at(&proxy, host);
        assert!(reply_text.ends_with(answer), "{host}: {reply_text}");
    }
    // An absolute target overrides `Host`. Without either, the backend's host is used.
    let send = |request: String| Client::connect(&proxy).send(request).read_to_end();
    let key = "idempotency-key: \"1\"\r\nconnection: close\r\n\r\n";
    let reply_text = send(format!("POST http://b.example/ HTTP/1.1\r\nhost: a.example\r\n{key}"));
    assert!(reply_text.ends_with("2: b.example\n"), "{reply_text}");
    let reply_text = send(format!("POST / HTTP/1.0\r\n{key}"));
    assert!(reply_text.contains("\r\n\r\n4: 127.0.0.1:"), "{reply_text}");
    let authority = reply_text.trim_end().rsplit("4: ").next().unwrap();
    assert!(at(&proxy, authority).ends_with(&format!("4: {authority}\n")));

    // Aliases of one server share their keys.
    let proxy = Proxy::for_backend(&backend, &["--one-host"]);
    for host in ["a.example", "b.example"] {
        assert!(at(&proxy, host).ends_with("5: a.example\n"));
    }
    let proxy = Proxy::for_backend(&backend, &["--alias", "a.example", "--alias", "b.example"]);
    for (host, answer) in [
        ("a.example", "6: a.example\n"),
        ("b.example", "6: a.example\n"),
        ("c.example", "7: c.example\n"),
    ] {
        assert!(at(&proxy, host).ends_with(answer), "{host}");
    }
    assert_eq!(backend.seen(), 7);
}

/// nginx, Envoy and Heroku send these statuses while their backend may still be working.
#[test]
fn gateway_failure_is_repeated_only_with_take_over() {
    let backend = Backend::start(|_, request| {
        let status: u16 = request.uri().path()[1..4].parse().unwrap();
        let mut response = text(StatusCode::from_u16(status).unwrap(), "");
        if let Some((name, value)) = request.uri().query().and_then(|it| it.split_once('=')) {
            let name: hyper::header::HeaderName = name.parse().unwrap();
            response.headers_mut().insert(name, value.parse().unwrap());
        }
        response
    });
    let (default_proxy, take_over_proxy) =
        (Proxy::for_backend(&backend, &[]), Proxy::for_backend(&backend, &["--take-over"]));
    for (proxy, target, executions) in [
        (&default_proxy, "/408", 1),
        (&default_proxy, "/408?retry-after=1", 2),
        (&default_proxy, "/502", 1),
        (&default_proxy, "/503", 1),
        (&default_proxy, "/504", 1),
        (&default_proxy, "/502?onceflight-keep=no", 2),
        (&default_proxy, "/503?retry-after=1", 2),
        (&take_over_proxy, "/503", 2),
        (&take_over_proxy, "/504", 2),
    ] {
        let (before, url) = (backend.seen(), proxy.url(target));
        let (first, again) = (pay(&url, target, "tea"), pay(&url, target, "tea"));
        assert_eq!(backend.seen() - before, executions, "{target}");
        if executions == 1 {
            assert_eq!((again.status, problem(&again).as_str()), (409, "outcome-unknown"));
        } else {
            assert_eq!(again.status, first.status);
        }
    }
}

#[test]
fn fence_grows_and_cannot_be_set_by_clients() {
    let backend = Backend::start(|nth, request| {
        let fence = request.headers().get_all("onceflight-fence");
        let fences: Vec<_> = fence.iter().map(|it| it.to_str().unwrap().to_owned()).collect();
        let status = if nth == 1 { 500 } else { 200 };
        text(StatusCode::from_u16(status).unwrap(), fences.join(","))
    });
    let proxy = Proxy::for_backend(&backend, &["--take-over"]);
    let send = || {
        let forged = order(&proxy.url("/"), "1").header("onceflight-fence", "9999999999");
        String::from_utf8(send_request(forged.body("").unwrap()).body).unwrap()
    };
    let (first, second): (u64, u64) =
        (send().trim().parse().unwrap(), send().trim().parse().unwrap());
    assert!(first < second && second < 9_999_999_999, "{first}, {second}");
    let without = Request::post(proxy.url("/")).header("onceflight-fence", "1").body("").unwrap();
    assert_eq!(send_request(without).body, b"\n");
}

#[test]
fn invalid_keyed_request_gets_a_problem_document() {
    let backend = counting_backend();
    let proxy = Proxy::for_backend(&backend, &[]);
    let without_host = "POST / HTTP/1.1\r\nidempotency-key: 1\r\ncontent-length: 0\r\n\r\n";
    let reply_text = Client::connect(&proxy).send(without_host).finish();
    assert!(
        reply_text.starts_with("HTTP/1.1 400 ") && reply_text.contains("application/problem+json"),
        "{reply_text}"
    );
    assert!(reply_text.contains("urn:onceflight:problem:request-invalid\""), "{reply_text}");
    assert_eq!(backend.seen(), 0);
}

/// The proxy stores a record of its own for such a key, which must not make the store look old.
#[test]
fn first_key_that_is_not_unique_marks_a_new_store() {
    use onceflight::store::{self, RecordKey};
    use std::time::Instant;
    use test_support::polling::{MAX_WAIT, eventually};

    let scratch = Scratch::new();
    let backend = counting_backend();
    let proxy = Proxy::for_backend(&backend, &["--store", &scratch.store()]);
    assert_eq!(pay(&proxy.url("/"), "1", "tea").body, b"1: attempt 1, tea\n");
    let store = store::open(&scratch.store()).unwrap();
    let marker = RecordKey::new("\0onceflight: formats", "no legacy HTTP names").unwrap();
    eventually("the store is marked", || store.read(&marker, Instant::now() + MAX_WAIT).unwrap());
}

#[test]
fn unreachable_backend_releases_the_key() {
    let scratch = Scratch::new();
    let store = scratch.store();
    let flags = ["--store", &store, "--at-most-once"];
    let backend = DeadBackend::new();
    let dead = Proxy::start(&[&["--backend", &backend.url][..], &flags].concat());
    let rejected = pay(&dead.url("/"), "1", "tea");
    assert_eq!((rejected.status, problem(&rejected).as_str()), (502, "backend-unreachable"));
    let backend = counting_backend();
    let alive = Proxy::for_backend(&backend, &flags);
    assert_eq!(pay(&alive.url("/"), "1", "tea").body, b"1: attempt 1, tea\n");
}

#[test]
fn request_is_not_repeated_after_the_backend_disconnects() {
    let requests = Arc::new(AtomicUsize::new(0));
    let url = scripted({
        let requests = Arc::clone(&requests);
        move |_, mut stream| {
            loop {
                if read_head(&mut stream).is_empty() {
                    return;
                }
                // The first request gets a response. The connection closes during the second, whose
                // outcome is unknown.
                if requests.fetch_add(1, Relaxed) > 0 {
                    return;
                }
                stream.write_all(b"HTTP/1.1 200 OK\r\ncontent-length: 0\r\n\r\n").unwrap();
            }
        }
    });
    let proxy = Proxy::start(&["--backend", &url, "--at-most-once"]);
    assert_eq!(pay(&proxy.url("/"), "1", "").status, 200);
    let (first, second) = (pay(&proxy.url("/"), "2", ""), pay(&proxy.url("/"), "2", ""));
    assert_eq!((first.status, first.role()), (502, "led"));
    assert_eq!([problem(&first), problem(&second)], ["no-response", "outcome-unknown"]);
    assert_eq!(requests.load(Relaxed), 2);
}

#[test]
fn keys_outlive_the_proxy_in_a_store() {
    let (scratch, backend) = (Scratch::new(), counting_backend());
    let store = scratch.store();
    let flags = ["--store", &store, "--lease", "300ms", "--take-over"];
    let first = Proxy::for_backend(&backend, &flags);
    assert_eq!(pay(&first.url("/"), "1", "tea").body, b"1: attempt 1, tea\n");
    // A proxy that is killed during an execution leaves the key to the next request.
    backend.hold();
    Client::connect(&first)
        .send(format!("POST / HTTP/1.1\r\nhost: {HOST}\r\nidempotency-key: \"2\"\r\n\r\n"));
    backend.wait_for(2);
    first.kill();
    backend.release();
    let second = Proxy::for_backend(&backend, &flags);
    assert_eq!(pay(&second.url("/"), "1", "tea").role(), "replayed");
    assert_eq!(pay(&second.url("/"), "2", "").body, b"3: attempt 2, \n");
}

#[test]
fn proxies_over_one_store_execute_a_key_once() {
    let (scratch, backend) = (Scratch::new(), counting_backend());
    let store = scratch.store();
    backend.hold();
    let proxies = [(); 2].map(|()| Proxy::for_backend(&backend, &["--store", &store]));
    let urls = [proxies[0].url("/"), proxies[1].url("/")];
    let clients = spawn_clients(4, move |number| pay(&urls[number % 2], "1", "tea"));
    for proxy in &proxies {
        proxy.wait_for_store_queries(2);
    }
    backend.release();
    assert!(join_all(clients).iter().all(|reply| reply.body == b"1: attempt 1, tea\n"));
    assert_eq!(backend.seen(), 1);
}
