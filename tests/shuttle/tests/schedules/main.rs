//! Model checking of the in-memory table, and of a store's queue. Each model is a small program that runs under thousands
//! of schedules, with a possible context switch at every lock and atomic access.
//!
//! `tests/README.md` explains how to run the models and replay a failure.

mod batches;
mod bounds;
mod cache;
mod close;
mod deadlock;
mod failure;
mod forget;
mod harness;
mod hits;
mod notify;
mod offer;
mod random;
mod settle;
mod shard;
mod wakeups;
mod window;
mod work;

// The models are built without the stores, so this file is compiled on its own, with the parts of
// `platform` that it uses.
#[path = "../../../../src/store/pool/waiter.rs"]
mod waiter;

#[path = "../../../../src/platform"]
#[allow(dead_code, unused_imports, unused_macros, reason = "the pool uses a part of these files")]
mod platform {
    pub mod clock;
    pub mod sync;
}
