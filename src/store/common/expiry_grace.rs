//! The grace period: how long an expired record remains readable for its followers.
//!
//! A lead that was forgotten completes with a response that only its followers may read. In the SQL
//! stores, that response expires one second *before* its completion. A statement reads the clock
//! before it reads the record, so it could otherwise find the response unexpired.

use std::time::Duration;

/// Returns the shorter grace period for SQLite records that no other process waited for. A shorter
/// period is enough for these records, because followers in the leader's own process read the
/// result immediately.
pub(in crate::store) fn short_grace() -> Duration {
    grace() / 5
}

const DEFAULT_GRACE: Duration = Duration::from_secs(10);

/// Returns how long an expired record remains readable for its followers before it is deleted.
#[cfg(not(debug_assertions))]
pub(in crate::store) fn grace() -> Duration {
    DEFAULT_GRACE
}

/// Returns the grace period, which tests can shorten by setting `ONCEFLIGHT_TEST_GRACE` in seconds.
/// Release builds ignore the variable, because all processes that share a store must use the same
/// grace period.
#[cfg(debug_assertions)]
pub(in crate::store) fn grace() -> Duration {
    // `ThreadSanitizer` cannot see the synchronization inside std's `LazyLock`.
    static GRACE: once_cell::sync::Lazy<Duration> = once_cell::sync::Lazy::new(|| {
        let set = std::env::var("ONCEFLIGHT_TEST_GRACE").ok();
        set.and_then(|seconds| seconds.parse().ok()).map_or(DEFAULT_GRACE, Duration::from_secs)
    });
    *GRACE
}
