//! The extension point for protocols whose requests involve more than one plain record.
//!
//! A request carries at most one [`Hook`]. The table calls the hook before and after each claim. If
//! the request leads, the hook may supply a [`LeadHook`], which the table calls around the
//! completion or release. Requests without a hook never enter this code.
//!
//! | when | call | the hook may |
//! |-|-|-|
//! | before each claim | [`Hook::before_claim`] | choose another record |
//! | after each claim | [`Hook::after_claim`], [`Hook::on_mismatch`] | replace the result, or repeat the claim for another record |
//! | before the leader gets its lead | [`LeadHook::before_work`] | write or schedule a note |
//! | before a checkpoint or a response is stored | [`LeadHook::encode_checkpoint`], [`LeadHook::encode_response`] | change its stored form |
//! | after the store has settled the lead | [`LeadHook::after_settle`] | delete its note |
//!
//! Hooks run without any lock, and reach the store only through the given call.

use std::sync::Arc;
use std::time::Duration;

use super::ClaimRequest;
use crate::error::Error;
use crate::idempotency::calls::{Call, Calls};
use crate::idempotency::leases::LeadHook;
use crate::store::{Claim, Claimed, Held, RecordKey, Release, Response, Settled, Transaction};

/// Creates the hook of a request once all its options are known.
pub(crate) trait HookFactory: Sync {
    fn create(&self, calls: &Calls, request: &ClaimRequest) -> Option<Box<dyn Hook>>;
}

/// Takes part in the claims of one request.
pub(crate) trait Hook: Send + Sync {
    /// Returns another record to claim, or `None` to claim the request's current record.
    /// `is_unrecorded` says that this process holds a response for the current record, which must
    /// be served even if the store is unavailable.
    fn before_claim(
        &mut self,
        call: &Call<'_>,
        request: &ClaimRequest,
        is_unrecorded: bool,
    ) -> Result<Option<Target>, Error>;

    /// Reviews the store's result. Any further writes must go through `writer`, so that they share
    /// the claim's transaction.
    fn after_claim(
        &mut self,
        call: &Call<'_>,
        writer: &mut dyn RecordWriter,
        request: &ClaimRequest,
        claim: &Claim<'_>,
        claimed: Claimed,
    ) -> Result<Review, Error>;

    /// Returns the records that the hook reads for a first claim, so that a batch can read those of
    /// many requests together. Returns `None` if the hook, or its [`LeadHook`], calls the store for
    /// a new key even though none of them exists.
    fn lookups(&self, request: &ClaimRequest) -> Option<Lookups>;

    /// Returns whether [`after_claim`](Self::after_claim) may call the store.
    fn reviews_claims(&self) -> bool;

    /// Handles a fingerprint mismatch that [`after_claim`](Self::after_claim) has accepted. Returns
    /// a record and fingerprint to claim instead, or `None` to report the mismatch.
    fn on_mismatch(
        &mut self,
        call: &Call<'_>,
        request: &ClaimRequest,
    ) -> Result<Option<Target>, Error>;

    /// Returns whether a record with the fingerprint `stored` is certainly a mismatch. The table
    /// asks this for a caller that reads the record without claiming it.
    fn confirms_mismatch(&self, request: &ClaimRequest, stored: Option<&[u8]>) -> bool;

    fn clone_box(&self) -> Box<dyn Hook>;
}

/// The records that a hook reads with [`Call::read_all`].
#[derive(Default)]
pub(crate) struct Lookups {
    pub before_claim: Vec<RecordKey>,
    pub after_grant: Vec<RecordKey>,
}

/// A record to claim, and the fingerprint to claim it with.
#[derive(Clone)]
pub(crate) struct Target {
    pub key: Arc<RecordKey>,
    pub fingerprint: Option<Arc<[u8]>>,
}

/// A hook's decision about the result of a claim.
pub(crate) enum Review {
    /// Continue with this result. If the result is a lead, the table attaches the [`LeadHook`] to
    /// that lead.
    Accept(Claimed, Option<Arc<dyn LeadHook>>),
    /// Claim the same record again.
    Retry,
    /// Claim another record. The hook has released any lead that it was granted.
    Redirect(Target),
}

/// Writes records, either directly or inside the caller's transaction.
pub(crate) trait RecordWriter {
    fn is_transaction(&self) -> bool;
    fn claim(&mut self, key: &RecordKey, claim: &Claim<'_>) -> Result<Claimed, Error>;
    fn complete(
        &mut self,
        key: &RecordKey,
        held: Held,
        response: &Response,
        ttl: Duration,
    ) -> Result<Settled, Error>;
    fn release(&mut self, key: &RecordKey, held: Held, release: Release) -> Result<Settled, Error>;
}

pub(in crate::idempotency) struct TransactionWriter<'a, T: Transaction> {
    pub tx: &'a mut T,
    pub store: &'a T::Store,
}

impl Clone for Box<dyn Hook> {
    fn clone(&self) -> Self {
        self.clone_box()
    }
}

impl RecordWriter for &Call<'_> {
    fn is_transaction(&self) -> bool {
        false
    }

    fn claim(&mut self, key: &RecordKey, claim: &Claim<'_>) -> Result<Claimed, Error> {
        Call::claim(self, key, claim)
    }

    fn complete(
        &mut self,
        key: &RecordKey,
        held: Held,
        response: &Response,
        ttl: Duration,
    ) -> Result<Settled, Error> {
        Call::complete(self, key, held, response, ttl)
    }

    fn release(&mut self, key: &RecordKey, held: Held, release: Release) -> Result<Settled, Error> {
        Call::release(self, key, held, release)
    }
}

impl<T: Transaction> RecordWriter for TransactionWriter<'_, T> {
    fn is_transaction(&self) -> bool {
        true
    }

    fn claim(&mut self, key: &RecordKey, claim: &Claim<'_>) -> Result<Claimed, Error> {
        self.tx.claim(self.store, key, claim)
    }

    fn complete(
        &mut self,
        key: &RecordKey,
        held: Held,
        response: &Response,
        ttl: Duration,
    ) -> Result<Settled, Error> {
        self.tx.complete(self.store, key, held, response, ttl)
    }

    fn release(&mut self, key: &RecordKey, held: Held, release: Release) -> Result<Settled, Error> {
        self.tx.release(self.store, key, held, release)
    }
}
