//! Begin: a caller leads, gets a response that is kept, or follows; and what a follower does until it has its outcome.

use std::mem::{ManuallyDrop, forget, replace};
use std::sync::Arc;

use super::deadlock;
use super::entries::{Entries, Slot};
use super::entry::{Entry, Extras, QueuedFollower, StoredKey, StoredResponse, Terms};
use super::flight::{Flight, FlightEvent, FlightStage, LeadId, ToCaller};
use super::kept::Kept;
use super::policy::Reason;
use super::shards::{Guard, Shard, folded};
use super::stale::Beside;
use super::table::{After, MemoryTable};
use super::threads::ThreadPart;
use super::waiters::{FollowerState, Waiters, Waker};
use crate::error::{Error, ErrorKind};
use crate::platform::clock::{self, Moment, NEVER};
use crate::platform::thread::{has_promised, mark, serial_of};

/// A caller's key.
pub(crate) trait Query<K>: Copy {
    fn hash(&self) -> u64;
    /// Runs with a shard locked: `Eq` of a user's key is allowed, and nothing else of theirs.
    fn is(&self, key: &K) -> bool;
    /// Makes the key that is stored.
    fn to_key(&self) -> K;
    /// Whether that runs code of users, so that nothing may be locked.
    const RUNS_USER_CODE: bool;
    /// Whether it only copies a few words, so that it may be done before it is known whether the key is vacant.
    fn is_cheap(&self) -> bool {
        false
    }
    /// Makes the key where it is stored, in place of one that owns nothing.
    #[inline(always)]
    fn write_key(&self, place: &mut K) {
        *place = self.to_key();
    }
}

impl<K, R> Shard<K, R> {
    /// The response of a key, and its place.
    #[inline(always)]
    pub fn kept_for(&self, hash: u32, query: impl Query<K>) -> Option<(usize, &Kept<K, R>)> {
        self.kept.find(hash, |kept| query.is(&kept.key))
    }

    /// The flight that callers of a key get to.
    #[inline(always)]
    pub fn flight_for(&self, hash: u32, query: impl Query<K>) -> Option<Slot> {
        let is = move |it: &Entry<K, R>| it.hash == hash && it.is_visible() && query.is(&it.key);
        self.entries.find(hash, is)
    }
}

/// The entry of a new flight. `key`: what the query made, unless that is to be done here.
#[inline(always)]
fn entry_of<K: StoredKey, R, Q: Query<K>>(
    mine: &ThreadPart<K, R>,
    query: Q,
    key: &mut Option<K>,
    thread: u32,
    (id, until): (LeadId, Moment),
    extras: Option<Box<Extras<K, R>>>,
) -> Box<Entry<K, R>> {
    let mut entry = mine.take_spare().unwrap_or_else(Entry::new);
    (entry.hash, entry.thread) = (folded(query.hash()), mark(thread));
    // What was there owns nothing. Forgotten and not dropped, it costs nothing either.
    match key.take() {
        Some(key) => forget(replace(&mut entry.key, key)),
        None => query.write_key(&mut entry.key),
    }
    forget(replace(&mut entry.extras, extras));
    entry.flight = Flight::begun(id, until);
    entry
}

/// A request to begin.
#[derive(Clone, Copy)]
pub(crate) struct MemoryAsk<'a> {
    pub terms: Terms,
    pub fingerprint: Option<&'a [u8]>,
    pub follow: Follow,
    /// When a follower that no thread blocks for leaves the queue.
    pub deadline: Moment,
}

/// A caller that has found its key in flight.
struct Caller<'a, R> {
    ask: &'a MemoryAsk<'a>,
    waker: Option<&'a Arc<dyn Waker>>,
    /// In a box, so that a table without stale results moves and drops one word.
    beside: Option<Box<Beside<R>>>,
}

/// Whether a caller waits for a flight.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Follow {
    No,
    /// Its thread blocks.
    Blocking,
    /// Its `Waker` is called, or it comes to look.
    Later,
}

/// A lead, as a caller gets it.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Granted {
    pub id: LeadId,
    pub attempt: u32,
}

/// What a begin ends with in any table, after a wait or without one. `L` is what a leader gets.
pub(crate) enum Arrived<R, L = Granted> {
    Lead(L),
    Shared(R),
    Replayed(R),
    Bypass,
}

impl<R, L> Arrived<R, L> {
    pub fn map_lead<T>(self, map: impl FnOnce(L) -> T) -> Arrived<R, T> {
        match self {
            Self::Lead(lead) => Arrived::Lead(map(lead)),
            Self::Shared(response) => Arrived::Shared(response),
            Self::Replayed(response) => Arrived::Replayed(response),
            Self::Bypass => Arrived::Bypass,
        }
    }
}

pub(crate) enum MemoryBegun<K: StoredKey, R: StoredResponse> {
    Lead(Granted),
    Replayed(R),
    Follow(Joined<K, R>),
}

/// What a follower has. It keeps the table alive: once others see that a thread waits, they may free the handle.
pub(crate) struct Joined<K: StoredKey, R: StoredResponse> {
    pub(super) table: Arc<MemoryTable<K, R>>,
    pub(super) waiters: Arc<Waiters<K, R>>,
    pub(super) state: Arc<FollowerState>,
}

impl<K: StoredKey, R: StoredResponse> MemoryTable<K, R> {
    /// The usual cases of a plain begin, done quickly: the key has a response, or it is vacant. `None`: it is another case, and
    /// nothing was done. `tests/table/fast.rs` compares it with `begin`.
    #[inline(always)]
    pub fn begin_fast<Q: Query<K>>(&self, query: Q, thread: u32) -> Option<Arrived<R>> {
        if self.is_forked() {
            return None;
        }
        let (hash, mine) = (folded(query.hash()), self.parts.mine_unlocked()?);
        // A cheap key owns nothing. Without a destructor, the compiler can keep it in registers.
        let mut key = ManuallyDrop::new(query.is_cheap().then(|| query.to_key()));
        let shard = self.shards.lock(hash);
        if let Some((_, kept)) = shard.kept_for(hash, query) {
            let response = kept.replay_plain()?.clone();
            drop(shard);
            mine.counters.replayed.increment();
            return Some(Arrived::Replayed(response));
        }
        let id = if key.is_none() && Q::RUNS_USER_CODE {
            // A follower never copies the key.
            shard.flight_for(hash, query).is_none().then_some(())?;
            drop(shard);
            self.lead_with_new_key(mine, query, thread)
        } else {
            self.lead_fast(mine, shard, query, &mut key, thread)
        };
        Some(Arrived::Lead(Granted { id: id?, attempt: 1 }))
    }

    /// Makes the key with nothing locked, and looks again.
    #[inline(never)]
    fn lead_with_new_key<Q: Query<K>>(
        &self,
        mine: &ThreadPart<K, R>,
        query: Q,
        thread: u32,
    ) -> Option<LeadId> {
        let (hash, mut key) = (folded(query.hash()), Some(query.to_key()));
        let shard = self.shards.lock(hash);
        shard.kept_for(hash, query).is_none().then_some(())?;
        self.lead_fast(mine, shard, query, &mut key, thread)
    }

    /// The key has no response. The caller leads if it is vacant.
    #[inline(always)]
    fn lead_fast<Q: Query<K>>(
        &self,
        mine: &ThreadPart<K, R>,
        mut shard: Guard<'_, K, R>,
        query: Q,
        key: &mut Option<K>,
        thread: u32,
    ) -> Option<LeadId> {
        let hash = folded(query.hash());
        let is_taken = shard.flight_for(hash, query).is_some();
        if is_taken || self.is_closed() || !self.parts.take_place(mine) {
            return None;
        }
        let (id, until) = (shard.entries.next_id(hash), clock::after(self.defaults.lease));
        shard.entries.insert(entry_of(mine, query, key, thread, (id, until), None));
        drop(shard);
        self.count_lead(mine, thread, until);
        Some(id)
    }

    #[inline(never)]
    pub fn begin<Q: Query<K>>(
        &self,
        query: Q,
        ask: &MemoryAsk<'_>,
        waker: Option<&Arc<dyn Waker>>,
    ) -> Result<MemoryBegun<K, R>, Error> {
        self.check_fork()?;
        if ask.terms.staleness.is_set() {
            self.expect_stale(ask.terms.staleness)?;
        }
        let hash = folded(query.hash());
        let mut key = query.is_cheap().then(|| query.to_key());
        loop {
            let mine = self.parts.mine();
            let mut shard = self.shards.lock(hash);
            if self.is_closed() {
                return Err(ErrorKind::Closed.into());
            }
            let kept = shard.kept_for(hash, query);
            if let Some((place, kept)) = kept.filter(|(_, kept)| kept.lasting().is_none()) {
                if let Some(response) = kept.replay(ask.fingerprint) {
                    let response = response.clone();
                    drop(shard);
                    mine.counters.replayed.increment();
                    return Ok(MemoryBegun::Replayed(response));
                }
                if kept.is_valid() {
                    let alike = kept.fingerprint() == ask.fingerprint;
                    return Err(if alike { ErrorKind::NotKept } else { ErrorKind::Mismatch }.into());
                }
                let expired = self.window.remove(&mut shard.kept, place);
                drop((shard, mine));
                drop(expired);
                continue;
            }
            let mut beside = None;
            if self.has_stale() {
                let found = Beside::of(kept.map(|(_, kept)| kept), ask.fingerprint, &ask.terms)?;
                if let Some(response) = found.answer(false) {
                    mine.counters.replayed.increment();
                    return Ok(MemoryBegun::Replayed(response));
                }
                beside = Some(Box::new(found));
            }
            if let Some(slot) = shard.flight_for(hash, query) {
                let mut after = After::default();
                let caller = Caller { ask, waker, beside };
                let begun = self.join(&mine, &mut shard.entries, slot, caller, &mut after);
                drop((shard, mine));
                self.finish(after);
                return begun;
            } else if key.is_none() && Q::RUNS_USER_CODE {
                drop((shard, mine));
                key = Some(query.to_key());
            } else if !self.parts.take_place(&mine) {
                drop((shard, mine));
                self.make_room()?;
            } else {
                let id = shard.entries.next_id(hash);
                let until = clock::after(ask.terms.lease);
                let (thread, mut extras) = (ask.terms.thread, self.unusual(ask));
                if let Some(lead) = beside.and_then(|beside| beside.made_by) {
                    extras.get_or_insert_with(|| Box::new(Extras::new(ask.terms))).replaces =
                        Some(lead);
                }
                shard.entries.insert(entry_of(&mine, query, &mut key, thread, (id, until), extras));
                drop(shard);
                self.count_lead(&mine, thread, until);
                return Ok(MemoryBegun::Lead(Granted { id, attempt: 1 }));
            }
        }
    }

    /// What a request asks for beyond the defaults.
    #[inline(always)]
    fn unusual(&self, ask: &MemoryAsk<'_>) -> Option<Box<Extras<K, R>>> {
        let Terms { thread, refresh, .. } = ask.terms;
        let usual = Terms { thread, refresh, ..self.defaults } == ask.terms;
        if usual && ask.fingerprint.is_none() {
            return None;
        }
        let mut extras = Extras::new(ask.terms);
        extras.fingerprint = ask.fingerprint.map(Box::from);
        Some(Box::new(extras))
    }

    #[inline(always)]
    fn count_lead(&self, mine: &ThreadPart<K, R>, thread: u32, until: Moment) {
        mine.counters.leads.increment();
        deadlock::lead_taken(thread);
        if until != NEVER {
            self.expect_loss(until);
        }
    }

    /// The key is in flight: the caller follows, or leads if nobody else does.
    #[cold]
    fn join(
        &self,
        mine: &ThreadPart<K, R>,
        entries: &mut Entries<K, R>,
        slot: Slot,
        Caller { ask, waker, beside }: Caller<'_, R>,
        after: &mut After<K, R>,
    ) -> Result<MemoryBegun<K, R>, Error> {
        if entries.at(slot).fingerprint() != ask.fingerprint {
            return Err(ErrorKind::Mismatch.into());
        }
        let hash = entries.at(slot).hash;
        let id = entries.next_id(hash);
        let Terms { lease, recovers, .. } = ask.terms;
        let begin = FlightEvent::Begin { id, until: clock::after(lease), recovers };
        match self.pass(mine, entries, slot, begin, None, after) {
            ToCaller::Unknown => return Err(ErrorKind::Unknown.into()),
            ToCaller::Lead(reason) => {
                if let Some(beside) = beside {
                    entries.at(slot).extras_or_new(&self.defaults).replaces = beside.made_by;
                }
                return Ok(MemoryBegun::Lead(self.succeed(mine, entries, slot, ask.terms, reason)));
            }
            ToCaller::Follow | ToCaller::Done => {}
        }
        if let Some(response) = beside.and_then(|beside| beside.answer(true)) {
            mine.counters.replayed.increment();
            return Ok(MemoryBegun::Replayed(response));
        }
        if ask.follow == Follow::No {
            mine.counters.timeouts.increment();
            return Err(ErrorKind::Timeout.into());
        }
        let entry = entries.at(slot);
        let most = self.config.max_waiters;
        if entry.waiting() >= most {
            let detail = format!(
                "{most} callers wait for this key, as many as max_waiters allows; raise it, or try again later"
            );
            return Err(Error::new(ErrorKind::Overloaded, detail));
        }
        let extras = entry.extras_or_new(&self.defaults);
        let waiters = extras.waiters.get_or_insert_with(Arc::default);
        let waiters = Arc::clone(waiters);
        let state =
            Arc::new(FollowerState::new(id, ask.follow == Follow::Blocking, waker.cloned()));
        let (MemoryAsk { terms, deadline, .. }, long_from) =
            (*ask, clock::after(self.long_waits.after));
        let follower = QueuedFollower {
            state: Arc::clone(&state),
            terms,
            deadline,
            long_from,
            is_paused: false,
        };
        extras.followers.0.insert(id, follower);
        self.set_alarm(entry, false);
        mine.counters.joined.increment();
        let table = self.weak_self.upgrade().expect("its caller holds it");
        Ok(MemoryBegun::Follow(Joined { table, waiters, state }))
    }

    /// A flight has a new leader, with these terms.
    fn succeed(
        &self,
        mine: &ThreadPart<K, R>,
        entries: &mut Entries<K, R>,
        slot: Slot,
        terms: Terms,
        reason: Reason,
    ) -> Granted {
        let entry = entries.at(slot);
        entry.thread = mark(terms.thread);
        let extras = entry.extras_or_new(&self.defaults);
        (extras.terms, extras.fence) = (terms, 0);
        self.set_alarm(entry, false);
        match reason {
            Reason::Cancelled => mine.counters.promotions.increment(),
            Reason::Lost => mine.counters.takeovers.increment(),
        }
        let flight = entry.flight;
        self.count_lead(mine, terms.thread, flight.until());
        let FlightStage::Led(id) = flight.stage() else { unreachable!("it has a new leader") };
        Granted { id, attempt: flight.attempt() }
    }

    /// A follower accepts the lead, if that is on offer to it.
    pub(super) fn accept(&self, hash: u32, state: &FollowerState) -> Option<Granted> {
        let mut after = After::default();
        let mine = self.parts.mine();
        let mut shard = self.shards.lock(hash);
        let id = state.id();
        let slot = shard.entries.find(hash, |entry| entry.flight.is_offered_to(id))?;
        let terms =
            shard.entries.at(slot).extras_or_new(&self.defaults).followers.0.remove(&id)?.terms;
        let accept = FlightEvent::Accept { until: clock::after(terms.lease) };
        let reply = self.pass(&mine, &mut shard.entries, slot, accept, None, &mut after);
        let ToCaller::Lead(reason) = reply else { unreachable!("the lead is on offer") };
        let granted = self.succeed(&mine, &mut shard.entries, slot, terms, reason);
        drop((shard, mine));
        self.finish(after);
        Some(granted)
    }

    /// The thread that began the lead that a follower waits for. `None`: that thread settles it itself, or the wait may end without it.
    pub(super) fn beginner(&self, hash: u32, state: &FollowerState) -> Option<u32> {
        let mut shard = self.shards.lock(hash);
        let slot = shard.entries.find(hash, |entry| entry.has_follower(state.id()))?;
        let entry = shard.entries.at(slot);
        let (flight, extras) = (entry.flight, entry.extras()?);
        let is_endless = flight.until() == NEVER && extras.elsewhere.is_none();
        let is_led = matches!(flight.stage(), FlightStage::Led(_));
        (is_led && is_endless && !has_promised(entry.thread)).then(|| serial_of(entry.thread))
    }

    /// Stops or resumes offering the lead to a follower. Pausing passes on an offer that it has.
    pub(super) fn set_paused(&self, hash: u32, state: &FollowerState, is_paused: bool) {
        let mut after = After::default();
        let mine = self.parts.mine();
        let mut shard = self.shards.lock(hash);
        let id = state.id();
        let Some(slot) = shard.entries.find(hash, |entry| entry.has_follower(id)) else { return };
        let entry = shard.entries.at(slot);
        let followers = &mut entry.extras_or_new(&self.defaults).followers;
        followers.0.entry(id).and_modify(|follower| follower.is_paused = is_paused);
        if is_paused && entry.flight.is_offered_to(id) {
            self.pass(&mine, &mut shard.entries, slot, FlightEvent::Pause, None, &mut after);
        }
        drop((shard, mine));
        self.finish(after);
    }

    /// A follower leaves the queue. An offer to it passes on. `false`: it had left before, and has an outcome.
    pub(super) fn leave(&self, hash: u32, state: &FollowerState, timed_out: bool) -> bool {
        let mut after = After::default();
        let mine = self.parts.mine();
        let mut shard = self.shards.lock(hash);
        let id = state.id();
        let Some(slot) = shard.entries.find(hash, |entry| entry.has_follower(id)) else {
            return false;
        };
        let entry = shard.entries.at(slot);
        entry.extras_or_new(&self.defaults).followers.0.remove(&id);
        if entry.flight.is_offered_to(id) {
            self.pass(&mine, &mut shard.entries, slot, FlightEvent::PassOn, None, &mut after);
        } else {
            mine.counters.left.increment();
            self.set_alarm(entry, false);
        }
        mine.counters.timeouts.add(u64::from(timed_out));
        drop((shard, mine));
        self.finish(after);
        true
    }
}
