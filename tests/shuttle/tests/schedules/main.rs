//! Model checking of the in-memory table. Each model is a small program that runs under thousands
//! of schedules, with a possible context switch at every lock and atomic access.
//!
//! `docs/testing.md` explains how to run the models and replay a failure.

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
