//! Checkpoints have numbers, for stores at the end of a network: one that was held up on its way, and was sent again meanwhile,
//! mustn't take the place of a later one.

use std::sync::atomic::Ordering;

use crate::platform::sync::AtomicU64;

/// Grows with each call in this process, which is where a lead's calls come from. At most 2^31 - 1.
pub(super) fn next_checkpoint() -> i32 {
    static LAST: AtomicU64 = AtomicU64::new(0);
    i32::try_from(LAST.fetch_add(1, Ordering::SeqCst) + 1).unwrap_or(i32::MAX)
}
