//! Tracks whether the store is available, and logs each change. The log is needed because
//! heartbeats, purges and withdrawals of claims run in the background, where no caller could
//! receive an error.

use std::sync::atomic::Ordering;
use std::time::Duration;

use crate::error::{Error, ErrorKind};
use crate::platform::clock;
use crate::platform::sync::{AtomicBool, AtomicU64};

/// Minimum time between two warnings about an overload.
const OVERLOAD_WARNING_INTERVAL: Duration = Duration::from_secs(60);

/// Calls also queue while maintenance locks the store's table. For this long afterwards, a queue is
/// therefore no sign of an overload.
const TABLE_LOCK_MEMORY: Duration = Duration::from_secs(10);

#[derive(Default)]
pub(super) struct StoreHealth {
    /// When the current series of failures began, or 0 if the last call succeeded.
    failing_since: AtomicU64,
    /// The earliest time of the next warning about an overload.
    next_overload_warning: AtomicU64,
    has_warned_of_rejection: AtomicBool,
    has_purge_failed: AtomicBool,
}

impl StoreHealth {
    /// Logs the first failed check of the store's durability, because an HTTP server tells its
    /// clients only that it is unavailable. The caller must not hold a lock.
    pub fn record_rejection(&self, error: &Error) {
        if !self.has_warned_of_rejection.swap(true, Ordering::Relaxed) {
            log::warn!(target: "onceflight", "new keys are rejected: {error}");
        }
    }

    /// Records the result of a purge. A store that expires records by itself returns 0 without
    /// contacting the server, so that result proves nothing unless the previous purge failed.
    pub fn record_purge(&self, result: &Result<usize, Error>) {
        let has_failed_before = self.has_purge_failed.swap(result.is_err(), Ordering::Relaxed);
        if has_failed_before || !matches!(result, Ok(0)) {
            self.record(result);
        }
    }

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
            Err(error) if error.is_contended() => {}
            Err(error) if error.is_table_locked() => {
                let until = clock::from_now(TABLE_LOCK_MEMORY);
                self.next_overload_warning.fetch_max(until, Ordering::Relaxed);
            }
            // An overload is no outage, because the store responds to the calls that reach it.
            Err(error) if error.is_busy() => {
                if self.take_overload_warning() {
                    log::warn!(target: "onceflight", "this process makes more calls than its store can serve, so some fail: {error}");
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

    /// Returns `true` at most once per [`OVERLOAD_WARNING_INTERVAL`].
    fn take_overload_warning(&self) -> bool {
        let due = self.next_overload_warning.load(Ordering::Relaxed);
        let next = clock::from_now(OVERLOAD_WARNING_INTERVAL);
        clock::passed(due) && self.next_overload_warning.swap(next, Ordering::Relaxed) == due
    }

    /// Returns whether all calls have failed for at least `time`.
    pub fn is_unavailable_for(&self, time: Duration) -> bool {
        let since = self.failing_since.load(Ordering::Relaxed);
        since != 0 && clock::passed(since.saturating_add(clock::span(time)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn busy_store_is_available_and_logged_once() {
        assert!(StoreHealth::default().take_overload_warning());
        let health = StoreHealth::default();
        health.record::<()>(&Err(Error::busy("all connections were in use")));
        assert!(!health.is_unavailable_for(Duration::ZERO));
        assert!(!health.take_overload_warning());
    }

    #[cfg(feature = "postgres")]
    #[test]
    fn queue_behind_a_locked_table_is_no_overload() {
        let health = StoreHealth::default();
        health.record::<()>(&Err(Error::store("the table is locked").with_table_locked()));
        assert!(!health.take_overload_warning());
    }

    /// Otherwise the log would report a stopped Redis server as available again.
    #[test]
    fn purge_without_a_server_call_leaves_health_unchanged() {
        let health = StoreHealth::default();
        let is_unavailable_after = |purged| {
            health.record(&Err::<(), _>(Error::store("it is stopped")));
            health.record_purge(&purged);
            health.is_unavailable_for(Duration::ZERO)
        };
        assert!(is_unavailable_after(Ok(0)));
        assert!(!is_unavailable_after(Ok(1)));
        assert!(is_unavailable_after(Err(Error::store("it is stopped"))));
        assert!(!is_unavailable_after(Ok(0)), "this store asks its server");
    }
}
