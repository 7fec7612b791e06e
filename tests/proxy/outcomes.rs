//! Keys whose execution got a late response or none, `--observe`, and the access log.

use std::io::Write;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::thread;

use hyper::{Request, StatusCode};

use crate::admin::metric;
use crate::harness::{Backend, Proxy, Scratch, get, read_head, scripted, send_request};
use crate::idempotency::{HOST, pay, problem};
use crate::raw::Client;
use crate::server::text;

#[test]
fn late_response_is_replayed_to_a_retry() {
    let backend = Backend::held();
    let proxy = Proxy::for_backend(&backend, &["--backend-timeout-ms", "100"]);
    let url = proxy.url("/orders");
    let first = pay(&url, "1", "tea");
    assert_eq!((first.status, first.role()), (504, "led"));
    assert_eq!((problem(&first).as_str(), first.header("retry-after")), ("in-progress", "1"));
    let retry = thread::spawn({
        let url = url.clone();
        move || pay(&url, "1", "tea")
    });
    proxy.wait_for_store_queries(2);
    backend.release();
    let reply = retry.join().unwrap();
    assert_eq!((reply.status, &reply.body[..]), (200, &b"1: POST /orders tea\n"[..]));
    assert_eq!(pay(&url, "1", "tea").role(), "replayed");
    assert_eq!(backend.seen(), 1);
}

#[test]
fn shutdown_waits_for_a_late_response() {
    let (scratch, backend) = (Scratch::new(), Backend::held());
    let store = scratch.store();
    let flags = ["--backend-timeout-ms", "100", "--store", &store];
    let mut proxy = Proxy::for_backend(&backend, &flags);
    assert_eq!(pay(&proxy.url("/"), "1", "tea").status, 504);
    proxy.signal("TERM");
    proxy.wait_for_line("INFO: stopping: finishing the requests in flight");
    backend.release();
    assert_eq!(proxy.exit().code(), Some(0));
    let next = Proxy::for_backend(&backend, &flags);
    assert_eq!(pay(&next.url("/"), "1", "tea").role(), "replayed");
    assert_eq!(backend.seen(), 1);
}

#[test]
fn execution_without_a_response_is_repeated_only_with_take_over() {
    for (flags, second) in [(&[][..], None), (&["--take-over"][..], Some("2"))] {
        let requests = Arc::new(AtomicUsize::new(0));
        let url = scripted({
            let requests = Arc::clone(&requests);
            move |_, mut stream| {
                let head = read_head(&mut stream);
                // The backend reads the first request and closes the connection.
                if requests.fetch_add(1, Relaxed) > 0 {
                    let attempt =
                        head.lines().find_map(|it| it.strip_prefix("onceflight-attempt: "));
                    let attempt = attempt.unwrap();
                    write!(stream, "HTTP/1.1 200 OK\r\ncontent-length: 1\r\n\r\n{attempt}")
                        .unwrap();
                }
            }
        });
        let proxy = Proxy::start(&[&["--backend", &url][..], flags].concat());
        assert_eq!(pay(&proxy.url("/"), "1", "").status, 502);
        let retry = pay(&proxy.url("/"), "1", "");
        if let Some(attempt) = second {
            assert_eq!((retry.status, &retry.body[..]), (200, attempt.as_bytes()));
        } else {
            assert_eq!((retry.status, problem(&retry).as_str()), (409, "outcome-unknown"));
            let reply_text = String::from_utf8_lossy(&retry.body);
            assert!(
                reply_text.contains("onceflight evict") && reply_text.contains("--take-over"),
                "{reply_text}"
            );
            proxy.wait_for(|it| it.starts_with("WARN: POST / ") && it.contains("onceflight evict"));
        }
        assert_eq!(requests.load(Relaxed), 1 + usize::from(second.is_some()));
    }
}

#[test]
fn flags_configure_how_responses_are_classified() {
    let backend = Backend::start(|_, request| {
        let asked = request.uri().query().unwrap_or_default();
        let (status, to) = asked.split_once('=').unwrap_or((asked, ""));
        let mut response = text(StatusCode::from_bytes(status.as_bytes()).unwrap(), "");
        response.headers_mut().insert("location", to.parse().unwrap());
        response
    });
    let login = "/orders?302=/enter?next=/orders";
    for (flags, target, executions) in [
        (&[][..], "/orders?402", 2),
        (&["--replay-all"], "/orders?402", 1),
        (&["--replay-all"], "/orders?500", 1),
        (&[], login, 1),
        (&["--login-pages", "signin, enter"], login, 2),
    ] {
        let proxy = Proxy::for_backend(&backend, flags);
        let before = backend.seen();
        let [first, again] = [(); 2].map(|()| pay(&proxy.url(target), "1", "tea"));
        assert_eq!((backend.seen() - before, first.status), (executions, again.status), "{target}");
    }
}

/// The response of an execution is lost when its proxy dies.
#[test]
fn execution_of_a_killed_proxy_is_repeated_only_with_take_over() {
    for (flag, status) in [("--via", 409), ("--take-over", 200)] {
        let (scratch, backend) = (Scratch::new(), Backend::held());
        let store = scratch.store();
        let flags = ["--store", &store, "--lease", "300ms", flag];
        let first = Proxy::for_backend(&backend, &flags);
        Client::connect(&first)
            .send(format!("POST / HTTP/1.1\r\nhost: {HOST}\r\nidempotency-key: \"1\"\r\n\r\n"));
        backend.wait_for(1);
        first.kill();
        backend.release();
        let second = Proxy::for_backend(&backend, &flags);
        assert_eq!(pay(&second.url("/"), "1", "").status, status, "{flag}");
        assert_eq!(backend.seen(), if status == 409 { 1 } else { 2 });
    }
}

#[test]
fn observe_forwards_everything_and_counts_savings() {
    let backend = Backend::held();
    let proxy = Proxy::for_backend(&backend, &["--observe", "--admin", "127.0.0.1:0"]);
    let url = proxy.url("/report/17");
    let clients = crate::harness::spawn_clients(3, move |_| get(&url));
    backend.wait_for(3);
    backend.release();
    assert_eq!(crate::harness::roles(&crate::harness::join_all(clients), "alone"), 3);
    for number in 4..=5 {
        let reply = pay(&proxy.url("/orders"), "1", "tea");
        assert_eq!(reply.body, format!("{number}: POST /orders tea\n").as_bytes());
    }
    let observed = |would, route| {
        let labels = format!("{{would=\"{would}\",route=\"{route}\"}}");
        metric(&proxy, &format!("onceflight_observed_total{labels}"))
    };
    assert_eq!(observed("join", "GET /report/*"), 2);
    assert_eq!(observed("replay", "POST /orders"), 1);
}

#[test]
fn observe_does_not_count_unshareable_responses() {
    let backend = Backend::start(|nth, _| {
        let mut response = text(StatusCode::OK, nth.to_string());
        response.headers_mut().insert("cache-control", "private, no-store".parse().unwrap());
        response
    });
    let flags = ["--observe", "--window-ms", "600000", "--admin", "127.0.0.1:0"];
    let proxy = Proxy::for_backend(&backend, &flags);
    for _ in 0..3 {
        get(&proxy.url("/me"));
    }
    let page = get(&proxy.admin_url("/metrics")).body;
    assert!(!String::from_utf8_lossy(&page).contains("GET /me"));
}

/// Each case has the backend's status, a sequence of requests, and the number of replays that the
/// proxy would have made.
#[test]
fn observe_matches_the_behaviour_of_the_proxy() {
    const KEYED: &str = "idempotency-key";
    let quoted = ("POST /a", "a.example", "\"1\"");
    for (status, requests, replays) in [
        (200, &[quoted, ("POST /a", "a.example", "1")][..], 1),
        (200, &[quoted, ("POST /a", "www.a.example:80", "\"1\"")], 1),
        (200, &[quoted, ("POST /a", "b.example", "\"1\"")], 0),
        (200, &[quoted, ("POST /a", "a.example", "\"2\"")], 0),
        (302, &[quoted, quoted], 1),
        (409, &[quoted, quoted], 0),
        (404, &[quoted, quoted], 0),
        (200, &[("GET /a", "a.example", ""), ("GET /a", "a.example", "")], 1),
        (200, &[("GET /a", "a.example", ""), quoted, ("GET /a", "a.example", "")], 0),
    ] {
        let status = StatusCode::from_u16(status).unwrap();
        let backend = Backend::start(move |_, _| text(status, ""));
        let flags = ["--observe", "--window-ms", "600000", "--admin", "127.0.0.1:0"];
        let proxy = Proxy::for_backend(&backend, &flags);
        for (line, host, key) in requests {
            let (method, path) = line.split_once(' ').unwrap();
            let request = Request::builder().method(method).uri(proxy.url(path));
            let request = request.header("host", *host);
            let request = if key.is_empty() { request } else { request.header(KEYED, *key) };
            assert_eq!(send_request(request.body(()).unwrap()).status, status.as_u16());
        }
        let page = String::from_utf8(get(&proxy.admin_url("/metrics")).body).unwrap();
        let lines = page.lines().filter(|line| line.contains("would=\"replay\""));
        let counts = lines.map(|line| line.rsplit_once(' ').unwrap().1.parse::<u32>().unwrap());
        assert_eq!(counts.sum::<u32>(), replays, "{status} {requests:?}");
    }
}

#[test]
fn the_log_has_a_time_a_status_and_a_duration() {
    let backend = Backend::start(|_, _| text(StatusCode::OK, ""));
    let proxy = Proxy::for_backend(&backend, &[]);
    get(&proxy.url("/a?b"));
    let line = proxy.wait_for(|line| line.starts_with("DEBUG: GET /a?b "));
    assert!(line.ends_with(" status=200") && line.contains(" ms="), "{line}");

    let proxy = Proxy::for_backend(&backend, &["--log", "json"]);
    get(&proxy.url("/\"a\""));
    let line = proxy.wait_for(|line| line.contains("\"status\""));
    let line: serde_json::Value = serde_json::from_str(&line).unwrap();
    assert_eq!((&line["status"], &line["level"]), (&200.into(), &"debug".into()));
    assert!(line["ms"].is_number() && line["time"].as_str().unwrap().ends_with('Z'), "{line}");
    assert!(line["message"].as_str().unwrap().starts_with("GET /"), "{line}");
}
