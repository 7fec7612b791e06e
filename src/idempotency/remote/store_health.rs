//! Tracks whether the store is available, and logs each change. The log is needed because
//! heartbeats, purges and withdrawals of claims run in the background, where no caller could
//! receive an error.

use std::sync::atomic::Ordering;
use std::time::Duration;

use crate::error::{Error, ErrorKind};
use crate::platform::clock;
use crate::platform::sync::AtomicU64;

/// Minimum time between warnings that all connections are in use.
const BUSY_WARNING_INTERVAL: Duration = Duration::from_secs(60);

#[derive(Default)]
pub(crate) struct StoreHealth {
    /// When the current series of failures began, or 0 if the last call succeeded.
    failing_since: AtomicU64,
    next_busy_warning: AtomicU64,
}

impl StoreHealth {
    /// Records the result of a store call. The caller must not hold a lock, because this method
    /// calls the logger, which is user code.
    pub fn record<T>(&self, result: &Result<T, Error>) {
        match result {
            Ok(_) => {
                if self.failing_since.load(Ordering::Relaxed) != 0
                    && self.failing_since.swap(0, Ordering::Relaxed) != 0
                {
                    log::warn!(target: "onceflight", "the store is available again");
                }
            }
            // The store responds in these cases, so queued callers must not fail without a call.
            Err(error) if error.is_contended() || error.is_table_locked() => {}
            // The store responds to the calls that have the connections.
            Err(error) if error.is_unsent() => {
                let due = self.next_busy_warning.load(Ordering::Relaxed);
                let next = clock::from_now(BUSY_WARNING_INTERVAL);
                if clock::passed(due) && self.next_busy_warning.swap(next, Ordering::Relaxed) == due
                {
                    log::warn!(target: "onceflight", "calls to the store are failing: {error}");
                }
            }
            Err(error) if error.kind() == ErrorKind::Store => {
                let since = clock::now();
                let first = self.failing_since.compare_exchange(
                    0,
                    since,
                    Ordering::Relaxed,
                    Ordering::Relaxed,
                );
                if first.is_ok() {
                    log::warn!(target: "onceflight", "the store failed or is not responding, so leases and responses may not be saved: {error}");
                }
            }
            Err(_) => {}
        }
    }

    /// Returns whether all calls have failed for at least `time`.
    pub fn is_unavailable_for(&self, time: Duration) -> bool {
        let since = self.failing_since.load(Ordering::Relaxed);
        since != 0 && clock::passed(since.saturating_add(clock::span(time)))
    }
}
