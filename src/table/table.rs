//! What a table consists of, and how an event changes it.
//!
//! Every change of a key happens in one critical section, under the lock of its shard: [`MemoryTable::pass`] gives an event to the
//! state machine in `flight.rs` and carries out what concerns the shard. What remains, such as waking followers and dropping
//! values, is collected in [`After`] and done by [`MemoryTable::finish`], with nothing locked.
//!
//! Lock order: the search for lost flights → a thread's part (which has a lock only while the thread ends) → a shard → what the
//! window holds, or the timer's alarms. The next walk's alarm → the timer's alarms. The search for room in the window → a shard.

use std::mem::take;
use std::sync::atomic::Ordering;
use std::sync::{Arc, Weak};

use super::config::TableConfig;
use super::entries::{Entries, Slot};
use super::entry::{Entry, Followers, NO_FOLLOWERS, Refresh, StoredKey, StoredResponse, Terms};
use super::flight::{Around, FlightEvent, FlightStage, FollowerQueue, ToCaller, ToFollowers};
use super::long_waits::LongWaits;
use super::lost::{DormantFlights, Ticket};
use super::policy::{OnLeaseExpired, Policy};
use super::refresh::Refresher;
use super::shards::Shards;
use super::stats::Stats;
use super::threads::{Mine, Parts, ThreadPart};
use super::waiters::{FollowerOutcome, FollowerState, Waiters};
use super::window::Window;
use crate::error::{Error, ErrorKind};
use crate::platform::clock::{self, Moment, NEVER};
use crate::platform::fork;
use crate::platform::sync::{AtomicBool, AtomicU64, Mutex};
use crate::platform::timer::{Alarm, AlarmKey, AlarmKind, Alarmed, Timer};

/// A table of keys `K`, whose responses callers share as `R`.
pub(crate) struct MemoryTable<K: StoredKey, R: StoredResponse> {
    pub config: TableConfig,
    pub(super) policy: Policy,
    pub defaults: Terms,
    pub(super) shards: Shards<K, R>,
    pub(super) parts: Parts<K, R>,
    pub(super) window: Window,
    pub(super) long_waits: LongWaits,
    pub(super) dormant: DormantFlights,
    pub refresher: Refresher,
    /// The alarm for the next walk over expired responses.
    pub(super) walk: Mutex<Option<AlarmKey>>,
    /// Before that moment no flight has lost its leader, so a search for one would find nothing.
    pub(super) lost_from: AtomicU64,
    /// One thread at a time searches for lost flights, from there on.
    pub(super) reclaiming: Mutex<Hand>,
    /// Set before the shards are emptied, and read under their locks.
    pub(super) closed: AtomicBool,
    /// See `stale.rs`. It is never reset.
    pub(super) has_stale: std::sync::atomic::AtomicBool,
    generation: u64,
    pub(super) weak_self: Weak<Self>,
    pub(super) alarms: Arc<Timer>,
    pub(super) reaper: Arc<Timer>,
}

type Called<K, R> = (Arc<Waiters<K, R>>, Arc<FollowerState>);

/// Where the last search for a lost flight has ended.
#[derive(Default)]
pub(super) struct Hand {
    pub shard: usize,
    pub entry: usize,
}

/// What an event has left to do once the shard is unlocked.
pub(super) struct After<K, R> {
    /// The followers of a flight that has an outcome for them.
    dismissed: Option<(Arc<Waiters<K, R>>, Followers)>,
    /// A follower that the lead is on offer to.
    called: Option<Called<K, R>>,
    pub timed_out: Option<Called<K, R>>,
    /// Dropping its key and its values runs code of users.
    pub removed: Option<Box<Entry<K, R>>>,
    /// An answer that nobody waited for.
    unheard: Option<FollowerOutcome<K, R>>,
    /// The ticket of a flight that has become dormant.
    dormant: Option<Ticket>,
}

impl<K, R> Default for After<K, R> {
    fn default() -> Self {
        Self {
            dismissed: None,
            called: None,
            timed_out: None,
            removed: None,
            unheard: None,
            dormant: None,
        }
    }
}

impl<K: StoredKey, R: StoredResponse> MemoryTable<K, R> {
    pub fn new(config: TableConfig) -> Arc<Self> {
        /// Tables number their leads from different starts, so that a lead of one is stale in another.
        static TABLES: std::sync::atomic::AtomicU64 = std::sync::atomic::AtomicU64::new(0);
        let first_id = (TABLES.fetch_add(1, Ordering::Relaxed) % 1024) << 32;
        if config.on_lease_expired == OnLeaseExpired::Hold && config.ttl.is_zero() {
            log::warn!(
                target: "onceflight",
                "this in-memory table has at_most_once but no TTL, so it forgets a success immediately \
                and a later call repeats the work; set completed_ttl, or give each request a TTL"
            );
        }
        // Before the timers, which must be of this generation.
        let generation = fork::enrol();
        Arc::new_cyclic(|weak_self| Self {
            policy: Policy {
                on_cancel: config.on_cancel,
                on_lease_expired: config.on_lease_expired,
                offer: clock::span(config.offer),
            },
            defaults: Terms {
                lease: config.lease_of(config.lease),
                ttl: clock::span(config.ttl),
                staleness: config.staleness,
                thread: 0,
                recovers: false,
                refresh: Refresh::Always,
            },
            shards: Shards::new(first_id),
            parts: Parts::new(config.max_in_flight),
            window: Window::new(config.max_completed, config.max_bytes, K::ENTRY_OVERHEAD),
            long_waits: LongWaits::new(config.log_wait_after),
            dormant: DormantFlights::default(),
            refresher: Refresher::default(),
            walk: Mutex::default(),
            lost_from: AtomicU64::new(NEVER),
            reclaiming: Mutex::default(),
            closed: AtomicBool::new(false),
            has_stale: config.staleness.is_set().into(),
            generation,
            weak_self: Weak::clone(weak_self),
            alarms: Timer::shared(AlarmKind::Transition),
            reaper: Timer::shared(AlarmKind::Reaping),
            config,
        })
    }

    #[inline(always)]
    pub fn is_forked(&self) -> bool {
        fork::generation() != self.generation
    }

    #[inline(always)]
    pub fn check_fork(&self) -> Result<(), Error> {
        if self.is_forked() { Err(ErrorKind::Forked.into()) } else { Ok(()) }
    }

    #[inline(always)]
    pub(super) fn is_closed(&self) -> bool {
        self.closed.load(Ordering::Relaxed)
    }

    /// Returns whether work that may have taken effect must not be repeated.
    pub fn is_at_most_once(&self) -> bool {
        !self.policy.takes_over(false)
    }

    pub fn stats(&self) -> Stats {
        if self.is_forked() {
            return Stats::default();
        }
        let mut stats = self.parts.sum();
        stats.in_flight = stats.in_flight.saturating_sub(self.dormant.count());
        (stats.completed, stats.completed_bytes) = self.window.held();
        stats
    }

    /// Passes an event to a flight, and does what has to be done under the lock. `response` comes with some events.
    pub(super) fn pass(
        &self,
        mine: &ThreadPart<K, R>,
        entries: &mut Entries<K, R>,
        slot: Slot,
        event: FlightEvent,
        response: Option<FollowerOutcome<K, R>>,
        after: &mut After<K, R>,
    ) -> ToCaller {
        let entry = entries.at(slot);
        self.dormant.wake(entry);
        let (hash, mut waiting) = (entry.hash, entry.waiting());
        let Entry { flight, extras, .. } = entry;
        let queue = extras.as_ref().map_or(&NO_FOLLOWERS, |extras| &extras.followers);
        // The time matters where a lease or an offer ends, or a follower's wait.
        let now = if flight.until() != NEVER || queue.len() > 0 { clock::now() } else { 0 };
        let around = Around { queue, now, policy: self.policy, closed: self.is_closed() };
        let (next, effects) = flight.next(event, around);
        *flight = next;
        if let Some(follower) = effects.returned {
            let last = effects.to_the_end.then(|| entries.next_id(hash));
            let extras = entries.at(slot).extras_or_new(&self.defaults);
            match extras.followers.take_back(follower, last, now) {
                None => {
                    waiting += 1;
                    mine.counters.joined.increment();
                }
                Some(state) => {
                    after.timed_out = extras.waiters.clone().zip(Some(state));
                    mine.counters.timeouts.increment();
                }
            }
        }
        let entry = entries.at(slot);
        if let Some(follower) = effects.call
            && let Some(extras) = entry.extras()
            && let Some(follower) = extras.followers.0.get(&follower)
        {
            after.called = extras.waiters.clone().zip(Some(Arc::clone(&follower.state)));
            mine.counters.left.increment();
        }
        after.unheard = match effects.answer {
            Some(answer) => {
                mine.counters.left.add(waiting as u64);
                answer_followers(entry, answer, response, after)
            }
            None => response,
        };
        // A new leader isn't written yet. `succeed` does that, and sets the alarm.
        if !matches!(effects.reply, ToCaller::Lead(_)) {
            self.set_alarm(entry, effects.over);
        }
        if effects.over {
            after.removed = Some(entries.remove(slot));
            self.parts.return_place(mine);
        } else if next.stage() == FlightStage::Lost || effects.answer.is_some() {
            // Nobody follows any more, and the leader may be lost.
            self.expect_loss(0);
            if next.stage() == FlightStage::Lost {
                after.dormant = self.mark_dormant(entries, slot);
            }
        }
        effects.reply
    }

    /// From `at` on a flight may be without its leader.
    #[inline]
    pub(super) fn expect_loss(&self, at: Moment) {
        // Read first: a cache line that every begin wrote to would be fought over.
        if at < self.lost_from.load(Ordering::Relaxed) {
            self.lost_from.fetch_min(at, Ordering::Relaxed);
        }
    }

    /// Has the alarm of a flight ring when its lease or its offer ends, if a follower waits for that. Followers also learn which
    /// thread they wait for.
    pub(super) fn set_alarm(&self, entry: &mut Entry<K, R>, over: bool) {
        let (hash, thread) = (entry.hash, entry.thread);
        let Entry { flight, extras: Some(extras), .. } = entry else { return };
        let (lead, thread) = match flight.stage() {
            FlightStage::Led(leader) => (Some(leader), thread),
            FlightStage::Offered { to, late: Some(_) } => (Some(to), thread),
            FlightStage::Offered { to, late: None } => (Some(to), extras.followers.thread(to)),
            FlightStage::Lost => (None, 0),
        };
        if let Some(waiters) = &extras.waiters {
            waiters.leader.store(thread, Ordering::Relaxed);
        }
        let waited_for = !over && extras.followers.len() > 0 && flight.until() != NEVER;
        let wanted = lead.filter(|_| waited_for).map(|lead| (flight.until(), lead));
        if extras.alarm.map(|(at, lead, _)| (at, lead)) == wanted {
            return;
        }
        if let Some((_, _, alarm)) = extras.alarm.take() {
            self.alarms.cancel(alarm);
        }
        extras.alarm = wanted.map(|(at, lead)| {
            let alarm = Alarm::Flight { hash, id: lead.get() };
            (at, lead, self.alarms.set(at, self.alarmed(), alarm))
        });
    }

    pub(super) fn alarmed(&self) -> Weak<dyn Alarmed> {
        Weak::clone(&self.weak_self) as Weak<dyn Alarmed>
    }

    /// Does what an event has left to do. No lock may be held.
    #[inline(always)]
    pub(super) fn finish(&self, mut after: After<K, R>) {
        let After {
            dismissed: None,
            called: None,
            timed_out: None,
            unheard: None,
            dormant: None,
            ..
        } = after
        else {
            return self.finish_all(after);
        };
        // Most events concern no follower. Forgetting the empty fields saves checking them again.
        let removed = after.removed.take();
        std::mem::forget(after);
        if let Some(entry) = removed {
            recycle(self.parts.mine(), entry);
        }
    }

    #[inline(never)]
    fn finish_all(&self, after: After<K, R>) {
        let After { dismissed, called, timed_out, removed, unheard, dormant } = after;
        // Asked first: usually there is nobody, and even an empty loop costs instructions.
        if timed_out.is_some() || called.is_some() {
            for (waiters, state) in timed_out.into_iter().chain(called) {
                waiters.call(&state);
            }
        }
        if let Some((waiters, followers)) = dismissed {
            waiters.wake_all();
            let states = followers.0.values().map(|follower| &follower.state);
            states.filter(|state| !state.blocks()).for_each(|state| state.wake());
        }
        if let Some(ticket) = dormant {
            self.enqueue_dormant(ticket);
        }
        if let Some(entry) = removed {
            recycle(self.parts.mine(), entry);
        }
        drop(unheard);
    }
}

/// Returns the response if nobody follows.
fn answer_followers<K: StoredKey, R>(
    entry: &mut Entry<K, R>,
    answer: ToFollowers,
    response: Option<FollowerOutcome<K, R>>,
    after: &mut After<K, R>,
) -> Option<FollowerOutcome<K, R>> {
    let Entry { key, extras: Some(extras), .. } = entry else {
        return response;
    };
    let Some(waiters) = extras.waiters.take_if(|_| extras.followers.len() > 0) else {
        return response;
    };
    let followers = take(&mut extras.followers);
    let (outcome, rest) = match answer {
        ToFollowers::Response => (response.expect("it comes with the event"), None),
        ToFollowers::Error => match response {
            Some(FollowerOutcome::WorkError(error, _)) => {
                let retry = Box::new((key.share(), extras.fingerprint.clone()));
                (FollowerOutcome::WorkError(error, Some(retry)), None)
            }
            _ => unreachable!("the error comes with the event"),
        },
        ToFollowers::Bypass => (FollowerOutcome::Bypass, response),
        ToFollowers::Failed(kind) => (FollowerOutcome::Failed(kind), response),
        ToFollowers::Again => {
            (FollowerOutcome::Again(key.share(), extras.fingerprint.clone()), response)
        }
    };
    waiters.leader.store(0, Ordering::Relaxed);
    let _ = waiters.outcome.set(outcome);
    after.dismissed = Some((waiters, followers));
    rest
}

/// Drops what an entry had, which runs code of users, and keeps the entry itself for the next flight.
pub(super) fn recycle<K: StoredKey, R>(mine: Mine<'_, K, R>, mut entry: Box<Entry<K, R>>) {
    let had = (take(&mut entry.key), entry.extras.take());
    mine.keep_spare(entry);
    drop(mine);
    drop(had);
}

#[cfg(all(test, not(onceflight_shuttle)))]
mod tests {
    use std::time::Duration;

    use crate::table::begin::Query;
    use crate::table::flight::FlightStage;
    use crate::table::shards::folded;
    use crate::{Begin, DedupTable, TryBegin};

    /// Catches a follower that waits for ever behind a successor that hangs.
    #[test]
    fn the_lease_of_every_leader_is_watched_if_somebody_follows() {
        let table = DedupTable::<u8, u8>::builder().lease(Duration::from_secs(3600)).build();
        let is_watched = || {
            let shard = table.table.shards.lock(folded(table.query(&1).hash()));
            let entry = shard.entries.iter().next().expect("the key is in flight");
            let flight = entry.flight;
            let alarm = entry.extras().and_then(|extras| extras.alarm);
            alarm.is_some_and(|(at, lead, _)| {
                (at, FlightStage::Led(lead)) == (flight.until(), flight.stage())
            })
        };
        let Ok(Begin::Lead(lead)) = table.begin(&1) else { panic!("a vacant key") };
        assert!(!is_watched(), "nobody follows");
        let [Ok(TryBegin::Follower(second)), Ok(TryBegin::Follower(_third))] =
            [(); 2].map(|()| table.try_begin(&1))
        else {
            panic!("the key is in flight")
        };
        assert!(is_watched());
        lead.cancel().unwrap();
        let Ok(Begin::Lead(_successor)) = second.wait() else { panic!("it is the first") };
        assert!(is_watched());
    }
}
