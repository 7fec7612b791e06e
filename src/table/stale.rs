//! Results that outlast their ttl, in memory. `flight.rs` says when a result is stale, and who gets it.
//!
//! Such a result has an entry of its own, which a look-up of its key doesn't find. So its renewal is an ordinary flight beside it, and a
//! renewal that fails has nothing to restore. The window counts the result, and drops it at its end, like any other.

use std::sync::atomic::Ordering;

use super::begin::{MemoryAsk, Query};
use super::bucket::Slot;
use super::deadlock;
use super::entry::{Content, Entry, KeptDetails, StoredKey, StoredResponse};
use super::flight::{Age, FlightEvent, LeadId, Staleness};
use super::index::Guard;
use super::settle::LeadRef;
use super::table::{After, MemoryTable};
use super::threads::Mine;
use super::waiters::FollowerOutcome;
use super::window::expiry;
use crate::clock::{self, Moment, Span};
use crate::error::{Error, ErrorKind};

/// A result that turns stale before it expires.
pub(super) struct Lasting<R> {
    pub response: R,
    pub kept: KeptDetails,
    fresh_until: Moment,
    /// The lead that made it. The flight beside it finds it by this, without a key's `Eq`.
    made_by: LeadId,
}

/// What a flight knows of stale results.
pub(super) struct Renewal {
    /// For its own result.
    pub staleness: Staleness,
    /// The result beside it.
    replaces: Option<LeadId>,
}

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

impl<R> Lasting<R> {
    fn age(&self, takes_stale: bool) -> Age {
        Age::at(clock::now(), self.fresh_until, self.kept.expires, takes_stale)
    }
}

impl<K, R> Entry<K, R> {
    pub fn lasting(&self) -> Option<&Lasting<R>> {
        if let Content::Lasting(lasting) = &self.content { Some(lasting) } else { None }
    }

    fn renewal(&self) -> Option<&Renewal> {
        self.extras()?.renewal.as_deref()
    }

    /// Whether this flight began beside an old result.
    pub fn renews(&self) -> bool {
        self.renewal().is_some_and(|renewal| renewal.replaces.is_some())
    }
}

pub(super) fn find_lasting<K: StoredKey, R, Q: Query<K>>(
    bucket: &Guard<'_, K, R>,
    hash: u32,
    query: Q,
) -> Option<Slot> {
    bucket.find(hash, |entry| entry.lasting().is_some() && query.is(&entry.key))
}

fn find_made_by<K: StoredKey, R>(bucket: &Guard<'_, K, R>, lead: LeadId) -> Option<Slot> {
    bucket.find_any(|entry| entry.lasting().is_some_and(|lasting| lasting.made_by == lead))
}

impl<K: StoredKey, R: StoredResponse> MemoryTable<K, R> {
    /// Whether the table or any request has asked for stale results. All other tables skip this file.
    #[inline(always)]
    pub(super) fn has_stale(&self) -> bool {
        self.has_stale.load(Ordering::Relaxed)
    }

    /// A request has its own staleness. The lock of its bucket then publishes the flag to the other callers of its key.
    #[cold]
    pub(super) fn expect_stale(&self, staleness: Staleness) -> Result<(), Error> {
        staleness.check(!self.policy.takes_over(false))?;
        if staleness.is_set() && !self.has_stale() {
            self.has_stale.store(true, Ordering::Relaxed);
        }
        Ok(())
    }

    #[inline(never)]
    pub(super) fn look_beside<Q: Query<K>>(
        &self,
        bucket: &mut Guard<'_, K, R>,
        hash: u32,
        query: Q,
        ask: &MemoryAsk<'_>,
    ) -> Result<Beside<R>, Error> {
        let staleness = ask.staleness.unwrap_or(self.config.staleness);
        let (mut old, mut replaces, mut is_fresh) = (None, None, false);
        if let Some(slot) = find_lasting(bucket, hash, query) {
            let entry = &*bucket.entry(slot);
            let lasting = entry.lasting().expect("it was just found");
            let age = lasting.age(staleness.is_set());
            (replaces, is_fresh) = (Some(lasting.made_by), age == Age::Fresh);
            if entry.fingerprint() == ask.fingerprint {
                old = Some((age, lasting.response.clone()));
            } else if is_fresh {
                return Err(ErrorKind::Mismatch.into());
            }
        }
        let is_unusual = !is_fresh && (replaces.is_some() || ask.staleness.is_some());
        Ok(Beside { old, renewal: is_unusual.then(|| Box::new(Renewal { staleness, replaces })) })
    }

    /// The stale result that a lead renews.
    pub fn stale(&self, lead: LeadRef) -> Option<R> {
        if !self.has_stale() || self.is_forked() {
            return None;
        }
        let (mut bucket, slot) = self.find_lead(lead)?;
        let flight = bucket.entry(slot);
        let &Renewal { staleness, replaces } = flight.renewal()?;
        let fingerprint = flight.fingerprint().map(Box::<[u8]>::from);
        let slot = find_made_by(&bucket, replaces?)?;
        let entry = bucket.entry(slot);
        let lasting = entry.lasting()?;
        let is_stale = lasting.age(staleness.is_set()) == Age::Stale;
        (is_stale && entry.fingerprint() == fingerprint.as_deref())
            .then(|| lasting.response.clone())
    }

    /// Ends a flight with a response, which takes the place of the old result if it is kept. `kept`: its ttl, and what the weigher said.
    #[inline(never)]
    pub(super) fn end_beside_stale(
        &self,
        mine: Mine<'_, K, R>,
        mut bucket: Guard<'_, K, R>,
        (slot, made_by): (Slot, LeadId),
        response: Option<R>,
        kept: Option<(Span, usize)>,
    ) {
        let mut after = After::default();
        let entry = bucket.entry(slot);
        let (hash, thread) = (entry.hash, entry.thread);
        let staleness = entry.renewal().map_or(self.config.staleness, |it| it.staleness);
        let replaces = entry.renewal().and_then(|renewal| renewal.replaces);
        let outcome = FollowerOutcome::of(response.as_ref());
        self.pass(&mine, &mut bucket, slot, FlightEvent::Complete, Some(outcome), &mut after);
        let old = replaces.and_then(|lead| find_made_by(&bucket, lead));
        let (mut removed, mut end) = (None, None);
        if let Some((ttl, weight)) = kept
            && let Some(mut entry) = after.removed.take()
        {
            removed = old.map(|slot| self.remove_kept(&mut bucket, slot));
            let (fresh, lasts) = staleness.lifetime(ttl);
            let expires = expiry(if response.is_some() { lasts } else { ttl });
            let kept = KeptDetails::new(expires, weight, entry.take_fingerprint());
            entry.content = match response {
                Some(response) if staleness.is_set() => {
                    let fresh_until = expiry(fresh).min(expires);
                    Content::Lasting(Box::new(Lasting { response, kept, fresh_until, made_by }))
                }
                Some(response) => Content::Kept(response, kept),
                None => Content::Executed(kept),
            };
            self.index.insert(&mut bucket, entry);
            self.index.mark(&bucket, hash);
            end = Some(expires);
        }
        drop((bucket, mine));
        deadlock::lead_settled(thread);
        self.finish(after);
        match end {
            Some(expires) if self.window.is_sooner(expires) => self.plan_walk(expires),
            None if old.is_some() => log_failed_renewal(),
            _ => {}
        }
        drop(removed);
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

/// Makes `renew` a task of the tokio runtime that runs here. Without one, this returns it.
#[allow(clippy::unnecessary_wraps)] // without the feature `tokio`
pub(crate) fn renew_in_task<F>(renew: F) -> Option<F>
where
    F: Future<Output: Send + 'static> + Send + 'static,
{
    #[cfg(all(feature = "tokio", not(onceflight_shuttle)))]
    if let Ok(runtime) = tokio::runtime::Handle::try_current() {
        drop(runtime.spawn(renew));
        return None;
    }
    Some(renew)
}
