//! Tests the `tower` layers and the tables' async API. The test controls when the inner service
//! responds (`support`). Only `axum_example` and `shutdown` use sockets.
//!
//! No test sleeps to order events. The layer's observer reports a request that has joined another,
//! and the table counts the requests that wait for a key.

mod asynchronous;
#[cfg(feature = "postgres")]
mod axum_example;
mod coalesce;
#[path = "../idempotency/flaky.rs"]
#[allow(dead_code, reason = "shared")]
mod flaky;
mod grpc;
mod hangs;
mod hung_keys;
mod keys;
mod logs;
mod memory;
mod nested_router;
mod order;
mod pages;
mod readers;
mod settlements;
mod shutdown;
mod support;
#[cfg(feature = "telemetry")]
mod telemetry;
mod unknown_outcome;
mod visitors;
mod window;
