//! Tests that `IdempotencyLayer` executes each key once, and responds as the blocking API does.

use std::io::Write;
use std::sync::Arc;
use std::time::Duration;

use flate2::Compression;
use flate2::write::GzEncoder;
use http::{HeaderMap, Request, StatusCode};
use http_body_util::BodyExt;
use onceflight::http::{Execution, Idempotency, Keep, Problem};
use onceflight::layers::{IdempotencyLayer, IdempotencyService, Memory};
use onceflight::store::{MemoryStore, Store};
use onceflight::{ErrorKind, IdempotencyTable, Role};
use tower_layer::Layer;

use crate::flaky::{Fault, Flaky, Operation};
use crate::support::{Backend, Calls, TestBody, next_chunk, read, request, run, send, until};

type Headers<'h> = &'h [(&'h str, &'h str)];

pub type Rules = onceflight::http::Builder;

/// Returns the layer around a backend that the test controls.
pub fn layered(
    store: &Arc<dyn Store>,
    rules: Rules,
    setup: impl FnOnce(IdempotencyLayer) -> IdempotencyLayer,
) -> (IdempotencyService<Backend>, Calls) {
    let table = IdempotencyTable::builder().max_response_len(1000).over(Arc::clone(store)).unwrap();
    let (backend, calls) = Backend::new();
    (setup(IdempotencyLayer::new(rules.over(table))).layer(backend), calls)
}

pub fn memory() -> Arc<dyn Store> {
    Arc::new(MemoryStore::new())
}

/// Returns an order with the key `k`.
pub fn order(headers: &[(&str, &str)], body: &'static str) -> Request<TestBody> {
    let mut request = request("POST", "/orders", headers, body);
    request.headers_mut().insert("idempotency-key", "k".parse().unwrap());
    request
}

#[test]
fn a_retry_gets_the_first_response() {
    let (service, mut calls) = layered(&memory(), Rules::default(), |layer| layer);
    run(async {
        let first = send(&service, order(&[("accept-encoding", "gzip")], "tea"));
        let mut call = calls.next().await;
        let found = call.head.extensions.get::<Execution>().expect("an execution");
        assert_eq!((&*found.key, found.attempt), ("k", 1));
        assert_eq!(
            call.head.headers["accept-encoding"], "identity",
            "every client accepts this encoding"
        );
        assert_eq!(next_chunk(&mut call.body).await.unwrap().unwrap(), "tea");
        call.respond(201, &[("x-order", "1")], "brewed");
        let first = read(first).await;
        assert_eq!(
            (first.status, &*first.text, first.role),
            (StatusCode::CREATED, "brewed", Some(Role::Led))
        );
        let retry = read(send(&service, order(&[], "tea"))).await;
        assert_eq!(
            (retry.status, &*retry.text, retry.role),
            (StatusCode::CREATED, "brewed", Some(Role::Replayed))
        );
        assert_eq!(
            (&retry.headers["x-order"], &retry.headers["idempotent-replayed"]),
            (&"1".parse().unwrap(), &"true".parse().unwrap())
        );
        let other = read(send(&service, order(&[], "coffee"))).await;
        assert_eq!((other.status.as_u16(), other.problem), (422, Some(Problem::KeyReused)));
        assert!(calls.is_empty());
    });
}

#[test]
fn concurrent_requests_wait_for_the_first_response() {
    let (service, mut calls) = layered(&memory(), Rules::default(), |layer| layer);
    let (impatient, _calls) =
        layered(&memory(), Rules::default().wait(Duration::ZERO), |layer| layer);
    run(async {
        let first = send(&service, order(&[], "tea"));
        let call = calls.next().await;
        let second = send(&service, order(&[], "tea"));
        let third = send(&service, order(&[], "tea"));
        until(|| waiting(&service) == 2).await;
        call.respond(200, &[], "brewed");
        for (pending, role) in [(first, Role::Led), (second, Role::Shared), (third, Role::Shared)] {
            let response = read(pending).await;
            assert_eq!((&*response.text, response.role), ("brewed", Some(role)));
        }
        assert!(calls.is_empty());

        let first = send(&impatient, order(&[], "tea"));
        until(|| impatient.idempotency().table().stats().in_flight == 1).await;
        let rejection = read(send(&impatient, order(&[], "tea"))).await;
        assert_eq!(
            (rejection.status.as_u16(), rejection.problem),
            (409, Some(Problem::InProgress))
        );
        first.abort();
    });
}

pub fn waiting<S>(service: &IdempotencyService<S>) -> u64 {
    service.idempotency().table().stats().waiting
}

#[test]
fn rejections_are_problem_documents() {
    let rules = Rules::default().max_request(5);
    let (service, calls) = layered(&memory(), rules, |layer| layer);
    let (without_memory, _) =
        layered(&memory(), Rules::default(), |layer| layer.memory(Memory::new(1)));
    run(async {
        let without = request("POST", "/orders", &[], "tea");
        let (source, test_body) = TestBody::new();
        source.send("te");
        source.fail();
        let broken = order(&[], "").map(|_| test_body);
        for (service, request, status, name) in [
            (&service, without, 400, "key-missing"),
            (&service, order(&[], "coffee"), 413, "request-too-large"),
            (&service, broken, 400, "request-incomplete"),
            (&without_memory, order(&[], "tea"), 503, "overloaded"),
        ] {
            let rejection = read(send(service, request)).await;
            assert_eq!(rejection.headers["content-type"], "application/problem+json");
            let named = rejection.problem.map(|problem| problem.name());
            assert_eq!((rejection.status.as_u16(), named), (status, Some(name)));
        }
        assert!(calls.is_empty());
    });
}

/// The process still has the response in memory, so a customer who has paid must not get a 503.
#[test]
fn retry_is_replayed_while_the_store_is_unavailable() {
    let store = Flaky::over(&MemoryStore::new());
    let table = IdempotencyTable::builder().store_timeout(Duration::from_millis(20));
    let keys = Idempotency::new(table.over(store.clone()).unwrap());
    let order = || {
        let order = Request::post("/orders").header("idempotency-key", "k");
        keys.handle(order.header("host", "shop.example").body("tea").unwrap(), |_| {
            for verb in [Operation::Claim, Operation::Read, Operation::Complete] {
                store.every(verb, Fault::Fail);
            }
            http::Response::new(b"ordered".to_vec())
        })
    };
    let (first, retry) = (order(), order());
    assert_eq!((retry.status(), retry.body()), (first.status(), first.body()));
    assert!(retry.headers().contains_key("idempotent-replayed"));
}

/// Otherwise clients could exhaust the memory limit just by declaring large bodies.
#[test]
fn request_body_reserves_memory_as_it_arrives() {
    const MB: usize = 1_000_000;
    let memory_for_bodies = Memory::new(4 * MB);
    let limited = |layer: IdempotencyLayer| layer.memory(memory_for_bodies.clone());
    let (service, mut calls) = layered(&memory(), Rules::default(), limited);
    run(async {
        let (source, test_body) = TestBody::of_length(MB);
        let pending = send(&service, order(&[], "").map(|_| test_body));
        tokio::task::yield_now().await; // The layer has begun to read.
        assert_eq!(memory_for_bodies.used(), 0);
        source.send(vec![b'x'; 200_000]);
        until(|| memory_for_bodies.used() > 0).await;
        assert!(memory_for_bodies.used() <= 400_000);
        source.send(vec![b'x'; 800_000]);
        calls.next().await.respond(200, &[], "");
        read(pending).await;
    });
    assert_eq!(memory_for_bodies.used(), 0);
}

#[test]
fn layer_and_blocking_api_replay_each_others_responses() {
    let store = memory();
    let (service, mut calls) = layered(&store, Rules::default(), |layer| layer);
    let sync = Idempotency::new(IdempotencyTable::over(store).unwrap());
    let order_with = |key: &str| {
        Request::post("/orders").header("idempotency-key", key).body(b"tea".to_vec()).unwrap()
    };
    let first = sync.handle(order_with("k"), |_| http::Response::new(b"by hand".to_vec()));
    assert_eq!(first.body(), b"by hand");
    run(async {
        assert_eq!(read(send(&service, order(&[], "tea"))).await.text, "by hand");
        let mut other = order(&[], "tea");
        other.headers_mut().insert("idempotency-key", "\"l\"".parse().unwrap());
        let other = send(&service, other);
        calls.next().await.respond(200, &[], "by layer");
        read(other).await;
    });
    let replayed = sync.handle(order_with("l"), |_| panic!("it was executed"));
    assert_eq!(replayed.body(), b"by layer");
}

#[test]
fn requests_without_a_key_stream_through() {
    let rules = Rules::default().max_request(1);
    let (service, mut calls) = layered(&memory(), rules, |layer| layer.memory(Memory::new(1)));
    run(async {
        let (source, test_body) = TestBody::new();
        let pending = send(&service, request("PUT", "/file", &[], "").map(|_| test_body));
        let mut call = calls.next().await;
        for text in ["one", "two"] {
            source.send(text);
            assert_eq!(next_chunk(&mut call.body).await.unwrap().unwrap(), text);
        }
        let response = call.stream(&[]);
        let mut body = pending.await.unwrap().unwrap().into_body();
        response.send("at once");
        assert_eq!(next_chunk(&mut body).await.unwrap().unwrap(), "at once");
    });
}

#[test]
fn oversized_response_is_forwarded_but_not_stored() {
    let (service, mut calls) = layered(&memory(), Rules::default(), |layer| layer);
    run(async {
        let pending = send(&service, order(&[], "tea"));
        let (source, text) = (calls.next().await.stream(&[]), "x".repeat(1001));
        source.send(text.clone());
        let mut body = pending.await.unwrap().unwrap().into_body();
        assert_eq!(next_chunk(&mut body).await.unwrap().unwrap(), text, "before its end");
        source.send("and so on");
        assert_eq!(next_chunk(&mut body).await.unwrap().unwrap(), "and so on");
        let retry = read(send(&service, order(&[], "tea"))).await;
        assert_eq!(retry.problem, Some(Problem::ResponseNotKept(StatusCode::OK)));
    });
}

const EVENTS: Headers<'_> = &[("content-type", "text/event-stream")];

#[test]
fn event_stream_is_stored_after_its_client_disconnects() {
    let (service, mut calls) = layered(&memory(), Rules::default(), |layer| layer);
    run(async {
        let pending = send(&service, order(&[], "tea"));
        let source = calls.next().await.stream(EVENTS);
        source.send("one ");
        let mut body = pending.await.unwrap().unwrap().into_body();
        assert_eq!(next_chunk(&mut body).await.unwrap().unwrap(), "one ", "before its end");
        drop(body);
        source.send("two");
        drop(source);
        let retry = read(send(&service, order(&[], "tea"))).await;
        assert_eq!((&*retry.text, retry.problem), ("one two", None));
    });
}

/// Otherwise every subscription with a key would be read forever.
#[test]
fn endless_event_stream_is_dropped_after_its_client_disconnects() {
    let rules = Rules::default().finish_within(std::time::Duration::from_millis(1));
    let (service, mut calls) = layered(&memory(), rules, |layer| layer.at_most_once(false));
    run(async {
        for leaves_before_the_head in [false, true] {
            let pending = send(&service, order(&[], "tea"));
            let call = calls.next().await;
            if leaves_before_the_head {
                pending.abort();
                assert!(pending.await.is_err());
                call.stream(EVENTS).dropped().await;
            } else {
                let source = call.stream(EVENTS);
                drop(pending.await);
                source.dropped().await;
            }
        }
    });
}

#[test]
fn client_drives_an_event_stream_without_a_runtime() {
    let (mut service, calls) = layered(&memory(), Rules::default(), |layer| layer);
    let (source, test_body) = TestBody::new();
    let mut test_body = Some(test_body);
    calls
        .respond_with_fn(move |_| crate::support::response(200, EVENTS, test_body.take().unwrap()));
    let mut ask = || tower_service::Service::call(&mut service, order(&[], "tea"));
    pollster::block_on(async {
        source.send("one");
        let mut body = ask().await.unwrap().into_body();
        assert_eq!(body.frame().await.unwrap().unwrap().into_data().unwrap(), "one");
        drop(source);
        assert!(body.frame().await.is_none());
        assert_eq!(ask().await.unwrap().into_body().collect().await.unwrap().to_bytes(), "one");
    });
}

#[test]
fn trailers_are_replayed() {
    let (service, mut calls) = layered(&memory(), Rules::default(), |layer| layer);
    run(async {
        let pending = send(&service, order(&[], "tea"));
        let source = calls.next().await.stream(&[]);
        source.send("message");
        source.end_with(HeaderMap::from_iter([(
            "grpc-status".parse().unwrap(),
            "0".parse().unwrap(),
        )]));
        for response in [read(pending).await, read(send(&service, order(&[], "tea"))).await] {
            assert_eq!(response.trailers.expect("trailers")["grpc-status"], "0");
            assert_eq!(
                (&*response.text, response.headers.contains_key("grpc-status")),
                ("message", false)
            );
        }
    });
}

#[test]
fn keep_header_and_keep_option_decide_the_settlement() {
    let rules = Rules::default()
        .keep(|status| if status == 418 { Keep::NothingHappened } else { Keep::usual(status) });
    let (service, mut calls) = layered(&memory(), rules.at_most_once(false), |layer| layer);
    run(async {
        let cases: [(u16, Headers<'_>, u32); 4] = [
            (418, &[], 1),
            (500, &[("onceflight-keep", "no")], 1),
            (500, &[], 1),
            (200, &[("onceflight-keep", "rather not")], 2),
        ];
        for (status, headers, attempt) in cases {
            let pending = send(&service, order(&[], "tea"));
            let call = calls.next().await;
            assert_eq!(call.head.extensions.get::<Execution>().unwrap().attempt, attempt);
            call.respond(status, headers, "");
            let response = read(pending).await;
            assert_eq!(response.status, status);
            assert!(!response.headers.contains_key("onceflight-keep"), "the header is internal");
            let invalid = response.error.is_some_and(|error| error.kind() == ErrorKind::Invalid);
            assert_eq!(invalid, attempt == 2, "for the log");
        }
        assert_eq!(read(send(&service, order(&[], "tea"))).await.role, Some(Role::Replayed));
    });
}

/// The layer's own block expires, and the next retry may reach another worker.
#[test]
fn only_at_most_once_tells_a_proxy_to_release_an_unknown_outcome() {
    for (rules, expected) in
        [(Rules::default(), "unknown"), (Rules::default().at_most_once(true), "no")]
    {
        let (service, mut calls) = layered(&memory(), rules, |layer| layer);
        run(async {
            let pending = send(&service, order(&[("onceflight-attempt", "1")], "tea"));
            calls.next().await.respond(504, &[], "");
            assert_eq!(read(pending).await.headers["onceflight-keep"], expected);
        });
    }
}

/// Otherwise the proxy would store and replay a response that the application doesn't want stored.
#[test]
fn proxy_in_front_receives_the_settlement() {
    let (service, mut calls) = layered(&memory(), Rules::default(), |layer| layer.hold(false));
    let attempt = ("onceflight-attempt", "1");
    run(async {
        // This layer repeats requests with an unknown outcome, so it leaves that decision to the
        // proxy's options.
        let cases: [(u16, Headers<'_>, &str); 6] = [
            (404, &[], "no"),
            (500, &[], ""),
            (504, &[], "unknown"),
            (200, &[("onceflight-keep", "no")], "no"),
            (200, &[("onceflight-keep", "unknown")], "unknown"),
            (502, &[("onceflight-keep", "15m")], "900000ms"),
        ];
        for (status, headers, expected) in cases {
            let pending = send(&service, order(&[attempt], "tea"));
            calls.next().await.respond(status, headers, "");
            let keep = read(pending).await.headers.remove("onceflight-keep");
            assert_eq!(keep.as_ref().map_or("", |it| it.to_str().unwrap()), expected, "{status}");
        }
        let replayed = read(send(&service, order(&[attempt], "tea"))).await;
        assert_eq!(
            (replayed.status.as_u16(), &replayed.headers["onceflight-keep"]),
            (502, &"no".parse().unwrap())
        );
        let rejected = read(send(&service, order(&[attempt], "coffee"))).await;
        assert_eq!(
            (rejected.status.as_u16(), &rejected.headers["onceflight-keep"]),
            (422, &"no".parse().unwrap())
        );
    });
}

/// A store may hold responses that were compressed for their first client.
#[test]
fn stored_gzip_is_decompressed_for_clients_without_gzip() {
    let (text, mut packed) =
        ("tea ".repeat(100_000), GzEncoder::new(Vec::new(), Compression::best()));
    packed.write_all(text.as_bytes()).unwrap();
    let packed = packed.finish().unwrap();
    let limit = Memory::new(1 << 20);
    let limited = |layer: IdempotencyLayer| layer.memory(limit.clone());
    let (service, mut calls) = layered(&memory(), Rules::default(), limited);
    run(async {
        let first = send(&service, order(&[], "tea"));
        calls.next().await.respond(200, &[("content-encoding", "gzip")], packed.clone());
        drop(first.await);
        let plain = read(send(&service, order(&[], "tea"))).await;
        assert_eq!((plain.role, plain.text.len()), (Some(Role::Replayed), text.len()));
        assert!(plain.text == text && !plain.headers.contains_key("content-encoding"));
        let accepts_gzip = send(&service, order(&[("accept-encoding", "br, gzip")], "tea"));
        let response = accepts_gzip.await.unwrap().unwrap();
        assert_eq!(response.headers()["content-encoding"], "gzip");
        assert_eq!(response.into_body().collect().await.unwrap().to_bytes(), packed);
    });
}

#[test]
fn empty_gzip_response_is_replayed_unchanged() {
    let (service, mut calls) = layered(&memory(), Rules::default(), |layer| layer);
    run(async {
        let first = send(&service, order(&[], "tea"));
        calls.next().await.respond(201, &[("content-encoding", "gzip")], "");
        drop(first.await);
        let replayed = read(send(&service, order(&[], "tea"))).await;
        assert_eq!((replayed.status.as_u16(), &*replayed.text), (201, ""));
    });
}

#[test]
fn keep_header_is_removed_from_responses_without_a_key() {
    let (service, mut calls) = layered(&memory(), Rules::default(), |layer| layer);
    run(async {
        let pending = send(&service, request("PUT", "/orders", &[], "tea"));
        calls.next().await.respond(200, &[("onceflight-keep", "yes")], "");
        assert!(!read(pending).await.headers.contains_key("onceflight-keep"));
    });
}

#[test]
fn disabled_keys_execute_everything() {
    let (service, mut calls) = layered(&memory(), Rules::default().disabled(true), |layer| layer);
    run(async {
        for _ in 0..2 {
            let pending = send(&service, order(&[], "tea"));
            let call = calls.next().await;
            assert_eq!(call.head.extensions.get::<Execution>().unwrap().key, "k");
            call.respond(200, &[("onceflight-keep", "yes")], "");
            assert!(!read(pending).await.headers.contains_key("onceflight-keep"));
        }
    });
}

/// Responds as an application that allows two origins.
fn with_cors(request: &http::request::Parts) -> http::Response<TestBody> {
    let origin = request.headers.get("origin").map_or_default(|it| it.to_str().unwrap());
    let asked = request.headers.contains_key("access-control-request-method");
    assert_eq!(asked, request.method == "OPTIONS");
    let allowed = ["https://a.example", "https://b.example"].contains(&origin);
    let headers =
        [("access-control-allow-origin", origin), ("access-control-allow-credentials", "true")];
    let headers = if allowed { &headers[..] } else { &[] };
    crate::support::response(200, headers, TestBody::whole("paid"))
}

/// Browsers also send `Origin` to their own site. Such a replay must not wait for the inner
/// service.
#[test]
fn same_origin_replay_needs_no_preflight() {
    let preflight = |layer: IdempotencyLayer| layer.preflight(true);
    let (service, mut calls) = layered(&memory(), Rules::default(), preflight);
    run(async {
        for (host, origin) in [
            ("shop.example", "https://shop.example"),
            ("Shop.example:443", "https://shop.example"),
            ("shop.example:8080", "http://shop.example:8080"),
        ] {
            let order = || order(&[("host", host), ("origin", origin)], "tea");
            let first = send(&service, order());
            until(|| first.is_finished() || !calls.is_empty()).await;
            if !first.is_finished() {
                calls.next().await.respond(200, &[], "paid");
            }
            read(first).await;
            assert_eq!(read(send(&service, order())).await.role, Some(Role::Replayed), "{host}");
        }
        assert!(calls.is_empty());
    });
}

#[test]
fn replay_allows_only_origins_that_the_service_allows() {
    let layer = |preflight| {
        let (service, calls) = layered(&memory(), Rules::default(), |it| it.preflight(preflight));
        calls.respond_with_fn(with_cors);
        service
    };
    let from = |origin| order(&[("origin", origin)], "tea");
    run(async {
        for (preflight, others) in [(true, Some("https://b.example")), (false, None)] {
            let service = layer(preflight);
            for (origin, allowed) in [
                ("https://a.example", Some("https://a.example")),
                ("https://a.example", Some("https://a.example")),
                ("https://b.example", others),
                ("https://c.example", None),
            ] {
                let response = read(send(&service, from(origin))).await;
                assert_eq!((response.status.as_u16(), &*response.text), (200, "paid"));
                let allow_origin = response.headers.get("access-control-allow-origin");
                assert_eq!(
                    allow_origin.map(|it| it.to_str().unwrap()),
                    allowed,
                    "{preflight} {origin}"
                );
                let credentials = response.headers.contains_key("access-control-allow-credentials");
                assert_eq!(credentials, allowed.is_some());
            }
            let rejected =
                read(send(&service, order(&[("origin", "https://b.example")], "coffee"))).await;
            let allow_origin = rejected.headers.get("access-control-allow-origin");
            assert_eq!((rejected.status.as_u16(), allow_origin.is_some()), (422, preflight));
        }
    });
}

/// Otherwise a cross-origin page couldn't send a key, although the application accepts its orders.
#[test]
fn preflight_response_allows_the_key_header() {
    let (service, mut calls) = layered(&memory(), Rules::default(), |layer| layer);
    run(async {
        let request_headers = [
            ("origin", "https://shop.example"),
            ("access-control-request-method", "POST"),
            ("access-control-request-headers", "content-type,idempotency-key"),
        ];
        let asked = send(&service, request("OPTIONS", "/orders", &request_headers, ""));
        let call = calls.next().await;
        // An application that doesn't know the header might reject the whole request.
        assert_eq!(call.head.headers["access-control-request-headers"], "content-type");
        let grants = [
            ("access-control-allow-origin", "https://shop.example"),
            ("access-control-allow-headers", "content-type"),
        ];
        call.respond(204, &grants, "");
        let allowed = &read(asked).await.headers["access-control-allow-headers"];
        assert_eq!(allowed, "content-type, idempotency-key");
    });
}
