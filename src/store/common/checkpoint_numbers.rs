//! Sequence numbers for checkpoints in network stores. They ensure that a delayed request cannot
//! overwrite a later checkpoint.

use std::sync::atomic::Ordering;

use crate::platform::sync::AtomicU64;

/// Returns a number that increases with each call, up to `i32::MAX`. A per-process counter suffices
/// because all calls for a lead come from one process.
pub(in crate::store) fn next_checkpoint() -> i32 {
    static LAST: AtomicU64 = AtomicU64::new(0);
    i32::try_from(LAST.fetch_add(1, Ordering::SeqCst) + 1).unwrap_or(i32::MAX)
}
