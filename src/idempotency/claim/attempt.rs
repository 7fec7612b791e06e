//! One caller's `begin`, from joining its group to its outcome.
//!
//! | state | the caller | next |
//! |-|-|-|
//! | `Joining` | looks for the group of its key | `Following` if there is one; otherwise it gets the permit: `Claiming`; `Peeking` if it neither waits nor leads |
//! | `Peeking` | reads the record without claiming it | an outcome; or `Joining`, if it has found no outdated response |
//! | `Following` | waits for the holder of the permit | the group's outcome; or it gets the permit: `Claiming` |
//! | `Claiming` | claims the key in the store | an outcome, such as a lead or a response; `Watching` if another process leads |
//! | `Watching` | waits for a notification, the end of the lease, an unavailable store, or a locked record | `Claiming` |
//! | `Over` | has its outcome | |
//!
//! A holder that can't continue, because it times out or panics, passes the permit to the next
//! follower.
//!
//! A blocking caller waits in `Following` and `Watching`. For a non-blocking one, `pending.rs`
//! advances the attempt on a worker thread whenever its waker is called.

pub(super) mod batch;
#[cfg(test)]
mod tests;

use std::mem;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use super::suspension::wait_for_heartbeat;
use crate::error::{Error, ErrorKind};
use crate::idempotency::group::{
    ClaimPermit, GroupOutcome, SeenLead, Sequence, SequencedOutcome, require_body,
};
use crate::idempotency::hook::{LeadHook, Review, StoreWriter};
use crate::idempotency::leases::{Lease, Reservation};
use crate::idempotency::request::{Begun, ClaimRequest, PERMANENT_TTL};
use crate::idempotency::stale::copies::{self, Outdated};
use crate::idempotency::table::StoreTable;
use crate::platform::clock::{self, NEVER, Timestamp, from_now};
use crate::platform::runtime;
use crate::store::{Claimed, Grant, Record, RecordKey, RecordState, Token};
use crate::table::internal::{
    BeginOutcome, BytesKey, BytesQuery, Follow, Granted, LeadOptions, MemoryBegun, MemoryRequest,
    SharedValue, Waiter, Waker,
};

/// Minimum timeout for the first store request. The caller's deadline limits waiting for a leader,
/// not connecting.
pub(crate) const MIN_STORE_TIMEOUT: Duration = Duration::from_secs(1);

/// Minimum timeout for a store request once another leader is known.
const MIN_POLL_TIMEOUT: Duration = Duration::from_millis(250);

/// Interval between claims of a record that another connection's transaction has locked.
const LOCKED_RETRY_INTERVAL: Duration = Duration::from_millis(50);

/// A caller that has no outcome yet.
pub(crate) struct ClaimAttempt {
    shared: Arc<StoreTable>,
    request: ClaimRequest,
    /// The key whose counter numbers the store requests. A hook may change `request.key`.
    sequence_key: Arc<RecordKey>,
    group_key: Box<[u8]>,
    hash: u64,
    deadline: Timestamp,
    /// The real timeout and deadline of a caller that accepts outdated responses. Its first pass
    /// doesn't wait.
    deferred_timeout: Option<(Duration, Timestamp)>,
    /// Whether it has yet to decide if it takes an outdated response instead of leading.
    may_skip_refresh: bool,
    /// When its wait is logged.
    log_wait_at: Timestamp,
    /// The last store request that was sent before this caller began. Only later results are valid
    /// for it.
    began_after: Sequence,
    /// The last `forget` of its key on this table before it began.
    forgotten_at: Sequence,
    /// The lead that it waited for in an earlier group.
    awaited: Option<SeenLead>,
    /// Whether it comes from an earlier group, whose outcome was too old for it.
    has_rejoined: bool,
    /// For a non-blocking caller, called when the attempt can advance.
    waker: Option<Arc<dyn Waker>>,
    state: ClaimState,
    /// Whether a non-blocking caller has to wait for its waker.
    is_idle: bool,
}

/// The result of [`ClaimAttempt::acquire_permit`].
pub(crate) enum Acquired {
    Permit(ClaimPermit),
    Outcome(Begun),
}

type GroupFollower = Waiter<BytesKey, SharedValue<SequencedOutcome>>;

enum ClaimState {
    Joining,
    Peeking,
    Following(Box<GroupFollower>),
    Claiming(ClaimPermit),
    /// Carries the time of the next claim, unless a notification arrives earlier.
    Watching(ClaimPermit, Timestamp),
    Over,
}

enum ClaimStep {
    Continue,
    /// A non-blocking caller waits for its waker.
    Wait,
    Done(Result<Begun, Error>),
}

type Transition = (ClaimState, ClaimStep);

impl ClaimAttempt {
    pub fn new(
        shared: &Arc<StoreTable>,
        mut request: ClaimRequest,
        waker: Option<Arc<dyn Waker>>,
    ) -> Self {
        let defers_wait = request.accepts_outdated() && !request.timeout.is_zero();
        let timeout = defers_wait.then(|| mem::take(&mut request.timeout));
        let group_key = request.group_key();
        Self {
            hash: shared.hasher.hash(&group_key),
            deadline: from_now(request.timeout),
            deferred_timeout: timeout.map(|timeout| (timeout, from_now(timeout))),
            may_skip_refresh: true,
            log_wait_at: from_now(shared.config.log_wait_after),
            began_after: shared.groups.last_sequence(&request.key),
            forgotten_at: shared.groups.forgotten_at(&request.key),
            awaited: None,
            has_rejoined: false,
            shared: Arc::clone(shared),
            sequence_key: Arc::clone(&request.key),
            request,
            group_key,
            waker,
            state: ClaimState::Joining,
            is_idle: false,
        }
    }

    /// Blocks until there is an outcome.
    pub fn run(mut self) -> Result<Begun, Error> {
        loop {
            if let Some(outcome) = self.step() {
                self.shared.driver.count_outcome(&outcome);
                return outcome;
            }
        }
    }

    /// Blocks until this caller holds its group's permit, or has an outcome without it.
    pub(crate) fn acquire_permit(mut self) -> Result<Acquired, Error> {
        loop {
            if let Some(permit) = self.take_permit() {
                return Ok(Acquired::Permit(permit));
            }
            if let Some(outcome) = self.advance() {
                self.shared.driver.count_outcome(&outcome);
                return outcome.map(Acquired::Outcome);
            }
        }
    }

    /// Takes the permit out of an attempt that is about to claim.
    fn take_permit(&mut self) -> Option<ClaimPermit> {
        match mem::replace(&mut self.state, ClaimState::Over) {
            ClaimState::Claiming(permit) => return Some(permit),
            state => self.state = state,
        }
        None
    }

    /// Advances as far as possible. Returns `None` if the attempt must wait for its waker or for
    /// [`next_poll`](Self::next_poll).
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

    /// Returns whether another caller, in any process, is known to be busy with the key.
    pub fn waits_for_others(&self) -> bool {
        match &self.state {
            ClaimState::Joining => {
                let query = BytesQuery { key: &self.group_key, hash: self.hash };
                self.shared.groups.flights.is_in_flight(query)
            }
            // The wait is over once the outcome or the permit has arrived.
            ClaimState::Following(waiter) => !waiter.is_notified() || waiter.has_timed_out(),
            ClaimState::Watching(..) => true,
            ClaimState::Peeking | ClaimState::Claiming(_) | ClaimState::Over => false,
        }
    }

    /// Returns whether the group's outcome has arrived, so that the next step doesn't call the
    /// store.
    pub fn has_group_outcome(&self) -> bool {
        match &self.state {
            ClaimState::Following(waiter) => waiter.shared().is_some_and(|it| self.accepts(it)),
            _ => false,
        }
    }

    pub fn awaits_other_process(&self) -> bool {
        matches!(self.state, ClaimState::Watching(..))
    }

    /// Returns when the attempt must advance even if its waker isn't called. Followers are woken at
    /// their deadlines.
    pub fn next_poll(&self) -> Timestamp {
        if let ClaimState::Watching(_, until) = &self.state { *until } else { NEVER }
    }

    /// Makes one transition. Returns the outcome once there is one.
    fn advance(&mut self) -> Option<Result<Begun, Error>> {
        let outcome = self.transition()?;
        let copy = self.needs_copy(&outcome).then(|| {
            let deadline = || self.shared.driver.deadline();
            copies::read(&*self.shared.store, &[&self.request], &deadline).remove(0)
        });
        self.conclude(outcome, copy.unwrap_or(Ok(None)))
    }

    /// Makes one transition. Returns the outcome of this pass, which must be given to
    /// [`conclude`](Self::conclude).
    fn transition(&mut self) -> Option<Result<Begun, Error>> {
        let (state, step) = match mem::replace(&mut self.state, ClaimState::Over) {
            ClaimState::Joining => self.join(),
            ClaimState::Peeking => done(self.peek()),
            ClaimState::Following(waiter) => self.follow(waiter),
            ClaimState::Claiming(permit) => self.claim(permit),
            ClaimState::Watching(permit, until) => self.watch(permit, until),
            ClaimState::Over => done(Err(ErrorKind::Invalid.into())),
        };
        self.state = state;
        match step {
            ClaimStep::Continue => None,
            ClaimStep::Wait => {
                self.is_idle = true;
                None
            }
            ClaimStep::Done(outcome) => Some(outcome),
        }
    }

    /// Returns whether [`conclude`](Self::conclude) needs the stale copy for this outcome.
    fn needs_copy(&self, outcome: &Result<Begun, Error>) -> bool {
        self.request.renewal.is_some()
            && match outcome {
                Ok(begun) => matches!(begun, Begun::Lead(_)),
                Err(error) => error.kind() == ErrorKind::Timeout && self.request.accepts_outdated(),
            }
    }

    /// Replaces `Timeout` with an outdated response, if the caller accepts one. Its first pass
    /// doesn't wait, so `Timeout` means that another caller leads, or that it skips the refresh.
    ///
    /// Returns `None` if there is no such response, and a second pass begins.
    fn conclude(
        &mut self,
        outcome: Result<Begun, Error>,
        copy: Result<Option<Outdated>, Error>,
    ) -> Option<Result<Begun, Error>> {
        let Some(renewal) = &self.request.renewal else { return Some(outcome) };
        match &outcome {
            // The caller leads even if the copy can't be read.
            Ok(Begun::Lead(_)) => renewal.set_outdated(copy.unwrap_or_default()),
            Ok(Begun::Replayed(_)) => renewal.reset_backoff(),
            Err(error) if error.kind() == ErrorKind::Timeout => {
                if let Some(copy) = copy.transpose() {
                    return Some(
                        copy.and_then(|it| require_body(&it.response)).map(Begun::Replayed),
                    );
                }
                if let Some(timeout) = self.deferred_timeout.take() {
                    (self.request.timeout, self.deadline) = timeout;
                    self.state = ClaimState::Joining;
                    return None;
                }
            }
            _ => {}
        }
        Some(outcome)
    }

    fn skips_refresh(&self) -> bool {
        let Self { shared, request, .. } = self;
        request.renewal.as_ref().is_some_and(|renewal| renewal.skips(request.refresh))
            && !shared.driver.registry.is_closed()
    }

    fn join(&mut self) -> Transition {
        if let Err(error) = self.shared.driver.check_fork() {
            return done(Err(error));
        }
        if mem::take(&mut self.may_skip_refresh) && self.skips_refresh() {
            // Without an outdated response, the second pass leads or follows as usual.
            self.deferred_timeout.get_or_insert((self.request.timeout, self.deadline));
            return (ClaimState::Peeking, ClaimStep::Continue);
        }
        let options = self.join_options();
        let query = BytesQuery { key: &self.group_key, hash: self.hash };
        match self.shared.groups.flights.begin(query, &options, self.waker.as_ref()) {
            Ok(MemoryBegun::Lead(granted)) => self.on_permit(granted),
            Ok(MemoryBegun::Follow(joined)) => {
                let waiter = Waiter::new(joined, self.hash, &options, self.waker.clone());
                (ClaimState::Following(Box::new(waiter)), ClaimStep::Continue)
            }
            Ok(MemoryBegun::Replayed(_)) => unreachable!("a group's outcome is never cached"),
            Err(error) if error.kind() == ErrorKind::Timeout => {
                (ClaimState::Peeking, ClaimStep::Continue)
            }
            Err(error) => done(Err(error)),
        }
    }

    fn join_options(&self) -> MemoryRequest<'static> {
        let follow = match (self.may_wait(), self.blocks()) {
            (false, _) => Follow::No,
            (true, true) => Follow::Blocking,
            (true, false) => Follow::Later,
        };
        let terms =
            LeadOptions { thread: self.request.thread, ..self.shared.groups.flights.defaults };
        let deadline = if follow == Follow::Later { self.deadline } else { NEVER };
        MemoryRequest { terms, fingerprint: None, follow, deadline }
    }

    fn follow(&mut self, mut waiter: Box<GroupFollower>) -> Transition {
        let arrived = if self.blocks() {
            waiter.wait(self.deadline, true)
        } else {
            match waiter.poll() {
                Some(arrived) => arrived,
                None => return (ClaimState::Following(waiter), ClaimStep::Wait),
            }
        };
        match arrived {
            Ok(BeginOutcome::Lead(granted)) => self.on_permit(granted),
            Ok(_) if self.request.replaces => (ClaimState::Joining, ClaimStep::Continue),
            Ok(BeginOutcome::Bypass) => done(Ok(Begun::Bypass)),
            Ok(BeginOutcome::Shared(found) | BeginOutcome::Replayed(found)) => {
                if self.accepts(&found) {
                    return done(found.outcome.to_begun());
                }
                self.awaited = found.lead.filter(|lead| lead.seen_at > self.forgotten_at);
                self.has_rejoined = true;
                (ClaimState::Joining, ClaimStep::Continue)
            }
            Err(error) => done(Err(error)),
        }
    }

    /// Returns whether the group's outcome is valid for this caller. `Unknown` isn't, if this
    /// caller may recover.
    fn accepts(&self, found: &SequencedOutcome) -> bool {
        found.sequence > self.began_after
            && found.lead.is_none_or(|lead| lead.seen_at > self.forgotten_at)
            && !(self.request.recover && found.outcome.is_unknown())
    }

    fn on_permit(&self, granted: Granted) -> Transition {
        let permit =
            ClaimPermit::new(&self.shared.groups, granted, self.has_rejoined, self.forgotten_at);
        match permit.and_then(|permit| self.shared.driver.ensure_started().map(|()| permit)) {
            Ok(mut permit) => {
                if let Some(lead) = self.awaited {
                    permit.follow(lead);
                }
                (ClaimState::Claiming(permit), ClaimStep::Continue)
            }
            Err(error) => done(Err(error)),
        }
    }

    fn claim(&mut self, mut permit: ClaimPermit) -> Transition {
        let shared = &Arc::clone(&self.shared);
        if let Some(until) = shared.pool.grace_after_suspension(self.request.lease) {
            wait_for_heartbeat(&*shared.store, &self.request.key, permit.awaited.is_some(), until);
        }
        let (started, deadline) = (clock::now(), self.deadline_for(&permit));
        if let Err(error) = self.request.before_claim(shared, deadline) {
            return self.on_store_error(permit, started, error);
        }
        let may_wait = self.may_wait();
        let slot = permit.is_locked.then(|| LockWaitSlot::acquire(&shared.lock_waiters));
        if matches!(slot, Some(None)) && may_wait && !clock::passed(self.deadline) {
            return self.retry_locked(permit);
        }
        let sequence = shared.groups.next_sequence(&self.sequence_key);
        let unrecorded =
            self.request.serve_unrecorded(shared, permit.awaited, self.deadline_for(&permit));
        if let Some((sequence, outcome)) = unrecorded {
            let begun = outcome.to_begun();
            // If only this caller's deadline caused the error, the next follower tries again.
            if sequence != Sequence::FOR_ALL || !may_wait || !clock::passed(self.deadline) {
                permit.resolve(sequence, outcome);
            }
            return done(begun);
        }

        // The probe, the claim and the hook's review share this deadline.
        let deadline = self.deadline_for(&permit);
        if permit.failing_since.is_some() || shared.health.is_unavailable_for(Duration::ZERO) {
            // A read probes the store, because each failed claim would have to be queued for
            // release.
            let sent = clock::now();
            if let Err(error) = shared.store.read(&self.request.key, deadline) {
                return self.on_store_error(permit, sent, error);
            }
        }
        let Some(reservation) = shared.driver.registry.reserve(shared.config.max_in_flight) else {
            // A caller that can't lead can still get a stored response.
            return match self.peek() {
                Err(error) if error.kind() == ErrorKind::Timeout => {
                    done(Err(overloaded(shared.config.max_in_flight)))
                }
                outcome => done(outcome),
            };
        };
        let (sent, claim) = (clock::now(), self.request.claim(&permit, may_wait));
        let claimed = shared.store.claim(&self.request.key, &claim, deadline);
        shared.health.record(&claimed);
        self.warn_of_reused_key(&claimed);

        let writer = &mut StoreWriter { store: &*shared.store, deadline };
        let review = claimed.and_then(|claimed| {
            self.request.after_claim(shared, writer, &permit, may_wait, claimed, deadline)
        });
        let (claimed, hook) = match review {
            Ok(Review::Accept(claimed, hook)) => (Ok(claimed), hook),
            Ok(Review::Retry) => return (ClaimState::Claiming(permit), ClaimStep::Continue),
            Ok(Review::Redirect(target)) => {
                self.request.retarget(target);
                (permit.awaited, permit.subscription) = (None, None);
                return (ClaimState::Claiming(permit), ClaimStep::Continue);
            }
            Err(error) => (Err(error), None),
        };
        self.on_claim_result(permit, reservation, (sequence, sent), claimed, hook)
    }

    /// Handles the result of the claim that has the number `sequence` and was sent at `sent`.
    fn on_claim_result(
        &mut self,
        mut permit: ClaimPermit,
        reservation: Reservation<'_>,
        (sequence, sent): (Sequence, Timestamp),
        claimed: Result<Claimed, Error>,
        hook: Option<Arc<dyn LeadHook>>,
    ) -> Transition {
        permit.is_locked = false;
        if claimed.is_ok() {
            permit.failing_since = None;
        }
        match claimed {
            Ok(Claimed::Lead(grant)) => {
                self.on_grant(permit, reservation, (sequence, sent), grant, hook)
            }
            Ok(Claimed::Completed(response)) => {
                let outcome = if permit.awaited.is_some() {
                    GroupOutcome::Shared(response)
                } else {
                    GroupOutcome::Replayed(response)
                };
                let begun = outcome.to_begun();
                permit.resolve_or_pass_on(sequence, outcome);
                done(begun)
            }
            Ok(Claimed::InProgress { epoch, lease_left }) => {
                if clock::passed(self.deadline) {
                    return done(Err(ErrorKind::Timeout.into()));
                }
                permit.observe_leader(epoch, sequence, self.began_after);
                self.subscribe(permit, lease_left)
            }
            Ok(Claimed::Mismatch) => {
                let deadline = self.deadline_for(&permit);
                match self.request.on_mismatch(&self.shared, deadline) {
                    Ok(true) => (ClaimState::Claiming(permit), ClaimStep::Continue),
                    Ok(false) => fail(permit, sequence, ErrorKind::Mismatch.into()),
                    Err(error) => fail(permit, Sequence::FOR_ALL, error),
                }
            }
            Ok(Claimed::Unknown) => fail(permit, sequence, ErrorKind::Unknown.into()),
            Err(error) => self.on_claim_error(permit, sent, error),
        }
    }

    /// Hands a granted lead, and with it the group, to the driver.
    fn on_grant(
        &self,
        permit: ClaimPermit,
        reservation: Reservation<'_>,
        (sequence, sent): (Sequence, Timestamp),
        grant: Grant,
        hook: Option<Arc<dyn LeadHook>>,
    ) -> Transition {
        let Self { shared, request, .. } = self;
        let has_hook = hook.is_some();
        let lead = request.to_lead(&shared.config, &permit, grant, (sequence, sent), hook);
        let Some(granted) = shared.driver.register(reservation, lead) else {
            // The table has closed, and the program may exit soon, so this thread tries the
            // release.
            let cleanup = request.cleanup(permit.token);
            if cleanup.send(&*shared.store, &request.key, self.deadline_for(&permit)).is_err() {
                self.release_claim_later(permit.token, sent);
            }
            return done(Err(ErrorKind::Closed.into()));
        };
        permit.mark_leading();
        permit.disarm();
        if has_hook && !shared.driver.prepare(granted.id) {
            // The table has closed, or the key was evicted. Starting over finds out which.
            return (ClaimState::Joining, ClaimStep::Continue);
        }
        done(Ok(Begun::Lead(granted)))
    }

    fn on_claim_error(&self, mut permit: ClaimPermit, sent: Timestamp, error: Error) -> Transition {
        // `Timeout` means that the store has waited for another connection's transaction.
        let is_locked = error.kind() == ErrorKind::Timeout;
        let is_closed = self.shared.driver.registry.is_closed();
        if is_locked && !is_closed && self.may_wait() && !clock::passed(self.deadline) {
            permit.is_locked = true;
            return self.retry_locked(permit);
        }
        self.release_claim_later(permit.token, sent);
        match is_locked {
            true if is_closed => done(Err(ErrorKind::Closed.into())),
            true => done(Err(ErrorKind::Timeout.into())),
            false => self.on_store_error(permit, sent, error),
        }
    }

    /// Queues the release of a claim that the store may have granted although no caller holds it.
    fn release_claim_later(&self, token: Token, sent: Timestamp) {
        let Self { shared, request, .. } = self;
        let (cleanup, expiry) = (request.cleanup(token), Lease::expiry(sent, request.lease));
        shared.housekeeper.release_claim(&request.key, cleanup, request.at_most_once, expiry);
    }

    /// Handles a failed store request. The store may be restarting, so a caller that follows
    /// another process keeps waiting until the store has been unavailable for its timeout.
    fn on_store_error(&self, mut permit: ClaimPermit, sent: Timestamp, error: Error) -> Transition {
        if self.may_wait() && clock::passed(self.deadline) {
            // This caller's deadline may have caused the error, so the next follower tries again.
            return done(Err(error));
        }
        let failing_since = *permit.failing_since.get_or_insert(sent);
        let give_up_at =
            failing_since.saturating_add(clock::span(self.shared.config.store_timeout));
        let is_transient = matches!(error.kind(), ErrorKind::Store | ErrorKind::Timeout);
        if permit.awaited.is_none() || !is_transient || clock::passed(give_up_at) {
            return fail(permit, Sequence::FOR_ALL, error);
        }
        // The old token is queued for release, so the next claim needs a new one.
        match Token::draw() {
            Ok(token) => permit.token = token,
            Err(error) => return done(Err(error)),
        }
        self.subscribe(permit, None)
    }

    /// Frees the connection and the thread for a while before claiming a locked record again.
    fn retry_locked(&self, permit: ClaimPermit) -> Transition {
        let step = if self.blocks() { ClaimStep::Continue } else { ClaimStep::Wait };
        (ClaimState::Watching(permit, from_now(LOCKED_RETRY_INTERVAL)), step)
    }

    /// Subscribes to the record. A new subscription is woken as soon as it is active, so the caller
    /// claims again in case the leader has settled meanwhile.
    fn subscribe(&self, mut permit: ClaimPermit, lease_left: Option<Duration>) -> Transition {
        if permit.subscription.is_none() {
            match self.shared.listener.subscribe(self.request.key.id(), self.waker.clone()) {
                Ok(subscription) => permit.subscription = Some(subscription),
                Err(error) => return done(Err(error)),
            }
        }
        let until = permit.subscription.as_mut().map_or(NEVER, |it| it.next_poll(lease_left));
        (ClaimState::Watching(permit, until.min(self.deadline)), ClaimStep::Continue)
    }

    fn watch(&mut self, mut permit: ClaimPermit, until: Timestamp) -> Transition {
        permit.mark_waiting(self.log_wait_at);
        let Some(subscription) = &permit.subscription else {
            // The record is locked, and stores send no notification when a transaction ends.
            if self.blocks() {
                runtime::block(NEVER, || None, |_| std::thread::sleep(LOCKED_RETRY_INTERVAL));
            }
            if self.blocks() || clock::passed(until) {
                return (ClaimState::Claiming(permit), ClaimStep::Continue);
            }
            return (ClaimState::Watching(permit, until), ClaimStep::Wait);
        };
        if self.blocks() {
            runtime::block(until, || None, |until| subscription.wait(until));
        } else if !subscription.take_notification() && !clock::passed(until) {
            return (ClaimState::Watching(permit, until), ClaimStep::Wait);
        }
        if subscription.is_closed() {
            return done(Err(ErrorKind::Closed.into()));
        }
        if clock::passed(self.deadline) {
            return done(Err(ErrorKind::Timeout.into()));
        }
        (ClaimState::Claiming(permit), ClaimStep::Continue)
    }

    /// Reads the record without claiming it, for a caller that can neither wait for its group nor
    /// lead.
    fn peek(&self) -> Result<Begun, Error> {
        if self.request.replaces {
            return Err(ErrorKind::Timeout.into());
        }
        self.on_record(self.shared.store.read(&self.request.key, self.store_deadline(false))?)
    }

    /// Returns the outcome of [`peek`](Self::peek) for the record that it has read.
    fn on_record(&self, record: Option<Record>) -> Result<Begun, Error> {
        let (request, record) = (&self.request, record.ok_or(ErrorKind::Timeout)?);
        let stored = record.fingerprint.as_deref();
        if record.binds_key() && stored != request.fingerprint.as_deref() {
            let is_certain =
                request.hook.as_ref().is_none_or(|hook| hook.confirms_mismatch(request, stored));
            return Err(if is_certain { ErrorKind::Mismatch } else { ErrorKind::Timeout }.into());
        }
        let is_lost =
            record.state == RecordState::InProgress && record.lease_left == Some(Duration::ZERO);
        match record.response {
            Some(response) => require_body(&response).map(Begun::Replayed),
            None if is_lost && !request.may_take_over() => Err(ErrorKind::Unknown.into()),
            None => Err(ErrorKind::Timeout.into()),
        }
    }

    fn warn_of_reused_key(&self, claimed: &Result<Claimed, Error>) {
        let Self { shared, request, .. } = self;
        if let (Ok(claimed), PERMANENT_TTL) = (claimed, request.ttl) {
            let deadline = shared.driver.cleanup_deadline();
            shared.reused_keys.check(&*shared.store, &request.key, claimed, request.ttl, deadline);
        }
    }

    fn blocks(&self) -> bool {
        self.waker.is_none()
    }

    fn may_wait(&self) -> bool {
        !self.request.timeout.is_zero()
    }

    fn deadline_for(&self, permit: &ClaimPermit) -> Instant {
        self.store_deadline(permit.subscription.is_some())
    }

    /// Returns the deadline of the next store request: the store timeout, shortened to about the
    /// caller's own deadline.
    fn store_deadline(&self, others_lead: bool) -> Instant {
        let max = self.shared.config.store_timeout;
        if !self.may_wait() || self.deadline == NEVER {
            return clock::instant_after(max);
        }
        let min = if others_lead { MIN_POLL_TIMEOUT } else { MIN_STORE_TIMEOUT };
        clock::instant_after(max.min(clock::left_until(self.deadline).max(min)))
    }
}

/// Allows one caller to claim a locked record. Each such claim occupies a connection while it
/// waits, so their number is limited.
struct LockWaitSlot<'a>(&'a AtomicUsize);

impl<'a> LockWaitSlot<'a> {
    const MAX: usize = 4;

    fn acquire(count: &'a AtomicUsize) -> Option<Self> {
        let slot = Self(count);
        (count.fetch_add(1, Ordering::Relaxed) < Self::MAX).then_some(slot)
    }
}

impl Drop for LockWaitSlot<'_> {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Ordering::Relaxed);
    }
}

fn done(outcome: Result<Begun, Error>) -> Transition {
    (ClaimState::Over, ClaimStep::Done(outcome))
}

/// Fails this caller and its group.
fn fail(permit: ClaimPermit, sequence: Sequence, error: Error) -> Transition {
    permit.resolve_or_pass_on(sequence, GroupOutcome::Failed(error.clone()));
    done(Err(error))
}

fn overloaded(max: usize) -> Error {
    let detail = format!(
        "this process leads {max} keys, as many as max_in_flight allows; raise it, or try again later"
    );
    Error::new(ErrorKind::Overloaded, detail)
}
