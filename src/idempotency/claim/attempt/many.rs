//! The attempts of a batch (`table/many.rs`), whose claims go to the store together.
//!
//! Each request is an ordinary attempt. It takes the turn of its group, and gets the store's answer as a single caller does. A batch keeps no
//! turn while it works, or waits for another key, since other callers would wait for it. It remembers the epoch that it follows instead.

use std::collections::VecDeque;
use std::mem;
use std::sync::Arc;
use std::time::{Duration, Instant};

use super::{ClaimAttempt, ClaimState, ClaimStep, LeadDuties, done};
use crate::error::{Error, ErrorKind};
use crate::idempotency::bell::Bell;
use crate::idempotency::callers::{Asking, Begun, Stamp, kept};
use crate::idempotency::claim::ClaimTurn;
use crate::idempotency::held::LeadPlace;
use crate::idempotency::table::StoreTable;
use crate::platform::clock::{self, Moment, NEVER};
use crate::platform::runtime;
use crate::store::many::parts;
use crate::store::{Claim, Claimed};
use crate::table::many::Round;

/// A response that is kept for less may be gone when the batch comes back for it.
const SHORT_TTL: Duration = Duration::from_secs(3600);

pub(crate) struct ClaimBatch {
    shared: Arc<StoreTable>,
    /// In the order of their records' ids.
    open: Vec<Member>,
    has_begun: bool,
    /// Wakes a batch that waits for a while only.
    bell: Arc<Bell>,
}

/// A request whose outcome the caller hasn't got yet.
struct Member {
    place: usize,
    attempt: ClaimAttempt,
    /// The lead that the store named first. This request gets its response, even if that isn't kept.
    follows: Option<u64>,
    outcome: Option<Result<Begun, Error>>,
}

/// A claim that has no answer yet.
struct OpenClaim<'a> {
    /// Its member's index.
    at: usize,
    turn: ClaimTurn,
    room: LeadPlace<'a>,
    stamp: Stamp,
    /// When the store may have got it first.
    sent: Option<Moment>,
}

impl ClaimBatch {
    pub fn new(shared: &Arc<StoreTable>, requests: Vec<(usize, Asking)>) -> Self {
        let bell = Arc::new(Bell::default());
        let member = |(place, asking)| {
            let attempt = ClaimAttempt::new(shared, asking, Some(Arc::clone(&bell) as _));
            Member { place, attempt, follows: None, outcome: None }
        };
        let mut open: Vec<_> = requests.into_iter().map(member).collect();
        open.sort_by_cached_key(|it| it.attempt.asking.key.id());
        Self { shared: Arc::clone(shared), open, has_begun: false, bell }
    }

    /// The place of the request that the next round waits for.
    pub fn awaited(&self) -> Option<usize> {
        self.open.first().map(|it| it.place)
    }

    /// The next round. It may be empty. Its leads are the caller's.
    pub fn next(&mut self, until: Moment) -> Round<Begun> {
        if let Err(error) = self.shared.check_fork() {
            return self.open.drain(..).map(|it| (it.place, Err(error.clone()))).collect();
        }
        if mem::replace(&mut self.has_begun, true) && !self.wait(until) {
            return Vec::new();
        }
        self.look();
        let mut round = Vec::new();
        self.open.retain_mut(|member| {
            let Some(outcome) = member.outcome.take() else { return true };
            self.shared.count(&outcome);
            round.push((member.place, outcome));
            false
        });
        round
    }

    /// Waits for the first request, as a single caller does. Returns whether it has its outcome.
    fn wait(&mut self, until: Moment) -> bool {
        let shared = Arc::clone(&self.shared);
        let Some(member) = self.open.first_mut() else { return false };
        // Only an attempt that blocks finds a wait that would never end.
        member.attempt.waker = (until != NEVER).then(|| Arc::clone(&self.bell) as _);
        while member.outcome.is_none() {
            match member.attempt.own_turn() {
                Some(turn) if turn.awaited.is_none() && member.follows.is_some() => {
                    match member.open_claim(&shared, 0, turn) {
                        Ok(claim) => drop(member.ask_alone(&shared, claim, true)),
                        Err(turn) => member.ask_as_usual(turn),
                    }
                }
                Some(turn) => member.ask_as_usual(turn),
                None => member.outcome = member.attempt.advance(),
            }
            if mem::take(&mut member.attempt.is_idle) {
                if clock::passed(until) {
                    return false;
                }
                let until = until.min(member.attempt.next_look());
                runtime::block(until, || None, |until| self.bell.wait(until));
            }
        }
        true
    }

    /// Takes all requests as far as they go without a wait for another caller.
    fn look(&mut self) {
        let shared = Arc::clone(&self.shared);
        let keys = self.open.iter().map(|member| {
            let Asking { key, fingerprint, .. } = &member.attempt.asking;
            let print = fingerprint.as_ref().map_or(0, |it| it.len());
            (&**key, key.scope().len() + key.key().len() + print)
        });
        let (mut outage, mut last_server) = (None, None);
        for part in parts(&*shared.store, keys) {
            if last_server.replace(part.server) != Some(part.server) {
                outage = None;
            }
            self.ask(&shared, &part.places, &mut outage);
        }
        // A follower is offered the turn if its holder leaves, and callers behind it wait while the batch is busy. So a request stays in a
        // queue only if it needs to.
        let mut led_here = None;
        for Member { attempt, .. } in &mut self.open {
            if matches!(attempt.state, ClaimState::Following(_))
                && attempt.asking.ttl >= SHORT_TTL
                && !led_here
                    .get_or_insert_with(|| shared.book.records())
                    .contains(&attempt.asking.key.id())
            {
                attempt.state = ClaimState::Joining;
            }
        }
    }

    /// Claims some keys of one server. After an `outage`, the other keys get its error: each would wait as long for nothing.
    fn ask(&mut self, shared: &StoreTable, members: &[usize], outage: &mut Option<Error>) {
        let (mut claims, mut unusual, mut last) = (VecDeque::new(), Vec::new(), None);
        for &at in members {
            let member = &mut self.open[at];
            let Some(turn) = member.turn() else { continue };
            // The same key with another fingerprint is asked for after the first.
            let id = Some(member.attempt.asking.key.id());
            let is_new = mem::replace(&mut last, id) != id;
            match if is_new { member.open_claim(shared, at, turn) } else { Err(turn) } {
                Ok(claim) => claims.push_back(claim),
                Err(turn) => unusual.push((at, turn)),
            }
        }
        if let Some(first) = claims.front()
            && outage.is_none()
            && shared.health.is_away_for(Duration::ZERO)
        {
            // Each claim would have to be given back, and only so many can wait for that.
            let attempt = &self.open[first.at].attempt;
            let deadline = attempt.store_deadline(false);
            let read = shared.store.read(&attempt.asking.key, deadline);
            *outage = read.err().filter(|error| is_outage(error, deadline));
        }
        // The store leaves out keys that another batch is claiming. A single claim waits for that one, so a second try finds them.
        for round in 0.. {
            if round < 2 && claims.len() > 1 && outage.is_none() {
                *outage = self.ask_together(shared, &mut claims).err();
            }
            let Some(claim) = claims.pop_front() else { break };
            let member = &mut self.open[claim.at];
            match outage {
                Some(error) => member.fail(claim, error.clone()),
                None => *outage = member.ask_alone(shared, claim, false),
            }
            member.give_up_turn();
        }
        for (at, turn) in unusual {
            let member = &mut self.open[at];
            if let Some(error) = outage {
                let next = member.attempt.wait_out(turn, clock::now(), error.clone());
                member.go(next);
            } else {
                member.ask_as_usual(turn);
            }
            member.give_up_turn();
        }
    }

    /// Leaves the claims that the store hasn't answered. The error: it has taken all its time.
    fn ask_together(
        &mut self,
        shared: &StoreTable,
        claims: &mut VecDeque<OpenClaim<'_>>,
    ) -> Result<(), Error> {
        let asked = claims.iter().map(|claim| {
            let member = &self.open[claim.at];
            (&*member.attempt.asking.key, member.claim(&claim.turn, false))
        });
        let asked: Vec<_> = asked.collect();
        let (sent, deadline) =
            (clock::now(), self.open[claims[0].at].attempt.store_deadline(false));
        let answers = shared.store.claim_many(&asked, deadline);
        if answers.as_ref().is_ok_and(Vec::is_empty) {
            return Ok(());
        }
        for claim in claims.iter_mut() {
            claim.sent.get_or_insert(sent);
        }
        let is_late = Instant::now() >= deadline;
        if is_late || answers.is_ok() {
            shared.health.note(&answers);
        }
        let mut answers = match answers {
            Err(error) if is_late && error.kind() == ErrorKind::Store => return Err(error),
            // One key may be the cause. Single claims with the same tokens find out, and get the leads that were granted.
            answers => answers.unwrap_or_default().into_iter(),
        };
        for claim in mem::take(claims) {
            let Some(answer) = answers.next().flatten() else {
                claims.push_back(claim);
                continue;
            };
            let member = &mut self.open[claim.at];
            member.take(claim, Ok(answer), false);
            member.give_up_turn();
        }
        Ok(())
    }
}

/// Leads that the caller never saw, because the store panicked, are passed on.
impl Drop for ClaimBatch {
    fn drop(&mut self) {
        for member in &self.open {
            if let Some(Ok(Begun::Lead(led))) = &member.outcome {
                self.shared.book.ends(led.number, true);
                self.shared.give_up(led.number, Instant::now());
            }
        }
    }
}

impl Member {
    /// The turn of its group, unless it follows another caller or has an outcome.
    fn turn(&mut self) -> Option<ClaimTurn> {
        while self.outcome.is_none() && !mem::take(&mut self.attempt.is_idle) {
            if let Some(turn) = self.attempt.own_turn() {
                return Some(turn);
            }
            self.outcome = self.attempt.advance();
        }
        None
    }

    fn give_up_turn(&mut self) {
        if let ClaimState::Claiming(turn) | ClaimState::Watching(turn, _) = &self.attempt.state {
            self.follows = self.follows.or(turn.awaited);
            (self.attempt.state, self.attempt.is_idle) = (ClaimState::Joining, false);
        }
    }

    /// The error gives the turn back: the request needs more than a claim, or there is no room for its lead.
    #[allow(clippy::result_large_err)] // a claim is larger
    fn open_claim<'a>(
        &self,
        shared: &'a StoreTable,
        at: usize,
        turn: ClaimTurn,
    ) -> Result<OpenClaim<'a>, ClaimTurn> {
        let asking = &self.attempt.asking;
        let stamp = shared.callers.stamp(&self.attempt.numbered_by);
        let is_plain = asking.former.is_none()
            && asking.unique.is_none()
            && asking.renewal.is_none()
            && shared.spares_until(asking.lease).is_none();
        if !is_plain || shared.book.unrecorded(&asking.key).is_some() {
            return Err(turn);
        }
        match shared.book.reserve(shared.config.max_in_flight) {
            Some(room) => Ok(OpenClaim { at, turn, room, stamp, sent: None }),
            None => Err(turn),
        }
    }

    fn claim(&self, turn: &ClaimTurn, waits: bool) -> Claim<'_> {
        let following = self.follows.into_iter().chain(turn.awaited).min();
        Claim { following, ..turn.claim(&self.attempt.asking, waits) }
    }

    fn ask_as_usual(&mut self, turn: ClaimTurn) {
        self.attempt.state = ClaimState::Claiming(turn);
        self.outcome = self.attempt.advance();
    }

    /// Returns the error if it is an outage.
    fn ask_alone(
        &mut self,
        shared: &StoreTable,
        mut claim: OpenClaim<'_>,
        waits: bool,
    ) -> Option<Error> {
        let deadline = self.attempt.store_deadline(false);
        // A server that waits for its replicas gives up a little before we do.
        let late = Instant::now() + deadline.saturating_duration_since(Instant::now()) / 2;
        claim.sent.get_or_insert_with(clock::now);
        let key = &self.attempt.asking.key;
        let claimed = shared.store.claim(key, &self.claim(&claim.turn, waits), deadline);
        shared.health.note(&claimed);
        let outage = claimed.as_ref().err().filter(|error| is_outage(error, late)).cloned();
        self.take(claim, claimed, waits);
        outage
    }

    fn fail(&mut self, claim: OpenClaim<'_>, error: Error) {
        if claim.sent.is_some() {
            return self.take(claim, Err(error), false);
        }
        let next = self.attempt.wait_out(claim.turn, clock::now(), error);
        self.go(next);
    }

    fn take(&mut self, claim: OpenClaim<'_>, claimed: Result<Claimed, Error>, waits: bool) {
        let OpenClaim { turn, room, stamp, sent, .. } = claim;
        let next = match claimed {
            // The turn passes on without an answer: other callers may have begun after a `forget` of that lead.
            Ok(Claimed::Completed(response)) if self.follows.is_some() => {
                done(kept(&response).map(Begun::Shared))
            }
            Ok(Claimed::InProgress { epoch, .. })
                if !waits && !clock::passed(self.attempt.deadline) =>
            {
                self.follows.get_or_insert(epoch);
                (ClaimState::Joining, ClaimStep::Go)
            }
            claimed => {
                let sent = sent.unwrap_or_else(clock::now);
                self.attempt.shared.log_old_key(&self.attempt.asking, &claimed);
                self.attempt.take_answer(turn, room, (stamp, sent), claimed, LeadDuties::default())
            }
        };
        self.go(next);
    }

    fn go(&mut self, (state, step): (ClaimState, ClaimStep)) {
        self.attempt.state = state;
        if let ClaimStep::Done(outcome) = step {
            self.outcome = Some(outcome);
        }
    }
}

/// Whether the server has failed, and not one record.
fn is_outage(error: &Error, deadline: Instant) -> bool {
    error.is_away() || error.kind() == ErrorKind::Store && Instant::now() >= deadline
}
