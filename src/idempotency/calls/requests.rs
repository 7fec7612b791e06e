//! The methods of [`Store`](crate::store::Store), as requests of a [`Call`].
//!
//! A batch returns an error only if its server has stalled. The caller makes a single request for
//! each key that has no result.

#![allow(clippy::disallowed_methods, reason = "this is the one place that calls the store")]

use std::sync::atomic::Ordering;
use std::time::Duration;

use super::Call;
use super::call::Access::{Read, Write};
use crate::error::{Error, ErrorKind};
use crate::store::api::call_context;
use crate::store::{
    Claim, Claimed, Completion, Held, News, Record, RecordId, RecordKey, Release, Response,
    Settled, Token, Undecided,
};

/// Implements requests that need no rule of their own.
macro_rules! forward {
    ($($access:ident fn $method:ident($($name:ident: $type:ty),*) -> $output:ty;)*) => {$(
        pub fn $method(&self, $($name: $type),*) -> Result<$output, Error> {
            self.single($access, |store, deadline| store.$method($($name,)* deadline))
        }
    )*};
}

impl Call<'_> {
    forward! {
        Write fn checkpoint(key: &RecordKey, held: Held, data: &[u8]) -> Settled;
        Write fn forget(key: &RecordKey) -> bool;
        Write fn evict(key: &RecordKey) -> bool;
        Read fn read(key: &RecordKey) -> Option<Record>;
        Read fn list(scope: &[u8], after: Option<RecordId>, max: usize) -> Vec<Record>;
        Read fn undecided(max: usize) -> Vec<Undecided>;
        Read fn listen() -> Box<dyn News>;
    }

    #[cfg(feature = "capi-core")]
    forward! {
        Read fn some(scopes: &[&[u8]], max: usize) -> Vec<Record>;
    }

    #[cfg(feature = "http")]
    forward! {
        Read fn is_empty() -> bool;
    }

    pub fn claim(&self, key: &RecordKey, claim: &Claim<'_>) -> Result<Claimed, Error> {
        self.admit(key, claim.following.is_none(), || {
            self.single(Write, |store, deadline| store.claim(key, claim, deadline))
        })
    }

    /// Claims keys of one server.
    pub fn claim_many(
        &self,
        claims: &[(&RecordKey, Claim<'_>)],
    ) -> Result<Vec<Option<Claimed>>, Error> {
        let Some((key, _)) = claims.first() else { return Ok(Vec::new()) };
        let is_new = claims.iter().any(|(_, claim)| claim.following.is_none());
        self.admit(key, is_new, || {
            self.batch(Write, |store, deadline| store.claim_many(claims, deadline))
        })
    }

    pub fn renew(
        &self,
        key: &RecordKey,
        held: Held,
        lease: Option<Duration>,
    ) -> Result<Settled, Error> {
        let result = self.single(Write, |store, deadline| store.renew(key, held, lease, deadline));
        self.record_heartbeat(key, &result);
        result
    }

    /// Renews leads of one server.
    pub fn renew_many(
        &self,
        leads: &[(&RecordKey, Held)],
        lease: Option<Duration>,
    ) -> Result<Vec<bool>, Error> {
        let Some((key, _)) = leads.first() else { return Ok(Vec::new()) };
        let result = self.batch(Write, |store, deadline| store.renew_many(leads, lease, deadline));
        self.record_heartbeat(key, &result);
        result
    }

    pub fn complete(
        &self,
        key: &RecordKey,
        held: Held,
        response: &Response,
        ttl: Duration,
    ) -> Result<Settled, Error> {
        self.single(Write, |store, deadline| {
            let complete = || store.complete(key, held, response, ttl, deadline);
            let (settled, is_forgotten) = call_context::detect_forget(key.id(), complete);
            self.forgotten.set(is_forgotten.then(|| key.id()));
            settled
        })
    }

    pub fn complete_many(&self, completions: &[Completion<'_>]) -> Result<Vec<bool>, Error> {
        self.batch(Write, |store, deadline| store.complete_many(completions, deadline))
    }

    pub fn release(&self, key: &RecordKey, held: Held, release: Release) -> Result<Settled, Error> {
        self.single(Write, |store, deadline| store.release(key, held, release, deadline))
            .inspect(|_| self.count_release())
    }

    pub fn release_many(
        &self,
        releases: &[(&RecordKey, Held, Release)],
    ) -> Result<Vec<bool>, Error> {
        self.batch(Write, |store, deadline| store.release_many(releases, deadline)).inspect(
            |accepted| {
                if accepted.contains(&true) {
                    self.count_release();
                }
            },
        )
    }

    pub fn withdraw(&self, key: &RecordKey, token: Token) -> Result<(), Error> {
        self.single(Write, |store, deadline| store.withdraw(key, token, deadline))
            .inspect(|()| self.count_release())
    }

    fn count_release(&self) {
        self.calls.0.releases.fetch_add(1, Ordering::Relaxed);
    }

    pub(super) fn read_many(&self, keys: &[&RecordKey]) -> Result<Vec<Option<Record>>, Error> {
        self.batch(Read, |store, deadline| store.read_many(keys, deadline))
    }

    pub(super) fn evict_many(&self, keys: &[&RecordKey]) -> Result<Vec<bool>, Error> {
        self.batch(Write, |store, deadline| store.evict_many(keys, deadline))
    }

    pub fn check_durability(&self, key: &RecordKey) -> Result<(), Error> {
        self.single(Read, |store, deadline| store.check_durability(key, deadline)).inspect_err(
            |error| {
                if error.kind() == ErrorKind::Invalid {
                    self.calls.0.health.record_rejection(error);
                }
            },
        )
    }

    pub fn purge(&self, max: usize) -> Result<usize, Error> {
        let result = self.send(Write, |store, deadline| store.purge(max, deadline));
        if self.shows_health(&result) {
            self.calls.0.health.record_purge(&result);
        }
        result
    }

    pub fn keep_up(&self) -> Option<Duration> {
        self.send(Read, |store, deadline| Ok(store.keep_up(deadline))).unwrap_or_default()
    }
}
