//! Sends the waiting calls of a SQL store through its batch operations. See `pool/sharing.rs`.
//!
//! In each method, `send` makes the requests of a batch without queueing again, and may omit some
//! results. `alone` makes the call without a batch.

use std::time::{Duration, Instant};

use crate::error::Error;
use crate::store::api::request::{Operation, Request, arguments, keys};
use crate::store::pool::{Answers, Pool, Poolable};
use crate::store::{
    Claim, Claimed, Completion, Held, Record, RecordKey, Release, Response, Settled,
};

/// A call of a store for one key.
pub(in crate::store) struct SharedCall<'a, C: Poolable> {
    pub pool: &'a Pool<C>,
    pub key: &'a RecordKey,
    pub deadline: Instant,
}

impl<C: Poolable> SharedCall<'_, C> {
    pub fn claim(
        &self,
        claim: &Claim<'_>,
        send: impl FnOnce(&[(&RecordKey, Claim<'_>)], Instant) -> Result<Answers<Claimed>, Error>,
        alone: impl FnOnce() -> Result<Claimed, Error>,
    ) -> Result<Claimed, Error> {
        self.share(
            claim.fingerprint.map_or(0, <[u8]>::len),
            || Request::claim(self.key, claim),
            |requests, deadline| send(&arguments(requests, Request::as_claim), deadline),
            alone,
        )
    }

    pub fn complete(
        &self,
        held: Held,
        response: &Response,
        ttl: Duration,
        send: impl FnOnce(&[Completion<'_>], Instant) -> Result<Vec<bool>, Error>,
        alone: impl FnOnce() -> Result<Settled, Error>,
    ) -> Result<Settled, Error> {
        self.share(
            response.data().len(),
            || Request::complete(&Completion { key: self.key, held, response, ttl }),
            |requests, deadline| {
                send(&arguments(requests, Request::as_completion), deadline).map(settled)
            },
            alone,
        )
    }

    pub fn renew(
        &self,
        held: Held,
        lease: Option<Duration>,
        send: impl FnOnce(&[(&RecordKey, Held)], Instant) -> Result<Vec<bool>, Error>,
        alone: impl FnOnce() -> Result<Settled, Error>,
    ) -> Result<Settled, Error> {
        self.share(
            0,
            || self.request(Operation::Renew { held, lease }),
            |requests, deadline| {
                send(&arguments(requests, Request::as_renewal), deadline).map(settled)
            },
            alone,
        )
    }

    pub fn release(
        &self,
        held: Held,
        release: Release,
        send: impl FnOnce(&[(&RecordKey, Held, Release)], Instant) -> Result<Vec<bool>, Error>,
        alone: impl FnOnce() -> Result<Settled, Error>,
    ) -> Result<Settled, Error> {
        self.share(
            0,
            || self.request(Operation::Release { held, release }),
            |requests, deadline| {
                send(&arguments(requests, Request::as_release), deadline).map(settled)
            },
            alone,
        )
    }

    pub fn read(
        &self,
        send: impl FnOnce(&[&RecordKey], Instant) -> Result<Answers<Option<Record>>, Error>,
        alone: impl FnOnce() -> Result<Option<Record>, Error>,
    ) -> Result<Option<Record>, Error> {
        self.share(
            0,
            || self.request(Operation::Read),
            |requests, deadline| send(&keys(requests), deadline),
            alone,
        )
    }

    /// `send` returns whether each record existed.
    pub fn evict(
        &self,
        send: impl FnOnce(&[&RecordKey], Instant) -> Result<Answers<bool>, Error>,
        alone: impl FnOnce() -> Result<bool, Error>,
    ) -> Result<bool, Error> {
        self.share(
            0,
            || self.request(Operation::Evict),
            |requests, deadline| send(&keys(requests), deadline),
            alone,
        )
    }

    fn request(&self, operation: Operation) -> Request {
        Request { key: self.key.clone(), operation }
    }

    fn share<A: Send + 'static>(
        &self,
        payload_len: usize,
        request: impl FnOnce() -> Request,
        send_batch: impl FnOnce(&[&Request], Instant) -> Result<Answers<A>, Error>,
        alone: impl FnOnce() -> Result<A, Error>,
    ) -> Result<A, Error> {
        let len = self.key.scope().len() + self.key.key().len() + payload_len;
        self.pool.share(self.deadline, len, request, send_batch, alone)
    }
}

/// Converts the results of a batch. Only a single call finds out why a record has not changed.
fn settled(done: Vec<bool>) -> Answers<Settled> {
    done.into_iter().map(|is_done| is_done.then_some(Settled::Done)).collect()
}
