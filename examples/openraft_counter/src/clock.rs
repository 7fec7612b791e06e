//! The timestamps of new entries. They continue from the log and ignore the wall clock, so a leader
//! with a wrong system time cannot expire sessions.

use onceflight::session::ClusterClock;

pub struct LeaderClock {
    term: u64,
    clock: ClusterClock,
}

impl LeaderClock {
    pub fn new() -> Self {
        Self { term: 0, clock: ClusterClock::start(0) }
    }

    /// Returns the timestamp for a new entry. The clock restarts in each term, so that time without
    /// a leader expires no session. It also restarts when applied entries have overtaken it.
    pub fn now_ms(&mut self, term: u64, log_ms: u64) -> u64 {
        if self.term != term || self.clock.now_ms() < log_ms {
            *self = Self { term, clock: ClusterClock::start(log_ms) };
        }
        self.clock.now_ms()
    }
}
