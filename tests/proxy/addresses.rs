//! Which responses clients with different addresses share.

use hyper::StatusCode;
use hyper::header::HeaderValue;

use crate::harness::{Backend, Proxy, Scratch, Steps, get};
use crate::raw::Client;
use crate::server::text;

const COALESCE: [&str; 2] = ["--coalesce", "get,head"];

/// A client's last address byte, and a header line of its request.
type Visitor = (u8, &'static str);

const DIRECT: [Visitor; 2] = [(1, ""), (2, "")];
const BALANCED: [Visitor; 2] =
    [(1, "x-forwarded-for: 192.0.2.1\r\n"), (1, "x-forwarded-for: 192.0.2.2\r\n")];
const VIA_CDN: [Visitor; 2] =
    [(1, "cf-connecting-ip: 192.0.2.1\r\n"), (1, "cf-connecting-ip: 192.0.2.2\r\n")];

/// Starts a backend that numbers its responses. Only `/public` has a cache header.
fn site() -> Backend {
    Backend::start(|nth, request| {
        let path = request.uri().path();
        let status = if path == "/forbidden" { StatusCode::FORBIDDEN } else { StatusCode::OK };
        let mut response = text(status, format!("page {nth}"));
        if path == "/public" {
            let public = HeaderValue::from_static("public, max-age=5");
            response.headers_mut().insert("cache-control", public);
        }
        response
    })
}

fn visit(proxy: &Proxy, path: &str, (last_byte, header): Visitor) -> Client {
    let mut client = Client::connect_from(last_byte, proxy);
    client.send(format!("GET {path} HTTP/1.1\r\nhost: x\r\n{header}\r\n"));
    client
}

/// Sends overlapping requests, and returns the number of those that reached the backend.
fn burst(site: &Backend, proxy: &Proxy, path: &str, visitors: [Visitor; 2]) -> usize {
    let before = site.seen();
    site.hold();
    let clients = visitors.map(|visitor| visit(proxy, path, visitor));
    proxy.steps(clients.len());
    site.release();
    for mut client in clients {
        assert!(client.response().contains("page "));
    }
    site.seen() - before
}

/// Sends overlapping requests that both reach the backend. Unlike [`burst`], this leaves the
/// proxy's log unread.
fn overlap(site: &Backend, proxy: &Proxy, path: &str, visitors: [Visitor; 2]) {
    let before = site.seen();
    site.hold();
    let clients = visitors.map(|visitor| visit(proxy, path, visitor));
    site.wait_for(before + clients.len());
    site.release();
    for mut client in clients {
        client.response();
    }
}

fn backend_requests(flags: &[&str], path: &str, visitors: [Visitor; 2]) -> usize {
    let site = site();
    burst(&site, &Proxy::for_backend(&site, flags), path, visitors)
}

/// Stops the proxy, and counts the remaining lines of its log that recommend `--coalesce`.
fn advice_count(mut proxy: Proxy) -> usize {
    proxy.signal("TERM");
    let (_, log) = proxy.end();
    log.iter().filter(|line| line.contains("add --coalesce get,head")).count()
}

#[test]
fn undeclared_page_is_shared_between_addresses_only_with_the_flag() {
    for visitors in [DIRECT, BALANCED, VIA_CDN] {
        assert_eq!(backend_requests(&[], "/report", visitors), 2, "{visitors:?}");
        assert_eq!(backend_requests(&COALESCE, "/report", visitors), 1, "{visitors:?}");
    }
}

#[test]
fn undeclared_page_is_shared_within_one_address() {
    assert_eq!(backend_requests(&[], "/report", [BALANCED[0]; 2]), 1);
}

#[test]
fn public_page_is_shared_between_addresses() {
    for visitors in [DIRECT, BALANCED] {
        let site = site();
        let proxy = Proxy::for_backend(&site, &[]);
        assert_eq!(burst(&site, &proxy, "/public", visitors), 2, "the page is not known yet");
        assert_eq!(burst(&site, &proxy, "/public", visitors), 1);
        assert_eq!(backend_requests(&["--public", "/blog/*"], "/blog/tea", visitors), 1);
        assert_eq!(backend_requests(&["--public", "/blog/*"], "/report", visitors), 2);
    }
}

#[test]
fn rejection_is_not_shared_between_forwarded_addresses_despite_the_flag() {
    assert_eq!(backend_requests(&COALESCE, "/forbidden", BALANCED), 2);
}

#[test]
fn cached_page_is_replayed_only_to_its_address() {
    let site = site();
    let proxy = Proxy::for_backend(&site, &["--window-ms", "600000"]);
    assert!(visit(&proxy, "/report", DIRECT[0]).response().contains("page 1"));
    assert!(visit(&proxy, "/report", DIRECT[1]).response().contains("page 2"));
}

#[test]
fn coalesced_writes_ignore_the_address() {
    let site = Backend::held();
    let proxy = Proxy::for_backend(&site, &["--coalesce", "post"]);
    let _clients = BALANCED.map(|(last_byte, header)| {
        let mut client = Client::connect_from(last_byte, &proxy);
        client.send(format!("POST / HTTP/1.1\r\nhost: x\r\ncontent-length: 0\r\n{header}\r\n"));
        client
    });
    assert_eq!(proxy.steps(2), Steps { leads: 1, waits: 1, replays: 0, alone: 0 });
    site.release();
}

/// A long poll that waited would reach the backend only after its event.
#[test]
fn request_does_not_wait_for_another_address_unless_the_page_is_known_to_be_public() {
    for visitors in [DIRECT, BALANCED] {
        let site = site();
        let proxy = Proxy::for_backend(&site, &[]);
        site.hold();
        let _clients = visitors.map(|visitor| visit(&proxy, "/next-order", visitor));
        assert_eq!(proxy.steps(2), Steps { leads: 2, waits: 0, replays: 0, alone: 0 });
        site.release();
    }
}

#[test]
fn page_that_stops_being_public_causes_no_more_waits() {
    let site = Backend::start(|nth, _| {
        let mut response = text(StatusCode::OK, "page");
        if nth == 1 {
            response.headers_mut().insert("cache-control", HeaderValue::from_static("public"));
        }
        response
    });
    let proxy = Proxy::for_backend(&site, &[]);
    for _ in 0..2 {
        visit(&proxy, "/news", DIRECT[0]).response();
    }
    proxy.steps(2);
    site.hold();
    let _clients = DIRECT.map(|visitor| visit(&proxy, "/news", visitor));
    assert_eq!(proxy.steps(2).waits, 0);
    site.release();
}

#[test]
fn flag_is_recommended_once() {
    let site = site();
    let proxy = Proxy::for_backend(&site, &[]);
    for _ in 0..3 {
        overlap(&site, &proxy, "/report", DIRECT);
    }
    assert_eq!(advice_count(proxy), 1);
}

#[test]
fn flag_is_not_recommended_if_it_would_save_nothing() {
    let site = site();
    let proxy = Proxy::for_backend(&site, &[]);
    for path in ["/forbidden", "/forbidden", "/public"] {
        overlap(&site, &proxy, path, BALANCED);
    }
    for visitor in [DIRECT, BALANCED].concat() {
        visit(&proxy, "/report", visitor).response();
    }
    assert_eq!(advice_count(proxy), 0);
}

#[test]
fn reload_applies_the_flag_but_not_observe() {
    for (line, expected) in [("coalesce get,head", 1), ("observe", 2)] {
        let site = site();
        let scratch = Scratch::new();
        std::fs::write(scratch.file(), "").unwrap();
        let proxy = Proxy::for_backend(&site, &["--config", &scratch.file()]);
        std::fs::write(scratch.file(), line).unwrap();
        proxy.signal("HUP");
        proxy.wait_for(|logged| logged.contains("reloaded"));
        assert_eq!(burst(&site, &proxy, "/report", DIRECT), expected, "{line}");
    }
}

#[test]
fn observing_proxy_counts_requests_from_all_addresses() {
    let site = site();
    let proxy = Proxy::for_backend(&site, &["--observe", "--admin", "127.0.0.1:0"]);
    site.hold();
    let clients = BALANCED.map(|visitor| visit(&proxy, "/report", visitor));
    site.wait_for(2);
    site.release();
    for mut client in clients {
        client.response();
    }
    let page = |path| String::from_utf8(get(&proxy.admin_url(path)).body).unwrap();
    assert!(page("/metrics").contains(r#"{would="join",route="GET /report"} 1"#));
    assert!(page("/settings").contains("\n# coalesce get,head\n"));
}
