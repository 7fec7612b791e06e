//! What a leader does with its flight: settle it, or change its terms. And `forget`, which others do.

use std::mem::take;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use super::begin::Query;
use super::deadlock;
use super::entries::{Slot, hash_in};
use super::entry::{Entry, Extras, StoredKey, StoredResponse};
use super::flight::{FlightEvent, LeadId, ToFollowers};
use super::kept::{self, Details, Kept, Lasting, expiry};
use super::shards::{Guard, Shard, folded};
use super::stale::log_failed_renewal;
use super::table::{After, MemoryTable};
use super::threads::{Counters, Mine, ThreadPart};
use super::waiters::{FollowerOutcome, WorkError};
use super::work::SharedWork;
use crate::error::{Error, ErrorKind};
use crate::platform::clock::{self, Moment, NEVER, Span};

/// How a lead ends, in any table, if not with a response that is kept.
pub(crate) enum Settle<R> {
    /// Nothing happened.
    Cancel,
    /// The callers that wait in this process get the response.
    CancelWith(R),
    /// As `CancelWith`. Over a store, callers that wait in other processes get the response, too.
    Refuse(R),
    /// The work may have taken effect.
    Abandon,
    AbandonWith(R),
    /// The followers do their own work.
    Decline,
}

/// The event that ends a lead, and the outcome that comes with it.
type Ending<K, R> = (FlightEvent, Option<FollowerOutcome<K, R>>);

impl<R> Settle<R> {
    fn event<K>(self, counters: &Counters) -> Ending<K, R> {
        if matches!(self, Self::Cancel | Self::CancelWith(_) | Self::Refuse(_)) {
            counters.cancels.increment();
        }
        match self {
            Self::Cancel => (FlightEvent::Cancel, None),
            Self::CancelWith(response) | Self::Refuse(response) => (
                FlightEvent::CancelWith(ToFollowers::Response),
                Some(FollowerOutcome::Shared(response)),
            ),
            Self::Abandon => (FlightEvent::Abandon, None),
            Self::AbandonWith(response) => (
                FlightEvent::AbandonWith(ToFollowers::Response),
                Some(FollowerOutcome::Shared(response)),
            ),
            Self::Decline => (FlightEvent::CancelWith(ToFollowers::Bypass), None),
        }
    }
}

impl<K, R: Clone> FollowerOutcome<K, R> {
    /// What followers get of a completion.
    #[inline(always)]
    pub(super) fn of(response: Option<&R>) -> Self {
        response.map_or(Self::Failed(ErrorKind::NotKept), |it| Self::Shared(it.clone()))
    }
}

/// What a leader completes with.
pub(crate) struct Completion<R> {
    /// `None`: the work was executed, and callers get only that.
    pub response: Option<R>,
    /// What the user's weigher said.
    pub weight: usize,
    /// Whether it may be kept.
    pub keep: bool,
    /// How long. `None`: as its request says.
    pub ttl: Option<Span>,
}

/// What a leader can ask about its flight.
#[derive(Clone, Debug)]
pub(crate) struct FlightDetails {
    pub attempt: u32,
    pub checkpoint: Option<Arc<[u8]>>,
    /// What the last attempt before this one failed with.
    pub failure: Option<Arc<str>>,
    pub note: Option<[u64; 2]>,
}

impl<K: StoredKey, R: StoredResponse> MemoryTable<K, R> {
    /// Locks the shard of a lead that may still settle.
    #[inline(always)]
    pub(super) fn find_lead(&self, lead: LeadId) -> Option<(Guard<'_, K, R>, Slot)> {
        let hash = hash_in(lead);
        let shard = self.shards.lock(hash);
        let slot = shard.entries.find(hash, move |entry| entry.flight.is_led_by(lead))?;
        Some((shard, slot))
    }

    fn find_live(
        &self,
        mine: &ThreadPart<K, R>,
        lead: LeadId,
    ) -> Result<(Guard<'_, K, R>, Slot), Error> {
        self.find_lead(lead).ok_or_else(|| {
            mine.counters.stale.increment();
            ErrorKind::Stale.into()
        })
    }

    pub fn settle(&self, lead: LeadId, how: Settle<R>) -> Result<(), Error> {
        self.settle_by(lead, |counters, _| (how.event(counters), ()))
    }

    /// Returns how many followers the flight had.
    pub fn settle_counted(&self, lead: LeadId, how: Settle<R>) -> Result<usize, Error> {
        self.settle_by(lead, |counters, entry| (how.event(counters), entry.followers()))
    }

    /// Ends a lead whose work has failed, and gives its followers a response that describes the
    /// failure. Returns how many followers there were.
    ///
    /// The response is not cached. The key is then vacant, unless `at_most_once` blocks it, it has
    /// a checkpoint, or an earlier leader was lost.
    pub fn fail_with(&self, lead: LeadId, response: R) -> Result<usize, Error> {
        self.fail_as(lead, ToFollowers::Response, FollowerOutcome::Shared(response))
    }

    /// Like [`Self::fail_with`], for the error of fallible work in Rust.
    pub(super) fn fail(&self, lead: LeadId, error: WorkError) -> Result<usize, Error> {
        self.fail_as(lead, ToFollowers::Error, FollowerOutcome::WorkError(error, None))
    }

    fn fail_as(
        &self,
        lead: LeadId,
        answer: ToFollowers,
        outcome: FollowerOutcome<K, R>,
    ) -> Result<usize, Error> {
        self.settle_by(lead, |_, entry| {
            let event =
                if entry.has_checkpoint() { FlightEvent::AbandonWith } else { FlightEvent::Fail };
            ((event(answer), Some(outcome)), entry.followers())
        })
    }

    /// Ends a lead without a result to cache, by the event that `decide` returns.
    #[inline(always)]
    fn settle_by<T>(
        &self,
        lead: LeadId,
        decide: impl FnOnce(&Counters, &Entry<K, R>) -> (Ending<K, R>, T),
    ) -> Result<T, Error> {
        self.check_fork()?;
        let mut after = After::default();
        let (thread, old, seen) = {
            let mine = self.parts.mine();
            let (mut shard, slot) = self.find_live(&mine, lead)?;
            let Shard { kept, entries } = &mut *shard;
            let entry = entries.at(slot);
            let ((event, outcome), seen) = decide(&mine.counters, entry);
            let (thread, old) = (entry.thread, entry.old_result(kept));
            if let Some(place) = old {
                kept.record_failed_refresh(place);
            }
            self.pass(&mine, entries, slot, event, outcome, &mut after);
            (thread, old, seen)
        };
        deadlock::lead_settled(thread);
        self.finish(after);
        if old.is_some() {
            log_failed_renewal();
        }
        Ok(seen)
    }

    /// Completes a flight that nobody follows, with a response that isn't kept. Nobody will see that response, so it needn't be
    /// made. `false`: the flight isn't like that, and nothing was done.
    #[inline(always)]
    pub fn complete_unseen(&self, lead: LeadId, ttl: Option<Span>) -> bool {
        if ttl.unwrap_or(self.defaults.ttl) != 0 || self.is_forked() {
            return false;
        }
        let mine = self.parts.mine();
        let Some((mut shard, slot)) = self.find_lead(lead) else { return false };
        if shard.entries.at(slot).extras.is_some() {
            return false;
        }
        let mut entry = shard.entries.remove(slot);
        drop(shard);
        self.parts.return_place(&mine);
        let thread = entry.thread;
        // A flight without extras owns nothing, and most keys don't, either.
        let key = (!entry.key.owns_nothing()).then(|| take(&mut entry.key));
        mine.keep_spare(entry);
        drop(mine);
        drop(key);
        deadlock::lead_settled(thread);
        true
    }

    /// Shares a response with the followers, and keeps it for its ttl. Returns how many followers got it.
    pub fn complete(
        &self,
        lead: LeadId,
        completion: Completion<R>,
    ) -> Result<usize, (Error, Option<R>)> {
        let Completion { response, weight: by_weigher, keep, ttl } = completion;
        if let Err(error) = self.check_fork() {
            return Err((error, response));
        }
        let mut reservation = None;
        loop {
            let mine = self.parts.mine();
            let (mut shard, slot) = match self.find_live(&mine, lead) {
                Ok(found) => found,
                Err(error) => return Err((error, response)),
            };
            let Shard { kept, entries } = &mut *shard;
            let entry = entries.at(slot);
            let weight = kept::weight(&entry.key, response.as_ref(), by_weigher);
            let most = self.config.max_weight;
            if weight > most && response.is_some() {
                let detail = format!("the response weighs {weight}; max_weight is {most}");
                return Err((Error::new(ErrorKind::TooLarge, detail), response));
            }
            let ttl = ttl.unwrap_or(entry.terms(&self.defaults).ttl);
            let fingerprint = entry.fingerprint().map_or(0, <[u8]>::len);
            let mut weight = weight.saturating_add(fingerprint);
            // With `at_most_once`, a result that can never fit is still recorded as done.
            let only_records = !self.window.admits(weight) && self.is_at_most_once();
            if only_records {
                weight = entry.key.weight() + fingerprint;
            }
            // A refresh without a response leaves the stale result in place.
            let keeps = keep
                && ttl != 0
                && entry.is_visible()
                && self.window.admits(weight)
                && !self.is_closed()
                && (response.is_some() || entry.old_result(kept).is_none());
            if keeps && reservation.is_none() && !self.window.reserve(weight) {
                drop((shard, mine));
                reservation = Some(self.evict_for(weight));
                continue;
            }
            if let Some(reservation) = &mut reservation {
                reservation.settle(keeps);
            }
            let followers = entry.followers();
            let (cached, uncached, weight) = if only_records {
                (None, response, fingerprint)
            } else {
                (response, None, by_weigher.saturating_add(fingerprint))
            };
            let details = Details { response: cached, weight, fingerprint: None, lasting: None };
            self.end_with(mine, shard, (slot, lead), details, uncached, keeps.then_some(ttl));
            return Ok(followers);
        }
    }

    /// Ends a flight. The followers get `uncached` if it is set, and otherwise the response in
    /// `details`. With a `ttl`, the window has counted `details`, which replace any stale result.
    fn end_with(
        &self,
        mine: Mine<'_, K, R>,
        mut shard: Guard<'_, K, R>,
        (slot, id): (Slot, LeadId),
        mut details: Details<R>,
        uncached: Option<R>,
        ttl: Option<Span>,
    ) {
        let mut after = After::default();
        let entry = shard.entries.at(slot);
        let (hash, thread) = (entry.hash, entry.thread);
        if entry.followers() == 0 {
            // Nobody follows, so the state machine has nothing to decide.
            after.removed = Some(shard.entries.remove(slot));
            self.parts.return_place(&mine);
        } else {
            let outcome =
                Some(FollowerOutcome::of(uncached.as_ref().or(details.response.as_ref())));
            self.pass(&mine, &mut shard.entries, slot, FlightEvent::Complete, outcome, &mut after);
        }
        let entry = after.removed.as_deref_mut().expect("a completion ends its flight");
        let old = entry.old_result(&shard.kept);
        let (mut replaced, mut expires) = (None, NEVER);
        if let Some(mut ttl) = ttl {
            replaced = old.map(|place| self.window.remove(&mut shard.kept, place));
            if self.has_stale() && details.response.is_some() {
                (ttl, details.lasting) =
                    Lasting::new(entry.terms(&self.defaults).staleness, ttl, id);
            }
            details.fingerprint = entry.extras.as_mut().and_then(|it| it.fingerprint.take());
            expires = expiry(ttl);
            let kept = Kept::new(take(&mut entry.key), hash, expires, details);
            self.window.insert(&mut shard.kept, kept);
        } else if let Some(place) = old {
            shard.kept.record_failed_refresh(place);
        }
        drop((shard, mine));
        deadlock::lead_settled(thread);
        // Before any destructor of a user, which may panic.
        if self.window.is_sooner(expires) {
            self.plan_walk(expires);
        }
        self.finish(after);
        drop(uncached);
        if old.is_some() && replaced.is_none() {
            log_failed_renewal();
        }
    }

    /// Makes the lease end `lease` from now.
    pub fn renew(&self, lead: LeadId, lease: Option<Span>) -> Result<(), Error> {
        self.check_fork()?;
        let mut after = After::default();
        {
            let mine = self.parts.mine();
            let (mut shard, slot) = self.find_live(&mine, lead)?;
            let asked = shard.entries.at(slot).terms(&self.defaults).lease;
            let until = clock::after(lease.unwrap_or(asked));
            let renew = FlightEvent::Renew { until };
            self.pass(&mine, &mut shard.entries, slot, renew, None, &mut after);
            self.expect_loss(until);
        }
        self.finish(after);
        Ok(())
    }

    /// Changes what a lead leaves to its successor, or reads it. What `change` returns is dropped with nothing locked.
    fn with_extras<T>(
        &self,
        lead: LeadId,
        change: impl FnOnce(&mut Extras<K, R>, u32) -> T,
    ) -> Result<T, Error> {
        self.check_fork()?;
        let mine = self.parts.mine();
        let (mut shard, slot) = self.find_live(&mine, lead)?;
        let entry = shard.entries.at(slot);
        let attempt = entry.flight.attempt();
        Ok(change(entry.extras_or_new(&self.defaults), attempt))
    }

    /// Leaves bytes for a successor.
    pub fn set_checkpoint(&self, lead: LeadId, bytes: &[u8]) -> Result<(), Error> {
        let bytes = Arc::from(bytes);
        self.with_extras(lead, |extras, _| extras.checkpoint.replace(bytes)).map(drop)
    }

    /// Leaves numbers for a successor.
    pub fn set_note(&self, lead: LeadId, note: [u64; 2]) -> Result<(), Error> {
        self.with_extras(lead, |extras, _| extras.note = Some(note))
    }

    /// The asynchronous work of this flight.
    pub(super) fn work(&self, lead: LeadId) -> Result<Arc<SharedWork>, Error> {
        let waiters =
            self.with_extras(lead, |extras, _| Arc::clone(extras.waiters.get_or_insert_default()))?;
        Ok(Arc::clone(waiters.work()))
    }

    /// Says that the leader itself waits for another process, and from when on that wait is long. `None`: not any more.
    pub fn set_elsewhere(&self, lead: LeadId, long_from: Option<Moment>) {
        let _ = self.with_extras(lead, |extras, _| {
            if long_from.is_none() {
                extras.logged = 0; // from here on the followers wait for another leader
            }
            extras.elsewhere = long_from;
        });
        self.look_at_waits_at(long_from.unwrap_or(NEVER));
    }

    /// Says what this attempt failed with.
    pub fn set_failure(&self, lead: LeadId, text: &str) -> Result<(), Error> {
        let text = Arc::from(text);
        self.with_extras(lead, |extras, attempt| extras.failure.replace((attempt, text))).map(drop)
    }

    /// Says in the leader's place what this attempt failed with, unless the leader has said so.
    #[cfg_attr(not(feature = "capi-core"), allow(dead_code))]
    pub fn explain_failure(&self, lead: LeadId, text: &str) -> Result<(), Error> {
        self.with_extras(lead, |extras, attempt| {
            if extras.failure.as_ref().is_none_or(|it| it.0 < attempt) {
                extras.failure = Some((attempt, Arc::from(text)));
            }
        })
    }

    pub fn details(&self, lead: LeadId) -> Result<FlightDetails, Error> {
        self.check_fork()?;
        let mine = self.parts.mine();
        let (mut shard, slot) = self.find_live(&mine, lead)?;
        let entry = shard.entries.at(slot);
        let attempt = entry.flight.attempt();
        let extras = entry.extras();
        let failure = extras.and_then(|extras| extras.failure.as_ref());
        Ok(FlightDetails {
            attempt,
            checkpoint: extras.and_then(|extras| extras.checkpoint.clone()),
            failure: failure.filter(|it| it.0 < attempt).map(|(_, text)| Arc::clone(text)),
            note: extras.and_then(|extras| extras.note),
        })
    }

    /// A number that is higher than that of every earlier leader of the key. It is drawn when a leader first asks for it, so it
    /// tells nothing about the table. A leader that asks when another may have taken over gets the lowest.
    pub fn fence(&self, lead: LeadId) -> u64 {
        const LOWEST: u64 = 1;
        static LAST: AtomicU64 = AtomicU64::new(LOWEST);
        let Some((mut shard, slot)) = self.find_lead(lead) else { return LOWEST };
        let entry = shard.entries.at(slot);
        let visible = entry.is_visible();
        let extras = entry.extras_or_new(&self.defaults);
        if extras.fence == 0 {
            extras.fence = if visible { LAST.fetch_add(1, Ordering::Relaxed) + 1 } else { LOWEST };
        }
        extras.fence
    }

    /// Another holder of the key of a flight.
    pub fn key(&self, lead: LeadId) -> Result<K, Error> {
        self.check_fork()?;
        let mine = self.parts.mine();
        let (mut shard, slot) = self.find_live(&mine, lead)?;
        Ok(shard.entries.at(slot).key.share())
    }

    /// How many followers wait for what that lead settles. None if another leader has taken over.
    pub fn waiting(&self, lead: LeadId) -> usize {
        self.find_lead(lead).map_or(0, |(mut shard, slot)| shard.entries.at(slot).waiting())
    }

    /// Drops a response that is kept, or hides a flight from new callers.
    pub fn forget<Q: Query<K>>(&self, query: Q) -> Result<bool, Error> {
        self.check_fork()?;
        let hash = folded(query.hash());
        let mine = self.parts.mine();
        let mut shard = self.shards.lock(hash);
        // Both are looked for before anything changes: the `Eq` of a key may panic.
        let place = shard.kept_for(hash, query).map(|(place, _)| place);
        let flight = shard.flight_for(hash, query);
        let old = place.map(|place| self.window.remove(&mut shard.kept, place));
        let unused = shard.kept.trim();
        let Some(slot) = flight else {
            drop((shard, mine, unused));
            return Ok(old.is_some_and(|old| old.is_valid()));
        };
        let mut after = After::default();
        self.pass(&mine, &mut shard.entries, slot, FlightEvent::Forget, None, &mut after);
        drop((shard, mine, unused));
        self.finish(after);
        Ok(true)
    }

    /// Whether somebody leads that key, or is to lead it.
    pub fn is_in_flight<Q: Query<K>>(&self, query: Q) -> bool {
        let hash = folded(query.hash());
        self.shards.lock(hash).flight_for(hash, query).is_some()
    }

    /// Drops a response that is kept, if it `is` the one that the caller means. A flight, or another response, stays. `is` runs
    /// with the shard locked, so it must run no code of users.
    pub fn forget_if<Q: Query<K>>(
        &self,
        query: Q,
        is: impl FnOnce(&R) -> bool,
    ) -> Result<bool, Error> {
        self.check_fork()?;
        let hash = folded(query.hash());
        let mut shard = self.shards.lock(hash);
        let found = shard.kept_for(hash, query).filter(|(_, kept)| kept.response().is_some_and(is));
        let Some((place, _)) = found else { return Ok(false) };
        let removed = (self.window.remove(&mut shard.kept, place), shard.kept.trim());
        drop(shard);
        drop(removed);
        Ok(true)
    }
}

#[cfg(all(test, not(onceflight_shuttle)))]
mod tests {
    use std::time::Duration;

    use super::{Query, folded};
    use crate::table::entries::{Entries, ID_HASH_BITS};
    use crate::{Begin, DedupTable};

    /// Catches a caller that forgets a response and takes the next flight of the key, or its response, along.
    #[test]
    fn who_forgets_a_response_leaves_what_came_after_it() {
        let table = DedupTable::<u8, u8>::builder().completed_ttl(Duration::MAX).build();
        let forget = |value| table.table.forget_if(table.query(&1), |kept| **kept == value);
        assert_eq!(Ok(false), forget(1), "a vacant key");
        table.run(&1, || 1).unwrap();
        assert_eq!((Ok(false), Ok(true)), (forget(2), forget(1)));
        let Ok(Begin::Lead(lead)) = table.begin(&1) else { panic!("a vacant key") };
        assert_eq!(Ok(false), forget(1), "it is in flight");
        assert_eq!(Ok(true), table.forget(&1));
        table.run(&1, || 3).unwrap();
        assert_eq!(Ok(true), forget(3), "beside a flight that was forgotten");
        lead.complete(2).unwrap();
        table.run(&1, || 2).unwrap();
        assert_eq!(Ok(false), forget(1));
        assert!(matches!(table.begin(&1), Ok(Begin::Replayed(2))));
    }

    fn fence(table: &DedupTable<u8, u8>, key: u8) -> u64 {
        let Ok(Begin::Lead(lead)) = table.begin(&key) else { panic!("a vacant key") };
        let fence = lead.fence();
        lead.cancel().unwrap();
        fence
    }

    /// Catches a fence that is made of the lead's number.
    #[test]
    fn fences_grow_where_a_shard_has_used_up_its_numbers() {
        let table = DedupTable::new();
        let before = fence(&table, 1);
        let hash = folded(table.query(&1).hash());
        table.table.shards.lock(hash).entries = Entries::new((1 << (64 - ID_HASH_BITS)) - 2);
        let fences = [(); 3].map(|()| fence(&table, 1));
        assert!(before < fences[0] && fences.is_sorted(), "{fences:x?} after {before:#x}");
    }

    /// Catches a fence that has bits of the key's hash.
    #[test]
    fn keys_have_consecutive_fences() {
        let table = DedupTable::new();
        // Another test may draw one between the two.
        assert!((0..100).any(|key| fence(&table, key) + 1 == fence(&table, key + 100)));
    }
}
