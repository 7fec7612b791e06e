//! The time of day, by which records are kept. Who leads never depends on it.
//!
//! All clients of a server need the same clock, and any of them may have a wrong one. The server's own is right for all, but tells only whole
//! seconds. So a client uses its own clock while that agrees with the server's, and otherwise the server's.

use std::time::{Duration, SystemTime};

use crate::platform::clock::{self, ENDLESS, Moment, Span};

/// Microseconds since 1970.
pub(super) type Time = u64;

pub(super) const NEVER: Time = Time::MAX;

const SECOND: Time = 1_000_000;

/// So far two clocks that are right may seem apart: the server cuts off a fraction at its start, and again at each tick.
const APART: Time = 3 * SECOND;

/// How long a look at the server's clock is relied on: no two clocks are equally fast.
const CLOCK_FOR: Duration = Duration::from_secs(600);

/// A look at a server's clock.
#[derive(Clone, Copy)]
pub(super) struct ServerClock {
    /// `None`: it doesn't tell.
    time: Option<Time>,
    read: Moment,
}

impl ServerClock {
    pub fn new(seconds: Option<u64>) -> Self {
        Self {
            time: seconds.map(|it| it.saturating_add(1).saturating_mul(SECOND)),
            read: clock::now(),
        }
    }

    pub fn is_old(&self) -> bool {
        clock::passed(self.read.saturating_add(clock::span(CLOCK_FOR)))
    }

    pub fn now(&self) -> Time {
        let (own, since) = (now(), clock::now().saturating_sub(self.read) / 1000);
        let servers = self.time.map(|time| time.saturating_add(since));
        servers.filter(|servers| servers.abs_diff(own) > APART).unwrap_or(own)
    }
}

/// By this machine's clock.
pub(super) fn now() -> Time {
    let since = SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default();
    u64::try_from(since.as_micros()).unwrap_or(NEVER)
}

/// The time so long after `now`.
pub(super) fn after(now: Time, duration: Duration) -> Time {
    match clock::span(duration) {
        ENDLESS => NEVER,
        span => now.saturating_add(span.div_ceil(1000)),
    }
}

/// How long it is from `now` until then, in nanoseconds.
pub(super) fn until(now: Time, time: Time) -> Span {
    if time == NEVER { ENDLESS } else { time.saturating_sub(now).saturating_mul(1000) }
}
