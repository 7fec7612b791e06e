//! Logs long waits, once per lead.
//!
//! A table has one timer for all its followers, blocking or not, and the first follower sets that
//! timer. When the timer fires, a background thread scans all flights, and sets the timer again if
//! any follower remains. Each follower therefore pays for only one clock read.
//!
//! Log messages omit the key, because keys may be secret.
//!
//! Lock order: `timer_key` → the timer. The logger is user code, so it is called with no lock held.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use super::entry::{Entry, StoredKey, StoredResponse};
use super::flight::FlightStage;
use super::shards::SHARDS;
use super::table::MemoryTable;
use crate::platform::clock::{self, ENDLESS, NEVER, Nanos, Timestamp};
use crate::platform::sync::Mutex;
use crate::platform::thread;
use crate::platform::timer::{TimerEvent, TimerKey};

pub(super) struct LongWaits {
    /// The duration after which a wait is logged.
    pub after: Nanos,
    timer_key: Mutex<Option<TimerKey>>,
    /// Whether the timer is set. The flag is cleared before a scan. If a follower joins a shard
    /// that the scan has already passed, the shard lock guarantees that the follower sees the
    /// cleared flag, so the follower sets the timer again.
    is_set: AtomicBool,
}

impl LongWaits {
    pub fn new(after: Duration) -> Self {
        // Models advance the clock in large steps, and have no logger.
        let after = if cfg!(onceflight_shuttle) { ENDLESS } else { clock::span(after) };
        Self { after, timer_key: Mutex::default(), is_set: AtomicBool::new(false) }
    }
}

/// The contents of one log message.
struct LongWait {
    /// The time at which the oldest wait became long.
    from: Timestamp,
    callers: usize,
    /// The thread that began the lead, or `None` if another process leads.
    leader: Option<u32>,
    attempt: u32,
}

impl<K: StoredKey, R: StoredResponse> MemoryTable<K, R> {
    /// Ensures that a check is scheduled. Call this after a follower has joined a queue.
    #[inline]
    pub(super) fn watch_waits(&self) {
        if !self.long_waits.is_set.load(Ordering::Relaxed) {
            self.schedule_wait_check(clock::after(self.long_waits.after));
        }
    }

    #[cold]
    pub(super) fn schedule_wait_check(&self, at: Timestamp) {
        if at == NEVER {
            return;
        }
        let mut timer_key = self.long_waits.timer_key.lock();
        if self.is_closed() || timer_key.is_some_and(|timer_key| timer_key.at() <= at) {
            return;
        }
        if let Some(later) =
            timer_key.replace(self.reaper.set(at, self.timer_handler(), TimerEvent::LongWaits))
        {
            self.reaper.cancel(later);
        }
        self.long_waits.is_set.store(true, Ordering::Relaxed);
    }

    /// Cancels the timer when the table closes.
    pub(super) fn stop_watching_waits(&self) {
        if let Some(timer_key) = self.long_waits.timer_key.lock().take() {
            self.reaper.cancel(timer_key);
        }
    }

    /// Scans all flights, logs their long waits and schedules the next scan.
    pub(super) fn log_long_waits(&self) {
        const PAUSE: Nanos = 10_000_000;
        {
            let mut timer_key = self.long_waits.timer_key.lock();
            *timer_key = None;
            self.long_waits.is_set.store(false, Ordering::Relaxed);
        }
        let (now, mut next, mut found) = (clock::now(), NEVER, Vec::new());
        for number in 0..SHARDS {
            for entry in self.shards.lock_number(number).entries.iter_mut() {
                next = next.min(self.check_waits(entry, now, &mut found));
            }
        }
        // The pause limits the CPU time spent scanning a large table.
        let ended = clock::now();
        self.schedule_wait_check(next.max(ended + PAUSE.max(10 * (ended - now))));
        for LongWait { from, callers, leader, attempt } in found {
            let waited = Duration::from_nanos(now - from + self.long_waits.after).as_secs();
            let leader = leader.map_or("another process leads".into(), |leader| {
                format!("is led from {} (attempt {attempt})", thread::describe(leader))
            });
            log::warn!(target: "onceflight", "a caller has waited {waited} s for a key, which {leader}; callers that wait: {callers}");
        }
    }

    /// Adds the entry's wait to `found` if it is long, and returns the time at which to check the
    /// entry again.
    fn check_waits(
        &self,
        entry: &mut Entry<K, R>,
        now: Timestamp,
        found: &mut Vec<LongWait>,
    ) -> Timestamp {
        let Entry { flight, extras: Some(extras), thread, .. } = entry else { return NEVER };
        let followers = extras.followers.0.values().map(|follower| follower.log_at);
        let from = followers.chain(extras.remote_wait).min().unwrap_or(NEVER);
        if now < from {
            return from;
        }
        let attempt = flight.attempt();
        if matches!(flight.stage(), FlightStage::Led(_)) && extras.logged != attempt {
            extras.logged = attempt;
            let leader = extras.remote_wait.is_none().then_some(*thread);
            let callers = extras.followers.0.len() + usize::from(leader.is_none());
            found.push(LongWait { from, callers, leader, attempt });
        }
        // The entry is checked again later, so that a long wait for its next leader is logged too.
        now.saturating_add(self.long_waits.after)
    }
}
