//! The tables in asynchronous programs, and the layers of `tower`, without a socket: the inner service answers when the
//! test says so (`support`). Only the example (`shop`) has one.
//!
//! No test sleeps to put events in order. A request that joined another has said so to the layer's observer; one that waits
//! for a key is counted by the table.

mod answers;
mod asynchronous;
mod coalesce;
#[cfg(feature = "postgres")]
#[path = "../support/example.rs"]
mod example;
#[path = "../idempotency/flaky.rs"]
#[allow(dead_code, reason = "shared")]
mod flaky;
mod grpc;
mod keys;
mod nested;
mod pages;
mod readers;
#[cfg(feature = "postgres")]
mod shop;
mod stops;
mod support;
#[cfg(feature = "telemetry")]
mod telemetry;
mod unknown;
mod visitors;
mod window;
