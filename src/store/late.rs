//! A store that no server answered for yet: the first call that can reach it opens it.

use std::fmt;
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use super::{
    Claim, Claimed, Completion, Held, News, Record, RecordId, RecordKey, Release, Response,
    Settled, Store, Token, Undecided, url,
};
use crate::error::Error;

pub(crate) struct LateStore {
    url: String,
    opened: OnceLock<Arc<dyn Store>>,
}

/// The store of a URL whose server is `away`.
pub(crate) fn open(url: &str, away: &Error) -> Arc<dyn Store> {
    log::warn!(target: "onceflight", "the store isn't there yet, and is opened when it answers: {away}");
    Arc::new(LateStore { url: url.into(), opened: OnceLock::new() })
}

impl LateStore {
    fn get(&self, deadline: Instant) -> Result<&dyn Store, Error> {
        if self.opened.get().is_none() {
            let left = deadline.saturating_duration_since(Instant::now());
            // Others may do the same. All but one are closed again.
            let opened = url::open_within(&self.url, Some(left), Duration::ZERO, || None)?;
            let _ = self.opened.set(opened);
        }
        Ok(&**self.opened.get().expect("it was set"))
    }
}

impl Store for LateStore {
    fn claim(&self, key: &RecordKey, claim: &Claim<'_>, at: Instant) -> Result<Claimed, Error> {
        self.get(at)?.claim(key, claim, at)
    }

    fn renew(
        &self,
        key: &RecordKey,
        held: Held,
        lease: Option<Duration>,
        at: Instant,
    ) -> Result<Settled, Error> {
        self.get(at)?.renew(key, held, lease, at)
    }

    fn checkpoint(
        &self,
        key: &RecordKey,
        held: Held,
        data: &[u8],
        at: Instant,
    ) -> Result<Settled, Error> {
        self.get(at)?.checkpoint(key, held, data, at)
    }

    fn complete(
        &self,
        key: &RecordKey,
        held: Held,
        response: &Response,
        ttl: Duration,
        at: Instant,
    ) -> Result<Settled, Error> {
        self.get(at)?.complete(key, held, response, ttl, at)
    }

    fn claim_many(
        &self,
        claims: &[(&RecordKey, Claim<'_>)],
        at: Instant,
    ) -> Result<Vec<Option<Claimed>>, Error> {
        self.get(at)?.claim_many(claims, at)
    }

    fn renew_many(
        &self,
        leads: &[(&RecordKey, Held)],
        lease: Option<Duration>,
        at: Instant,
    ) -> Result<Vec<bool>, Error> {
        self.get(at)?.renew_many(leads, lease, at)
    }

    fn complete_many(&self, all: &[Completion<'_>], at: Instant) -> Result<Vec<bool>, Error> {
        self.get(at)?.complete_many(all, at)
    }

    fn release(
        &self,
        key: &RecordKey,
        held: Held,
        release: Release,
        at: Instant,
    ) -> Result<Settled, Error> {
        self.get(at)?.release(key, held, release, at)
    }

    fn withdraw(&self, key: &RecordKey, token: Token, at: Instant) -> Result<(), Error> {
        self.get(at)?.withdraw(key, token, at)
    }

    fn forget(&self, key: &RecordKey, at: Instant) -> Result<bool, Error> {
        self.get(at)?.forget(key, at)
    }

    fn read(&self, key: &RecordKey, at: Instant) -> Result<Option<Record>, Error> {
        self.get(at)?.read(key, at)
    }

    fn list(
        &self,
        scope: &[u8],
        after: Option<RecordId>,
        max: usize,
        at: Instant,
    ) -> Result<Vec<Record>, Error> {
        self.get(at)?.list(scope, after, max, at)
    }

    fn some(&self, scopes: &[&[u8]], max: usize, at: Instant) -> Result<Vec<Record>, Error> {
        self.get(at)?.some(scopes, max, at)
    }

    fn undecided(&self, max: usize, at: Instant) -> Result<Vec<Undecided>, Error> {
        self.get(at)?.undecided(max, at)
    }

    fn evict(&self, key: &RecordKey, at: Instant) -> Result<bool, Error> {
        self.get(at)?.evict(key, at)
    }

    fn purge(&self, max: usize, at: Instant) -> Result<usize, Error> {
        self.get(at)?.purge(max, at)
    }

    fn server_of(&self, key: &RecordKey) -> u64 {
        self.opened.get().map_or(0, |store| store.server_of(key))
    }

    fn listen(&self, at: Instant) -> Result<Box<dyn News>, Error> {
        self.get(at)?.listen(at)
    }
}

impl fmt::Debug for LateStore {
    /// Without the URL, which may have a password.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("LateStore").field("opened", &self.opened.get()).finish_non_exhaustive()
    }
}
