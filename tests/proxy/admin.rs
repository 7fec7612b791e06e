//! Metrics and health endpoints.

use hyper::StatusCode;

use crate::harness::{Backend, DeadBackend, Proxy, Steps, get, join_all, spawn_clients};
use crate::idempotency::pay;
use crate::server::text;

/// Returns the value of a metric.
pub fn metric(proxy: &Proxy, name: &str) -> u64 {
    let reply = get(&proxy.admin_url("/metrics"));
    assert_eq!(reply.header("content-type"), "text/plain; version=0.0.4; charset=utf-8");
    let page = String::from_utf8(reply.body).unwrap();
    let line = page.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(' '));
    line.unwrap_or_else(|| panic!("no {name} in {page}")).parse().unwrap()
}

#[test]
fn metrics_count_requests_by_role() {
    let backend = Backend::held();
    let proxy = Proxy::for_backend(&backend, &["--admin", "127.0.0.1:0", "--window-ms", "600000"]);
    let url = proxy.url("/");
    let clients = spawn_clients(5, move |_| get(&url));
    assert_eq!(proxy.steps(5), Steps { leads: 1, waits: 4, replays: 0, alone: 0 });
    assert_eq!(metric(&proxy, "onceflight_in_flight{kind=\"coalesced\"}"), 1);
    assert_eq!(metric(&proxy, "onceflight_waiting{kind=\"coalesced\"}"), 4);
    assert_eq!(metric(&proxy, "onceflight_connections"), 5);
    backend.release();
    join_all(clients);
    get(&proxy.url("/"));
    let orders = proxy.url("/orders");
    for body in ["tea", "tea", "coffee"] {
        pay(&orders, "1", body);
    }
    for (name, count) in [
        ("requests_total{role=\"led\"}", 2),
        ("requests_total{role=\"shared\"}", 4),
        ("requests_total{role=\"replayed\"}", 2),
        ("requests_total{role=\"refused\"}", 1),
        ("problems_total{type=\"key-reused\"}", 1),
        ("backend_requests_total", 2),
        ("backend_failures_total{reason=\"unreachable\"}", 0),
        ("store_errors_total", 0),
        ("in_flight{kind=\"keyed\"}", 0),
        ("waiting{kind=\"keyed\"}", 0),
        ("request_duration_seconds_count", 9),
        ("request_duration_seconds_bucket{le=\"+Inf\"}", 9),
    ] {
        assert_eq!(metric(&proxy, &format!("onceflight_{name}")), count, "{name}");
    }
}

/// A missing metric would leave a dashboard panel empty.
#[test]
fn dashboard_queries_only_existing_metrics() {
    const DASHBOARD: &str = include_str!("../../docs/grafana.json");
    let backend = Backend::start(|_, _| text(StatusCode::OK, ""));
    let proxy = Proxy::for_backend(&backend, &["--admin", "127.0.0.1:0"]);
    for body in ["tea", "coffee"] {
        pay(&proxy.url("/orders"), "1", body);
    }
    let page = String::from_utf8(get(&proxy.admin_url("/metrics")).body).unwrap();
    let reported: Vec<_> = page.lines().filter_map(|line| line.split(['{', ' ']).next()).collect();
    let is_part = |character: char| character.is_ascii_alphanumeric() || character == '_';
    let words = DASHBOARD.split(|character| !is_part(character));
    let names: Vec<_> = words.filter(|word| word.starts_with("onceflight_")).collect();
    assert!(!names.is_empty());
    for name in names {
        assert!(reported.contains(&name), "no {name} in {page}");
    }
}

#[test]
fn failures_are_counted_by_reason() {
    let backend = DeadBackend::new();
    let dead = Proxy::start(&["--backend", &backend.url, "--admin", "127.0.0.1:0"]);
    get(&dead.url("/"));
    assert_eq!(metric(&dead, "onceflight_backend_failures_total{reason=\"unreachable\"}"), 1);
    let held = Backend::held();
    let slow = ["--admin", "127.0.0.1:0", "--backend-timeout-ms", "100"];
    let slow = Proxy::for_backend(&held, &slow);
    get(&slow.url("/"));
    assert_eq!(metric(&slow, "onceflight_backend_failures_total{reason=\"slow\"}"), 1);
}

#[test]
fn health_is_ok_until_shutdown() {
    let backend = Backend::start(|_, _| text(StatusCode::OK, ""));
    backend.hold();
    let mut proxy = Proxy::for_backend(&backend, &["--admin", "127.0.0.1:0"]);
    let health = |proxy: &Proxy| get(&proxy.admin_url("/healthz")).status;
    assert_eq!(health(&proxy), 200);
    assert_eq!(get(&proxy.admin_url("/elsewhere")).status, 404);
    let url = proxy.url("/");
    let client = spawn_clients(1, move |_| get(&url));
    backend.wait_for(1);
    proxy.signal("TERM");
    proxy.wait_for_line("INFO: stopping: finishing the requests in flight");
    assert_eq!(health(&proxy), 503);
    backend.release();
    assert_eq!(join_all(client)[0].status, 200);
    assert_eq!(proxy.exit().code(), Some(0));
}

/// `page.py` tests the page in a browser.
#[test]
fn status_page_fetches_its_data() {
    let backend = Backend::start(|_, _| text(StatusCode::OK, ""));
    let proxy = Proxy::for_backend(&backend, &["--admin", "127.0.0.1:0"]);
    for _ in 0..3 {
        pay(&proxy.url("/orders?token=secret"), "1", "");
    }
    let page = get(&proxy.admin_url("/"));
    assert_eq!((page.status, page.header("content-type")), (200, "text/html; charset=utf-8"));
    assert!(String::from_utf8(page.body).unwrap().contains("fetch(\"status.json\")"));
    let status = get(&proxy.admin_url("/status.json")).body;
    let status: serde_json::Value = serde_json::from_slice(&status).unwrap();
    assert_eq!(status["requests"][2], serde_json::json!(["replayed", 2]));
    assert_eq!(status["busiest"][0], serde_json::json!({ "name": "POST /orders", "count": 2 }));
}
