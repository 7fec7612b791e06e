//! One caller's begin, from its first look to its outcome.
//!
//! A *group* is the callers of this process that have the same key and fingerprint. One of them has the *turn*: it asks the store, and
//! answers the others, who follow it.
//!
//! | state | what the caller does in it | what comes next |
//! |-|-|-|
//! | joining | looks for a group of its key | following, if there is one; otherwise it begins one: claiming |
//! | following | waits for the caller that has the turn | its answer is this caller's outcome; or the turn passes on to this one: claiming |
//! | claiming | asks the store for the lead | it leads, or the store has the response: an outcome; another process leads: watching |
//! | watching | waits until that process has settled, or its lease has ended; also while the store is away, until its timeout; or for a moment, if another connection's transaction holds the key | claiming |
//! | over | nothing: it has its outcome | |
//!
//! A caller that has the turn and can't go on, because its time is up or it panics, passes the turn on to the next follower.
//!
//! A caller that blocks waits in `following` and `watching`. For one that doesn't, threads of the table take the steps, and come back
//! when a waker is called (`pending.rs`).

pub(super) mod many;
mod review;
#[cfg(test)]
mod tests;

use std::mem;
use std::sync::Arc;
use std::time::{Duration, Instant};

use super::turn::{ClaimTurn, LockedLook};
use crate::error::{Error, ErrorKind};
use crate::idempotency::callers::{
    Asking, Begun, DatedAnswer, GroupAnswer, NOT_FROM_STORE, Stamp, kept,
};
use crate::idempotency::duties::LeadDuties;
use crate::idempotency::duties::reader::{Met, meet};
use crate::idempotency::former::binds;
use crate::idempotency::held::LeadPlace;
use crate::idempotency::table::StoreTable;
use crate::platform::clock::{self, Moment, NEVER, from_now};
use crate::platform::runtime;
use crate::store::{Claimed, RecordKey, RecordState, Token};
use crate::table::internal::{
    Arrived, BytesKey, BytesQuery, Follow, Granted, MemoryAsk, MemoryBegun, SharedValue, Terms,
    Waiter, Waker,
};

/// A caller that has no outcome yet.
pub(crate) struct ClaimAttempt {
    shared: Arc<StoreTable>,
    asking: Asking,
    /// What it has asked for before it went to the record of an earlier release.
    left: Option<Box<Asking>>,
    /// The key by which questions to the store are numbered. (`asking.key` may become an earlier name of the record.)
    numbered_by: Arc<RecordKey>,
    /// What its group is known by: scope, key and fingerprint in one string of bytes.
    group: Box<[u8]>,
    hash: u64,
    deadline: Moment,
    /// The timeout and the deadline of a caller that takes stale results, while it asks without waiting.
    patience: Option<(Duration, Moment)>,
    /// From when on its wait is logged.
    long_from: Moment,
    /// The last question about its key that was sent before this caller came. Answers to that one and to earlier ones aren't for it: the
    /// key may have been forgotten since.
    before: Stamp,
    /// The epoch of the lead whose outcome it has waited for.
    awaited: Option<u64>,
    /// Whether it has followed another group before, whose answer was too old for it.
    has_rejoined: bool,
    /// Of a caller that doesn't block: called when the attempt can go on.
    waker: Option<Arc<dyn Waker>>,
    state: ClaimState,
    /// Whether a caller that doesn't block has nothing to do now.
    is_idle: bool,
}

/// What [`ClaimAttempt::until_turn`] came to.
pub(crate) enum Turned {
    Turn(ClaimTurn),
    Begun(Begun),
}

/// A caller that follows another one of this process.
type GroupFollower = Waiter<BytesKey, SharedValue<DatedAnswer>>;

enum ClaimState {
    Joining,
    Following(Box<GroupFollower>),
    Claiming(ClaimTurn),
    /// Until when, at the latest.
    Watching(ClaimTurn, Moment),
    Over,
}

impl ClaimAttempt {
    pub fn new(
        shared: &Arc<StoreTable>,
        mut asking: Asking,
        waker: Option<Arc<dyn Waker>>,
    ) -> Self {
        let asks_first = asking.renewal.is_some() && !asking.timeout.is_zero();
        let timeout = asks_first.then(|| mem::take(&mut asking.timeout));
        let group = asking.group();
        Self {
            hash: shared.hasher.hash(&group),
            deadline: from_now(asking.timeout),
            patience: timeout.map(|timeout| (timeout, from_now(timeout))),
            long_from: from_now(shared.config.log_wait_after),
            before: shared.callers.last_stamp(&asking.key),
            awaited: None,
            has_rejoined: false,
            shared: Arc::clone(shared),
            numbered_by: Arc::clone(&asking.key),
            asking,
            left: None,
            group,
            waker,
            state: ClaimState::Joining,
            is_idle: false,
        }
    }

    /// Blocks until there is an outcome.
    pub fn run(mut self) -> Result<Begun, Error> {
        loop {
            if let Some(outcome) = self.step() {
                self.shared.count(&outcome);
                return outcome;
            }
        }
    }

    /// Blocks until it is this caller's turn to ask the store, or there is an outcome without.
    pub(crate) fn until_turn(mut self) -> Result<Turned, Error> {
        loop {
            if let Some(turn) = self.own_turn() {
                return Ok(Turned::Turn(turn));
            }
            if let Some(outcome) = self.advance() {
                self.shared.count(&outcome);
                return outcome.map(Turned::Begun);
            }
        }
    }

    /// Gives the turn away, if this caller is about to ask the store.
    fn own_turn(&mut self) -> Option<ClaimTurn> {
        match mem::replace(&mut self.state, ClaimState::Over) {
            ClaimState::Claiming(turn) => return Some(turn),
            state => self.state = state,
        }
        None
    }

    /// Goes on as far as it can. `None`: nothing to do until its waker is called, or
    /// [`next_look`](Self::next_look) has come. (A caller that blocks has waited, and calls again.)
    pub fn step(&mut self) -> Option<Result<Begun, Error>> {
        loop {
            if let Some(outcome) = self.advance() {
                return Some(outcome);
            }
            if mem::take(&mut self.is_idle) {
                return None;
            }
        }
    }

    /// Whether there is somebody to wait for, here or elsewhere, as far as is known without the store.
    pub fn waits_for_others(&self) -> bool {
        match &self.state {
            ClaimState::Joining => {
                let query = BytesQuery { key: &self.group, hash: self.hash };
                self.shared.callers.groups.is_in_flight(query)
            }
            // Not if its answer or its turn has come.
            ClaimState::Following(waiter) => !waiter.is_told() || waiter.has_timed_out(),
            ClaimState::Watching(..) => true,
            ClaimState::Claiming(_) | ClaimState::Over => false,
        }
    }

    /// Whether its outcome is here: the next steps don't ask the store.
    pub fn is_answered(&self) -> bool {
        match &self.state {
            ClaimState::Following(waiter) => waiter.shared().is_some_and(|it| self.may_have(it)),
            _ => false,
        }
    }

    /// Whether the answer of its group is for this caller, too.
    fn may_have(&self, found: &DatedAnswer) -> bool {
        // Otherwise it may be what was forgotten before this caller came; or whoever asked mustn't recover, and this caller may.
        found.stamp > self.before && !(self.asking.recover && found.answer.is_unknown())
    }

    /// Whether another process leads, as far as is known.
    pub fn watches(&self) -> bool {
        matches!(self.state, ClaimState::Watching(..))
    }

    /// One transition. `None`: go on, unless it `is_idle`.
    fn advance(&mut self) -> Option<Result<Begun, Error>> {
        let (state, next) = match mem::replace(&mut self.state, ClaimState::Over) {
            ClaimState::Joining => self.join(),
            ClaimState::Following(waiter) => self.follow(waiter),
            ClaimState::Claiming(turn) => self.claim(turn),
            ClaimState::Watching(turn, until) => self.watch(turn, until),
            ClaimState::Over => done(Err(ErrorKind::Invalid.into())),
        };
        self.state = state;
        match next {
            ClaimStep::Go => None,
            ClaimStep::Wait => {
                self.is_idle = true;
                None
            }
            ClaimStep::Done(outcome) => {
                match (self.or_stale(outcome), self.patience.take()) {
                    // Others lead, and there is no stale result.
                    (Err(error), Some(patience)) if error.kind() == ErrorKind::Timeout => {
                        (self.asking.timeout, self.deadline) = patience;
                        self.state = ClaimState::Joining;
                        None
                    }
                    (outcome, _) => Some(outcome),
                }
            }
        }
    }

    /// When it has something to do though its waker isn't called. (Followers are woken at their deadlines.)
    pub fn next_look(&self) -> Moment {
        if let ClaimState::Watching(_, until) = &self.state { *until } else { NEVER }
    }

    fn blocks(&self) -> bool {
        self.waker.is_none()
    }

    /// It asks again in a moment, since another connection's transaction holds the key.
    fn pause(&self, turn: ClaimTurn) -> (ClaimState, ClaimStep) {
        let step = if self.blocks() { ClaimStep::Go } else { ClaimStep::Wait };
        (ClaimState::Watching(turn, from_now(PAUSE)), step)
    }

    fn join(&mut self) -> (ClaimState, ClaimStep) {
        if let Err(error) = self.shared.check_fork() {
            return done(Err(error));
        }
        let ask = self.ask();
        let query = BytesQuery { key: &self.group, hash: self.hash };
        match self.shared.callers.groups.begin(query, &ask, self.waker.as_ref()) {
            Ok(MemoryBegun::Lead(granted)) => self.take_turn(granted),
            Ok(MemoryBegun::Follow(joined)) => {
                let waiter = Waiter::new(joined, self.hash, &ask, self.waker.clone());
                (ClaimState::Following(Box::new(waiter)), ClaimStep::Go)
            }
            Ok(MemoryBegun::Replayed(_)) => unreachable!("groups here are never kept"),
            Err(error) if error.kind() == ErrorKind::Timeout => done(self.peek()),
            Err(error) => done(Err(error)),
        }
    }

    fn ask(&self) -> MemoryAsk<'static> {
        let follow = match (self.asking.timeout.is_zero(), self.blocks()) {
            (true, _) => Follow::No,
            (false, true) => Follow::Blocking,
            (false, false) => Follow::Later,
        };
        let terms = Terms { thread: self.asking.thread, ..self.shared.callers.groups.defaults };
        let deadline = if follow == Follow::Later { self.deadline } else { NEVER };
        MemoryAsk { terms, fingerprint: None, follow, deadline }
    }

    /// Reads the record without claiming the key: for a caller that doesn't wait while others are busy with the key, and for one that can't
    /// lead since the process has too many leads. If a response is kept, it gets that.
    fn peek(&self) -> Result<Begun, Error> {
        let asking = &self.asking;
        let Some(record) = self.shared.store.read(&asking.key, self.store_deadline(false))? else {
            return Err(ErrorKind::Timeout.into());
        };
        if binds(&record) && record.fingerprint.as_deref() != asking.fingerprint.as_deref() {
            // Only a claim finds out what a unique key's record means for another caller.
            let [mine, stored] = [asking.fingerprint.as_deref(), record.fingerprint.as_deref()]
                .map(Option::unwrap_or_default);
            let is_own = asking.unique.is_none() || meet(mine, stored) == Met::Own;
            return Err(if is_own { ErrorKind::Mismatch } else { ErrorKind::Timeout }.into());
        }
        let lost =
            record.state == RecordState::InProgress && record.lease_left == Some(Duration::ZERO);
        match record.response {
            Some(response) => kept(&response).map(Begun::Replayed),
            None if lost && !asking.takes_over() => Err(ErrorKind::Unknown.into()),
            None => Err(ErrorKind::Timeout.into()),
        }
    }

    fn follow(&mut self, mut waiter: Box<GroupFollower>) -> (ClaimState, ClaimStep) {
        let arrived = if self.blocks() {
            waiter.wait(self.deadline, true)
        } else {
            match waiter.poll() {
                Some(arrived) => arrived,
                None => return (ClaimState::Following(waiter), ClaimStep::Wait),
            }
        };
        match arrived {
            Ok(Arrived::Lead(granted)) => self.take_turn(granted),
            Ok(Arrived::Bypass) => done(Ok(Begun::Bypass)),
            Ok(Arrived::Shared(found) | Arrived::Replayed(found)) => {
                if self.may_have(&found) {
                    return done(found.answer.outcome());
                }
                self.awaited = found.epoch;
                self.has_rejoined = true;
                (ClaimState::Joining, ClaimStep::Go)
            }
            Err(error) => done(Err(error)),
        }
    }

    fn take_turn(&self, granted: Granted) -> (ClaimState, ClaimStep) {
        match ClaimTurn::new(&self.shared, granted, self.has_rejoined) {
            Ok(mut turn) => {
                if let Some(epoch) = self.awaited {
                    turn.wait_for(epoch);
                }
                (ClaimState::Claiming(turn), ClaimStep::Go)
            }
            Err(error) => done(Err(error)),
        }
    }

    fn claim(&mut self, mut turn: ClaimTurn) -> (ClaimState, ClaimStep) {
        self.shared.give_leader_time(&self.asking, turn.awaited.is_some());
        let first_limit = self.time_limit(&turn);
        let first_sent = clock::now();
        if let Err(error) = self.shared.find_former_name(&mut self.asking, first_limit) {
            return self.wait_out(turn, first_sent, error);
        }
        let (shared, asking) = (&Arc::clone(&self.shared), &self.asking);
        let may_wait = !asking.timeout.is_zero();
        let look = turn.is_locked.then(|| LockedLook::begin(&shared.locked_looks));
        if matches!(look, Some(None)) && may_wait && !clock::passed(self.deadline) {
            return self.pause(turn);
        }
        let stamp = shared.callers.stamp(&self.numbered_by);
        let unrecorded = shared.unrecorded_answer(asking, turn.awaited, self.time_limit(&turn));
        if let Some((stamp, answer)) = unrecorded {
            let begun = answer.outcome();
            // If only this caller's time was up, the store may still answer the next follower, who asks.
            if stamp != NOT_FROM_STORE || !may_wait || !clock::passed(self.deadline) {
                turn.answer_all(shared, stamp, answer);
            }
            return done(begun);
        }
        // Both questions end by then.
        let limit = self.time_limit(&turn);
        if turn.away_since.is_some() || shared.health.is_away_for(Duration::ZERO) {
            // A claim would have to be given back each time, and only so many can wait for that.
            let sent = clock::now();
            if let Err(error) = shared.store.read(&asking.key, limit) {
                return self.wait_out(turn, sent, error);
            }
        }
        let Some(place) = shared.book.reserve(shared.config.max_in_flight) else {
            // No more leads: but it may have what is there.
            return match self.peek() {
                Err(error) if error.kind() == ErrorKind::Timeout => {
                    done(Err(too_many(shared.config.max_in_flight)))
                }
                outcome => done(outcome),
            };
        };
        let sent = clock::now();
        let claimed = shared.store.claim(&asking.key, &turn.claim(asking, may_wait), limit);
        shared.health.note(&claimed);
        shared.log_old_key(asking, &claimed);
        let (claimed, duties) = match claimed.and_then(|it| self.review(&mut turn, it, limit)) {
            Ok(Some((claimed, duties))) => (Ok(claimed), duties),
            Ok(None) => return (ClaimState::Claiming(turn), ClaimStep::Go),
            Err(error) => (Err(error), LeadDuties::default()),
        };
        self.take_answer(turn, place, (stamp, sent), claimed, duties)
    }

    /// Goes on with the store's answer to a claim that has that number, and was sent then.
    fn take_answer(
        &mut self,
        mut turn: ClaimTurn,
        place: LeadPlace<'_>,
        (stamp, sent): (Stamp, Moment),
        claimed: Result<Claimed, Error>,
        duties: LeadDuties,
    ) -> (ClaimState, ClaimStep) {
        let (shared, asking) = (&self.shared, &self.asking);
        turn.is_locked = false;
        if claimed.is_ok() {
            turn.away_since = None;
        }
        match claimed {
            Ok(Claimed::Lead(grant)) => {
                let granted = (grant, duties);
                let Some(led) = shared.lead(place, asking, (turn.token, turn.group), granted, sent)
                else {
                    shared.tidy.give_back_now(asking, turn.token, sent, self.time_limit(&turn));
                    return done(Err(ErrorKind::Closed.into()));
                };
                turn.leads_here();
                turn.use_up();
                if asking.note.as_ref().is_some_and(|note| !shared.leave_note(led.number, note)) {
                    // The table has closed, or the key was evicted. A new begin finds out which.
                    return (ClaimState::Joining, ClaimStep::Go);
                }
                done(Ok(Begun::Lead(led)))
            }
            Ok(Claimed::Completed(response)) => {
                let answer = if turn.awaited.is_some() {
                    GroupAnswer::Shared(response)
                } else {
                    GroupAnswer::Replayed(response)
                };
                let begun = answer.outcome();
                turn.answer_or_pass_on(shared, stamp, answer);
                done(begun)
            }
            Ok(Claimed::InProgress { epoch, lease_left }) => {
                if clock::passed(self.deadline) {
                    return done(Err(ErrorKind::Timeout.into()));
                }
                turn.note_leader(epoch, stamp, self.before);
                self.listen(turn, lease_left)
            }
            Ok(Claimed::Mismatch) => {
                let until = self.time_limit(&turn);
                match self.shared.find_former_fingerprint(&mut self.asking, until) {
                    Ok(true) => (ClaimState::Claiming(turn), ClaimStep::Go),
                    Ok(false) => fail(&self.shared, turn, stamp, ErrorKind::Mismatch.into()),
                    Err(error) => fail(&self.shared, turn, NOT_FROM_STORE, error),
                }
            }
            Ok(Claimed::Unknown) => fail(shared, turn, stamp, ErrorKind::Unknown.into()),
            Err(error) => self.not_claimed(turn, sent, error),
        }
    }

    /// A claim that was sent then has failed.
    fn not_claimed(
        &self,
        mut turn: ClaimTurn,
        sent: Moment,
        error: Error,
    ) -> (ClaimState, ClaimStep) {
        let (shared, asking) = (&self.shared, &self.asking);
        let may_wait = !asking.timeout.is_zero();
        // Another connection's open transaction holds the key, and the store has waited for it.
        let is_locked = error.kind() == ErrorKind::Timeout;
        let is_closed = shared.book.lock().closed;
        let is_late = !may_wait || clock::passed(self.deadline);
        if is_locked && !is_closed && !is_late {
            // Others need the connection meanwhile, and the thread.
            turn.is_locked = true;
            return self.pause(turn);
        }
        // It may have been granted all the same, to nobody.
        shared.tidy.give_back_claim(asking, turn.token, sent);
        match is_locked {
            true if is_closed => done(Err(ErrorKind::Closed.into())),
            true => done(Err(ErrorKind::Timeout.into())),
            false => self.wait_out(turn, sent, error),
        }
    }

    /// The store has failed to answer a question that was sent then. It may be restarting: who waits for another process goes on waiting until
    /// the store has been away for its timeout.
    fn wait_out(&self, mut turn: ClaimTurn, sent: Moment, error: Error) -> (ClaimState, ClaimStep) {
        if !self.asking.timeout.is_zero() && clock::passed(self.deadline) {
            // Only this caller's time was up. The store may still answer the next follower, who asks.
            return done(Err(error));
        }
        let away_since = *turn.away_since.get_or_insert(sent);
        let until = away_since.saturating_add(clock::span(self.shared.config.store_timeout));
        let may_pass = matches!(error.kind(), ErrorKind::Store | ErrorKind::Timeout);
        if turn.awaited.is_none() || !may_pass || clock::passed(until) {
            return fail(&self.shared, turn, NOT_FROM_STORE, error);
        }
        // The claim was given back, and its token with it.
        match Token::draw() {
            Ok(token) => turn.token = token,
            Err(error) => return done(Err(error)),
        }
        self.listen(turn, None)
    }

    /// When the next question of this turn ends.
    fn time_limit(&self, turn: &ClaimTurn) -> Instant {
        self.store_deadline(turn.watcher.is_some())
    }

    /// No later than the store's timeout, nor (by much) than the caller's own deadline. A caller that doesn't wait still has
    /// its one look.
    fn store_deadline(&self, others_lead: bool) -> Instant {
        let most = self.shared.config.store_timeout;
        if self.asking.timeout.is_zero() || self.deadline == NEVER {
            return clock::instant_after(most);
        }
        let least = if others_lead { A_LOOK } else { A_MOMENT };
        clock::instant_after(most.min(clock::left_until(self.deadline).max(least)))
    }

    /// Another process leads. The caller subscribes to news of the record, and asks the store once more before it waits: the leader may have
    /// settled before the subscription.
    fn listen(&self, mut turn: ClaimTurn, lease_left: Option<Duration>) -> (ClaimState, ClaimStep) {
        if turn.watcher.is_none() {
            match self.shared.watch.watch(self.asking.key.id(), self.waker.clone()) {
                Ok(watcher) => turn.watcher = Some(watcher),
                Err(error) => return done(Err(error)),
            }
        }
        let until = turn.watcher.as_mut().map_or(NEVER, |watcher| watcher.look_at(lease_left));
        (ClaimState::Watching(turn, until.min(self.deadline)), ClaimStep::Go)
    }

    fn watch(&mut self, mut turn: ClaimTurn, until: Moment) -> (ClaimState, ClaimStep) {
        turn.waits_for_others(self.long_from);
        let Some(watcher) = &turn.watcher else {
            // For another connection's transaction.
            if self.blocks() {
                runtime::block(NEVER, || None, |_| std::thread::sleep(PAUSE)); // nothing tells when it has ended
            }
            if self.blocks() || clock::passed(until) {
                return (ClaimState::Claiming(turn), ClaimStep::Go);
            }
            return (ClaimState::Watching(turn, until), ClaimStep::Wait);
        };
        if self.blocks() {
            runtime::block(until, || None, |until| watcher.wait(until));
        } else if !watcher.take_heard() && !clock::passed(until) {
            return (ClaimState::Watching(turn, until), ClaimStep::Wait);
        }
        if watcher.closed() {
            return done(Err(ErrorKind::Closed.into()));
        }
        if clock::passed(self.deadline) {
            return done(Err(ErrorKind::Timeout.into()));
        }
        (ClaimState::Claiming(turn), ClaimStep::Go)
    }
}

/// What the store may take for a first answer though the caller's time is up: that is the time it waits for others. A store that
/// is far away has to greet each new connection first.
pub(crate) const A_MOMENT: Duration = Duration::from_secs(1);

/// The same for one more look, once others are known to lead.
const A_LOOK: Duration = Duration::from_millis(250);

/// How long a caller waits before it asks again for a key that another connection's transaction holds.
const PAUSE: Duration = Duration::from_millis(50);

enum ClaimStep {
    Go,
    Wait,
    Done(Result<Begun, Error>),
}

fn done(outcome: Result<Begun, Error>) -> (ClaimState, ClaimStep) {
    (ClaimState::Over, ClaimStep::Done(outcome))
}

fn fail(
    shared: &StoreTable,
    turn: ClaimTurn,
    stamp: Stamp,
    error: Error,
) -> (ClaimState, ClaimStep) {
    turn.answer_or_pass_on(shared, stamp, GroupAnswer::Failed(error.clone()));
    done(Err(error))
}

fn too_many(most: usize) -> Error {
    let detail = format!(
        "this process leads {most} keys, as many as max_in_flight allows; raise it, or try again later"
    );
    Error::new(ErrorKind::Overloaded, detail)
}
