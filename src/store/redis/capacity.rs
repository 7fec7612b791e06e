//! Decides whether a server that has closed a connection during the TLS handshake is full.
//!
//! A full Redis cannot send its error before the handshake, so it just closes the connection. A
//! proxy whose server is down does the same. Calls should wait in the first case and fail at once
//! in the second, and only the store's other connections can tell the two apart.

use std::sync::atomic::{AtomicBool, Ordering::Relaxed};

/// A server with room for this many more connections is not expected to fill up. Sixteen processes
/// with the default pool size would open as many.
const AMPLE_CAPACITY: i64 = 256;

/// What the latest login and the latest call have shown of a server.
#[derive(Debug, Default)]
pub(super) struct CapacityEstimate {
    has_little_room: AtomicBool,
    is_responding: AtomicBool,
}

impl CapacityEstimate {
    pub(super) fn record_login(&self, spare_capacity: Option<i64>) {
        let has_little_room = spare_capacity.is_some_and(|spare| spare < AMPLE_CAPACITY);
        self.has_little_room.store(has_little_room, Relaxed);
        self.record_call(true);
    }

    /// Records whether an open connection got a reply. A server that is merely full still replies.
    pub(super) fn record_call(&self, has_reply: bool) {
        // Every call gets here, so threads would contend for an unconditional write.
        if self.is_responding.load(Relaxed) != has_reply {
            self.is_responding.store(has_reply, Relaxed);
        }
    }

    pub(super) fn may_be_full(&self) -> bool {
        self.has_little_room.load(Relaxed) && self.is_responding.load(Relaxed)
    }
}
