//! Sends the waiting calls of a SQL store through its batch operations. See `pool/sharing.rs`.
//!
//! In each method, `alone` makes the call without a batch.

use std::iter;
use std::time::{Duration, Instant};

use crate::error::Error;
use crate::store::api::batch::ReadResult;
use crate::store::pool::groups::{ClaimRequest, CompleteRequest, settled};
use crate::store::pool::{Answers, Batchable, Pool, Poolable};
use crate::store::{
    Claim, Claimed, Completion, Held, Record, RecordId, RecordKey, Release, Response, Settled,
    Store,
};

/// A call of a store for one key.
pub(in crate::store) struct SharedCall<'a, C: Poolable> {
    pub store: &'a dyn Store,
    pub pool: &'a Pool<C>,
    pub key: &'a RecordKey,
    pub deadline: Instant,
}

struct RenewRequest {
    key: RecordKey,
    held: Held,
    lease: Option<Duration>,
}

struct ReleaseRequest {
    key: RecordKey,
    held: Held,
    release: Release,
}

struct ReadRequest(RecordKey);

struct EvictRequest(RecordKey);

impl<C: Poolable> SharedCall<'_, C> {
    pub fn claim(
        &self,
        claim: &Claim<'_>,
        alone: impl FnOnce() -> Result<Claimed, Error>,
    ) -> Result<Claimed, Error> {
        let request = || ClaimRequest::new(self.key, claim);
        let send_batch = |requests: &[&ClaimRequest], deadline| {
            let claims = requests.iter().map(|request| request.arguments());
            self.store.claim_small(&claims.collect::<Vec<_>>(), deadline)
        };
        self.share(claim.fingerprint.map_or(0, <[u8]>::len), request, send_batch, alone)
    }

    pub fn complete(
        &self,
        held: Held,
        response: &Response,
        ttl: Duration,
        alone: impl FnOnce() -> Result<Settled, Error>,
    ) -> Result<Settled, Error> {
        let request = || CompleteRequest::new(&Completion { key: self.key, held, response, ttl });
        let send_batch = |requests: &[&CompleteRequest], deadline| {
            let completions = requests.iter().map(|request| request.arguments());
            self.store.complete_many(&completions.collect::<Vec<_>>(), deadline).map(settled)
        };
        self.share(response.data().len(), request, send_batch, alone)
    }

    pub fn renew(
        &self,
        held: Held,
        lease: Option<Duration>,
        alone: impl FnOnce() -> Result<Settled, Error>,
    ) -> Result<Settled, Error> {
        let request = || RenewRequest { key: self.key.clone(), held, lease };
        let send_batch = |requests: &[&RenewRequest], deadline| {
            let leads = requests.iter().map(|request| (&request.key, request.held));
            self.store.renew_many(&leads.collect::<Vec<_>>(), lease, deadline).map(settled)
        };
        self.share(0, request, send_batch, alone)
    }

    pub fn release(
        &self,
        held: Held,
        release: Release,
        alone: impl FnOnce() -> Result<Settled, Error>,
    ) -> Result<Settled, Error> {
        let request = || ReleaseRequest { key: self.key.clone(), held, release };
        let send_batch = |requests: &[&ReleaseRequest], deadline| {
            let all = requests.iter().map(|request| (&request.key, request.held, request.release));
            self.store.release_many(&all.collect::<Vec<_>>(), deadline).map(settled)
        };
        self.share(0, request, send_batch, alone)
    }

    /// `read_batch` reads the records in one round trip, and may omit some.
    pub fn read(
        &self,
        read_batch: impl FnOnce(&[&RecordKey], Instant) -> Result<Vec<ReadResult>, Error>,
        alone: impl FnOnce() -> Result<Option<Record>, Error>,
    ) -> Result<Option<Record>, Error> {
        let send_batch = |requests: &[&ReadRequest], deadline| {
            read_batch(&requests.iter().map(|request| &request.0).collect::<Vec<_>>(), deadline)
        };
        self.share(0, || ReadRequest(self.key.clone()), send_batch, alone)
    }

    /// `evict_batch` returns whether each record existed, and may omit some.
    pub fn evict(
        &self,
        evict_batch: impl FnOnce(&[&RecordKey], Instant) -> Result<Vec<Option<bool>>, Error>,
        alone: impl FnOnce() -> Result<bool, Error>,
    ) -> Result<bool, Error> {
        let send_batch = |requests: &[&EvictRequest], deadline| {
            evict_batch(&requests.iter().map(|request| &request.0).collect::<Vec<_>>(), deadline)
        };
        self.share(0, || EvictRequest(self.key.clone()), send_batch, alone)
    }

    fn share<R: Batchable>(
        &self,
        payload_len: usize,
        request: impl FnOnce() -> R,
        send_batch: impl FnOnce(&[&R], Instant) -> Result<Answers<R>, Error>,
        alone: impl FnOnce() -> Result<R::Answer, Error>,
    ) -> Result<R::Answer, Error> {
        let len = self.key.scope().len() + self.key.key().len() + payload_len;
        self.pool.share(self.deadline, len, request, send_batch, alone)
    }
}

impl Batchable for RenewRequest {
    type Answer = Settled;

    fn locked_records(&self) -> impl Iterator<Item = RecordId> {
        iter::once(self.key.id())
    }

    fn is_compatible(&self, other: &Self) -> bool {
        self.lease == other.lease
    }
}

impl Batchable for ReleaseRequest {
    type Answer = Settled;

    fn locked_records(&self) -> impl Iterator<Item = RecordId> {
        iter::once(self.key.id())
    }
}

impl Batchable for ReadRequest {
    type Answer = Option<Record>;
}

impl Batchable for EvictRequest {
    type Answer = bool;

    fn locked_records(&self) -> impl Iterator<Item = RecordId> {
        iter::once(self.0.id())
    }
}
