//! Results that outlast their ttl, over any store. `table/flight.rs` says when a result is stale, and who gets it.
//!
//! A key's record is what it always is, and expires when its result turns stale. So a renewal is an ordinary lead, with its lease and its
//! fence. The result has a *copy* in a side record (`side.rs`), which lasts longer. Only callers that find the key in progress read the copy.
//!
//! A leader replaces the copy just before it completes. Callers that come in that moment find no copy, and wait for the completion.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use super::side::{Side, own_claim};
use crate::error::Error;
use crate::platform::clock::{self, ENDLESS, FOREVER};
use crate::platform::sync::Mutex;
use crate::store::{Claim, Claimed, Held, RecordKey, Response, Store, Token};
use crate::table::internal::{Staleness, log_failed_renewal};

/// The lease of the claims that are made here. Each is settled within a few calls.
const BRIEF: Duration = Duration::from_secs(60);

/// What a caller that takes stale results has, and then its lead.
pub(crate) struct Renewal {
    staleness: Staleness,
    /// The result that its lead renews.
    pub(super) old: Mutex<Option<Response>>,
    is_done: AtomicBool,
}

impl Renewal {
    /// `None`: the caller takes no stale results.
    pub fn of(staleness: Staleness, at_most_once: bool) -> Result<Option<Arc<Self>>, Error> {
        staleness.check(at_most_once)?;
        let new = || Self { staleness, old: Mutex::default(), is_done: AtomicBool::new(false) };
        Ok(staleness.is_set().then(|| Arc::new(new())))
    }

    pub fn old(&self) -> Option<Response> {
        self.old.lock().clone()
    }

    /// Called before a lead completes. Replaces the copy, and returns the ttl of the key's own record.
    pub(super) fn complete(
        &self,
        copy: &StaleCopy<'_>,
        held: Held,
        response: &Response,
        ttl: Duration,
    ) -> Duration {
        let duration = |span| if span == ENDLESS { FOREVER } else { Duration::from_nanos(span) };
        let (fresh, lasts) = self.staleness.lifetime(clock::span(ttl));
        if lasts == 0 || !response.is_kept() {
            return ttl;
        }
        if !self.is_done.swap(true, Ordering::Relaxed)
            && let Err(error) = copy.replace(held, response, duration(lasts))
        {
            log::warn!(target: "onceflight", "the store hasn't taken the copy of a result, so callers will wait for its renewal: {error}");
        }
        duration(fresh)
    }
}

impl Drop for Renewal {
    fn drop(&mut self) {
        if !self.is_done.load(Ordering::Relaxed) && self.old().is_some() {
            log_failed_renewal();
        }
    }
}

pub(super) struct StaleCopy<'a> {
    pub store: &'a dyn Store,
    /// Of the record that it belongs to.
    pub key: &'a RecordKey,
    pub fingerprint: Option<&'a [u8]>,
    pub deadline: Instant,
}

impl StaleCopy<'_> {
    pub fn read(&self) -> Result<Option<Response>, Error> {
        let record = self.store.read(&Side::Stale.key_of(self.key), self.deadline)?;
        let record = record.filter(|record| record.fingerprint.as_deref() == self.fingerprint);
        Ok(record.and_then(|record| record.response))
    }

    /// `forget` marks the key's record first, and then evicts the copy. So a `forget` is either seen here, or it ends the claim of the copy.
    fn replace(&self, lead: Held, response: &Response, lasts: Duration) -> Result<(), Error> {
        let Self { store, deadline, .. } = *self;
        // A leader that was overtaken leaves its successor's copy alone.
        if store.read(self.key, deadline)?.is_none_or(|record| record.epoch != lead.epoch) {
            return Ok(());
        }
        let (key, claim) = (Side::Stale.key_of(self.key), self.claim()?);
        store.evict(&key, deadline)?;
        let Claimed::Lead(grant) = store.claim(&key, &claim, deadline)? else { return Ok(()) };
        if !self.is_wanted(lead)? {
            return store.withdraw(&key, claim.token, deadline);
        }
        let held = Held { token: claim.token, epoch: grant.epoch };
        store.complete(&key, held, response, lasts, deadline).map(drop)
    }

    /// Whether the lead still has its key, and nobody has forgotten it. Only a claim shows that: it is told a later epoch then.
    fn is_wanted(&self, lead: Held) -> Result<bool, Error> {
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
        Ok(own_claim(Token::draw()?, self.fingerprint, Some(BRIEF)))
    }
}
