//! Serves outdated responses while they are refreshed, over any store. `table/flight.rs` defines
//! when a response is outdated (*stale* in the public API), and which callers get it.
//!
//! A key's record expires when its response becomes outdated, so a refresh is an ordinary lead with
//! a lease and a fence. A *copy* of the response is kept for longer in an auxiliary record. Only
//! callers that find the key in progress read the copy.
//!
//! A leader replaces the copy just before it completes. Callers that arrive in between find no
//! copy, and wait for the completion.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use super::aux_keys::{AuxRecord, internal_claim};
use crate::error::Error;
use crate::platform::clock::{self, ENDLESS, FOREVER};
use crate::platform::sync::Mutex;
use crate::store::{Claim, Claimed, Held, RecordKey, Response, Store, Token};
use crate::table::internal::{Staleness, log_failed_renewal};

/// The lease of the claims in this file, each of which is settled within a few calls.
const CLAIM_LEASE: Duration = Duration::from_secs(60);

/// The state of a request that accepts outdated responses. Its lead takes it over.
pub(crate) struct Renewal {
    staleness: Staleness,
    /// The response that the lead refreshes.
    pub(super) outdated: Mutex<Option<Response>>,
    is_done: AtomicBool,
}

impl Renewal {
    pub(super) fn new(staleness: Staleness) -> Arc<Self> {
        Arc::new(Self { staleness, outdated: Mutex::default(), is_done: AtomicBool::new(false) })
    }

    pub fn outdated(&self) -> Option<Response> {
        self.outdated.lock().clone()
    }

    /// Replaces the copy, and returns the TTL for the key's own record.
    pub(super) fn before_complete(
        &self,
        copy: &StaleCopy<'_>,
        held: Held,
        response: &Response,
        ttl: Duration,
    ) -> Duration {
        let duration = |span| if span == ENDLESS { FOREVER } else { Duration::from_nanos(span) };
        let (fresh, copy_ttl) = self.staleness.lifetime(clock::span(ttl));
        if copy_ttl == 0 || !response.is_kept() {
            return ttl;
        }
        if !self.is_done.swap(true, Ordering::Relaxed)
            && let Err(error) = copy.replace(held, response, duration(copy_ttl))
        {
            log::warn!(target: "onceflight", "the store hasn't taken the copy of a result, so callers will wait for its renewal: {error}");
        }
        duration(fresh)
    }
}

impl Drop for Renewal {
    fn drop(&mut self) {
        if !self.is_done.load(Ordering::Relaxed) && self.outdated().is_some() {
            log_failed_renewal();
        }
    }
}

pub(super) struct StaleCopy<'a> {
    pub store: &'a dyn Store,
    /// The key of the record that the copy belongs to.
    pub key: &'a RecordKey,
    pub fingerprint: Option<&'a [u8]>,
    pub deadline: Instant,
}

impl StaleCopy<'_> {
    pub fn read(&self) -> Result<Option<Response>, Error> {
        let record = self.store.read(&AuxRecord::StaleCopy.key_of(self.key), self.deadline)?;
        let record = record.filter(|record| record.fingerprint.as_deref() == self.fingerprint);
        Ok(record.and_then(|record| record.response))
    }

    /// Replaces the copy. `forget` marks the key's record before it evicts the copy, so a
    /// concurrent `forget` is either detected here or ends the claim on the copy.
    fn replace(&self, lead: Held, response: &Response, copy_ttl: Duration) -> Result<(), Error> {
        let Self { store, deadline, .. } = *self;
        // A superseded leader must not overwrite its successor's copy.
        if store.read(self.key, deadline)?.is_none_or(|record| record.epoch != lead.epoch) {
            return Ok(());
        }
        let (key, claim) = (AuxRecord::StaleCopy.key_of(self.key), self.claim()?);
        store.evict(&key, deadline)?;
        let Claimed::Lead(grant) = store.claim(&key, &claim, deadline)? else { return Ok(()) };
        if !self.is_current(lead)? {
            return store.withdraw(&key, claim.token, deadline);
        }
        let held = Held { token: claim.token, epoch: grant.epoch };
        store.complete(&key, held, response, copy_ttl, deadline).map(drop)
    }

    /// Returns whether the lead still holds its key, and the key wasn't forgotten. Only a claim
    /// reveals a `forget`, by reporting a later epoch.
    fn is_current(&self, lead: Held) -> Result<bool, Error> {
        let claim = self.claim()?;
        match self.store.claim(self.key, &claim, self.deadline)? {
            Claimed::InProgress { epoch, .. } => Ok(epoch == lead.epoch),
            Claimed::Lead(_) => {
                self.store.withdraw(self.key, claim.token, self.deadline).map(|()| false)
            }
            Claimed::Completed(_) | Claimed::Mismatch | Claimed::Unknown => Ok(false),
        }
    }

    fn claim(&self) -> Result<Claim<'_>, Error> {
        Ok(internal_claim(Token::draw()?, self.fingerprint, Some(CLAIM_LEASE)))
    }
}
