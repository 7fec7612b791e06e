//! How long a pool without any connection waits before it tries a full server again.
//!
//! A refused login is expensive: Postgres starts a process for each one. On the other hand,
//! processes that take turns leave a connection free only briefly. If the delay doubled with each
//! refusal, a caller would soon miss those turns and time out. The delay is therefore a small
//! fraction of the time for which the server has been refusing the pool.

use std::hash::{BuildHasher, RandomState};
use std::time::Duration;

use crate::platform::clock::{Timestamp, span};

/// Bounds of the delay before jitter. With jitter, the delay stays below one second.
pub(super) const MIN_DELAY: Duration = Duration::from_millis(20);
const MAX_DELAY: Duration = Duration::from_millis(333);

/// The delay is the duration of the refusals divided by this number.
const DIVISOR: u32 = 32;
/// The divisor while a hold exists. Leaders and claims back off more slowly than background work,
/// because a missed turn would lose a lease or fail a call.
const HELD_DIVISOR: u32 = 256;

/// A refusal after a pause of this length starts a new series. The pause is longer than the
/// interval between purges.
const RESET_AFTER: Duration = Duration::from_secs(120);

#[derive(Default)]
pub(super) struct Backoff {
    refusals: Option<Refusals>,
}

/// The times of a series of refusals with no successful login in between.
struct Refusals {
    first: Timestamp,
    last: Timestamp,
}

impl Backoff {
    pub(super) fn record_refusal(&mut self, now: Timestamp) {
        match &mut self.refusals {
            Some(refusals) if now.saturating_sub(refusals.last) < span(RESET_AFTER) => {
                refusals.last = now;
            }
            _ => self.refusals = Some(Refusals { first: now, last: now }),
        }
    }

    /// Ends the series of refusals.
    pub(super) fn reset(&mut self) {
        self.refusals = None;
    }

    /// Returns the delay before jitter.
    pub(super) fn delay(&self, is_held: bool) -> Duration {
        let Some(Refusals { first, last }) = self.refusals else { return MIN_DELAY };
        let refused_for = Duration::from_nanos(last.saturating_sub(first));
        let divisor = if is_held { HELD_DIVISOR } else { DIVISOR };
        (refused_for / divisor).clamp(MIN_DELAY, MAX_DELAY)
    }
}

/// Returns between one and three times `delay`. Without jitter, the same process would always be
/// the first to connect when the server has room again.
pub(super) fn with_jitter(delay: Duration) -> Duration {
    let random_byte = RandomState::new().hash_one(()).to_le_bytes()[0];
    delay + delay * u32::from(random_byte) / 128
}

#[cfg(test)]
mod tests {
    use super::*;

    fn refused_for(seconds: u64) -> Backoff {
        let mut backoff = Backoff::default();
        for second in 0..=seconds {
            backoff.record_refusal(span(Duration::from_secs(second)));
        }
        backoff
    }

    #[test]
    fn delay_grows_more_slowly_for_a_leader() {
        assert_eq!(refused_for(0).delay(false), MIN_DELAY);
        assert_eq!(refused_for(5).delay(true), MIN_DELAY);
        assert_eq!(refused_for(15).delay(false), MAX_DELAY);
        assert_eq!(refused_for(150).delay(true), MAX_DELAY);
    }

    #[test]
    fn old_refusals_are_forgotten() {
        let mut backoff = refused_for(15);
        backoff.record_refusal(span(2 * RESET_AFTER));
        assert_eq!(backoff.delay(false), MIN_DELAY);
    }
}
