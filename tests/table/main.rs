//! What the in-process table guarantees, a module a topic.
//!
//! No test sleeps to put events in order: a follower is in line when `stats().waiting` says so.
//! Sleeps stand only where time itself is the subject, and then nothing is asserted that a loaded
//! machine could make false.
//!
//! Each pair of key and value types compiles the whole table again. So tests share the types of `support.rs` where they can.
//! `alloc.rs`, `request_keys.rs` and `stress.rs` use no other module, since `tests/instrumented` also builds each alone.

mod alloc;
mod cache;
mod close;
mod deadlock;
mod fast;
mod fingerprints;
mod followers;
mod forget;
mod hold;
#[cfg(feature = "rayon")]
mod isolate;
mod leases;
mod limits;
mod line;
mod long_waits;
mod lost;
mod many;
#[path = "../support/polled.rs"]
#[allow(dead_code, reason = "shared")]
mod polled;
mod regressions;
mod request_keys;
mod run;
mod run_async;
mod stale;
mod states;
mod stats;
mod stress;
mod support;
mod traits;
mod try_run;
mod user_code;
mod window;
