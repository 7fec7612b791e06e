//! Polling in place of notifications, which memcached does not have.
//!
//! The interval backs off from 2 ms to 8 ms, and is reset when a caller starts to wait for another
//! flight.

use std::sync::Arc;
use std::time::Instant;

use crate::error::Error;
use crate::platform::clock::{self, Nanos, Timestamp};
use crate::platform::sync::{Condvar, Mutex};
use crate::store::owned::Owned;
use crate::store::{Heard, News};

const MIN_INTERVAL: Nanos = 2_000_000;
const MAX_INTERVAL: Nanos = 8_000_000;

/// Counts the flights that callers have started to wait for.
#[derive(Debug, Default)]
pub(super) struct Watch {
    begun: Mutex<u64>,
    one_more: Condvar,
}

impl Watch {
    /// Records that a caller has started to wait for a flight. This resets the polling interval,
    /// because that flight may end soon.
    pub fn begin(&self) {
        *self.begun.lock() += 1;
        self.one_more.notify_all();
    }

    pub fn poll(self: &Arc<Self>) -> Poll {
        let (known, watch) = (*self.begun.lock(), Owned::new(Arc::clone(self)));
        Poll { watch, known, step: MIN_INTERVAL, next: clock::after(MIN_INTERVAL) }
    }
}

/// Reports [`Heard::Any`] whenever it is time to poll.
pub(super) struct Poll {
    watch: Owned<Arc<Watch>>,
    known: u64,
    step: Nanos,
    next: Timestamp,
}

impl News for Poll {
    fn wait(&mut self, until: Instant, notify: &mut dyn FnMut(Heard)) -> Result<(), Error> {
        self.watch.check_fork()?;
        let until = clock::after(clock::span(until.saturating_duration_since(Instant::now())));
        let mut begun = self.watch.begun.lock();
        loop {
            if *begun != self.known {
                self.known = *begun;
                self.step = MIN_INTERVAL;
                self.next = self.next.min(clock::after(MIN_INTERVAL));
            }
            if clock::passed(self.next) || clock::passed(until) {
                break;
            }
            begun = self.watch.one_more.wait(begun, self.next.min(until));
        }
        drop(begun);
        if clock::passed(self.next) {
            self.step = (2 * self.step).min(MAX_INTERVAL);
            self.next = clock::after(self.step);
            notify(Heard::Any);
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[test]
    fn backs_off_until_another_flight_is_waited_for() {
        let watch = Arc::<Watch>::default();
        let mut poll = watch.poll();
        let mut polls = 0;
        while poll.step < MAX_INTERVAL {
            poll.wait(Instant::now() + Duration::from_secs(60), &mut |_| polls += 1).unwrap();
        }
        assert_eq!(polls, 2, "after 2 and 4 ms");
        watch.begin();
        poll.wait(Instant::now() + Duration::from_secs(60), &mut |_| polls += 1).unwrap();
        assert_eq!(poll.step, 2 * MIN_INTERVAL);
    }

    #[test]
    fn does_not_poll_before_interval() {
        let mut poll = Arc::<Watch>::default().poll();
        poll.next = clock::after(60 * MAX_INTERVAL);
        poll.wait(Instant::now(), &mut |_| panic!("too early")).unwrap();
    }
}
