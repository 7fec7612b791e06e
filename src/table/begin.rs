//! Begin: a caller leads, gets a response that is kept, or follows; and what a follower does until it has its outcome.

use std::mem::{forget, replace};
use std::sync::Arc;

use super::bucket::Slot;
use super::deadlock;
use super::entry::{Content, Entry, Extras, QueuedFollower, StoredKey, StoredResponse, Terms};
use super::flight::{Flight, FlightEvent, FlightStage, LeadId, Staleness, ToCaller};
use super::index::{Guard, folded};
use super::policy::Reason;
use super::stale::Beside;
use super::table::{After, MemoryTable};
use super::threads::ThreadPart;
use super::waiters::{FollowerState, Waiters, Waker};
use crate::clock::{self, Moment, NEVER};
use crate::error::{Error, ErrorKind};
use crate::thread::{has_promised, mark, serial_of};

/// A caller's key.
pub(crate) trait Query<K>: Copy {
    fn hash(&self) -> u64;
    /// Runs with a bucket locked: `Eq` of a user's key is allowed, and nothing else of theirs.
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

/// Where the entry is that callers of this key get to.
#[inline(always)]
pub(super) fn find<K: StoredKey, R, Q: Query<K>>(
    bucket: &Guard<'_, K, R>,
    hash: u32,
    query: Q,
) -> Option<Slot> {
    bucket.find(hash, |entry| entry.is_visible() && query.is(&entry.key))
}

/// The entry of a new flight. `key`: what the query made, unless that is to be done here.
#[inline(always)]
fn entry_of<K: StoredKey, R, Q: Query<K>>(
    mine: &ThreadPart<K, R>,
    query: Q,
    key: Option<K>,
    thread: u32,
    (id, until): (LeadId, Moment),
    extras: Option<Box<Extras<K, R>>>,
) -> Box<Entry<K, R>> {
    let mut entry = mine.take_spare().unwrap_or_else(Entry::new);
    (entry.hash, entry.thread) = (folded(query.hash()), mark(thread));
    // What was there owns nothing. Forgotten and not dropped, it costs nothing either.
    match key {
        Some(key) => forget(replace(&mut entry.key, key)),
        None => query.write_key(&mut entry.key),
    }
    forget(replace(&mut entry.content, Content::Flight(Flight::begun(id, until), extras)));
    entry
}

/// A request to begin.
#[derive(Clone, Copy)]
pub(crate) struct MemoryAsk<'a> {
    pub terms: Terms,
    pub fingerprint: Option<&'a [u8]>,
    /// `None`: as the table has it.
    pub staleness: Option<Staleness>,
    pub follow: Follow,
    /// When a follower that no thread blocks for leaves the queue.
    pub deadline: Moment,
}

/// A caller that has found an entry for its key.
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
    /// It is told through its `Waker`, or comes to look.
    Later,
}

/// A lead, as a caller gets it.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Granted {
    pub id: LeadId,
    pub attempt: u32,
}

/// What a begin ends with, after a wait or without one.
pub(crate) enum Arrived<R> {
    Lead(Granted),
    Shared(R),
    Replayed(R),
    Bypass,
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
        let hash = folded(query.hash());
        let mut key = query.is_cheap().then(|| query.to_key());
        loop {
            let mine = self.parts.mine();
            let mut bucket = self.index.lock(hash);
            if let Some(slot) = bucket.find(hash, |entry| query.is(&entry.key)) {
                let response = bucket.entry(slot).replay(None)?.clone();
                drop(bucket);
                mine.counters.replayed.increment();
                return Some(Arrived::Replayed(response));
            }
            if key.is_none() && Q::RUNS_USER_CODE {
                drop((bucket, mine));
                key = Some(query.to_key());
                continue;
            }
            let slot = bucket.vacancy()?;
            if self.is_closed() || !self.parts.take_place(&mine) {
                return None;
            }
            let (id, until) = (bucket.next_id(hash), clock::after(self.defaults.lease));
            bucket.fill(slot, entry_of(&mine, query, key, thread, (id, until), None));
            drop(bucket);
            self.count_lead(&mine, thread, until);
            return Some(Arrived::Lead(Granted { id, attempt: 1 }));
        }
    }

    #[inline(never)]
    pub fn begin<Q: Query<K>>(
        &self,
        query: Q,
        ask: &MemoryAsk<'_>,
        waker: Option<&Arc<dyn Waker>>,
    ) -> Result<MemoryBegun<K, R>, Error> {
        self.check_fork()?;
        if let Some(staleness) = ask.staleness {
            self.expect_stale(staleness)?;
        }
        let hash = folded(query.hash());
        let mut key = query.is_cheap().then(|| query.to_key());
        loop {
            let mine = self.parts.mine();
            let mut bucket = self.index.lock(hash);
            if self.is_closed() {
                return Err(ErrorKind::Closed.into());
            }
            let mut beside = None;
            if self.has_stale() {
                let found = self.look_beside(&mut bucket, hash, query, ask)?;
                if let Some(response) = found.answer(false) {
                    mine.counters.replayed.increment();
                    return Ok(MemoryBegun::Replayed(response));
                }
                beside = Some(Box::new(found));
            }
            if let Some(slot) = find(&bucket, hash, query) {
                if let Some(response) = bucket.entry(slot).replay(ask.fingerprint) {
                    let response = response.clone();
                    drop(bucket);
                    mine.counters.replayed.increment();
                    return Ok(MemoryBegun::Replayed(response));
                }
                let mut after = After::default();
                let caller = Caller { ask, waker, beside };
                let begun = self.meet(&mine, &mut bucket, slot, caller, &mut after);
                drop((bucket, mine));
                self.finish(after);
                if let Some(begun) = begun {
                    return begun;
                }
            } else if key.is_none() && Q::RUNS_USER_CODE {
                drop((bucket, mine));
                key = Some(query.to_key());
            } else if !self.parts.take_place(&mine) {
                drop((bucket, mine));
                self.make_room()?;
            } else {
                let id = bucket.next_id(hash);
                let until = clock::after(ask.terms.lease);
                let (thread, mut extras) = (ask.terms.thread, self.unusual(ask));
                if let Some(renewal) = beside.and_then(|beside| beside.renewal) {
                    extras.get_or_insert_with(|| Box::new(Extras::new(ask.terms))).renewal =
                        Some(renewal);
                }
                let entry = entry_of(&mine, query, key, thread, (id, until), extras);
                let crowded = self.index.insert(&mut bucket, entry);
                drop(bucket);
                self.count_lead(&mine, ask.terms.thread, until);
                drop(mine);
                if crowded {
                    self.index.grow(|| self.is_closed());
                }
                return Ok(MemoryBegun::Lead(Granted { id, attempt: 1 }));
            }
        }
    }

    /// What a request asks for beyond the defaults.
    #[inline(always)]
    fn unusual(&self, ask: &MemoryAsk<'_>) -> Option<Box<Extras<K, R>>> {
        let usual = Terms { thread: ask.terms.thread, ..self.defaults } == ask.terms;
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

    /// The key isn't vacant, and has no response to replay. `None`: its response had expired, and the key is vacant now.
    #[cold]
    fn meet(
        &self,
        mine: &ThreadPart<K, R>,
        bucket: &mut Guard<'_, K, R>,
        slot: Slot,
        caller: Caller<'_, R>,
        after: &mut After<K, R>,
    ) -> Option<Result<MemoryBegun<K, R>, Error>> {
        let entry = bucket.entry(slot);
        let ask = caller.ask;
        let alike = entry.fingerprint() == ask.fingerprint;
        match &entry.content {
            Content::Kept(_, kept) | Content::Executed(kept) if !clock::before(kept.expires) => {
                after.removed = Some(self.remove_kept(bucket, slot));
                None
            }
            _ if !alike => Some(Err(ErrorKind::Mismatch.into())),
            Content::Kept(..) | Content::Executed(_) => Some(Err(ErrorKind::NotKept.into())),
            Content::Flight(..) => Some(self.join(mine, bucket, slot, caller, after)),
            Content::Lasting(_) => unreachable!("no look-up finds it"),
            Content::Nothing => unreachable!("an entry without content is in no bucket"),
        }
    }

    /// The key is in flight: the caller follows, or leads if nobody else does.
    fn join(
        &self,
        mine: &ThreadPart<K, R>,
        bucket: &mut Guard<'_, K, R>,
        slot: Slot,
        Caller { ask, waker, beside }: Caller<'_, R>,
        after: &mut After<K, R>,
    ) -> Result<MemoryBegun<K, R>, Error> {
        let hash = bucket.entry(slot).hash;
        let id = bucket.next_id(hash);
        let Terms { lease, recovers, .. } = ask.terms;
        let begin = FlightEvent::Begin { id, until: clock::after(lease), recovers };
        match self.pass(mine, bucket, slot, begin, None, after) {
            ToCaller::Unknown => return Err(ErrorKind::Unknown.into()),
            ToCaller::Lead(reason) => {
                if let Some(beside) = beside {
                    bucket.entry(slot).extras_or_new(&self.defaults).renewal = beside.renewal;
                }
                return Ok(MemoryBegun::Lead(self.succeed(mine, bucket, slot, ask.terms, reason)));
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
        let entry = bucket.entry(slot);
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
        let follower = QueuedFollower { state: Arc::clone(&state), terms, deadline, long_from };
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
        bucket: &mut Guard<'_, K, R>,
        slot: Slot,
        terms: Terms,
        reason: Reason,
    ) -> Granted {
        let entry = bucket.entry(slot);
        entry.thread = mark(terms.thread);
        let extras = entry.extras_or_new(&self.defaults);
        (extras.terms, extras.fence) = (terms, 0);
        self.set_alarm(entry, false);
        match reason {
            Reason::Cancelled => mine.counters.promotions.increment(),
            Reason::Lost => mine.counters.takeovers.increment(),
        }
        let flight = *entry.flight().expect("it has a new leader");
        self.count_lead(mine, terms.thread, flight.until());
        let FlightStage::Led(id) = flight.stage() else { unreachable!("it has a new leader") };
        Granted { id, attempt: flight.attempt() }
    }

    /// A follower accepts the lead, if that is on offer to it.
    pub(super) fn accept(&self, hash: u32, state: &FollowerState) -> Option<Granted> {
        let mut after = After::default();
        let mine = self.parts.mine();
        let mut bucket = self.index.lock(hash);
        let id = state.id();
        let slot = bucket.find_any(|entry| entry.is_offered_to(id))?;
        let terms = bucket.entry(slot).extras_or_new(&self.defaults).followers.0.remove(&id)?.terms;
        let accept = FlightEvent::Accept { until: clock::after(terms.lease) };
        let reply = self.pass(&mine, &mut bucket, slot, accept, None, &mut after);
        let ToCaller::Lead(reason) = reply else { unreachable!("the lead is on offer") };
        let granted = self.succeed(&mine, &mut bucket, slot, terms, reason);
        drop((bucket, mine));
        self.finish(after);
        Some(granted)
    }

    /// The thread that began the lead that a follower waits for. `None`: that thread settles it itself, or the wait may end without it.
    pub(super) fn beginner(&self, hash: u32, state: &FollowerState) -> Option<u32> {
        let mut bucket = self.index.lock(hash);
        let slot = bucket.find_any(|entry| entry.has_follower(state.id()))?;
        let entry = bucket.entry(slot);
        let (flight, extras) = (entry.flight()?, entry.extras()?);
        let is_endless = flight.until() == NEVER && extras.elsewhere.is_none();
        let is_led = matches!(flight.stage(), FlightStage::Led(_));
        (is_led && is_endless && !has_promised(entry.thread)).then(|| serial_of(entry.thread))
    }

    /// A follower leaves the queue. An offer to it passes on. `false`: it had left before, and has an outcome.
    pub(super) fn leave(&self, hash: u32, state: &FollowerState, timed_out: bool) -> bool {
        let mut after = After::default();
        let mine = self.parts.mine();
        let mut bucket = self.index.lock(hash);
        let id = state.id();
        let Some(slot) = bucket.find_any(|entry| entry.has_follower(id)) else { return false };
        let entry = bucket.entry(slot);
        entry.extras_or_new(&self.defaults).followers.0.remove(&id);
        if entry.is_offered_to(id) {
            self.pass(&mine, &mut bucket, slot, FlightEvent::PassOn, None, &mut after);
        } else {
            mine.counters.left.increment();
            self.set_alarm(entry, false);
        }
        mine.counters.timeouts.add(u64::from(timed_out));
        drop((bucket, mine));
        self.finish(after);
        true
    }
}
