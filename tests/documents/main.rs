//! Tests the documented default behaviour from a user's point of view. Each module covers one use
//! of the library, with a test for each of its rules.

#[path = "../proxy/harness.rs"]
#[allow(dead_code, reason = "shared with the tests of the proxy")]
mod harness;
#[path = "../examples/maelstrom/process.rs"]
#[allow(dead_code, reason = "shared with the tests of the nodes")]
mod process;
#[path = "../proxy/server.rs"]
#[allow(dead_code, reason = "shared with the tests of the proxy")]
mod server;

mod client_sessions;
mod deduplicating_proxy;
mod http_client_deduplication;
mod idempotency_keys;
