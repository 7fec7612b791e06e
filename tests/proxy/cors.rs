//! CORS headers on the proxy's own responses, which follow the backend's preflight.

use std::io::Write;

use hyper::Request;

use crate::harness::{Proxy, read_head, scripted, send_request};

/// Starts a backend that responds only to preflights. It stalls on `/slow`, and otherwise closes.
fn cors_backend(allowed: &'static str) -> String {
    scripted(move |_, mut stream| {
        loop {
            let head = read_head(&mut stream);
            if head.starts_with("OPTIONS ") {
                assert!(head.contains("access-control-request-method: "), "{head}");
                let origin = if head.contains(&format!("origin: {allowed}\r\n")) {
                    format!("access-control-allow-origin: {allowed}\r\n")
                } else {
                    String::new()
                };
                write!(stream, "HTTP/1.1 204 No Content\r\n{origin}\r\n").unwrap();
            } else if !head.contains(" /slow ") {
                return;
            }
        }
    })
}

#[test]
fn allowed_origin_can_read_proxy_errors() {
    let allowed = "https://shop.example";
    let proxy =
        Proxy::start(&["--backend", &cors_backend(allowed), "--backend-timeout-ms", "1000"]);
    for (method, path, key, status) in [
        ("POST", "/slow", Some("1"), 504),
        ("POST", "/", Some("2"), 502),
        ("POST", "/", None, 502),
        ("GET", "/", None, 502),
    ] {
        for (number, origin) in [allowed, "https://else.example"].into_iter().enumerate() {
            let mut request = Request::builder().method(method).uri(proxy.url(path));
            if let Some(key) = key {
                request = request.header("idempotency-key", format!("{key}-{number}"));
            }
            let reply = send_request(request.header("origin", origin).body(()).unwrap());
            let expected = if origin == allowed { allowed } else { "" };
            let granted = reply.header("access-control-allow-origin");
            assert_eq!((reply.status, granted), (status, expected), "{method} {path} {key:?}");
        }
    }
}
