//! Reports equal writes that overlap and are both sent, because they may be a double click that
//! the program expects to be merged.

use std::collections::HashSet;
use std::sync::atomic::{AtomicBool, Ordering};

use crate::platform::sync::Mutex;

const WARNING: &str = "two equal writes overlapped and both were sent, because they may belong to \
    different people; to send only one, set Wish::caller, or merge_writes if all writes are for one \
    person; for a prompt or a search, set Wish::reads";

/// The writes in flight that have neither a key nor a caller.
#[derive(Default)]
pub(super) struct UnmergedWrites {
    hashes: Mutex<HashSet<u64>>,
    has_warned: AtomicBool,
}

/// Tracks a write until it is dropped.
pub(super) struct UnmergedWrite<'w> {
    writes: &'w UnmergedWrites,
    hash: u64,
}

impl UnmergedWrites {
    /// Tracks a write, and logs the first overlap.
    pub fn start(&self, hash: u64) -> UnmergedWrite<'_> {
        let overlaps = !self.hashes.lock().insert(hash);
        if overlaps && !self.has_warned.swap(true, Ordering::Relaxed) {
            log::warn!(target: "onceflight", "{WARNING}");
        }
        UnmergedWrite { writes: self, hash }
    }
}

impl Drop for UnmergedWrite<'_> {
    fn drop(&mut self) {
        self.writes.hashes.lock().remove(&self.hash);
    }
}
