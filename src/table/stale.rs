//! Results that outlast their ttl, in memory. `flight.rs` says when a result is stale, and who gets it.
//!
//! Such a result is kept like any other, and its renewal is an ordinary flight beside it. So a renewal that fails has nothing to restore.

use std::sync::atomic::Ordering;

use super::entry::{Entry, StoredKey, StoredResponse, Terms};
use super::flight::{Age, LeadId, Staleness};
use super::kept::Kept;
use super::shards::Shard;
use super::slab::Slab;
use super::table::MemoryTable;
use crate::error::{Error, ErrorKind};
use crate::platform::clock;

/// The cached result that a caller finds for its key, in a table that has stale results.
pub(super) struct Beside<R> {
    /// The result, if its fingerprint is the caller's.
    old: Option<(Age, R)>,
    /// Whether the caller takes a stale result even if no other caller is refreshing it.
    skips_refresh: bool,
    /// The lead that produced the result. The caller's flight replaces that result.
    pub made_by: Option<LeadId>,
}

impl<R: Clone> Beside<R> {
    #[inline(never)]
    pub fn of<K>(
        kept: Option<&Kept<K, R>>,
        fingerprint: Option<&[u8]>,
        terms: &Terms,
    ) -> Result<Self, Error> {
        let Some(kept) = kept else {
            return Ok(Self { old: None, skips_refresh: false, made_by: None });
        };
        let age = kept.age(terms.staleness.is_set());
        let is_own = kept.fingerprint() == fingerprint;
        if !is_own && age == Age::Fresh {
            return Err(ErrorKind::Mismatch.into());
        }
        let old = kept.response().filter(|_| is_own).map(|response| (age, response.clone()));
        let backoff = kept.lasting().map(|lasting| lasting.backoff).unwrap_or_default();
        let skips_refresh = age == Age::Stale && backoff.skips(terms.refresh, clock::now());
        Ok(Self { old, skips_refresh, made_by: kept.made_by() })
    }

    /// Returns the result if the caller receives it instead of leading or following.
    pub fn answer(&self, others_lead: bool) -> Option<R> {
        let (age, response) = self.old.as_ref()?;
        age.answers(others_lead || self.skips_refresh).then(|| response.clone())
    }
}

impl<K, R> Kept<K, R> {
    pub fn age(&self, takes_stale: bool) -> Age {
        let fresh_until = self.lasting().map_or(self.expires, |lasting| lasting.fresh_until);
        Age::at(clock::now(), fresh_until, self.expires, takes_stale)
    }

    fn made_by(&self) -> Option<LeadId> {
        self.lasting().map(|lasting| lasting.made_by)
    }
}

impl<K, R> Entry<K, R> {
    /// Returns the position of the result that this flight refreshes, if that is still cached.
    #[inline]
    pub fn old_result(&self, kept: &Slab<K, R>) -> Option<usize> {
        let lead = self.extras()?.replaces?;
        kept.find(self.hash, |kept| kept.made_by() == Some(lead)).map(|(place, _)| place)
    }
}

impl<K, R> Slab<K, R> {
    /// Counts a failed refresh of the result at `place`.
    #[cold]
    pub fn record_failed_refresh(&mut self, place: usize) {
        if let Some(lasting) = self.at_mut(place).lasting_mut() {
            lasting.backoff.record_failure(clock::now());
        }
    }
}

impl<K: StoredKey, R: StoredResponse> MemoryTable<K, R> {
    /// Whether the table or any request has asked for stale results. All other tables skip this file.
    #[inline(always)]
    pub(super) fn has_stale(&self) -> bool {
        self.has_stale.load(Ordering::Relaxed)
    }

    /// Notes that a request accepts stale results. The lock of its shard then publishes the flag to
    /// the other callers of its key.
    #[inline(never)]
    pub(super) fn expect_stale(&self, staleness: Staleness) -> Result<(), Error> {
        staleness.check(self.is_at_most_once())?;
        if !self.has_stale() {
            self.has_stale.store(true, Ordering::Relaxed);
        }
        Ok(())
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
        let is_stale = old.age(entry.terms(&self.defaults).staleness.is_set()) == Age::Stale;
        old.response().filter(|_| is_stale && old.fingerprint() == entry.fingerprint()).cloned()
    }
}

#[cold]
pub(crate) fn log_failed_renewal() {
    log::warn!(
        target: "onceflight",
        "a renewal has ended without a result to keep; the old result stays until its end, and a later caller tries again"
    );
}
