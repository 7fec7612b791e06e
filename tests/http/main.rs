//! Tests the blocking HTTP API, and runs the conformance suite over real sockets.
//!
//! The suite in `conformance/` is written in Python, and is independent of the server's language.
//! It starts the server under test by a command (`conformance/targets.py`), sends requests with
//! curl or `http.client`, and acts as the origin that counts executions. Here the server is
//! `target.rs`, which wraps `onceflight::http::Idempotency` in hyper.
//!
//! | test or module | covers |
//! |-|-|
//! | `<store>` | the whole suite over that store, with `http.client` |
//! | `by_curl` | the whole suite with curl, over SQLite |
//! | `layer` | the whole suite with the handler behind the `tower` layer |
//! | `checkpoints` | checkpoints that are rejected |
//! | `handlers` | the handler's view of its request |
//! | `transactions`, `postgres` | a handler's rows and its request's record in one transaction |
//! | `unique` | a UUID that several callers send |
//! | `credentials` | the stored mark of a request without a principal |
//! | `operators` | finding and evicting a request's record |
//! | `unknown_outcomes` | how long a key is blocked, and the note that no request waits for |
//! | `crash_notes` | the notes that describe a request after a crash |
//! | `payments` | the payments example, including crashes |
//!
//! `tests/mutations/http.sh` checks that the suite detects mutations of `src/http`.
//! `scripts/servers.sh run` provides the addresses of the stores.

#![cfg(unix)]

mod checkpoints;
#[cfg(feature = "sqlite")]
mod crash_notes;
mod credentials;
#[path = "../idempotency/flaky.rs"]
#[allow(dead_code, reason = "these tests need only some of the faults")]
mod flaky;
mod handlers;
mod legacy;
#[cfg(feature = "sqlite")]
mod operators;
#[cfg(feature = "sqlite")]
mod payments;
#[cfg(feature = "postgres")]
mod postgres;
mod support;
#[cfg(feature = "sqlite")]
mod transactions;
mod unique;
mod unknown_outcomes;

#[cfg(any(feature = "postgres", feature = "mysql", feature = "redis", feature = "memcached"))]
use std::env;
use std::process::Command;

/// Runs the suite with these flags. Its output is shown if the test fails.
fn conforms(flags: &[&str]) {
    conforms_with(flags, "core", &mut Command::new("python3"));
}

fn conforms_with(flags: &[&str], target: &str, command: &mut Command) {
    let output = command
        .arg(concat!(env!("CARGO_MANIFEST_DIR"), "/tests/http/conformance"))
        .args(flags)
        .args(["--target", target])
        .arg("--")
        .arg(test_support::example!("http_target"))
        .output()
        .expect("Python");
    print!("{}", String::from_utf8_lossy(&output.stdout));
    eprint!("{}", String::from_utf8_lossy(&output.stderr));
    assert!(output.status.success(), "{}", output.status);
}

/// Runs the suite over a server from `scripts/servers.sh`.
#[cfg(any(feature = "postgres", feature = "mysql", feature = "redis", feature = "memcached"))]
fn conforms_over(variable: &str) {
    let store = env::var(variable)
        .unwrap_or_else(|_| panic!("no {variable}: run this under `scripts/servers.sh run`"));
    conforms(&["--store", &test_support::servers::accepting_volatile(&store)]);
}

#[test]
fn memory() {
    conforms(&["--store", "memory:"]);
}

/// Runs the suite against the `tower` layer instead of `handle`.
#[test]
#[cfg(feature = "tower")]
fn layer() {
    let mut command = Command::new("python3");
    // The target's handler returns only buffered responses. `tests/layers` covers streams and
    // trailers.
    conforms_with(&["--store", "memory:"], "layer", command.env("ONCEFLIGHT_TARGET_LAYER", "1"));
}

#[test]
#[cfg(feature = "sqlite")]
fn sqlite() {
    conforms(&["--store", "sqlite:"]);
}

#[test]
#[cfg(feature = "sqlite")]
fn by_curl() {
    conforms(&["--store", "sqlite:", "--client", "curl"]);
}

#[test]
#[cfg(feature = "postgres")]
fn postgres() {
    conforms_over("ONCEFLIGHT_TEST_POSTGRES");
}

#[test]
#[cfg(feature = "mysql")]
fn mysql() {
    conforms_over("ONCEFLIGHT_TEST_MYSQL");
}

#[test]
#[cfg(feature = "redis")]
fn redis() {
    conforms_over("ONCEFLIGHT_TEST_REDIS");
}

#[test]
#[cfg(feature = "redis")]
fn redis_cluster() {
    conforms_over("ONCEFLIGHT_TEST_REDIS_CLUSTER");
}

#[test]
#[cfg(feature = "memcached")]
fn memcached() {
    conforms_over("ONCEFLIGHT_TEST_MEMCACHED");
}
