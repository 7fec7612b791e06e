//! Results that outlast their ttl, in memory. `flight.rs` says when a result is stale, and who gets it.
//!
//! Such a result is kept like any other, and its renewal is an ordinary flight beside it. So a renewal that fails has nothing to restore.

use std::pin::Pin;
use std::sync::atomic::Ordering;

use super::entry::{Entry, Renewal, StoredKey, StoredResponse};
use super::flight::{Age, LeadId, Staleness};
use super::kept::{Kept, Lasting, expiry};
use super::shards::Shard;
use super::slab::Slab;
use super::table::MemoryTable;
use super::{Outcome, Role};
use crate::error::{Error, ErrorKind};
use crate::platform::clock::{self, Span};

/// What a caller finds beside the flight of its key.
pub(super) struct Beside<R> {
    /// The result, if it is for this caller.
    old: Option<(Age, R)>,
    /// For the flight, if this caller leads. `None`: as the table has it.
    pub renewal: Option<Box<Renewal>>,
}

impl<R: Clone> Beside<R> {
    pub fn answer(&self, others_lead: bool) -> Option<R> {
        let (age, response) = self.old.as_ref()?;
        age.answers(others_lead).then(|| response.clone())
    }
}

impl<K, R> Kept<K, R> {
    fn age(&self, takes_stale: bool) -> Age {
        let fresh_until = self.lasting().map_or(self.expires, |lasting| lasting.fresh_until);
        Age::at(clock::now(), fresh_until, self.expires, takes_stale)
    }

    fn made_by(&self) -> Option<LeadId> {
        self.lasting().map(|lasting| lasting.made_by)
    }
}

impl<K, R> Entry<K, R> {
    /// The place of the result that this flight renews, if that is still there.
    #[inline]
    pub fn old_result(&self, kept: &Slab<K, R>) -> Option<usize> {
        let lead = self.renewal()?.replaces?;
        kept.find(self.hash, |kept| kept.made_by() == Some(lead)).map(|(place, _)| place)
    }
}

impl<K: StoredKey, R: StoredResponse> MemoryTable<K, R> {
    /// Whether the table or any request has asked for stale results. All other tables skip this file.
    #[inline(always)]
    pub(super) fn has_stale(&self) -> bool {
        self.has_stale.load(Ordering::Relaxed)
    }

    /// A request has its own staleness. The lock of its shard then publishes the flag to the other callers of its key.
    #[cold]
    pub(super) fn expect_stale(&self, staleness: Staleness) -> Result<(), Error> {
        staleness.check(!self.policy.takes_over(false))?;
        if staleness.is_set() && !self.has_stale() {
            self.has_stale.store(true, Ordering::Relaxed);
        }
        Ok(())
    }

    #[inline(never)]
    pub(super) fn look_beside(
        &self,
        kept: Option<&Kept<K, R>>,
        fingerprint: Option<&[u8]>,
        asked: Option<Staleness>,
    ) -> Result<Beside<R>, Error> {
        let staleness = asked.unwrap_or(self.config.staleness);
        let (mut old, mut replaces, mut is_fresh) = (None, None, false);
        if let Some(kept) = kept {
            let age = kept.age(staleness.is_set());
            (replaces, is_fresh) = (kept.made_by(), age == Age::Fresh);
            if kept.fingerprint() == fingerprint {
                old = kept.response().map(|response| (age, response.clone()));
            } else if is_fresh {
                return Err(ErrorKind::Mismatch.into());
            }
        }
        let is_unusual = !is_fresh && (replaces.is_some() || asked.is_some());
        Ok(Beside { old, renewal: is_unusual.then(|| Box::new(Renewal { staleness, replaces })) })
    }

    /// The stale result that a lead renews.
    pub fn stale(&self, lead: LeadId) -> Option<R> {
        if !self.has_stale() || self.is_forked() {
            return None;
        }
        let (mut shard, slot) = self.find_lead(lead)?;
        let Shard { kept, entries } = &mut *shard;
        let entry = entries.at(slot);
        let old = &kept.all()[entry.old_result(kept)?];
        let is_stale = old.age(entry.renewal()?.staleness.is_set()) == Age::Stale;
        old.response().filter(|_| is_stale && old.fingerprint() == entry.fingerprint()).cloned()
    }

    /// How long the result of a flight is kept, given its ttl, and when it turns stale.
    #[inline(never)]
    pub(super) fn lifetime(
        &self,
        entry: &Entry<K, R>,
        made_by: LeadId,
        ttl: Span,
    ) -> (Span, Option<Lasting>) {
        let staleness = entry.renewal().map_or(self.config.staleness, |it| it.staleness);
        let (fresh, lasts) = staleness.lifetime(ttl);
        (lasts, staleness.is_set().then(|| Lasting { fresh_until: expiry(fresh), made_by }))
    }
}

#[cold]
pub(crate) fn log_failed_renewal() {
    log::warn!(
        target: "onceflight",
        "a renewal has ended without a result to keep; the old result stays until its end, and the next caller tries again"
    );
}

/// Calls `renew` on a thread of its own. Without a thread it is dropped, with its lead, and the log says that it has failed.
pub(crate) fn renew_on_thread(renew: impl FnOnce() + Send + 'static) {
    // Not `signals::spawn`: the work is the user's, and programs that it starts would inherit the blocked signals.
    let _ = std::thread::Builder::new().name("onceflight-renew".into()).spawn(renew);
}

/// Makes the renewal a task of the tokio runtime that runs here, and returns `old`. Without a runtime, it awaits the renewal.
///
/// No other caller polls a renewal, or gets its error. It is boxed, so that the futures of all other calls stay small.
#[inline(never)]
#[allow(unused_variables)] // without the feature `tokio`
pub(crate) fn renew_async<V: Send + 'static, E: Send + 'static, F>(
    old: V,
    renew: impl FnOnce() -> F + Send,
) -> Pin<Box<impl Future<Output = Result<Outcome<V>, E>> + Send>>
where
    F: Future<Output = Result<(V, Role), E>> + Send + 'static,
{
    Box::pin(async move {
        #[cfg(all(feature = "tokio", not(onceflight_shuttle)))]
        if let Ok(runtime) = tokio::runtime::Handle::try_current() {
            drop(runtime.spawn(renew()));
            return Ok(Outcome { value: old, role: Role::Replayed });
        }
        renew().await.map(|(value, role)| Outcome { value, role })
    })
}
