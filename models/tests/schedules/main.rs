//! The table under a model checker: small programs, run under many thousand schedules each, with
//! every lock and every atomic access a place where another thread may go first.
//!
//! `docs/testing.md` says how to run them, and how to replay a failure. The head of each file says what happens there at the same time.

mod bounds;
mod cache;
mod calls;
mod close;
mod deadlock;
mod failure;
mod forget;
mod harness;
mod offer;
mod settle;
mod shard;
mod walk;
mod window;
mod work;
