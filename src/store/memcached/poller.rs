//! Polling in place of notifications, which memcached does not have.
//!
//! The interval backs off from 2 ms to 8 ms, and is reset when a caller starts to wait for another
//! flight.

use std::sync::Arc;
use std::time::Instant;

use crate::error::Error;
use crate::platform::clock::{self, Nanos, Timestamp};
use crate::platform::sync::{Condvar, Mutex};
use crate::store::common::process_local::ProcessLocal;
use crate::store::{Heard, News};

const MIN_INTERVAL: Nanos = 2_000_000;
const MAX_INTERVAL: Nanos = 8_000_000;

/// Counts the flights that callers have started to wait for.
#[derive(Debug, Default)]
pub(super) struct WaitCounter {
    count: Mutex<u64>,
    changed: Condvar,
}

impl WaitCounter {
    /// Records that a caller has started to wait for a flight. This resets the polling interval,
    /// because that flight may end soon.
    pub fn increment(&self) {
        *self.count.lock() += 1;
        self.changed.notify_all();
    }

    pub fn poller(self: &Arc<Self>) -> Poller {
        let last_count = *self.count.lock();
        let waits = ProcessLocal::new(Arc::clone(self));
        Poller { waits, last_count, interval: MIN_INTERVAL, next: clock::after(MIN_INTERVAL) }
    }
}

/// Reports [`Heard::Any`] whenever it is time to poll.
pub(super) struct Poller {
    waits: ProcessLocal<Arc<WaitCounter>>,
    last_count: u64,
    interval: Nanos,
    next: Timestamp,
}

impl News for Poller {
    fn wait(&mut self, until: Instant, notify: &mut dyn FnMut(Heard)) -> Result<(), Error> {
        self.waits.check_fork()?;
        let until = clock::after(clock::span(until.saturating_duration_since(Instant::now())));
        let mut count = self.waits.count.lock();
        loop {
            if *count != self.last_count {
                self.last_count = *count;
                self.interval = MIN_INTERVAL;
                self.next = self.next.min(clock::after(MIN_INTERVAL));
            }
            if clock::passed(self.next) || clock::passed(until) {
                break;
            }
            count = self.waits.changed.wait(count, self.next.min(until));
        }
        drop(count);
        if clock::passed(self.next) {
            self.interval = (2 * self.interval).min(MAX_INTERVAL);
            self.next = clock::after(self.interval);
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
        let waits = Arc::<WaitCounter>::default();
        let mut poller = waits.poller();
        let mut polls = 0;
        while poller.interval < MAX_INTERVAL {
            poller.wait(Instant::now() + Duration::from_secs(60), &mut |_| polls += 1).unwrap();
        }
        assert_eq!(polls, 2, "after 2 and 4 ms");
        waits.increment();
        poller.wait(Instant::now() + Duration::from_secs(60), &mut |_| polls += 1).unwrap();
        assert_eq!(poller.interval, 2 * MIN_INTERVAL);
    }

    #[test]
    fn does_not_poll_before_interval() {
        let mut poller = Arc::<WaitCounter>::default().poller();
        poller.next = clock::after(60 * MAX_INTERVAL);
        poller.wait(Instant::now(), &mut |_| panic!("too early")).unwrap();
    }
}
