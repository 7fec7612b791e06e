//! The states `Claiming` and `Open`: the one way in which a claim is prepared, sent and accepted.
//!
//! A single caller takes these steps in a row. A batch [opens](ClaimAttempt::open) the claims of
//! many attempts, [sends them together](send_together), and lets each attempt
//! [accept](ClaimAttempt::accept) its result.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use super::{ClaimAttempt, ClaimState, Next, Transition};
use crate::error::{Error, ErrorKind};
use crate::idempotency::calls::{Call, Purpose};
use crate::idempotency::claim::suspension::wait_for_heartbeat;
use crate::idempotency::claim_request::ClaimRequest;
use crate::idempotency::claim_request::hook::Review;
use crate::idempotency::group::{ClaimPermit, Sequence};
use crate::idempotency::leases::Reservation;
use crate::platform::clock::{self, Timestamp};
use crate::store::{Claim, Claimed, ConnectionHold, RecordKey};

/// A claim that has no result yet.
pub(super) struct OpenClaim {
    pub permit: ClaimPermit,
    /// Whether the claim asks for a notification if the key is in progress.
    pub watches: bool,
    /// A lead that the caller has followed without holding the permit.
    pub follows: Option<u64>,
    /// The result from a batch, if the attempt has yet to accept it.
    pub reply: Option<Claimed>,
    /// The records that a batch has read for the hook's review, and has not found.
    pub absent: Vec<RecordKey>,
    /// Whether a batch has found the key's leader lost, so that a takeover needs a read first.
    pub awaits_takeover: bool,
    reservation: Reservation,
    sequence: Sequence,
    opened_at: Timestamp,
    /// When the claim was first sent, or `None` if the store can't have received it.
    sent_at: Option<Timestamp>,
    /// Without a hold, the connection could close between the grant and the lead's registration.
    connection: Option<ConnectionHold>,
}

impl OpenClaim {
    fn to_claim<'r>(&self, request: &'r ClaimRequest) -> Claim<'r> {
        let claim = request.claim(&self.permit, self.watches);
        Claim { following: self.follows.into_iter().chain(claim.following).min(), ..claim }
    }
}

impl ClaimAttempt {
    /// Makes the claim of a single caller, with all requests that must precede it.
    pub(super) fn claim(&mut self, permit: ClaimPermit) -> Transition {
        let shared = &Arc::clone(&self.shared);
        if let Some(until) = shared.pool.grace_after_suspension(self.request.lease) {
            wait_for_heartbeat(&shared.calls, &self.request.key, permit.awaited.is_some(), until);
        }
        if self.request.hook.is_some() {
            let started = clock::now();
            let call = shared.calls.start(self.claim_purpose(&permit));
            let is_unrecorded = shared.has_unrecorded(&self.request.key);
            if let Err(error) = self.request.before_claim(&call, is_unrecorded) {
                return self.on_store_error(permit, started, error);
            }
        }
        let may_wait = self.may_wait();
        let slot = permit.is_locked.then(|| LockWaitSlot::acquire(&shared.lock_waiters));
        if matches!(slot, Some(None)) && may_wait && !clock::passed(self.deadline) {
            return Ok(self.retry_locked(permit));
        }
        let call = shared.calls.start(Purpose::Cleanup { limit: self.time_limit_for(&permit) });
        let (key, fingerprint) = self.request.name();
        if let Some((sequence, outcome)) =
            shared.driver.serve_unrecorded(&call, key, fingerprint, &permit)
        {
            let begun = outcome.to_result();
            // If only this caller's deadline caused the error, the next follower tries again.
            if sequence != Sequence::FOR_ALL || !may_wait || !clock::passed(self.deadline) {
                permit.resolve(sequence, outcome);
            }
            return begun.map(Next::Done);
        }
        match self.open(permit) {
            Ok(claim) => self.finish_claim(claim),
            // A caller that can't lead can still get a stored response.
            Err(_permit) => match self.peek() {
                Err(error) if error.kind() == ErrorKind::Timeout => {
                    Err(overloaded(shared.config.max_in_flight))
                }
                outcome => outcome.map(Next::Done),
            },
        }
    }

    /// Sends an open claim, unless a batch has answered it, and accepts the result.
    pub(super) fn finish_claim(&mut self, mut claim: OpenClaim) -> Transition {
        let claimed = claim.reply.take().map_or_else(
            || self.send(&self.shared.calls.start(self.claim_purpose(&claim.permit)), &mut claim),
            Ok,
        );
        self.accept(claim, claimed)
    }

    /// Gives up an open claim that has no reply, because its caller has gone. Returns whether there
    /// was such a claim.
    pub(in crate::idempotency::claim) fn withdraw_unanswered_claim(&mut self) -> bool {
        let ClaimState::Open(claim) = &self.state else { return false };
        if claim.reply.is_some() {
            return false;
        }
        if let Some(sent_at) = claim.sent_at {
            self.release_claim_later(claim.permit.token, sent_at);
        }
        self.state = ClaimState::Over;
        true
    }

    /// Returns whether neither a suspension nor an unrecorded response makes
    /// [`claim`](Self::claim) call the store first.
    pub(super) fn is_undisturbed(&self) -> bool {
        let Self { shared, request, .. } = self;
        shared.pool.grace_after_suspension(request.lease).is_none()
            && !shared.has_unrecorded(&request.key)
    }

    /// Prepares a claim without calling the store. Returns the permit as the error if this process
    /// has as many leads as it may.
    #[allow(clippy::result_large_err)] // The `Ok` variant is larger still.
    pub(super) fn open(&mut self, permit: ClaimPermit) -> Result<OpenClaim, ClaimPermit> {
        let Self { shared, request, .. } = self;
        let Some(reservation) = shared.driver.registry.reserve(shared.config.max_in_flight) else {
            return Err(permit);
        };
        let is_redirected = request.key.id() != self.sequence_key.id();
        self.tracked_target = is_redirected.then(|| shared.groups.track(&request.key));
        Ok(OpenClaim {
            permit,
            watches: !request.timeout.is_zero(),
            follows: None,
            reply: None,
            absent: Vec::new(),
            awaits_takeover: false,
            reservation,
            sequence: shared.groups.next_sequence(&self.sequence_key),
            opened_at: clock::now(),
            sent_at: None,
            connection: shared.calls.hold_connection(&request.key),
        })
    }

    pub(super) fn claim_purpose(&self, permit: &ClaimPermit) -> Purpose {
        Purpose::Claim { limit: self.time_limit_for(permit) }
    }

    /// Sends one claim.
    pub(super) fn send(&self, call: &Call<'_>, claim: &mut OpenClaim) -> Result<Claimed, Error> {
        let request = &self.request;
        self.probe(call, &claim.permit)?;
        request.check_durability(call)?;
        let read = || call.read(&request.key);
        let claimed = request.send_claim(&mut &*call, &request.key, &claim.to_claim(request), read);
        claim.sent_at = claim.sent_at.or(call.sent_at());
        claimed
    }

    /// Checks a store that has been failing with a read. A failed read needs no cleanup, whereas each
    /// failed claim must be queued for release.
    fn probe(&self, call: &Call<'_>, permit: &ClaimPermit) -> Result<(), Error> {
        if permit.is_store_failing() || self.shared.calls.is_failing() {
            call.read(&self.request.key)?;
        }
        Ok(())
    }

    /// Lets the hook review the result of a claim, and then acts on it.
    pub(super) fn accept(
        &mut self,
        claim: OpenClaim,
        claimed: Result<Claimed, Error>,
    ) -> Transition {
        let OpenClaim { mut permit, connection: _connection, .. } = claim;
        let sent = match (&claimed, claim.sent_at) {
            // A claim that was never sent needs no release. In an overload, such releases would
            // displace the necessary ones from the housekeeper's queue.
            (Err(error), None) => {
                return self.on_store_error(permit, claim.opened_at, error.clone());
            }
            (Ok(_), Some(sent_at)) => sent_at,
            _ => claim.opened_at,
        };
        let review =
            claimed.and_then(|claimed| self.review(&permit, claim.watches, &claim.absent, claimed));
        permit.record_claim(&review);
        let (claimed, hook) = match review {
            Ok(Review::Accept(claimed, hook)) => (Ok(claimed), hook),
            Ok(Review::Retry) => return Ok(Next::Continue(ClaimState::Claiming(permit))),
            Ok(Review::Redirect(target)) => {
                self.request.retarget(target);
                permit.stop_following();
                return Ok(Next::Continue(ClaimState::Claiming(permit)));
            }
            Err(error) => (Err(error), None),
        };
        self.on_claim_result(permit, claim.reservation, (claim.sequence, sent), claimed, hook)
    }

    fn review(
        &mut self,
        permit: &ClaimPermit,
        watches: bool,
        absent: &[RecordKey],
        claimed: Claimed,
    ) -> Result<Review, Error> {
        let limit = self.time_limit_for(permit);
        let purpose = match claimed {
            // If the review of a grant fails, the key stays blocked until its release. At the start
            // of an overload, threads would be granted more keys than ordinary calls can review in
            // time. The number of workers limits the grants of other callers.
            Claimed::Lead(_) => Purpose::Grant { limit, is_urgent: self.blocks() },
            _ => Purpose::Claim { limit },
        };
        let call = self.shared.calls.start(purpose).knowing_absent(absent);
        self.request.after_claim(&call, &mut &call, permit, watches, claimed)
    }
}

/// Sends the claims of different keys on one server in one request, and returns a result for each.
/// A claim without a result must be [sent](ClaimAttempt::send) again with the same token, which
/// recovers any lead that the batch was granted.
///
/// # Errors
/// An outage of the server, which each attempt must [accept](ClaimAttempt::accept).
pub(super) fn send_together(
    members: &mut [(&ClaimAttempt, &mut OpenClaim)],
    limit: Duration,
) -> Result<Vec<Option<Claimed>>, Error> {
    let Some((first, first_claim)) = members.first() else { return Ok(Vec::new()) };
    let calls = &first.shared.calls.clone();
    let call = calls.start(Purpose::Claim { limit });
    let mut requests = members.iter().map(|(attempt, _)| &attempt.request);
    let checked = first.probe(&call, &first_claim.permit).and_then(|()| {
        let strict = requests.find(|request| request.needs_durable_store());
        strict.map_or(Ok(()), |request| call.check_durability(&request.key))
    });
    match checked {
        Err(error) if call.is_outage(&error) => return Err(error),
        // A volatile server rejects only the new keys, so each claim is checked separately.
        Err(_) => return Ok(Vec::new()),
        Ok(()) => {}
    }

    let claims = members.iter().map(|(ClaimAttempt { request, .. }, claim)| {
        (&*request.key, request.first_claim(&claim.to_claim(request)))
    });
    let results = call.claim_many(&claims.collect::<Vec<_>>());
    for (_, claim) in members.iter_mut() {
        claim.sent_at = claim.sent_at.or(call.sent_at());
    }
    let results = members.iter_mut().zip(results?).map(|((attempt, claim), result)| {
        claim.awaits_takeover =
            attempt.request.reads_before_takeover() && matches!(result, Some(Claimed::Unknown));
        result.filter(|_| !claim.awaits_takeover)
    });
    Ok(results.collect())
}

/// Like [`send_together`], for claims that [await a takeover](OpenClaim::awaits_takeover). A key that
/// may be blocked gets no result.
pub(super) fn take_over_together(
    members: &mut [(&ClaimAttempt, &mut OpenClaim)],
    limit: Duration,
) -> Result<Vec<Option<Claimed>>, Error> {
    let Some((first, _)) = members.first() else { return Ok(Vec::new()) };
    let call = first.shared.calls.start(Purpose::Claim { limit });
    let keys: Vec<_> = members.iter().map(|(attempt, _)| &*attempt.request.key).collect();
    let mut positions = Vec::new();
    let mut claims = Vec::new();
    for (at, record) in call.read_all(&keys).into_iter().enumerate() {
        let (ClaimAttempt { request, .. }, claim) = &members[at];
        match record {
            Err(error) if call.is_outage(&error) => return Err(error),
            Ok(Some(record)) if !request.is_blocked_by(&record) => {
                positions.push(at);
                claims.push((keys[at], claim.to_claim(request)));
            }
            _ => {}
        }
    }
    let mut results = vec![None; members.len()];
    for (at, result) in positions.into_iter().zip(call.claim_many(&claims)?) {
        results[at] = result;
    }
    Ok(results)
}

/// Allows one caller to claim a locked record. Each such claim occupies a connection while it
/// waits, so the number of concurrent claims on locked records is limited.
struct LockWaitSlot<'a>(&'a AtomicUsize);

impl<'a> LockWaitSlot<'a> {
    /// This is half of a server's default connections.
    const MAX: usize = 2;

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

fn overloaded(max: usize) -> Error {
    let detail = format!(
        "this process leads {max} keys, as many as max_in_flight allows; raise it, or try again later"
    );
    Error::new(ErrorKind::Overloaded, detail)
}
