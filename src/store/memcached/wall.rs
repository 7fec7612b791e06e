//! Wall-clock time, which determines retention. Leadership never depends on it.
//!
//! All clients of a server must agree on the time, but the clock of any client may be wrong. The
//! server's clock is the same for all clients, but has a resolution of only one second. A client
//! therefore uses its own clock as long as it is within [`MAX_SKEW`] of the server's clock, and
//! uses the server's clock otherwise.

use std::time::{Duration, SystemTime};

use crate::platform::clock::{self, ENDLESS, Nanos, Timestamp};

/// Microseconds since the Unix epoch.
pub(super) type Time = u64;

pub(super) const NEVER: Time = Time::MAX;

/// A time that has passed on every client's clock.
const LONG_AGO: Time = 0;

const SECOND: Time = 1_000_000;

/// Maximum apparent skew between two correct clocks. The server truncates its time to whole seconds
/// at startup and again on each tick.
const MAX_SKEW: Time = 3 * SECOND;

/// How long a reading of the server's clock is used. The clock is then read again, because the two
/// clocks drift apart.
const CLOCK_MAX_AGE: Duration = Duration::from_secs(600);

/// A reading of the server's clock.
#[derive(Clone, Copy)]
pub(super) struct ServerClock {
    /// `None` if the server does not report its time.
    time: Option<Time>,
    read: Timestamp,
}

impl ServerClock {
    pub fn new(seconds: Option<u64>) -> Self {
        Self {
            time: seconds.map(|it| it.saturating_add(1).saturating_mul(SECOND)),
            read: clock::now(),
        }
    }

    pub fn is_old(&self) -> bool {
        clock::passed(self.read.saturating_add(clock::span(CLOCK_MAX_AGE)))
    }

    pub fn now(&self) -> Time {
        let own = now();
        let since = clock::now().saturating_sub(self.read) / 1000;
        let servers = self.time.map(|time| time.saturating_add(since));
        servers.filter(|servers| servers.abs_diff(own) > MAX_SKEW).unwrap_or(own)
    }
}

/// Returns the time on the local clock.
pub(super) fn now() -> Time {
    let since = SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default();
    u64::try_from(since.as_micros()).unwrap_or(NEVER)
}

/// Returns the expiry of a record that is retained for `duration`, saturating at [`NEVER`].
///
/// A duration of zero does not yield `now`, because a client whose clock is behind would still
/// replay the record, although it was forgotten or must not be cached.
pub(super) fn after(now: Time, duration: Duration) -> Time {
    match clock::span(duration) {
        0 => LONG_AGO,
        ENDLESS => NEVER,
        span => now.saturating_add(span.div_ceil(1000)),
    }
}

/// Returns the nanoseconds from `now` until `time`.
pub(super) fn until(now: Time, time: Time) -> Nanos {
    if time == NEVER { ENDLESS } else { time.saturating_sub(now).saturating_mul(1000) }
}
