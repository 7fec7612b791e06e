//! Body limits and hop-by-hop headers.

use std::io::Write;
use std::sync::mpsc;

use hyper::{Request, StatusCode};

use crate::harness::{Backend, LIMIT, Proxy, send_request};
use crate::idempotency::problem;
use crate::raw::Client;
use crate::server::text;

#[test]
fn oversized_keyed_request_is_413_and_not_forwarded() {
    let backend =
        Backend::start(|_, request| text(StatusCode::OK, request.body().len().to_string()));
    let proxy = Proxy::for_backend(&backend, &["--max-body", "1000"]);
    let post = || Request::post(proxy.url("/")).header("idempotency-key", "\"1\"");
    let chunked = || ureq::SendBody::from_owned_reader(std::io::Cursor::new(vec![b'x'; 1001]));
    let refused = send_request(post().body(&[b'x'; 1001][..]).unwrap());
    assert_eq!((refused.status, problem(&refused).as_str()), (413, "request-too-large"));
    assert_eq!(send_request(post().body(chunked()).unwrap()).status, 413);

    let head = |len| {
        format!("POST / HTTP/1.1\r\nhost: x\r\nidempotency-key: \"2\"\r\ncontent-length: {len}\r\n")
    };
    // A client that expects 100 (Continue) is rejected before it sends the body.
    let mut client = Client::connect(&proxy);
    assert_eq!(
        client.send(head(1001) + "expect: 100-continue\r\n\r\n").read_bytes(12),
        "HTTP/1.1 413"
    );
    // A client that sends the whole body before reading is not reset, whatever the size.
    let len = 64 << 20;
    let mut client = Client::connect(&proxy);
    client.0.write_all((head(len) + "\r\n").as_bytes()).unwrap();
    for _ in 0..64 {
        client.0.write_all(&vec![b'x'; len / 64]).unwrap();
    }
    assert_eq!(client.read_bytes(12), "HTTP/1.1 413");

    assert_eq!(backend.seen(), 0);
    assert_eq!(send_request(post().body(&[b'x'; 1000][..]).unwrap()).body, b"1000\n");
    // A request without a key is not buffered, so it may have any length.
    let long = Request::post(proxy.url("/")).body(vec![b'x'; 3 << 20]).unwrap();
    assert_eq!(send_request(long).body, b"3145728\n");
}

#[test]
fn hop_by_hop_headers_are_not_forwarded() {
    let (sender, receiver) = mpsc::channel();
    let backend = Backend::start(move |_, request| {
        sender.send(request.headers().clone()).unwrap();
        let mut response = text(StatusCode::OK, "");
        for (name, value) in [("proxy-authenticate", "1"), ("upgrade", "h2c"), ("x-end", "1")] {
            response.headers_mut().insert(name, value.parse().unwrap());
        }
        response
    });
    let proxy = Proxy::for_backend(&backend, &[]);
    let reply = send_request(
        Request::get(proxy.url("/"))
            .header("connection", "x-hop, keep-alive")
            .header("x-hop", "1")
            .header("te", "trailers")
            .header("proxy-authorization", "secret")
            .header("x-end", "1")
            .body("")
            .unwrap(),
    );
    let got = receiver.recv_timeout(LIMIT).unwrap();
    assert_eq!(got["x-end"], "1");
    assert_eq!(got["te"], "trailers");
    for name in ["x-hop", "proxy-authorization", "user-agent", "via"] {
        assert!(!got.contains_key(name), "{name} was forwarded");
    }
    assert_eq!(reply.header("x-end"), "1");
    assert_eq!(reply.header("proxy-authenticate"), "");
    assert_eq!(reply.header("upgrade"), "");
}
