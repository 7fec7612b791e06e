//! What a table does by itself: it answers its alarms, drops what has expired, and makes room.

use std::sync::atomic::{AtomicU64, Ordering};

use super::entry::{Entry, StoredKey, StoredResponse};
use super::flight::{FlightEvent, LeadId};
use super::kept::Kept;
use super::shards::SHARDS;
use super::table::{After, Hand, MemoryTable};
use super::window::Window;
use crate::error::{Error, ErrorKind};
use crate::platform::clock::{self, Moment, NEVER, Span};
use crate::platform::timer::{Alarm, Alarmed};

impl<K: StoredKey, R: StoredResponse> Alarmed for MemoryTable<K, R> {
    fn ring(&self, alarm: Alarm) {
        if self.is_forked() {
            return;
        }
        match alarm {
            Alarm::Flight { hash, id } => self.time_has_come(hash, LeadId::new(id)),
            Alarm::Deadline { hash, id } => self.time_out(hash, &id),
            Alarm::LongWaits => self.log_long_waits(),
            Alarm::Expiry => {
                *self.walk.lock() = None;
                let next = self.window.walk(&self.shards);
                if next != NEVER {
                    self.plan_walk(next);
                }
            }
        }
    }
}

impl<K: StoredKey, R: StoredResponse> MemoryTable<K, R> {
    /// A lease has ended, or an offer, unless it was renewed or accepted meanwhile.
    fn time_has_come(&self, hash: u32, id: Option<LeadId>) {
        let Some(id) = id else { return };
        let mut after = After::default();
        {
            let mine = self.parts.mine();
            let mut shard = self.shards.lock(hash);
            let concerned = shard
                .entries
                .find(hash, |it| it.flight.is_led_by(id) || it.flight.is_offered_to(id));
            let Some(slot) = concerned else { return };
            // This alarm has rung, so another one can be set for the same time.
            shard.entries.at(slot).extras_or_new(&self.defaults).alarm = None;
            self.pass(&mine, &mut shard.entries, slot, FlightEvent::Time, None, &mut after);
        }
        self.finish(after);
    }

    /// The time of a follower is up that no thread blocks for. One that has an offer may still accept it.
    fn time_out(&self, hash: u32, id: &AtomicU64) {
        let mut after = After::default();
        {
            let mine = self.parts.mine();
            let mut shard = self.shards.lock(hash);
            // Read under the lock, since the follower may get another number.
            let Some(id) = LeadId::new(id.load(Ordering::Relaxed)) else { return };
            let waits =
                shard.entries.find(hash, |it| it.has_follower(id) && !it.flight.is_offered_to(id));
            let Some(slot) = waits else { return };
            let entry = shard.entries.at(slot);
            let extras = entry.extras_or_new(&self.defaults);
            let state = extras.followers.time_out(id);
            after.timed_out = extras.waiters.clone().zip(state);
            self.set_alarm(entry, false);
            mine.counters.left.increment();
            mine.counters.timeouts.increment();
        }
        self.finish(after);
    }

    /// Ends a flight that was lost and that nobody follows, so that another one has a place.
    #[cold]
    pub(super) fn make_room(&self) -> Result<(), Error> {
        const PAUSE: Span = 100_000_000;
        let most = self.config.max_in_flight;
        let full = || {
            let detail = format!(
                "{most} keys are in flight, as many as max_in_flight allows; raise it, or try again later"
            );
            Err(Error::new(ErrorKind::Overloaded, detail))
        };
        let mut hand = self.reclaiming.lock();
        // A flight may have ended while this thread waited for its turn.
        if self.parts.has_places() {
            return Ok(());
        }
        // A refused begin mustn't cost a look at every flight: none is lost before this moment.
        let now = clock::now();
        if now < self.lost_from.load(Ordering::Relaxed) {
            return full();
        }
        self.lost_from.store(NEVER, Ordering::Relaxed);
        let (mut found, mut next) = (None, NEVER);
        let start = hand.shard;
        for number in (start..SHARDS).chain(0..start) {
            hand.shard = number;
            next = next.min(self.reclaim(&mut hand, now, &mut found));
            if found.is_some() {
                break;
            }
        }
        if found.is_some() {
            self.expect_loss(now);
        } else if next != NEVER {
            // A flight that is overdue and not abandoned has followers, or is held: there is no hurry to look again. A long
            // search must not take up a processor.
            let ended = clock::now();
            self.expect_loss(next.max(ended + PAUSE.max(10 * (ended - now))));
        }
        drop(hand);
        match found {
            Some(after) => {
                self.finish(after);
                Ok(())
            }
            None => full(),
        }
    }

    /// Ends an abandoned flight of the shard at `hand`, if there is one. Returns when the next one may be lost.
    fn reclaim(&self, hand: &mut Hand, now: Moment, found: &mut Option<After<K, R>>) -> Moment {
        let mine = self.parts.mine();
        let mut shard = self.shards.lock_number(hand.shard);
        let is_abandoned = |entry: &Entry<K, R>| entry.is_abandoned(now, self.policy);
        let Some(slot) = shard.entries.search(&mut hand.entry, is_abandoned) else {
            return shard.entries.iter().map(|entry| entry.flight.until()).min().unwrap_or(NEVER);
        };
        let after = found.insert(After::default());
        self.pass(&mine, &mut shard.entries, slot, FlightEvent::MakeRoom, None, after);
        now
    }

    /// Evicts responses until one of that weight fits, and counts that one.
    #[cold]
    pub(super) fn evict_for(&self, weight: usize) -> Reservation<'_, K, R> {
        let mut evicted = Vec::new();
        let early = self.window.make_room(&self.shards, weight, &mut evicted);
        self.parts.mine().counters.evictions.add(early);
        Reservation { window: &self.window, counted: Some(weight), _evicted: evicted }
    }

    /// Has expired responses removed soon after `expires`. Look-ups are exact without that.
    #[cold]
    pub(super) fn plan_walk(&self, expires: Moment) {
        let mut walk = self.walk.lock();
        let at = self.window.plan(expires);
        if self.is_closed() || walk.is_some_and(|alarm| alarm.at() <= at) {
            return;
        }
        if let Some(alarm) = walk.take() {
            self.reaper.cancel(alarm);
        }
        *walk = Some(self.reaper.set(at, self.alarmed(), Alarm::Expiry));
    }

    /// Refuses new begins, and tells every follower. Leaders may still settle.
    pub fn close(&self) {
        if self.is_forked() {
            return;
        }
        self.closed.store(true, Ordering::Relaxed);
        if let Some(alarm) = self.walk.lock().take() {
            self.reaper.cancel(alarm);
        }
        self.stop_watching_waits();
        self.drain(FlightEvent::Close, Entry::needs_others);
    }

    /// Waits while threads of the library drop what has expired. Nothing more expires once the table is closed.
    #[cfg(not(onceflight_shuttle))]
    pub fn wait_for_destructors(&self, timeout: std::time::Duration) -> Result<(), Error> {
        let this = std::ptr::from_ref(self).addr();
        crate::platform::timer::wait_while_ringing(Some(this), clock::after(clock::span(timeout)))
    }

    /// The owner of the table drops it.
    pub fn abolish(self: &std::sync::Arc<Self>) {
        if self.is_forked() {
            // A thread of the parent may have been inside: nothing here can be trusted, or freed.
            std::mem::forget(std::sync::Arc::clone(self));
        } else {
            self.close();
        }
    }
}

/// Room for a response, and those that made it. They are dropped once the room is used or given back: a destructor of a user may
/// complete another key, which needs room, too, or panic.
pub(super) struct Reservation<'a, K, R> {
    window: &'a Window,
    /// The weight of the response, which is counted and in no shard yet.
    counted: Option<usize>,
    _evicted: Vec<Kept<K, R>>,
}

impl<K, R> Reservation<'_, K, R> {
    /// The response is going into its shard, or it isn't kept after all.
    pub fn settle(&mut self, kept: bool) {
        if let Some(weight) = self.counted.take().filter(|_| !kept) {
            self.window.release(weight);
        }
    }
}

impl<K, R> Drop for Reservation<'_, K, R> {
    fn drop(&mut self) {
        self.settle(false);
    }
}
