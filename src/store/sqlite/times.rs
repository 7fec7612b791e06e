//! The two clocks of a file, read once for each statement.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use crate::platform::clock;

/// Longer spans count as endless: 285,000 years in milliseconds. Sums of them don't overflow.
pub(super) const LONGEST: i64 = 1 << 53;

/// What time it is.
pub(super) struct Times {
    /// Which boot `uptime` counts in.
    pub(super) boot: [u8; 16],
    /// For leases: nanoseconds since the boot, on a clock that nobody sets.
    pub(super) uptime: i64,
    /// For retention, which outlives a boot: milliseconds since 1970.
    pub(super) wall: i64,
    /// For so long another writer had the file before: nanoseconds.
    pub(super) waited: i64,
}

impl Times {
    pub(super) fn now(boot: [u8; 16]) -> Self {
        let since_1970 = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
        Self {
            boot,
            uptime: i64::try_from(clock::uptime()).unwrap_or(i64::MAX),
            wall: millis(since_1970).unwrap_or(LONGEST),
            waited: 0,
        }
    }

    /// The same time, after a wait for the write lock that began then.
    pub(super) fn after_wait(self, since: u64) -> Self {
        let since = i64::try_from(since).unwrap_or(i64::MAX);
        Self { waited: self.uptime.saturating_sub(since), ..self }
    }

    /// How late they may be, in nanoseconds: whoever had to wait for the file may not have been the only one. With these leases.
    pub(super) fn delay_of_heartbeats(&self, lease: Option<Duration>) -> i64 {
        const MOMENT: i64 = 100_000_000;
        let lease = lease.and_then(|lease| i64::try_from(lease.as_nanos()).ok()).unwrap_or(0);
        if self.waited > MOMENT { self.waited.saturating_add(lease) } else { 0 }
    }

    /// When a lease that begins now ends, or another span, on the clock of the boot.
    pub(super) fn lease_until(&self, lease: Option<Duration>) -> Option<i64> {
        let nanos = i64::try_from(lease?.as_nanos()).ok()?;
        self.uptime.checked_add(nanos)
    }

    /// When the machine was booted, by the wall clock as it is set now. `None`: boots aren't told apart.
    pub(super) fn booted(&self) -> Option<i64> {
        (self.boot != [0; 16]).then_some(self.wall - self.uptime / 1_000_000)
    }

    /// `span` from now on the wall clock. Fractions are cut off: nothing is kept for longer than it may.
    pub(super) fn wall_after(&self, span: Option<Duration>) -> Option<i64> {
        Some(self.wall + millis(span?)?)
    }
}

/// `None`: endless.
pub(super) fn millis(span: Duration) -> Option<i64> {
    i64::try_from(span.as_millis()).ok().filter(|millis| *millis < LONGEST)
}
