//! Tests the proxy and the operator commands as separate processes, with real sockets on both
//! sides.
//!
//! The tests wait for events instead of sleeping. The backend records each request, and does not
//! respond while it is *held*. The proxy logs each request's steps, and logs a wait only after the
//! request has joined. A test therefore knows that all requests are in place before it releases the
//! backend.

mod addresses;
mod admin;
mod advice;
mod backend;
mod backend_connections;
mod backend_kinds;
mod chain;
mod check;
mod coalescing;
mod conformance;
mod connections;
mod cookies;
mod cors;
mod credentials;
mod default_store;
mod deployment;
mod evict_all;
mod forwarding;
mod fragments;
mod frames;
mod hangs;
mod harness;
mod http;
mod idempotency;
mod interim;
#[cfg(all(target_os = "linux", target_env = "gnu"))]
mod lookup_limit;
mod malformed;
mod memory;
#[cfg(all(target_os = "linux", target_env = "gnu"))]
mod name_servers;
mod operate;
mod outcomes;
mod process;
mod raw;
mod reload;
mod server;
mod settings;
mod tls;
mod truncation;
mod unread;
mod visitors;
