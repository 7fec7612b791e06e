//! The worker threads and timers of a table, and the wake-ups of its blocking callers.

pub(super) mod notify;
pub(super) mod pool;
