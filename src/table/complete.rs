//! Completing a lead: sharing its response with the followers, and caching it.

use std::mem::take;

use super::cached::{self, CachedEntry, Details, Freshness, expiry};
use super::deadlock;
use super::entries::Slot;
use super::entry::{StoredKey, StoredResponse};
use super::flight::{FlightEvent, LeadId};
use super::maintenance::Reservation;
use super::per_thread::LocalGuard;
use super::shards::{Guard, Shard};
use super::stale::log_failed_renewal;
use super::table::{Deferred, MemoryTable};
use super::waiters::FollowerOutcome;
use super::window::Admission;
use crate::error::{Error, ErrorKind};
use crate::platform::clock::{NEVER, Nanos};

/// The parameters of a completion.
pub(crate) struct Completion<R> {
    /// `None` records only that the work was executed.
    pub response: Option<R>,
    /// The weigher's result.
    pub weight: usize,
    /// Whether the response may be cached.
    pub keep: bool,
    /// The TTL, or `None` to use the request's TTL.
    pub ttl: Option<Nanos>,
}

impl<K: StoredKey, R: StoredResponse> MemoryTable<K, R> {
    /// Completes a flight that has no followers and caches nothing. On this fast path, the response
    /// need not be built. For any other flight, returns `false` without changing anything.
    #[inline(always)]
    pub fn complete_fast(&self, lead: LeadId, ttl: Option<Nanos>) -> bool {
        if ttl.unwrap_or(self.defaults.ttl) != 0 || self.is_forked() {
            return false;
        }
        let local = self.threads.local();
        let Some((mut shard, slot)) = self.find_lead(lead) else { return false };
        if shard.entries.at(slot).extras.is_some() {
            return false;
        }
        let mut entry = shard.entries.remove(slot);
        drop(shard);
        self.threads.release_permit(&local);
        let thread = entry.thread;
        // A flight without extras has nothing to drop except its key, and most keys need no drop.
        let key = (!entry.key.owns_nothing()).then(|| take(&mut entry.key));
        local.keep_spare(entry);
        drop(local);
        drop(key);
        deadlock::lead_settled(thread);
        true
    }

    /// Shares a response with the followers and caches it for its TTL. Returns the number of
    /// followers.
    pub fn complete(
        &self,
        lead: LeadId,
        completion: Completion<R>,
    ) -> Result<usize, (Error, Option<R>)> {
        let Completion { response, weight: user_weight, keep, ttl: own_ttl } = completion;
        if let Err(error) = self.check_fork() {
            return Err((error, response));
        }
        let mut reservation = None;
        loop {
            let local = self.threads.local();
            let (mut shard, slot) = match self.require_lead(&local, lead) {
                Ok(found) => found,
                Err(error) => return Err((error, response)),
            };
            let Shard { cached: slab, entries } = &mut *shard;
            let entry = entries.at(slot);
            let weight = cached::weight(&entry.key, response.as_ref(), user_weight);
            let max = self.config.max_weight;
            if weight > max && response.is_some() {
                let detail = format!("the response weighs {weight}; max_weight is {max}");
                return Err((Error::new(ErrorKind::TooLarge, detail), response));
            }
            let options = entry.options(&self.defaults);
            let ttl = own_ttl.unwrap_or(options.ttl);
            let fingerprint = entry.fingerprint().map_or(0, <[u8]>::len);
            let mut weight = weight.saturating_add(fingerprint);
            // With `at_most_once`, a result that is too large for the cache is replaced by a
            // marker, so that the work is not repeated.
            let only_records = !self.window.admits(weight) && self.is_at_most_once();
            if only_records {
                weight = entry.key.weight() + fingerprint;
            }
            let old = entry.old_result(slab);
            let is_cacheable = keep && ttl != 0;
            // A refresh without a response leaves the stale result in place.
            let keeps = is_cacheable
                && entry.is_visible()
                && self.window.admits(weight)
                && !self.is_closed()
                && (response.is_some() || old.is_none());
            let followers = entry.followers();
            if !keeps {
                if let Some(reservation) = &mut reservation {
                    Reservation::settle(reservation, false);
                }
                match old {
                    // The work has succeeded, and its result says that it must not be cached. A
                    // backoff would serve the old result again, for example a revoked key.
                    Some(position) if !is_cacheable && response.is_some() => {
                        slab.reset_backoff(position);
                    }
                    Some(position) => slab.record_failed_refresh(position),
                    None => {}
                }
                self.end_with(local, shard, slot, Details::default(), response, None);
                if old.is_some() {
                    log_failed_renewal();
                }
                return Ok(followers);
            }
            let admission = self.admit(slab, entry.hash, old, weight, reservation.as_mut());
            if matches!(admission, Admission::Full) {
                drop((shard, local));
                reservation = Some(self.evict_for(weight));
                continue;
            }
            let (cached, uncached, weight) = if only_records {
                (None, response, fingerprint)
            } else {
                (response, None, user_weight.saturating_add(fingerprint))
            };
            let (lifetime, freshness) = if self.has_stale() && cached.is_some() {
                let staleness = options.staleness;
                let staleness = own_ttl.map_or(staleness, |ttl| staleness.for_own_ttl(ttl));
                Freshness::new(staleness, ttl, lead)
            } else {
                (ttl, None)
            };
            let details = Details { response: cached, weight, fingerprint: None, freshness };
            self.end_with(local, shard, slot, details, uncached, Some((lifetime, &admission)));
            self.discard(admission);
            return Ok(followers);
        }
    }

    /// Ends a flight. The followers get `uncached` if it is set, and otherwise the response in
    /// `details`. If `caching` is set, `details` is cached for that time, in that capacity.
    #[inline(always)]
    fn end_with(
        &self,
        local: LocalGuard<'_, K, R>,
        mut shard: Guard<'_, K, R>,
        slot: Slot,
        mut details: Details<R>,
        uncached: Option<R>,
        caching: Option<(Nanos, &Admission<K, R>)>,
    ) {
        let mut deferred = Deferred::default();
        let entry = shard.entries.at(slot);
        let (hash, thread) = (entry.hash, entry.thread);
        if entry.followers() == 0 {
            // Without followers, the state machine has nothing to decide.
            deferred.removed = Some(shard.entries.remove(slot));
            self.threads.release_permit(&local);
        } else {
            let outcome =
                Some(FollowerOutcome::of(uncached.as_ref().or(details.response.as_ref())));
            self.apply(
                &local,
                &mut shard.entries,
                slot,
                FlightEvent::Complete,
                outcome,
                &mut deferred,
            );
        }
        let mut expires = NEVER;
        if let Some((lifetime, admission)) = caching {
            let entry = deferred.removed.as_deref_mut().expect("a completion ends its flight");
            details.fingerprint =
                entry.extras.as_mut().and_then(|extras| extras.fingerprint.take());
            expires = expiry(lifetime);
            let cached = CachedEntry::new(take(&mut entry.key), hash, expires, details);
            self.window.insert(&mut shard.cached, cached, admission);
        }
        drop((shard, local));
        deadlock::lead_settled(thread);
        // The sweep is scheduled before any user destructor runs, because a destructor may panic.
        if self.window.needs_earlier_sweep(expires) {
            self.schedule_sweep(expires);
        }
        self.finish(deferred);
        drop(uncached);
    }
}
