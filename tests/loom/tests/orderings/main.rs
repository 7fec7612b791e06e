//! Models of the in-memory table under the C11 memory model, in which a load may return an old
//! value.
//!
//! Loom tries each order of a model's atomic accesses, so a model has two or three threads and a
//! few calls. Larger models belong in `tests/shuttle`. Loom skips the orders that it considers
//! equivalent, and it does not see the clock or the atomics of `std`. It can therefore miss a fault
//! that a model was written for, so each model has a mutation in `tests/mutations/loom.sh`.
//!
//! A failing model usually aborts the program, because destructors use loom's locks after loom has
//! stopped. The first panic in the output is the cause.

mod async_followers;
mod blocking_followers;
mod executor;
mod harness;
mod searches;
mod shared_work;
