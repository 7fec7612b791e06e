//! Results that outlast their ttl, over any store. `table/flight.rs` says when a result is stale, and who gets it.
//!
//! A key's record is what it always is, and expires when its result turns stale. So a renewal is an ordinary lead, with its lease and its
//! fence. The result has a *copy* in a record of its own, which lasts longer. Only callers that find the key in progress read the copy. No
//! store knows of it, and older versions on the same store read what they always did.
//!
//! A leader replaces the copy just before it completes. Callers that come in that moment find no copy, and wait for the completion.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use super::callers::{Asking, Begun, kept};
use super::table::StoreTable;
use crate::clock::{self, ENDLESS, FOREVER};
use crate::error::{Error, ErrorKind};
use crate::store::{Claim, Claimed, Held, RecordKey, Response, Store, Token};
use crate::sync::Mutex;
use crate::table::internal::{Age, Staleness, log_failed_renewal};

/// How the scopes of the copies begin. The key of each is the id of the record that it belongs to.
const SCOPE: &[u8] = b"\0onceflight: stale";

/// The lease of the claims that are made here. Each is settled within a few calls.
const BRIEF: Duration = Duration::from_secs(60);

pub(super) fn key_of(key: &RecordKey) -> RecordKey {
    RecordKey::new(scope_of(key.scope()), key.id().0).expect("the scope is short")
}

/// Each scope has one for its copies, so that they can be dropped with it.
pub(super) fn scope_of(scope: &[u8]) -> Vec<u8> {
    [SCOPE, crate::Fingerprint::of([scope]).as_bytes()].concat()
}

/// What a caller that takes stale results has, and then its lead.
pub(crate) struct Renewal {
    staleness: Staleness,
    /// The result that its lead renews.
    old: Mutex<Option<Response>>,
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
        store: &dyn Store,
        (key, fingerprint, held): (&RecordKey, Option<&[u8]>, Held),
        response: &Response,
        ttl: Duration,
        deadline: Instant,
    ) -> Duration {
        let duration = |span| if span == ENDLESS { FOREVER } else { Duration::from_nanos(span) };
        let (fresh, lasts) = self.staleness.lifetime(clock::span(ttl));
        if lasts == 0 || !response.is_kept() {
            return ttl;
        }
        let copy = StaleCopy { store, key, fingerprint, deadline };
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

struct StaleCopy<'a> {
    store: &'a dyn Store,
    /// Of the record that it belongs to.
    key: &'a RecordKey,
    fingerprint: Option<&'a [u8]>,
    deadline: Instant,
}

impl StaleCopy<'_> {
    fn read(&self) -> Result<Option<Response>, Error> {
        let record = self.store.read(&key_of(self.key), self.deadline)?;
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
        let (key, claim) = (key_of(self.key), self.claim()?);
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
        Ok(Claim {
            token: Token::draw()?,
            fingerprint: self.fingerprint,
            lease: Some(BRIEF),
            keep: Some(BRIEF),
            take_over: false,
            watch: false,
            following: None,
        })
    }
}

impl StoreTable {
    /// What a begin ends with, if its caller takes stale results. Such a caller begins without waiting first, so `Timeout` means that
    /// others lead.
    pub(super) fn or_stale(
        &self,
        asking: &Asking,
        outcome: Result<Begun, Error>,
    ) -> Result<Begun, Error> {
        let Some(renewal) = &asking.renewal else { return outcome };
        let (key, fingerprint) = (&*asking.key, asking.fingerprint.as_deref());
        let copy = StaleCopy { store: &*self.store, key, fingerprint, deadline: self.deadline() };
        let others_lead = matches!(&outcome, Err(error) if error.kind() == ErrorKind::Timeout);
        if Age::Stale.answers(others_lead) {
            return copy.read()?.map_or(outcome, |old| kept(&old).map(Begun::Replayed));
        }
        if matches!(outcome, Ok(Begun::Lead(_))) {
            let old = copy.read().ok().flatten(); // it leads in any case
            *renewal.old.lock() = old;
        }
        outcome
    }

    /// The stale result that a lead renews.
    pub fn stale_of(&self, lead: u64) -> Option<Response> {
        self.check_fork().ok()?;
        self.book.led(lead).ok()?.renewal?.old()
    }
}
