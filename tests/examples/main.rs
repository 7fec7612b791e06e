//! Tests of the Rust examples that other test suites do not cover.
//!
//! `cluster` simulates the replicas of `replicated_kv`, and `nodes` runs them as processes. This
//! file runs the examples that check their own results.

mod cluster;
mod maelstrom;
mod nodes;

use std::process::Command;

/// Runs an example to completion and returns its stdout.
fn output_of(name: &str) -> String {
    let output = Command::new(test_support::example!(name)).output().expect("the example runs");
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    String::from_utf8(output.stdout).expect("text")
}

#[test]
fn tokio_service_queries_database_once() {
    assert_eq!(output_of("tokio_service"), "8 clients, 1 query\n");
}

#[cfg(feature = "ureq")]
#[test]
fn shared_requests_reach_the_api_once() {
    assert_eq!(output_of("shared_requests"), "8 callers, 1 request\n");
}

#[cfg(feature = "rayon")]
#[test]
fn renderer_generates_each_texture_once() {
    assert!(output_of("renderer").ends_with(" textures\n"));
}
