//! Forwarding and limits of interim responses (1xx).

use std::io::{Read, Write};
use std::iter;
use std::net::TcpStream;
use std::sync::Arc;
use std::sync::mpsc;

use parking_lot::Mutex;

use crate::harness::{LIMIT, Proxy, Steps, read_head, scripted};
use crate::raw::Client;

const HINT: &str = "HTTP/1.1 103 Early Hints\r\nlink: </style.css>\r\n\r\n";
const OK: &str = "HTTP/1.1 200 OK\r\ncontent-length: 2\r\n\r\nok";

/// Starts a proxy whose backend responds with these bytes.
fn proxy_responding_with(answer: &'static str) -> Proxy {
    let url = scripted(move |_, mut stream| {
        while !read_head(&mut stream).is_empty() {
            stream.write_all(answer.as_bytes()).unwrap();
        }
    });
    Proxy::start(&["--backend", &url])
}

/// Starts a proxy whose backend sends an early hint, and the response on a signal.
fn proxy_with_early_hint() -> (Proxy, mpsc::Sender<()>) {
    let (resume, resumed) = mpsc::channel();
    let resumed = Mutex::new(resumed);
    let url = scripted(move |_, mut stream| {
        read_head(&mut stream);
        stream.write_all(HINT.as_bytes()).unwrap();
        resumed.lock().recv_timeout(LIMIT).expect("the hint has arrived");
        stream.write_all(OK.as_bytes()).unwrap();
    });
    (Proxy::start(&["--backend", &url]), resume)
}

fn request(line: &str) -> String {
    format!("{line} HTTP/1.1\r\nhost: x\r\nconnection: close\r\n\r\n")
}

#[test]
fn early_hint_arrives_before_the_response() {
    let keyed = "POST / HTTP/1.1\r\nhost: x\r\nidempotency-key: \"1\"\r\nconnection: close\r\n\r\n";
    for request in [request("GET /"), request("OPTIONS /"), request("POST /"), keyed.into()] {
        let (proxy, resume) = proxy_with_early_hint();
        let mut client = Client::connect(&proxy);
        assert_eq!(client.send(&request).read_bytes(HINT.len()), HINT, "{request}");
        resume.send(()).unwrap();
        let reply_text = client.read_to_end();
        assert!(
            reply_text.starts_with("HTTP/1.1 200 OK\r\n") && reply_text.ends_with("\r\n\r\nok"),
            "{reply_text}"
        );
        assert!(!reply_text.contains("link"), "{reply_text}");
    }
}

#[test]
fn interim_response_goes_only_to_the_leader() {
    let (proxy, resume) = proxy_with_early_hint();
    let mut first = Client::connect(&proxy);
    assert_eq!(first.send(request("GET /")).read_bytes(HINT.len()), HINT);
    let mut joined = Client::connect(&proxy);
    joined.send(request("GET /"));
    assert_eq!(proxy.steps(2), Steps { leads: 1, waits: 1, replays: 0, alone: 0 });
    resume.send(()).unwrap();
    let reply_text = joined.read_to_end();
    assert!(
        reply_text.starts_with("HTTP/1.1 200 ") && reply_text.contains("x-onceflight: shared"),
        "{reply_text}"
    );

    // An interim response is not stored either.
    let proxy = proxy_responding_with(concat!(
        "HTTP/1.1 103 Early Hints\r\n\r\n",
        "HTTP/1.1 200 OK\r\ncontent-length: 0\r\n\r\n"
    ));
    let keyed = "POST / HTTP/1.1\r\nhost: x\r\nidempotency-key: \"1\"\r\nconnection: close\r\n\r\n";
    for status in ["103 ", "200 "] {
        let reply_text = Client::connect(&proxy).send(keyed).read_to_end();
        assert!(reply_text.starts_with(&format!("HTTP/1.1 {status}")), "{reply_text}");
    }
}

#[test]
fn interim_responses_are_forwarded_without_hop_by_hop_headers() {
    let proxy = proxy_responding_with(
        "HTTP/1.1 100 Continue\r\n\r\n\
         HTTP/1.1 102 Processing\r\nconnection: x-hop\r\nx-hop: 1\r\nkeep-alive: 1\r\nx-end: 1\r\n\r\n\
         HTTP/1.1 199 Whatever\r\ncontent-length: 5\r\ntransfer-encoding: chunked\r\n\r\n\
         HTTP/1.1 103 Early Hints\r\nlink: </a>\r\nlink: </b>\r\n\r\n\
         HTTP/1.1 204 No Content\r\n\r\n",
    );
    let reply_text = Client::connect(&proxy).send(request("GET /")).read_to_end();
    let interim = "HTTP/1.1 100 Continue\r\n\r\n\
        HTTP/1.1 102 Processing\r\nx-end: 1\r\n\r\n\
        HTTP/1.1 199 \r\n\r\n\
        HTTP/1.1 103 Early Hints\r\nlink: </a>\r\nlink: </b>\r\n\r\n\
        HTTP/1.1 204 No Content\r\n";
    assert!(reply_text.starts_with(interim), "{reply_text}");
    // Both connections stay usable after interim responses.
    let twice = "GET /a HTTP/1.1\r\nhost: x\r\n\r\n".to_owned() + &request("GET /b");
    let reply_text = Client::connect(&proxy).send(twice).read_to_end();
    assert_eq!(reply_text.matches(interim).count(), 2, "{reply_text}");
}

#[test]
fn http_1_0_client_gets_no_interim_response() {
    let proxy = proxy_responding_with(concat!(
        "HTTP/1.1 103 Early Hints\r\n\r\n",
        "HTTP/1.1 200 OK\r\ncontent-length: 0\r\n\r\n"
    ));
    let reply_text = Client::connect(&proxy).send("GET / HTTP/1.0\r\n\r\n").read_to_end();
    assert!(reply_text.starts_with("HTTP/1.0 200 OK\r\n"), "{reply_text}");
}

#[test]
fn endless_interim_responses_are_502() {
    let (ended, end) = mpsc::channel();
    let ended = Arc::new(Mutex::new(ended));
    let url = scripted(move |_, mut stream: TcpStream| {
        read_head(&mut stream);
        // The backend sends hints until the proxy disconnects.
        let hints = iter::repeat(HINT).map(|hint| stream.write_all(hint.as_bytes()));
        ended.lock().send(hints.take_while(Result::is_ok).count()).unwrap();
    });
    let proxy = Proxy::start(&["--backend", &url]);
    for line in ["GET /", "POST /"] {
        let mut client = Client::connect(&proxy);
        client.send(request(line));
        assert_eq!(client.read_bytes(64 * HINT.len()), HINT.repeat(64), "{line}");
        assert_eq!(client.read_bytes(12), "HTTP/1.1 502", "{line}");
        assert!(end.recv_timeout(LIMIT).expect("the proxy hangs up") >= 64);
    }
}

#[test]
fn expect_continue_is_handled_by_the_proxy() {
    let (heads, got) = mpsc::channel();
    let url = scripted(move |_, mut stream| {
        heads.send(read_head(&mut stream)).unwrap();
        stream.read_exact(&mut [0; 2]).unwrap();
        // This backend sends 417 although it has received no `Expect` header.
        let refusal =
            "HTTP/1.1 417 Expectation Failed\r\ncontent-length: 0\r\nconnection: close\r\n\r\n";
        stream.write_all(refusal.as_bytes()).unwrap();
    });
    let proxy = Proxy::start(&["--backend", &url]);
    for expected in ["100-continue", "100-Continue", "something-else"] {
        let head = format!(
            "POST / HTTP/1.1\r\nhost: x\r\nexpect: {expected}\r\ncontent-length: 2\r\nconnection: close\r\n\r\n"
        );
        let mut client = Client::connect(&proxy);
        client.send(head);
        if expected != "something-else" {
            let interim = "HTTP/1.1 100 Continue\r\n\r\n";
            assert_eq!(client.read_bytes(interim.len()), interim);
        }
        let reply_text = client.send("ab").read_to_end();
        assert!(reply_text.starts_with("HTTP/1.1 417 Expectation Failed\r\n"), "{reply_text}");
        let head = got.recv_timeout(LIMIT).unwrap();
        assert!(!head.to_lowercase().contains("expect"), "{head}");
    }
}
