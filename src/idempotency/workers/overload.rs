//! Decides whether the overdue callers of a backlog are rejected.
//!
//! A backlog is harmless until a caller runs out of time behind it. Even that may be the result of
//! one stall, after which a fixed number of tasks keeps up a harmless backlog forever. Only a pause
//! in the rejections shows whether they are still needed. So they first last for a short period,
//! which grows whenever another caller runs out of time soon afterwards.
//!
//! The first period spares callers that still have time. It may mark the end of a single burst, and
//! the store can then serve whoever has arrived since.

use std::time::Duration;

use crate::platform::clock::{Timestamp, span};

const MIN_PERIOD: Duration = Duration::from_secs(1);
const MAX_PERIOD: Duration = Duration::from_secs(30);
/// The factor between consecutive periods. Each pause wastes one round of claims, so they grow quickly.
const GROWTH: u32 = 4;

#[derive(Default)]
pub(super) struct Overload {
    /// The longest timeout that has proved too short in the latest period.
    timeout: Duration,
    /// The length of the latest period, or zero if there has been none.
    period: Duration,
    /// When the latest period ends.
    until: Timestamp,
}

impl Overload {
    /// Records that a caller with this timeout has run out of time.
    pub fn record(&mut self, timeout: Duration, now: Timestamp) {
        if now < self.until {
            self.timeout = self.timeout.max(timeout);
            return;
        }
        let has_recurred = now - self.until < span(MAX_PERIOD);
        let period = if has_recurred { GROWTH * self.period } else { Duration::ZERO };
        let period = period.clamp(MIN_PERIOD, MAX_PERIOD);
        *self = Self { timeout, period, until: now + span(period) };
    }

    /// Returns whether an overdue caller with this timeout and deadline is rejected. A caller with a
    /// zero timeout has no deadline, so it can't run out of time.
    pub fn rejects(&self, timeout: Duration, deadline: Timestamp, now: Timestamp) -> bool {
        let is_spared = timeout.is_zero() || self.period == MIN_PERIOD && now < deadline;
        now < self.until && !is_spared && timeout <= self.timeout
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const TIMEOUT: Duration = Duration::from_secs(5);
    const PASSED: Timestamp = 0;

    fn at(second: u64) -> Timestamp {
        span(Duration::from_secs(second))
    }

    /// Records a failure at this second, and returns the number of seconds with rejections.
    fn rejections_after(overload: &mut Overload, start: u64) -> u64 {
        overload.record(TIMEOUT, at(start));
        (0..100).find(|seconds| !overload.rejects(TIMEOUT, PASSED, at(start + seconds))).unwrap()
    }

    #[test]
    fn period_grows_while_the_overload_recurs() {
        let mut overload = Overload::default();
        let mut now = 1;
        for expected in [1, 4, 16, 30, 30] {
            assert_eq!(rejections_after(&mut overload, now), expected);
            now += expected + 10;
        }
    }

    #[test]
    fn separate_stalls_each_get_the_shortest_period() {
        let mut overload = Overload::default();
        for start in [100, 200, 300] {
            assert_eq!(rejections_after(&mut overload, start), 1);
        }
    }

    #[test]
    fn callers_with_time_are_rejected_only_if_the_overload_recurs() {
        let mut overload = Overload::default();
        for (second, is_rejected) in [(1, false), (3, true)] {
            overload.record(TIMEOUT, at(second));
            assert_eq!(overload.rejects(TIMEOUT, at(second + 1), at(second)), is_rejected);
        }
    }

    #[test]
    fn failures_within_a_period_raise_only_its_timeout() {
        let mut overload = Overload::default();
        overload.record(TIMEOUT, at(1));
        assert!(!overload.rejects(2 * TIMEOUT, PASSED, at(1)));
        for timeout in [2 * TIMEOUT, TIMEOUT] {
            overload.record(timeout, at(1));
        }
        assert!(overload.rejects(2 * TIMEOUT, PASSED, at(1)));
        assert!(!overload.rejects(Duration::ZERO, PASSED, at(1)));
        assert!(!overload.rejects(TIMEOUT, PASSED, at(2)));
    }
}
