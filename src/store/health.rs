//! Whether the store answers, as far as anybody here has asked it. The log is told when that changes: heartbeats, purges and withdrawn claims have no
//! caller who could be.

use std::sync::atomic::Ordering;
use std::time::Duration;

use crate::error::{Error, ErrorKind};
use crate::platform::clock;
use crate::platform::sync::AtomicU64;

#[derive(Default)]
pub(crate) struct StoreHealth {
    /// Since when it hasn't answered; 0: it does.
    away: AtomicU64,
}

impl StoreHealth {
    /// Takes note of what the store said. Not to be called with a lock held: a logger is the program's own code.
    pub fn note<T>(&self, answer: &Result<T, Error>) {
        match answer {
            Ok(_) => {
                if self.away.load(Ordering::Relaxed) != 0
                    && self.away.swap(0, Ordering::Relaxed) != 0
                {
                    log::warn!(target: "onceflight", "the store answers again");
                }
            }
            Err(error) if error.kind() == ErrorKind::Store => {
                let since = clock::now();
                let first =
                    self.away.compare_exchange(0, since, Ordering::Relaxed, Ordering::Relaxed);
                if first.is_ok() {
                    log::warn!(target: "onceflight", "the store failed or doesn't answer, so leases and responses may not be saved: {error}");
                }
            }
            Err(_) => {}
        }
    }

    /// Whether it has failed for so long.
    pub fn is_away_for(&self, time: Duration) -> bool {
        let since = self.away.load(Ordering::Relaxed);
        since != 0 && clock::passed(since.saturating_add(clock::span(time)))
    }
}
