//! Forwarding of upgrades, trailers, reason phrases and headers.

use std::io::{Read, Write};
use std::sync::mpsc;
use std::thread;
use std::time::Duration;

use hyper::{Request, Response, StatusCode};

use crate::harness::{Backend, LIMIT, Proxy, Steps, read_head, scripted, send_request};
use crate::raw::Client;
use crate::server::text;

#[test]
fn websocket_is_tunnelled_until_either_side_closes() {
    let url = scripted(|_, mut stream| {
        let head = read_head(&mut stream).to_lowercase();
        assert!(
            head.contains("connection: upgrade\r\n") && head.contains("upgrade: websocket\r\n")
        );
        let switching =
            "HTTP/1.1 101 Switching Protocols\r\nupgrade: websocket\r\nconnection: Upgrade\r\n\r\n";
        stream.write_all(switching.as_bytes()).unwrap();
        let mut word = [0; 4];
        while stream.read_exact(&mut word).is_ok() {
            // This exceeds the client timeout, which must not apply to a tunnel.
            thread::sleep(Duration::from_millis(300));
            stream.write_all(&word.map(|byte| byte.to_ascii_uppercase())).unwrap();
        }
    });
    let mut proxy = Proxy::start(&["--backend", &url, "--client-timeout-ms", "100"]);
    let mut client = Client::connect(&proxy);
    client.send("GET /chat HTTP/1.1\r\nhost: x\r\nconnection: keep-alive, Upgrade\r\nupgrade: websocket\r\n\r\n");
    let mut head = String::new();
    while !head.ends_with("\r\n\r\n") {
        head += &client.read_bytes(1);
    }
    assert!(head.starts_with("HTTP/1.1 101 ") && head.contains("upgrade: websocket\r\n"), "{head}");
    for (message, received) in [("ping", "PING"), ("pong", "PONG")] {
        assert_eq!(client.send(message).read_bytes(4), received);
    }
    assert_eq!(client.finish(), "");

    // Shutdown does not wait for an open tunnel.
    let mut client = Client::connect(&proxy);
    let offer =
        "GET /chat HTTP/1.1\r\nhost: x\r\nconnection: upgrade\r\nupgrade: websocket\r\n\r\n";
    assert_eq!(client.send(offer).read_bytes(12), "HTTP/1.1 101");
    proxy.signal("TERM");
    assert_eq!(proxy.exit().code(), Some(0));
}

#[test]
fn h2c_and_impossible_upgrades_are_ignored() {
    let backend = Backend::start(|_, request| {
        text(StatusCode::OK, request.headers().contains_key("upgrade").to_string())
    });
    let proxy = Proxy::for_backend(&backend, &[]);
    let offer =
        "connection: Upgrade, HTTP2-Settings\r\nupgrade: h2c\r\nhttp2-settings: AAMAAABk\r\n";
    let request = format!("GET / HTTP/1.1\r\nhost: x\r\n{offer}\r\n");
    assert!(Client::connect(&proxy).send(request).response().ends_with("\r\n\r\nfalse\n"));
    let too_old = "GET / HTTP/1.0\r\nconnection: upgrade\r\nupgrade: websocket\r\n\r\n";
    assert!(Client::connect(&proxy).send(too_old).response().ends_with("\r\n\r\nfalse\n"));
}

/// An upgrade request must not bypass deduplication.
#[test]
fn upgrade_is_removed_from_a_deduplicated_request() {
    let backend = Backend::start(|nth, request| {
        text(StatusCode::CREATED, format!("{nth} {}", request.headers().contains_key("upgrade")))
    });
    let proxy = Proxy::for_backend(&backend, &["--require-key"]);
    let offer = "connection: upgrade\r\nupgrade: TLS/1.2\r\ncontent-length: 0\r\n\r\n";
    let order = format!("POST / HTTP/1.1\r\nhost: x\r\nidempotency-key: \"1\"\r\n{offer}");
    for _ in 0..2 {
        let reply_text = Client::connect(&proxy).send(&order).response();
        assert!(reply_text.ends_with("\r\n\r\n1 false\n"), "{reply_text}");
    }
    let without = format!("POST / HTTP/1.1\r\nhost: x\r\n{offer}");
    let reply_text = Client::connect(&proxy).send(without).response();
    assert!(
        reply_text.starts_with("HTTP/1.1 400 ") && reply_text.contains("key-missing"),
        "{reply_text}"
    );
    assert_eq!(backend.seen(), 1);
}

/// Browsers split the `Cookie` header over HTTP/2.
#[test]
fn split_cookie_headers_are_joined() {
    let backend = Backend::start(|nth, request| {
        let cookies = request.headers().get_all("cookie").iter();
        let cookies: Vec<_> = cookies.map(|line| line.to_str().unwrap()).collect();
        text(StatusCode::OK, format!("{nth} {cookies:?}"))
    });
    let proxy = Proxy::for_backend(&backend, &["--scope-header", "Cookie"]);
    for cookies in ["cookie: a=1\r\ncookie: b=2", "cookie: a=1; b=2"] {
        let order =
            format!("POST / HTTP/1.1\r\nhost: x\r\nidempotency-key: \"1\"\r\n{cookies}\r\n\r\n");
        let reply_text = Client::connect(&proxy).send(order).response();
        assert!(reply_text.ends_with("\r\n\r\n1 [\"a=1; b=2\"]\n"), "{reply_text}");
    }
}

#[test]
fn trailers_and_reason_phrases_are_forwarded() {
    let url = scripted(|_, mut stream| {
        assert!(read_head(&mut stream).to_lowercase().contains("te: trailers\r\n"));
        let head = "HTTP/1.1 200 Fine\r\ntransfer-encoding: chunked\r\ntrailer: x-sum\r\n\r\n";
        stream.write_all(head.as_bytes()).unwrap();
        stream.write_all(b"2\r\nok\r\n0\r\nx-sum: 42\r\n\r\n").unwrap();
    });
    let proxy = Proxy::start(&["--backend", &url, "--window-ms", "600000"]);
    let request = "GET / HTTP/1.1\r\nhost: x\r\nte: trailers\r\nconnection: te, close\r\n\r\n";
    for role in ["led", "replayed"] {
        let reply_text = Client::connect(&proxy).send(request).read_to_end();
        assert!(reply_text.contains(&format!("x-onceflight: {role}\r\n")), "{reply_text}");
        assert!(reply_text.starts_with("HTTP/1.1 200 Fine\r\n"), "{reply_text}");
        assert!(reply_text.ends_with("0\r\nx-sum: 42\r\n\r\n"), "{reply_text}");
    }
}

#[test]
fn a_get_keeps_its_body_however_it_is_framed() {
    let backend = Backend::start(|_, request| Response::new(request.body().clone()));
    for flags in [&[][..], &["--observe"], &["--max-body", "1"]] {
        let proxy = Proxy::for_backend(&backend, flags);
        for trailer in ["", "x-sum: 7\r\n"] {
            let head = "GET / HTTP/1.1\r\nhost: x\r\nconnection: close\r\ntrailer: x-sum\r\n";
            let body = "transfer-encoding: chunked\r\n\r\n3\r\ntea\r\n0\r\n";
            let reply_text =
                Client::connect(&proxy).send(format!("{head}{body}{trailer}\r\n")).read_to_end();
            assert!(reply_text.ends_with("tea"), "{flags:?}: {reply_text}");
        }
    }
}

/// This guards against `200 CREATED`, and `502 CREATED` for a lost response.
#[test]
fn a_reason_phrase_belongs_to_its_status() {
    let url = scripted(|nth, mut stream| {
        let _ = read_head(&mut stream);
        let length = if nth == 1 { 2 } else { 3 };
        write!(stream, "HTTP/1.1 201 CREATED\r\ncontent-length: {length}\r\n\r\nok").unwrap();
    });
    let proxy = Proxy::start(&["--backend", &url, "--created-then-ok"]);
    for (key, status) in [(1, "201 CREATED"), (1, "200 OK"), (2, "502 Bad Gateway")] {
        let head = "POST / HTTP/1.1\r\nhost: x\r\nconnection: close\r\ncontent-length: 0\r\n";
        let reply_text = Client::connect(&proxy)
            .send(format!("{head}idempotency-key: {key}\r\n\r\n"))
            .read_to_end();
        assert!(reply_text.starts_with(&format!("HTTP/1.1 {status}\r\n")), "{reply_text}");
    }
}

/// A keyed request is buffered before it is forwarded, and its response is stored.
#[test]
fn trailers_and_reason_phrases_are_forwarded_with_a_key() {
    let url = scripted(|_, mut stream| {
        let mut head = read_head(&mut stream);
        head.make_ascii_lowercase();
        assert!(head.contains("trailer: x-sum\r\n") && !head.contains("content-length"), "{head}");
        let body = "3\r\ntea\r\n0\r\nx-sum: 7\r\n\r\n";
        let mut reply_text = vec![0; body.len()];
        stream.read_exact(&mut reply_text).unwrap();
        assert_eq!(String::from_utf8(reply_text).unwrap(), body);
        let head = "HTTP/1.1 200 Fine\r\ntransfer-encoding: chunked\r\ntrailer: x-sum\r\n\r\n";
        let body = "2\r\nok\r\n0\r\nx-sum: 42\r\n\r\n";
        stream.write_all([head, body].concat().as_bytes()).unwrap();
    });
    let proxy = Proxy::start(&["--backend", &url]);
    // A retry may have a new signature in its trailers.
    for (key, sum, role) in [
        ("x-no-key: 1", 7, "alone"),
        ("idempotency-key: k", 7, "led"),
        ("idempotency-key: k", 8, "replayed"),
    ] {
        let head = "POST / HTTP/1.1\r\nhost: x\r\nte: trailers\r\nconnection: te, close\r\n";
        let body = "transfer-encoding: chunked\r\ntrailer: x-sum\r\n\r\n3\r\ntea\r\n0\r\n";
        let request = format!("{head}{key}\r\n{body}x-sum: {sum}\r\n\r\n");
        let reply_text = Client::connect(&proxy).send(request).read_to_end();
        assert!(reply_text.contains(&format!("x-onceflight: {role}\r\n")), "{reply_text}");
        assert!(reply_text.ends_with("2\r\nok\r\n0\r\nx-sum: 42\r\n\r\n"), "{role}: {reply_text}");
        assert!(reply_text.starts_with("HTTP/1.1 200 Fine\r\n"), "{role}: {reply_text}");
        assert!(!reply_text.contains("onceflight-reason"), "{role}: {reply_text}");
    }
}

#[test]
fn backend_gets_forwarding_headers() {
    let (heads, got) = mpsc::channel();
    let url = scripted(move |_, mut stream| {
        heads.send(read_head(&mut stream)).unwrap();
        stream
            .write_all(b"HTTP/1.1 200 OK\r\ncontent-length: 0\r\nconnection: close\r\n\r\n")
            .unwrap();
    });
    let head = |flags: &[&str], request: &str| {
        let proxy = Proxy::start(&[&["--backend", &url][..], flags].concat());
        Client::connect(&proxy).send(request).response();
        got.recv_timeout(LIMIT).unwrap()
    };
    let reply_text = head(&[], "GET http://shop.example?x=1 HTTP/1.1\r\nhost: y\r\n\r\n");
    assert!(reply_text.starts_with("GET /?x=1 HTTP/1.1\r\n"), "{reply_text}");
    for line in [
        "host: shop.example",
        "x-forwarded-for: 127.0.0.1",
        "x-forwarded-proto: http",
        "x-forwarded-host: shop.example",
    ] {
        assert!(reply_text.lines().any(|it| it == line), "{line}: {reply_text}");
    }
    assert!(!reply_text.contains("via: "), "{reply_text}");
    // The headers of a downstream proxy are preserved.
    let before = "GET / HTTP/1.1\r\nhost: y\r\nx-forwarded-for: 198.51.100.1\r\nx-forwarded-proto: https\r\n\r\n";
    let reply_text = head(&[], before);
    let hops: Vec<_> =
        reply_text.lines().filter_map(|it| it.strip_prefix("x-forwarded-for: ")).collect();
    assert_eq!(hops, ["198.51.100.1", "127.0.0.1"]);
    assert!(reply_text.contains("x-forwarded-proto: https\r\n"), "{reply_text}");

    let reply_text = head(&["--forwarded", "--via"], "GET / HTTP/1.1\r\nhost: y\r\n\r\n");
    assert!(
        reply_text.contains("forwarded: for=127.0.0.1;host=\"y\";proto=http\r\n"),
        "{reply_text}"
    );
    assert!(
        reply_text.contains("via: 1.1 onceflight\r\n") && !reply_text.contains("x-forwarded"),
        "{reply_text}"
    );
}

/// nginx accepts these too. Rejecting one would leave its key with an unknown outcome.
#[test]
fn unambiguous_malformed_response_is_accepted() {
    let many = "x-many: y\r\n".repeat(300);
    let responses = [
        "content-length: 2\r\ncontent-length: 2\r\n\r\nok".to_owned(),
        "content-length: 9\r\ntransfer-encoding: chunked\r\n\r\n2\r\nok\r\n0\r\n\r\n".into(),
        "content-length: 2\r\nx-note: paid\n\r\nok".into(),
        "content-length: 2\r\nx-folded: a\r\n b\r\n\r\nok".into(),
        "content-length: 2\r\nx-control: a\x02b\r\n\r\nok".into(),
        "content-length : 2\r\n\r\nok".into(),
        "transfer-encoding : chunked\r\n\r\n2\r\nok\r\n0\r\n\r\n".into(),
        format!("content-length: 2\r\n{many}\r\nok"),
    ];
    let count = responses.len();
    let url = scripted(move |_, mut stream| {
        let head = read_head(&mut stream);
        let number: usize = head.split(['/', ' ']).nth(2).unwrap().parse().unwrap();
        let answer = &responses[number];
        write!(stream, "HTTP/1.1 201 Created\r\nconnection: close\r\n{answer}").unwrap();
    });
    let proxy = Proxy::start(&["--backend", &url]);
    for number in 0..count {
        let post = format!(
            "POST /{number} HTTP/1.1\r\nhost: x\r\nidempotency-key: 1\r\nconnection: close\r\n\r\n"
        );
        let get = format!("GET /{number} HTTP/1.1\r\nhost: x\r\nconnection: close\r\n\r\n");
        for (request, role) in [(&post, "led"), (&post, "replayed"), (&get, "led")] {
            let reply_text = Client::connect(&proxy).send(request).read_to_end();
            let right = reply_text.starts_with("HTTP/1.1 201 ")
                && reply_text.contains(&format!("x-onceflight: {role}\r\n"));
            assert!(right && reply_text.contains("ok"), "{number}: {reply_text}");
            // A replay is sent in one write, so it shows which bytes were parsed as the body.
            assert!(
                role != "replayed" || reply_text.ends_with("\r\n\r\nok"),
                "{number}: {reply_text}"
            );
        }
    }
}

#[test]
fn backend_may_respond_during_an_upload() {
    const LEN: usize = 8 << 20;
    let url = scripted(|_, mut stream| {
        read_head(&mut stream);
        write!(stream, "HTTP/1.1 200 OK\r\ncontent-length: {LEN}\r\n\r\n").unwrap();
        let mut echo = stream.try_clone().unwrap();
        std::io::copy(&mut (&mut stream).take(LEN as u64), &mut echo).unwrap();
    });
    let proxy = Proxy::start(&["--backend", &url]);
    let mut client = Client::connect(&proxy);
    let mut sender = client.0.try_clone().unwrap();
    let sending = thread::spawn(move || {
        write!(sender, "POST / HTTP/1.1\r\nhost: x\r\ncontent-length: {LEN}\r\n\r\n").unwrap();
        sender.write_all(&vec![b'x'; LEN]).unwrap();
    });
    assert!(client.response().ends_with(&"x".repeat(LEN)));
    sending.join().unwrap();
}

#[test]
fn backend_may_reject_an_unfinished_upload() {
    let url = scripted(|_, mut stream| {
        read_head(&mut stream);
        stream
            .write_all(
                b"HTTP/1.1 403 Forbidden\r\ncontent-length: 2\r\nconnection: close\r\n\r\nno",
            )
            .unwrap();
    });
    let proxy = Proxy::start(&["--backend", &url]);
    let reply = send_request(Request::post(proxy.url("/")).body(vec![b'x'; 8 << 20]).unwrap());
    assert_eq!((reply.status, &reply.body[..]), (403, &b"no"[..]));
}

#[test]
fn headers_keep_their_order_when_hop_by_hop_ones_are_removed() {
    let url = scripted(|_, mut stream| {
        read_head(&mut stream);
        let head = "connection: close, x-hop\r\nx-hop: 0\r\nx-a: 1\r\nx-b: 2\r\nx-c: 3\r\ncontent-length: 0";
        write!(stream, "HTTP/1.1 200 OK\r\n{head}\r\n\r\n").unwrap();
    });
    let proxy = Proxy::start(&["--backend", &url]);
    let reply_text = Client::connect(&proxy).send("GET / HTTP/1.1\r\nhost: x\r\n\r\n").response();
    assert!(
        reply_text.starts_with("HTTP/1.1 200 OK\r\nx-a: 1\r\nx-b: 2\r\nx-c: 3\r\n"),
        "{reply_text}"
    );
}

/// The clients disconnect both before and during the response.
#[test]
fn last_client_disconnect_reaches_the_backend() {
    let (left, disconnects) = mpsc::channel();
    let url = scripted(move |_, mut stream| {
        if read_head(&mut stream).contains("/endless") {
            let start = "HTTP/1.1 200 OK\r\ncontent-type: application/x-ndjson\r\n\r\n{}\n";
            stream.write_all(start.as_bytes()).unwrap();
            while stream.write_all(b"{}\n").is_ok() {}
        }
        left.send(stream.read(&mut [0]).unwrap_or(0)).unwrap();
    });
    let proxy = Proxy::start(&["--backend", &url]);
    let mut clients = [(); 3].map(|()| Client::connect(&proxy));
    for (client, path) in clients.iter_mut().zip(["/silent", "/silent", "/endless"]) {
        client.send(format!("GET {path} HTTP/1.1\r\nhost: x\r\n\r\n"));
    }
    assert_eq!(proxy.steps(3), Steps { leads: 2, waits: 1, replays: 0, alone: 0 });
    let [stays, leaves, mut endless] = clients;
    assert_eq!(endless.read_bytes(12), "HTTP/1.1 200");
    drop(leaves);
    assert!(disconnects.try_recv().is_err());
    drop(endless);
    assert_eq!(disconnects.recv_timeout(LIMIT).unwrap(), 0);
    drop(stays);
    assert_eq!(disconnects.recv_timeout(LIMIT).unwrap(), 0);
}
