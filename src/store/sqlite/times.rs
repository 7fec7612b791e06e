//! Readings of the boot clock and the wall clock.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use crate::platform::clock;

/// Durations of at least this many milliseconds (285,000 years) count as infinite. Sums of shorter
/// durations cannot overflow.
pub(super) const MAX_MILLIS: i64 = 1 << 53;

const NANOS_PER_MILLI: i64 = 1_000_000;

/// One reading of both clocks.
pub(super) struct Times {
    /// The boot that `uptime` counts from.
    pub(super) boot: [u8; 16],
    /// Nanoseconds since boot, for leases. Except on Windows, this clock cannot be adjusted.
    pub(super) uptime: i64,
    /// Milliseconds since the Unix epoch, for retention across reboots.
    pub(super) wall: i64,
    /// Nanoseconds spent waiting for the write lock.
    pub(super) waited: i64,
}

impl Times {
    pub(super) fn now(boot: [u8; 16]) -> Self {
        let since_1970 = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
        Self {
            boot,
            uptime: i64::try_from(clock::uptime()).unwrap_or(i64::MAX),
            wall: millis(since_1970).unwrap_or(MAX_MILLIS),
            waited: 0,
        }
    }

    /// Returns how many milliseconds have passed on the boot clock since this reading. Both times
    /// are truncated to milliseconds first, like an expiry on that clock. For an expiry on the wall
    /// clock, the result can be off by one.
    pub(super) fn elapsed_millis(&self) -> i64 {
        Self::now(self.boot).uptime / NANOS_PER_MILLI - self.uptime / NANOS_PER_MILLI
    }

    /// Records a wait for the write lock that started at the uptime `since`.
    pub(super) fn after_wait(self, since: u64) -> Self {
        let since = i64::try_from(since).unwrap_or(i64::MAX);
        Self { waited: self.uptime.saturating_sub(since), ..self }
    }

    /// Returns how late heartbeats may be, in nanoseconds. If this caller waited long for the write
    /// lock, the leader's heartbeat may have been blocked too.
    pub(super) fn heartbeat_delay(&self, lease: Option<Duration>) -> i64 {
        const LONG_WAIT: i64 = 100_000_000;
        let lease = lease.and_then(|lease| i64::try_from(lease.as_nanos()).ok()).unwrap_or(0);
        if self.waited > LONG_WAIT { self.waited.saturating_add(lease) } else { 0 }
    }

    /// Returns the end of a lease or TTL that starts now, as a time on the boot clock.
    pub(super) fn lease_until(&self, lease: Option<Duration>) -> Option<i64> {
        let nanos = i64::try_from(lease?.as_nanos()).ok()?;
        self.uptime.checked_add(nanos)
    }

    /// Returns when the system booted, according to the wall clock as it is currently set. Returns
    /// `None` if boots cannot be distinguished.
    pub(super) fn boot_time(&self) -> Option<i64> {
        (self.boot != [0; 16]).then_some(self.wall - self.uptime / NANOS_PER_MILLI)
    }

    /// Adds `span` to the current wall-clock time. The result is rounded down so that no TTL is
    /// exceeded.
    pub(super) fn wall_after(&self, span: Option<Duration>) -> Option<i64> {
        Some(self.wall + millis(span?)?)
    }
}

/// Converts to milliseconds, or `None` if the duration counts as infinite.
pub(super) fn millis(span: Duration) -> Option<i64> {
    i64::try_from(span.as_millis()).ok().filter(|millis| *millis < MAX_MILLIS)
}
