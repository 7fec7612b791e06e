//! Repeats a claim that has timed out because the store kept serving other writers, or because
//! maintenance has locked its table.

use super::{ClaimAttempt, ClaimState, ClaimStep, Transition, done};
use crate::error::{Error, ErrorKind};
use crate::idempotency::group::{ClaimPermit, GroupOutcome, Sequence};
use crate::platform::clock::{self, Timestamp, from_now};
use crate::store::Token;

impl ClaimAttempt {
    /// Handles a request that was sent at `sent`, and whose error
    /// [is contended](Error::is_contended).
    pub(super) fn on_contention(
        &mut self,
        mut permit: ClaimPermit,
        sent: Timestamp,
        error: Error,
    ) -> Transition {
        if self.shared.driver.registry.is_closed() {
            return done(Err(ErrorKind::Closed.into()));
        }
        if !self.has_time_to_retry() {
            // The next follower gets the permit, because that caller may have more time.
            return done(Err(error));
        }
        let since = *self.contended_since.get_or_insert(sent);
        if !self.shared.driver.may_retry_contended(since) {
            permit.resolve_or_pass_on(Sequence::FOR_ALL, GroupOutcome::Failed(error.clone()));
            return done(Err(error));
        }
        // The old token is queued for release, so the next claim needs a new one.
        match Token::draw() {
            Ok(token) => permit.token = token,
            Err(error) => return done(Err(error)),
        }
        let Some(waker) = &self.waker else {
            return (ClaimState::Claiming(permit), ClaimStep::Continue);
        };
        // A non-blocking caller yields its worker thread, so that replays and cancellations do not
        // have to wait for all of its retries.
        waker.wake();
        (ClaimState::Claiming(permit), ClaimStep::Wait)
    }

    /// Handles a request whose error says that [the table is locked](Error::is_table_locked).
    pub(super) fn on_table_lock(&mut self, mut permit: ClaimPermit, error: Error) -> Transition {
        if !self.may_wait_for_lock() {
            // The next follower gets the permit, because that caller may have more time.
            return done(Err(error));
        }
        // The old token is queued for release, so the next claim needs a new one.
        match Token::draw() {
            Ok(token) => permit.token = token,
            Err(error) => return done(Err(error)),
        }
        self.table_lock_error = Some(error);
        self.retry_locked(permit)
    }

    fn has_time_to_retry(&self) -> bool {
        match self.deferred_timeout {
            // A deferred timeout does not shorten a request, so a whole request has to fit.
            Some((_, deadline)) => from_now(self.shared.config.store_timeout) < deadline,
            None => self.may_wait() && !clock::passed(self.deadline),
        }
    }
}
