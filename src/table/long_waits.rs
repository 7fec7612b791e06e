//! Waits that take long are logged, with their leader: once for each lead.
//!
//! A table has one alarm for all its waits, whether a thread blocks for them or not. The first follower sets it. When it rings, a
//! thread of the timer looks at all flights, and sets it again if anybody still waits. So a wait costs one look at the clock.
//!
//! A line has no key, since keys may be secrets.
//!
//! Lock order: the alarm → the timer's alarms. A logger is code of users, and is called with nothing locked.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use super::entry::{Entry, StoredKey, StoredResponse};
use super::flight::FlightStage;
use super::shards::SHARDS;
use super::table::MemoryTable;
use crate::platform::clock::{self, ENDLESS, Moment, NEVER, Span};
use crate::platform::sync::Mutex;
use crate::platform::thread;
use crate::platform::timer::{Alarm, AlarmKey};

pub(super) struct LongWaits {
    /// After how long a wait is logged.
    pub after: Span,
    alarm: Mutex<Option<AlarmKey>>,
    /// Whether there is an alarm. Cleared before a walk: a follower that the walk doesn't find sees that, by the lock of its shard.
    is_set: AtomicBool,
}

impl LongWaits {
    pub fn new(after: Duration) -> Self {
        // Models leap through time, and have no log.
        let after = if cfg!(onceflight_shuttle) { ENDLESS } else { clock::span(after) };
        Self { after, alarm: Mutex::default(), is_set: AtomicBool::new(false) }
    }
}

/// What a line says.
struct LongWait {
    /// Since when the oldest wait is long.
    from: Moment,
    callers: usize,
    /// The thread that began the lead. `None`: another process leads.
    leader: Option<u32>,
    attempt: u32,
}

impl<K: StoredKey, R: StoredResponse> MemoryTable<K, R> {
    /// Called after a caller has joined a queue.
    #[inline]
    pub(super) fn watch_waits(&self) {
        if !self.long_waits.is_set.load(Ordering::Relaxed) {
            self.look_at_waits_at(clock::after(self.long_waits.after));
        }
    }

    #[cold]
    pub(super) fn look_at_waits_at(&self, at: Moment) {
        if at == NEVER {
            return;
        }
        let mut alarm = self.long_waits.alarm.lock();
        if self.is_closed() || alarm.is_some_and(|alarm| alarm.at() <= at) {
            return;
        }
        if let Some(later) = alarm.replace(self.reaper.set(at, self.alarmed(), Alarm::LongWaits)) {
            self.reaper.cancel(later);
        }
        self.long_waits.is_set.store(true, Ordering::Relaxed);
    }

    /// The table is closed.
    pub(super) fn stop_watching_waits(&self) {
        if let Some(alarm) = self.long_waits.alarm.lock().take() {
            self.reaper.cancel(alarm);
        }
    }

    /// The alarm has rung.
    pub(super) fn log_long_waits(&self) {
        const PAUSE: Span = 10_000_000;
        {
            let mut alarm = self.long_waits.alarm.lock();
            *alarm = None;
            self.long_waits.is_set.store(false, Ordering::Relaxed);
        }
        let (now, mut next, mut found) = (clock::now(), NEVER, Vec::new());
        for number in 0..SHARDS {
            for entry in self.shards.lock_number(number).entries.iter_mut() {
                next = next.min(self.look_at(entry, now, &mut found));
            }
        }
        // Walks over many flights must not take up a processor.
        let ended = clock::now();
        self.look_at_waits_at(next.max(ended + PAUSE.max(10 * (ended - now))));
        for LongWait { from, callers, leader, attempt } in found {
            let waited = Duration::from_nanos(now - from + self.long_waits.after).as_secs();
            let who = leader.map_or("another process leads".into(), |leader| {
                format!("is led from {} (attempt {attempt})", thread::describe(leader))
            });
            log::warn!(target: "onceflight", "a caller has waited {waited} s for a key, which {who}; callers that wait: {callers}");
        }
    }

    /// Returns when to look at this entry again.
    fn look_at(&self, entry: &mut Entry<K, R>, now: Moment, found: &mut Vec<LongWait>) -> Moment {
        let Entry { flight, extras: Some(extras), thread, .. } = entry else { return NEVER };
        let followers = extras.followers.0.values().map(|follower| follower.long_from);
        let from = followers.chain(extras.elsewhere).min().unwrap_or(NEVER);
        if now < from {
            return from;
        }
        let attempt = flight.attempt();
        if matches!(flight.stage(), FlightStage::Led(_)) && extras.logged != attempt {
            extras.logged = attempt;
            let leader = extras.elsewhere.is_none().then_some(*thread);
            let callers = extras.followers.0.len() + usize::from(leader.is_none());
            found.push(LongWait { from, callers, leader, attempt });
        }
        // The next leader gets a line, too.
        now.saturating_add(self.long_waits.after)
    }
}
