//! Coalescing of requests without a key. `tests/layers` covers the rules, and this module covers
//! the flags and proxy-specific behaviour.

use std::io::Write;
use std::net::TcpStream;

use hyper::{Request, StatusCode};

use crate::harness::{
    Backend, Proxy, Steps, get, join_all, read_head, scripted, send_request, spawn_clients,
};
use crate::raw::Client;
use crate::server::text;

#[test]
fn coalesce_flag_enables_other_methods_in_any_spelling() {
    let order = |url: &str| send_request(Request::post(url).body("tea").unwrap());
    for (flags, steps, seen) in [
        (&[][..], Steps { leads: 0, waits: 0, replays: 0, alone: 4 }, 4),
        (&["--coalesce", "POST"], Steps { leads: 1, waits: 3, replays: 0, alone: 0 }, 1),
        (&["--coalesce", "Get, head ,post"], Steps { leads: 1, waits: 3, replays: 0, alone: 0 }, 1),
        (
            &["--coalesce", "get,", "head,", "post"],
            Steps { leads: 1, waits: 3, replays: 0, alone: 0 },
            1,
        ),
        (&["--coalesce=put,delete"], Steps { leads: 0, waits: 0, replays: 0, alone: 4 }, 4),
    ] {
        let backend = Backend::held();
        let proxy = Proxy::for_backend(&backend, flags);
        let url = proxy.url("/orders");
        let clients = spawn_clients(4, move |_| order(&url));
        assert_eq!(proxy.steps(4), steps, "{flags:?}");
        backend.release();
        assert!(join_all(clients).iter().all(|reply| reply.status == 200));
        assert_eq!(backend.seen(), seen, "{flags:?}");
    }
}

#[test]
fn a_thousand_at_once_cause_one_execution() {
    // Each client needs a socket in this process. The proxy raises its own limit.
    rlimit::increase_nofile_limit(2048).unwrap();
    let backend = Backend::held();
    let proxy = Proxy::for_backend(&backend, &[]);
    let get = "GET /report HTTP/1.1\r\nhost: x\r\n\r\n";
    let post = "POST /orders HTTP/1.1\r\nhost: x\r\nidempotency-key: \"1\"\r\ncontent-length: 3\r\n\r\ntea";
    let mut clients: Vec<_> = (0..1000).map(|_| Client::connect(&proxy)).collect();
    for client in &mut clients {
        client.send(get);
    }
    assert_eq!(proxy.steps(1000), Steps { leads: 1, waits: 999, replays: 0, alone: 0 });
    backend.release();
    let answer = "1: GET /report \n";
    assert!(clients.iter_mut().all(|client| client.response().ends_with(answer)));

    backend.hold();
    for client in &mut clients {
        client.send(post);
    }
    proxy.wait_for_store_queries(1000);
    backend.release();
    let answer = "2: POST /orders tea\n";
    assert!(clients.iter_mut().all(|client| client.response().ends_with(answer)));
    assert_eq!(backend.seen(), 2);
}

/// Otherwise a client would get the page for another address.
#[test]
fn counted_client_address_prevents_coalescing() {
    for (flags, steps) in [
        (&[][..], Steps { leads: 1, waits: 2, replays: 0, alone: 0 }),
        (
            &["--count-header", "X-Forwarded-For"],
            Steps { leads: 2, waits: 1, replays: 0, alone: 0 },
        ),
        (
            &["--forwarded", "--count-header", "forwarded"],
            Steps { leads: 2, waits: 1, replays: 0, alone: 0 },
        ),
    ] {
        let backend = Backend::held();
        let proxy = Proxy::for_backend(&backend, &[flags, &["--coalesce", "get"]].concat());
        let mut clients = [1, 2, 2].map(|last| Client::connect_from(last, &proxy));
        for client in &mut clients {
            client.send("GET / HTTP/1.1\r\nhost: x\r\n\r\n");
        }
        assert_eq!(proxy.steps(3), steps, "{flags:?}");
        backend.release();
        assert!(clients.iter_mut().all(|it| it.response().starts_with("HTTP/1.1 200 ")));
    }
}

#[test]
fn follower_is_forwarded_after_its_wait_timeout() {
    let backend = Backend::held();
    let proxy = Proxy::for_backend(&backend, &["--wait-ms", "100"]);
    let url = proxy.url("/");
    let clients = spawn_clients(2, move |_| get(&url));
    // The follower times out while the backend is held, and is then forwarded too.
    backend.wait_for(2);
    assert_eq!(proxy.steps(3), Steps { leads: 2, waits: 1, replays: 0, alone: 0 });
    backend.release_first(1);
    assert!(join_all(clients).iter().all(|reply| reply.header("x-number") == "1"));
}

#[test]
fn the_window_replays_a_response_without_a_body() {
    let backend = Backend::start(|_, _| {
        let mut response = text(StatusCode::NO_CONTENT, "");
        *response.body_mut() = hyper::body::Bytes::new();
        response
    });
    let proxy = Proxy::for_backend(&backend, &["--window-ms", "600000"]);
    for role in ["led", "replayed"] {
        let reply = get(&proxy.url("/"));
        assert_eq!((reply.status, reply.role()), (204, role));
    }
}

#[test]
fn a_5xx_is_shared_with_followers_and_not_cached() {
    let backend = Backend::start(|nth, _| {
        let status =
            if nth == 1 { StatusCode::INTERNAL_SERVER_ERROR } else { StatusCode::NOT_FOUND };
        text(status, nth.to_string())
    });
    backend.hold();
    let proxy = Proxy::for_backend(&backend, &["--window-ms", "600000"]);
    let url = proxy.url("/");
    let clients = spawn_clients(4, move |_| get(&url));
    assert_eq!(proxy.steps(4), Steps { leads: 1, waits: 3, replays: 0, alone: 0 });
    backend.release();
    assert!(join_all(clients).iter().all(|reply| reply.status == 500));
    assert_eq!(backend.seen(), 1);

    // The 500 was not cached, but a 404 is.
    for role in ["led", "replayed"] {
        let reply = get(&proxy.url("/"));
        assert_eq!((reply.status, reply.role(), &reply.body[..]), (404, role, &b"2\n"[..]));
    }
}

#[test]
fn hit_for_pass_lasts_for_the_configured_time() {
    let backend = Backend::start(|_, _| {
        let mut response = text(StatusCode::OK, "");
        response.headers_mut().insert("cache-control", "private".parse().unwrap());
        response
    });
    for (apart, step) in [("0", "Leads "), ("600000", "Alone ")] {
        let proxy = Proxy::for_backend(&backend, &["--apart-ms", apart]);
        get(&proxy.url("/"));
        assert!(proxy.step().starts_with("Leads "));
        get(&proxy.url("/"));
        let next = proxy.step();
        assert!(next.starts_with(step), "--apart-ms {apart}: {next}");
    }
}

/// The backend's preflight response depends on the origin.
#[test]
fn preflight_requests_reach_the_backend_each() {
    let backend = Backend::start(|_, request| {
        let asked =
            ["origin", "access-control-request-method"].map(|name| &request.headers()[name]);
        assert_eq!((request.method().as_str(), asked[1].as_bytes()), ("OPTIONS", &b"POST"[..]));
        let mut response = text(StatusCode::OK, "");
        response.headers_mut().insert("access-control-allow-origin", asked[0].clone());
        response
    });
    backend.hold();
    let proxy = Proxy::for_backend(&backend, &["--window-ms", "600000"]);
    let url = proxy.url("/orders");
    let preflight = move |_| {
        let request = Request::options(&url).header("origin", "https://shop.example");
        send_request(request.header("access-control-request-method", "POST").body(()).unwrap())
    };
    let clients = spawn_clients(2, preflight.clone());
    backend.wait_for(2);
    backend.release();
    for reply in join_all(clients).into_iter().chain([preflight(2)]) {
        let allowed = reply.header("access-control-allow-origin");
        assert_eq!((reply.role(), allowed), ("alone", "https://shop.example"));
    }
    assert_eq!(backend.seen(), 3);
}

/// The proxy drops the malformed cookie, but the page belongs to that session.
#[test]
fn a_response_whose_cookie_cant_be_read_is_not_shared() {
    let url = scripted(|_, mut stream: TcpStream| {
        while !read_head(&mut stream).is_empty() {
            let head = "HTTP/1.1 200 OK\r\nset-cookie: id=a\x02b\r\ncontent-length: 1\r\n";
            write!(stream, "{head}\r\n1").unwrap();
        }
    });
    let proxy = Proxy::start(&["--backend", &url, "--window-ms", "600000"]);
    for _ in 0..2 {
        let reply = get(&proxy.url("/"));
        assert_eq!((reply.status, reply.header("cache-control")), (200, "private"));
        assert_ne!(reply.role(), "replayed");
    }
}

#[test]
fn an_ignored_header_counts_if_the_response_varies_on_it() {
    for (vary, reached) in [("Accept", 1), ("Accept, X-Colour", 2)] {
        let backend = Backend::start(move |nth, _| {
            let mut response = text(StatusCode::OK, nth.to_string());
            response.headers_mut().insert("vary", vary.parse().unwrap());
            response.headers_mut().insert("cache-control", "public".parse().unwrap());
            response
        });
        backend.hold();
        let proxy = Proxy::for_backend(&backend, &["--ignore-header", "x-colour"]);
        let url = proxy.url("/");
        let clients = spawn_clients(2, move |it| {
            send_request(Request::get(&url).header("x-colour", it).body(()).unwrap())
        });
        assert_eq!(proxy.steps(2), Steps { leads: 1, waits: 1, replays: 0, alone: 0 });
        backend.release();
        join_all(clients);
        assert_eq!(backend.seen(), reached, "{vary}");
    }
}
