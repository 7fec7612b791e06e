//! Distinguishes a file with many writers from a file whose writer is stuck.
//!
//! SQLite's write lock has no queue, and its holder keeps it while the disk syncs. With enough
//! processes, a write can therefore miss the lock until its deadline although every transaction is
//! short. A waiting writer reads the file's data version, which changes whenever another connection
//! commits. If the version has changed recently, the timeout is reported as
//! [contention](Error::is_contended), and the caller may repeat the write.

use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use rusqlite::Connection;

use crate::error::Error;
use crate::platform::clock::{self, Timestamp};
use crate::platform::sync::AtomicU64;

/// The interval at which a waiting writer reads the data version.
pub(super) const SAMPLE_INTERVAL: Duration = Duration::from_millis(200);

/// The holder of the write lock counts as stuck if nobody has committed for this long.
const MAX_COMMIT_GAP: Duration = Duration::from_secs(2);

/// How long a file counts as recently contended. A follower can wait this long without a write.
const RECENT: Duration = Duration::from_secs(60);

/// A write that begins this soon after a contended timeout continues the wait that timed out.
const MAX_RETRY_GAP: Duration = Duration::from_secs(2);

/// The limit on the time that a write inherits from earlier waits. It allows the takeover of a dead
/// leader even if the timeouts never stop.
const MAX_INHERITED_WAIT: Duration = Duration::from_secs(60);

const MIN_POLL_INTERVAL: Duration = Duration::from_millis(8);
const MAX_POLL_INTERVAL: Duration = Duration::from_millis(400);

/// How many times longer a polling thread sleeps than it runs or waits for a CPU.
const SLEEP_RATIO: u32 = 16;

/// What this process has seen of other connections' commits to one file.
#[derive(Default)]
pub(super) struct Contention {
    /// The time until which a timeout counts as contention, or 0 if none ever has.
    until: AtomicU64,
    /// Whether the latest renewal or completion has failed.
    is_leader_overdue: AtomicBool,
    /// The uptime at which the first write of the latest series of contended timeouts was queued.
    series_start: AtomicU64,
    /// The uptime until which a new write continues that series.
    series_end: AtomicU64,
}

/// One reading of the data version. Only the readings of one connection can be compared.
#[derive(Clone, Copy)]
pub(super) struct VersionSample {
    version: i64,
    read_at: Timestamp,
}

impl Contention {
    /// Reads the data version, and records whether it has changed since the `previous` reading.
    pub fn sample(
        &self,
        connection: &Connection,
        previous: Option<VersionSample>,
    ) -> Option<VersionSample> {
        let read_at = clock::now();
        let Ok(version) = connection.query_row("PRAGMA data_version", [], |row| row.get(0)) else {
            return previous;
        };
        if let Some(previous) = previous.filter(|previous| previous.version != version) {
            // The commit may be as old as the previous reading.
            self.until.store(previous.read_at + clock::span(MAX_COMMIT_GAP), Ordering::Relaxed);
        }
        Some(VersionSample { version, read_at })
    }

    /// Records the contended timeout of a write. Both arguments are uptimes.
    pub fn record_timeout(&self, queued_at: u64, now: u64) {
        self.series_start.store(self.waiting_since(queued_at), Ordering::Relaxed);
        self.series_end.store(now + clock::span(MAX_RETRY_GAP), Ordering::Release);
    }

    /// Returns the uptime since which a write has waited, including the attempts that it may be
    /// repeating. A leader's heartbeats may have been blocked for all of that time.
    pub fn waiting_since(&self, queued_at: u64) -> u64 {
        if self.is_first_attempt(queued_at) {
            return queued_at;
        }
        let earliest = queued_at.saturating_sub(clock::span(MAX_INHERITED_WAIT));
        self.series_start.load(Ordering::Relaxed).clamp(earliest, queued_at)
    }

    fn is_first_attempt(&self, queued_at: u64) -> bool {
        queued_at >= self.series_end.load(Ordering::Acquire)
    }

    pub fn set_leader_overdue(&self, is_overdue: bool) {
        self.is_leader_overdue.store(is_overdue, Ordering::Relaxed);
    }

    /// Returns the [`poll_interval`] of a write that was queued at the uptime `queued_at`.
    ///
    /// A first attempt does not slow down, because it would miss the short gaps between an
    /// application's long transactions. Neither does a process with an overdue leader, because its
    /// work would be repeated, whereas a claim has not started any.
    pub fn writer_pause(&self, queued_at: u64, previous: Duration, delay: Duration) -> Duration {
        if self.is_first_attempt(queued_at) || self.is_leader_overdue.load(Ordering::Relaxed) {
            MIN_POLL_INTERVAL
        } else {
            poll_interval(previous, delay)
        }
    }

    /// Returns whether a writer of this process has recently waited while others committed.
    pub fn is_recent(&self) -> bool {
        let until = self.until.load(Ordering::Relaxed);
        until != 0 && !clock::passed(until + clock::span(RECENT))
    }

    /// Replaces the error of a write that has timed out, if other connections have kept committing.
    pub fn explain(&self, path: &Path, timeout: Error) -> Error {
        if clock::passed(self.until.load(Ordering::Relaxed)) {
            return timeout;
        }
        let detail = format!(
            "{}: database is locked; other connections kept writing until the deadline; use fewer \
             processes, a faster disk or a database server",
            path.display()
        );
        Error::contended(detail).with_source_of(&timeout)
    }
}

/// Returns the pause before the next poll of a contended file. The last poll followed a pause of
/// `previous`, and ended `delay` after it was due.
///
/// Hundreds of polling processes can leave the lock's holder so little CPU time that it seems to be
/// stuck. Their polls are then late, so the pause grows with that delay. It does not grow with the
/// length of the wait, because the oldest writers would then be the least likely to succeed.
pub(super) fn poll_interval(previous: Duration, delay: Duration) -> Duration {
    // The pause shrinks gradually, because even an overloaded machine runs some polls on time.
    let decayed = previous * 3 / 4;
    delay.saturating_mul(SLEEP_RATIO).max(decayed).clamp(MIN_POLL_INTERVAL, MAX_POLL_INTERVAL)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_late_polls_are_slowed_down() {
        let on_time = Duration::from_micros(200);
        let slowed = poll_interval(MIN_POLL_INTERVAL, MIN_POLL_INTERVAL);
        assert!(slowed > MIN_POLL_INTERVAL * 10);
        let recovered = (0..20).fold(slowed, |pause, _| poll_interval(pause, on_time));
        assert_eq!(recovered, MIN_POLL_INTERVAL);
    }

    #[test]
    fn first_attempt_and_overdue_leader_are_not_slowed_down() {
        let contention = Contention::default();
        let pause = || contention.writer_pause(1, Duration::ZERO, Duration::MAX);
        assert_eq!(pause(), MIN_POLL_INTERVAL);
        contention.record_timeout(0, 1);
        contention.set_leader_overdue(true);
        assert_eq!(pause(), MIN_POLL_INTERVAL);
        contention.set_leader_overdue(false);
        assert_eq!(pause(), MAX_POLL_INTERVAL);
    }

    #[test]
    fn retries_inherit_a_bounded_wait() {
        let second = |count| clock::span(Duration::from_secs(count));
        let contention = Contention::default();
        contention.record_timeout(second(10), second(15));
        contention.record_timeout(second(15), second(20));
        assert_eq!(contention.waiting_since(second(21)), second(10));
        assert_eq!(contention.waiting_since(second(23)), second(23));
        contention.record_timeout(second(30), second(35));
        assert_eq!(contention.waiting_since(second(35)), second(30));
        contention.record_timeout(second(35), second(100));
        assert_eq!(contention.waiting_since(second(100)), second(40));
    }
}
