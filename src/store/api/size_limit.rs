//! The size limit that a table gives its store. Only SQLite supports one (`sqlite/limit.rs`).

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

/// The state that a table shares with its limited store.
#[cfg_attr(not(feature = "sqlite"), allow(dead_code, reason = "only SQLite reads the limit"))]
pub(crate) struct SizeLimit {
    pub(in crate::store) max_bytes: u64,
    /// Whether the responses that the table stores from now on may be evicted. Those of requests
    /// with `at_most_once` never may.
    pub(in crate::store) is_cache: AtomicBool,
    pub(in crate::store) evictions: AtomicU64,
    pub(in crate::store) has_warned: AtomicBool,
}

impl SizeLimit {
    pub fn new(max_bytes: usize, is_cache: bool) -> Arc<Self> {
        Arc::new(Self {
            max_bytes: max_bytes as u64,
            is_cache: AtomicBool::new(is_cache),
            evictions: AtomicU64::new(0),
            has_warned: AtomicBool::new(false),
        })
    }

    /// Protects all responses that the table stores from now on.
    pub fn protect_responses(&self) {
        self.is_cache.store(false, Ordering::Relaxed);
    }

    /// Returns the number of unexpired responses that the table's writes have evicted.
    pub fn evictions(&self) -> u64 {
        self.evictions.load(Ordering::Relaxed)
    }
}
