//! `onceflight check` against the proxy, and against servers that ignore keys.

use std::io::Write;
use std::process::Stdio;

use hyper::StatusCode;

use crate::harness::{Backend, Dead, Proxy, command, run};
use crate::server::text;

/// A backend that creates something with each request.
fn creating() -> Backend {
    Backend::start(|nth, _| text(StatusCode::CREATED, format!("order {nth}")))
}

/// Runs `check`, and returns its exit code and output.
fn check(url: &str, flags: &[&str]) -> (Option<i32>, String) {
    let output = run(&[&["check", url, "--body", r#"{"cents":100}"#][..], flags].concat());
    (output.status.code(), String::from_utf8([output.stdout, output.stderr].concat()).unwrap())
}

fn says(said: &str, lines: &[&str]) {
    for line in lines {
        assert!(said.lines().any(|it| it == *line), "no {line:?} in\n{said}");
    }
}

#[test]
fn a_server_that_creates_and_then_says_ok_follows_the_rules() {
    let backend = creating();
    let proxy = Proxy::before(&backend, &["--created-then-ok"]);
    let (code, said) = check(&proxy.url("/orders"), &["--parallel", "20"]);
    assert_eq!(code, Some(0), "{said}");
    assert!(
        said.starts_with("This sends up to ")
            && said.contains(" REAL requests to http://127.0.0.1:"),
        "{said}"
    );
    says(
        &said,
        &[
            "first request               201 Created: order 1",
            "repeated request            200 OK: order 1 (different status, same body)",
            "If the server executes each operation once, it has now executed 3.",
            "created-then-ok: followed",
            "draft standard: not followed",
        ],
    );
    assert!(said.contains("same key, different body    422 "), "{said}");
    assert!(said.contains("without a key               400 "), "{said}");
    assert_eq!(backend.seen(), 3);
}

#[test]
fn a_server_that_replays_follows_the_draft_standard() {
    let backend = creating();
    let proxy = Proxy::before(&backend, &["--require-key"]);
    for method in ["POST", "PATCH", "PUT", "DELETE"] {
        let (code, said) = check(&proxy.url("/orders"), &["--method", method]);
        assert_eq!(code, Some(0), "{said}");
        says(&said, &["draft standard: followed"]);
    }
    assert_eq!(backend.seen(), 4 * 3);
}

#[test]
fn server_that_ignores_keys_fails() {
    let backend = creating();
    let (code, said) = check(&backend.url, &["--parallel", "2"]);
    assert_eq!(code, Some(1), "{said}");
    says(
        &said,
        &[
            "created-then-ok: not followed",
            "draft standard: not followed",
            "  a repeated request returned a different body, so it was executed again",
            "  concurrent requests returned different bodies, so more than one was executed",
            "  a request without a key returned 201, not 400",
        ],
    );
    // It may answer always the same: then another body under the same key shows it.
    let backend = Backend::start(|_, _| text(StatusCode::OK, "done"));
    let (code, said) = check(&backend.url, &["--parallel", "2"]);
    assert_eq!(code, Some(1), "{said}");
    says(&said, &["  a different body with the same key returned 200, not 422"]);
}

#[test]
fn a_request_that_fails_by_itself_is_sent_once() {
    let backend = Backend::start(|_, _| text(StatusCode::NOT_FOUND, ""));
    let (code, said) = check(&backend.url, &[]);
    assert_eq!(code, Some(1));
    assert!(said.contains("the first request must succeed"), "{said}");
    assert_eq!(backend.seen(), 1);
    let dead = Dead::new();
    let (code, said) = check(&dead.url, &[]);
    assert_eq!(code, Some(1));
    assert!(said.contains(&format!("{} did not respond: ", dead.url)), "{said}");
}

#[test]
fn a_body_comes_from_standard_input_and_headers_are_sent() {
    let backend = Backend::start(|_, request| {
        let authorized = request.headers()["authorization"] == "Bearer ada";
        let right = authorized && request.headers()["content-type"] == "text/plain";
        text(if right { StatusCode::CREATED } else { StatusCode::FORBIDDEN }, "")
    });
    let proxy = Proxy::before(&backend, &["--created-then-ok"]);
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
