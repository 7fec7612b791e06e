//! `onceflight check` against the proxy, and against servers that ignore keys.

use std::io::Write;
use std::process::Stdio;

use hyper::StatusCode;

use crate::harness::{Backend, DeadBackend, Proxy, command, run};
use crate::server::text;

/// A backend that creates something with each request.
fn creating_backend() -> Backend {
    Backend::start(|nth, _| text(StatusCode::CREATED, format!("order {nth}")))
}

/// Runs `check`, and returns its exit code and output.
fn check(url: &str, flags: &[&str]) -> (Option<i32>, String) {
    let output = run(&[&["check", url, "--body", r#"{"cents":100}"#][..], flags].concat());
    (output.status.code(), String::from_utf8([output.stdout, output.stderr].concat()).unwrap())
}

fn assert_has_lines(printed: &str, lines: &[&str]) {
    for line in lines {
        assert!(printed.lines().any(|it| it == *line), "no {line:?} in\n{printed}");
    }
}

#[test]
fn created_then_ok_server_passes() {
    let backend = creating_backend();
    let proxy = Proxy::for_backend(&backend, &["--created-then-ok"]);
    let (code, printed) = check(&proxy.url("/orders"), &["--parallel", "20"]);
    assert_eq!(code, Some(0), "{printed}");
    assert!(
        printed.starts_with("This sends up to ")
            && printed.contains(" REAL requests to http://127.0.0.1:"),
        "{printed}"
    );
    assert_has_lines(
        &printed,
        &[
            "first request               201 Created: order 1",
            "repeated request            200 OK: order 1 (different status, same body)",
            "If the server executes each operation once, it has now executed 3.",
            "created-then-ok: followed",
            "draft standard: not followed",
        ],
    );
    assert!(printed.contains("same key, different body    422 "), "{printed}");
    assert!(printed.contains("without a key               400 "), "{printed}");
    assert_eq!(backend.seen(), 3);
}

#[test]
fn a_server_that_replays_follows_the_draft_standard() {
    let backend = creating_backend();
    let proxy = Proxy::for_backend(&backend, &["--require-key"]);
    for method in ["POST", "PATCH", "PUT", "DELETE"] {
        let (code, printed) = check(&proxy.url("/orders"), &["--method", method]);
        assert_eq!(code, Some(0), "{printed}");
        assert_has_lines(&printed, &["draft standard: followed"]);
    }
    assert_eq!(backend.seen(), 4 * 3);
}

#[test]
fn server_that_ignores_keys_fails() {
    let backend = creating_backend();
    let (code, printed) = check(&backend.url, &["--parallel", "2"]);
    assert_eq!(code, Some(1), "{printed}");
    assert_has_lines(
        &printed,
        &[
            "created-then-ok: not followed",
            "draft standard: not followed",
            "  a repeated request returned a different body, so it was executed again",
            "  concurrent requests returned different bodies, so more than one was executed",
            "  a request without a key returned 201, not 400",
        ],
    );
    // If all responses are equal, only a different body with the same key reveals the problem.
    let backend = Backend::start(|_, _| text(StatusCode::OK, "done"));
    let (code, printed) = check(&backend.url, &["--parallel", "2"]);
    assert_eq!(code, Some(1), "{printed}");
    assert_has_lines(&printed, &["  a different body with the same key returned 200, not 422"]);
}

#[test]
fn check_stops_if_the_first_request_fails() {
    let backend = Backend::start(|_, _| text(StatusCode::NOT_FOUND, ""));
    let (code, printed) = check(&backend.url, &[]);
    assert_eq!(code, Some(1));
    assert!(printed.contains("the first request must succeed"), "{printed}");
    assert_eq!(backend.seen(), 1);
    let dead = DeadBackend::new();
    let (code, printed) = check(&dead.url, &[]);
    assert_eq!(code, Some(1));
    assert!(printed.contains(&format!("{} did not respond: ", dead.url)), "{printed}");
}

#[test]
fn a_body_comes_from_standard_input_and_headers_are_sent() {
    let backend = Backend::start(|_, request| {
        let authorized = request.headers()["authorization"] == "Bearer ada";
        let right = authorized && request.headers()["content-type"] == "text/plain";
        text(if right { StatusCode::CREATED } else { StatusCode::FORBIDDEN }, "")
    });
    let proxy = Proxy::for_backend(&backend, &["--created-then-ok"]);
    let mut check = command(&[
        "check",
        &proxy.url("/"),
        "--body-file",
        "-",
        "--header",
        "Authorization: Bearer ada",
        "--header",
        "content-type:text/plain",
    ]);
    let mut check = check.stdin(Stdio::piped()).spawn().unwrap();
    check.stdin.take().unwrap().write_all(b"one tea").unwrap();
    let output = check.wait_with_output().unwrap();
    assert_eq!(output.status.code(), Some(0), "{}", String::from_utf8_lossy(&output.stdout));
    assert_eq!(backend.seen(), 3);
}
