//! Tests of the session table: its results, its limits, its persistence, and that all replicas
//! agree.
//!
//! `random` compares the table with the reference implementation in `model`, using the calls in
//! `calls`. `peers` covers the scenarios that Dragonboat, `LogCabin` and Ratis test.

mod begin;
mod calls;
mod delayed_entries;
mod expiry;
mod forged;
mod implicit;
mod limits;
mod model;
mod node;
#[cfg(feature = "tokio")]
mod node_on_tokio;
mod open_request;
mod peers;
#[cfg(feature = "postgres")]
mod postgres;
mod random;
mod registration;
mod rows;
mod sequential;
mod snapshot;
#[cfg(feature = "sqlite")]
mod sqlite;
#[cfg(feature = "sqlite")]
mod sqlite_file;
mod stress;
mod support;
mod window;
