//! Consults the table's local tier before a caller's first claim, and in place of its reads.
//!
//! A claim's result has no TTL, so it can't become a copy. A table with a tier therefore reads the
//! record first, and claims the key only if it has no response.

use std::mem;

use super::{ClaimAttempt, Next, Transition};
use crate::error::Error;
use crate::idempotency::calls::Purpose;
use crate::idempotency::group::{ClaimPermit, GroupOutcome};
use crate::idempotency::local_tier::Found;
use crate::platform::clock;

impl ClaimAttempt {
    /// Returns whether the caller reads before its next claim. It does so only once, and not if it
    /// waits for a lead, whose response a read may miss.
    pub(super) fn take_first_read(&mut self, permit: &ClaimPermit) -> bool {
        mem::take(&mut self.reads_first) && permit.awaited.is_none() && !permit.is_locked
    }

    /// Returns the permit if the key must be claimed, and otherwise the next state as the error.
    #[allow(clippy::result_large_err, reason = "it is the error of `prepare`")]
    pub(super) async fn read_before_claim(
        &mut self,
        permit: Box<ClaimPermit>,
    ) -> Result<Box<ClaimPermit>, Transition> {
        let sequence = permit.next_sequence();
        let started = clock::now();
        let response = match self.read_through_tier(self.claim_purpose(&permit)).await {
            Ok(Found::Copy(response)) => Some(response),
            Ok(Found::Record(record)) => record
                .filter(|record| {
                    record.fingerprint.as_deref() == self.request.fingerprint.as_deref()
                })
                .and_then(|record| record.response),
            Err(error) => return Err(self.on_store_error(permit, started, error)),
        };
        let Some(response) = response else { return Ok(permit) };
        let outcome = GroupOutcome::Replayed(response);
        let begun = outcome.to_result();
        permit.resolve_or_pass_on(sequence, outcome);
        Err(begun.map(Next::Done))
    }

    /// Reads the key's record, unless the table has a copy of its response.
    pub(super) async fn read_through_tier(&self, purpose: Purpose) -> Result<Found, Error> {
        let Self { shared, request, .. } = self;
        match shared.tier_for(request) {
            Some(tier) => Box::pin(tier.read(&shared.calls, purpose, request)).await,
            None => shared.calls.start(purpose).read(&request.key).await.map(Found::Record),
        }
    }
}
