//! What a leader does with its flight: settle it, or change its terms. And `forget`, which others do.

use std::mem::take;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use super::begin::{Query, find};
use super::bucket::{ID_HASH_BITS, Slot};
use super::deadlock;
use super::entry::{Content, Entry, Extras, KeptDetails, StoredKey, StoredResponse};
use super::flight::{Flight, FlightEvent, LeadId, ToFollowers};
use super::index::{Guard, folded};
use super::stale::{find_lasting, log_failed_renewal};
use super::table::{After, MemoryTable, recycle};
use super::threads::{Counters, Mine, ThreadPart};
use super::waiters::FollowerOutcome;
use super::window::expiry;
use super::work::SharedWork;
use crate::clock::{self, Moment, Span};
use crate::error::{Error, ErrorKind};

/// A lead, and the hash of its key. Without that, the number of the lead tells the last bits of the hash.
#[derive(Clone, Copy, Debug)]
pub(crate) struct LeadRef {
    pub id: LeadId,
    pub hash: Option<u32>,
}

impl LeadRef {
    /// A lead that is known by its number alone.
    #[inline(always)]
    pub fn numbered(id: u64) -> Self {
        Self { id: LeadId::new(id).unwrap_or(LeadId::MAX), hash: None }
    }
}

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

impl<R> Settle<R> {
    fn event<K>(self, counters: &Counters) -> (FlightEvent, Option<FollowerOutcome<K, R>>) {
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
    /// Locks the bucket of a lead that may still settle.
    #[inline(always)]
    pub(super) fn find_lead(&self, lead: LeadRef) -> Option<(Guard<'_, K, R>, Slot)> {
        let Some(hash) = lead.hash else { return self.find_numbered(lead.id) };
        let bucket = self.index.lock(hash);
        let slot = bucket.find_lead(Some(hash), lead.id)?;
        Some((bucket, slot))
    }

    /// The number of a lead has the last bits of its key's hash. In a large index several buckets share them.
    #[inline(always)]
    fn find_numbered(&self, id: LeadId) -> Option<(Guard<'_, K, R>, Slot)> {
        let ends = 1_u64 << ID_HASH_BITS;
        let mut hash = id.get() & (ends - 1);
        loop {
            let bucket = self.index.lock(u32::try_from(hash).ok()?);
            if let Some(slot) = bucket.find_lead(None, id) {
                return Some((bucket, slot));
            }
            drop(bucket);
            hash += ends;
            if hash >= self.index.len() as u64 {
                return None;
            }
        }
    }

    fn find_live(
        &self,
        mine: &ThreadPart<K, R>,
        lead: LeadRef,
    ) -> Result<(Guard<'_, K, R>, Slot), Error> {
        self.find_lead(lead).ok_or_else(|| {
            mine.counters.stale.increment();
            ErrorKind::Stale.into()
        })
    }

    pub fn settle(&self, lead: LeadRef, how: Settle<R>) -> Result<(), Error> {
        self.settle_after(lead, how, |_| ())
    }

    /// Returns how many followers the flight had.
    pub fn settle_counted(&self, lead: LeadRef, how: Settle<R>) -> Result<usize, Error> {
        self.settle_after(lead, how, Entry::followers)
    }

    #[inline(always)]
    fn settle_after<T>(
        &self,
        lead: LeadRef,
        how: Settle<R>,
        look: impl FnOnce(&Entry<K, R>) -> T,
    ) -> Result<T, Error> {
        self.check_fork()?;
        let mut after = After::default();
        let (thread, renews, seen) = {
            let mine = self.parts.mine();
            let (mut bucket, slot) = self.find_live(&mine, lead)?;
            let (event, response) = how.event(&mine.counters);
            let entry = bucket.entry(slot);
            let before = (entry.thread, entry.renews(), look(entry));
            self.pass(&mine, &mut bucket, slot, event, response, &mut after);
            before
        };
        deadlock::lead_settled(thread);
        self.finish(after);
        if renews {
            log_failed_renewal();
        }
        Ok(seen)
    }

    /// Completes a flight that nobody follows, with a response that isn't kept. Nobody will see that response, so it needn't be
    /// made. `false`: the flight isn't like that, and nothing was done.
    #[inline(always)]
    pub fn complete_unseen(&self, lead: LeadRef, ttl: Option<Span>) -> bool {
        if ttl.unwrap_or(self.defaults.ttl) != 0 || self.is_forked() {
            return false;
        }
        let mine = self.parts.mine();
        let Some((mut bucket, slot)) = self.find_lead(lead) else { return false };
        if !matches!(bucket.entry(slot).content, Content::Flight(_, None)) {
            return false;
        }
        let mut entry = self.index.remove(&mut bucket, slot);
        drop(bucket);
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
        lead: LeadRef,
        completion: Completion<R>,
    ) -> Result<usize, (Error, Option<R>)> {
        let Completion { response, weight: by_weigher, keep, ttl } = completion;
        if let Err(error) = self.check_fork() {
            return Err((error, response));
        }
        let mut reservation = None;
        loop {
            let mine = self.parts.mine();
            let (mut bucket, slot) = match self.find_live(&mine, lead) {
                Ok(found) => found,
                Err(error) => return Err((error, response)),
            };
            let entry = bucket.entry(slot);
            let weight = entry.weight_of(response.as_ref(), by_weigher);
            let most = self.config.max_weight;
            if weight > most {
                let detail = format!("the response weighs {weight}; max_weight is {most}");
                return Err((Error::new(ErrorKind::TooLarge, detail), response));
            }
            let asked = entry.extras().map_or(self.defaults.ttl, |extras| extras.terms.ttl);
            let ttl = ttl.unwrap_or(asked);
            let keeps = keep
                && ttl != 0
                && entry.is_visible()
                && self.window.admits(weight)
                && !self.is_closed();
            if keeps && reservation.is_none() && !self.window.reserve(weight) {
                drop((bucket, mine));
                reservation = Some(self.evict_for(weight));
                continue;
            }
            if let Some(reservation) = &mut reservation {
                reservation.settle(keeps);
            }
            let followers = bucket.entry(slot).followers();
            if self.has_stale() {
                let kept = keeps.then_some((ttl, by_weigher));
                self.end_beside_stale(mine, bucket, (slot, lead.id), response, kept);
                return Ok(followers);
            }
            let kept = keeps.then(|| (expiry(ttl), by_weigher));
            self.end_with(mine, bucket, slot, response, kept);
            return Ok(followers);
        }
    }

    /// Ends a flight with a response. `kept`: when that expires, and what the weigher said.
    fn end_with(
        &self,
        mine: Mine<'_, K, R>,
        mut bucket: Guard<'_, K, R>,
        slot: Slot,
        response: Option<R>,
        kept: Option<(u64, usize)>,
    ) {
        let mut after = After::default();
        let entry = bucket.entry(slot);
        let (hash, thread) = (entry.hash, entry.thread);
        let keep = |entry: &mut Entry<K, R>, response: Option<R>, (expires, weight)| {
            let fingerprint = entry.take_fingerprint();
            let kept = KeptDetails::new(expires, weight, fingerprint);
            entry.content = match response {
                Some(response) => Content::Kept(response, kept),
                None => Content::Executed(kept),
            };
        };
        if let Some(kept) = kept.filter(|_| entry.extras().is_none()) {
            // Nobody follows, so the response takes the place of the flight, and there is nothing else to do.
            keep(entry, response, kept);
            self.parts.return_place(&mine);
        } else {
            let outcome = FollowerOutcome::of(response.as_ref());
            self.pass(&mine, &mut bucket, slot, FlightEvent::Complete, Some(outcome), &mut after);
            if let Some(kept) = kept
                && let Some(mut entry) = after.removed.take()
            {
                keep(&mut entry, response, kept);
                self.index.insert(&mut bucket, entry);
            }
        }
        if kept.is_some() {
            self.index.mark(&bucket, hash);
        }
        drop((bucket, mine));
        deadlock::lead_settled(thread);
        self.finish(after);
        if let Some((expires, _)) = kept
            && self.window.is_sooner(expires)
        {
            self.plan_walk(expires);
        }
    }

    /// Makes the lease end `lease` from now.
    pub fn renew(&self, lead: LeadRef, lease: Option<Span>) -> Result<(), Error> {
        self.check_fork()?;
        let mut after = After::default();
        {
            let mine = self.parts.mine();
            let (mut bucket, slot) = self.find_live(&mine, lead)?;
            let asked =
                bucket.entry(slot).extras().map_or(self.defaults.lease, |it| it.terms.lease);
            let until = clock::after(lease.unwrap_or(asked));
            self.pass(&mine, &mut bucket, slot, FlightEvent::Renew { until }, None, &mut after);
            self.expect_loss(until);
        }
        self.finish(after);
        Ok(())
    }

    /// Changes what a lead leaves to its successor, or reads it. What `change` returns is dropped with nothing locked.
    fn with_extras<T>(
        &self,
        lead: LeadRef,
        change: impl FnOnce(&mut Extras<K, R>, u32) -> T,
    ) -> Result<T, Error> {
        self.check_fork()?;
        let mine = self.parts.mine();
        let (mut bucket, slot) = self.find_live(&mine, lead)?;
        let entry = bucket.entry(slot);
        let attempt = entry.flight().map_or(0, Flight::attempt);
        Ok(change(entry.extras_or_new(&self.defaults), attempt))
    }

    /// Leaves bytes for a successor.
    pub fn set_checkpoint(&self, lead: LeadRef, bytes: &[u8]) -> Result<(), Error> {
        let bytes = Arc::from(bytes);
        self.with_extras(lead, |extras, _| extras.checkpoint.replace(bytes)).map(drop)
    }

    /// Leaves numbers for a successor.
    pub fn set_note(&self, lead: LeadRef, note: [u64; 2]) -> Result<(), Error> {
        self.with_extras(lead, |extras, _| extras.note = Some(note))
    }

    /// The asynchronous work of this flight.
    pub(super) fn work(&self, lead: LeadRef) -> Result<Arc<SharedWork>, Error> {
        let waiters =
            self.with_extras(lead, |extras, _| Arc::clone(extras.waiters.get_or_insert_default()))?;
        Ok(Arc::clone(waiters.work()))
    }

    /// Says that the leader itself waits for another process, and from when on that wait is long. `None`: not any more.
    pub fn set_elsewhere(&self, lead: LeadRef, long_from: Option<Moment>) {
        let _ = self.with_extras(lead, |extras, _| {
            if long_from.is_none() {
                extras.logged = 0; // from here on the followers wait for another leader
            }
            extras.elsewhere = long_from;
        });
        self.look_at_waits_at(long_from.unwrap_or(clock::NEVER));
    }

    /// Says what this attempt failed with.
    pub fn set_failure(&self, lead: LeadRef, text: &str) -> Result<(), Error> {
        let text = Arc::from(text);
        self.with_extras(lead, |extras, attempt| extras.failure.replace((attempt, text))).map(drop)
    }

    /// The same in the leader's place, if it hasn't said why.
    #[cfg_attr(not(feature = "capi"), allow(dead_code))]
    pub fn explain_failure(&self, lead: LeadRef, text: &str) -> Result<(), Error> {
        self.with_extras(lead, |extras, attempt| {
            if extras.failure.as_ref().is_none_or(|it| it.0 < attempt) {
                extras.failure = Some((attempt, Arc::from(text)));
            }
        })
    }

    pub fn details(&self, lead: LeadRef) -> Result<FlightDetails, Error> {
        self.check_fork()?;
        let mine = self.parts.mine();
        let (mut bucket, slot) = self.find_live(&mine, lead)?;
        let entry = bucket.entry(slot);
        let attempt = entry.flight().map_or(0, Flight::attempt);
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
    pub fn fence(&self, lead: LeadRef) -> u64 {
        const LOWEST: u64 = 1;
        static LAST: AtomicU64 = AtomicU64::new(LOWEST);
        let Some((mut bucket, slot)) = self.find_lead(lead) else { return LOWEST };
        let entry = bucket.entry(slot);
        let visible = entry.is_visible();
        let extras = entry.extras_or_new(&self.defaults);
        if extras.fence == 0 {
            extras.fence = if visible { LAST.fetch_add(1, Ordering::Relaxed) + 1 } else { LOWEST };
        }
        extras.fence
    }

    /// Another holder of the key of a flight. The table stores keys in the form that this needs, if it is ever called.
    pub fn key(&self, lead: LeadRef) -> Result<K, Error> {
        self.check_fork()?;
        let mine = self.parts.mine();
        let (mut bucket, slot) = self.find_live(&mine, lead)?;
        Ok(bucket.entry(slot).key.share())
    }

    /// How many followers wait for what that lead settles. None if another leader has taken over.
    pub fn waiting(&self, lead: LeadRef) -> usize {
        self.find_lead(lead).map_or(0, |(mut bucket, slot)| bucket.entry(slot).waiting())
    }

    /// Drops a response that is kept, or hides a flight from new callers.
    pub fn forget<Q: Query<K>>(&self, query: Q) -> Result<bool, Error> {
        self.check_fork()?;
        let hash = folded(query.hash());
        let mut after = After::default();
        let mut old = None;
        let found = 'locked: {
            let mine = self.parts.mine();
            let mut bucket = self.index.lock(hash);
            if self.has_stale()
                && let Some(slot) = find_lasting(&bucket, hash, query)
            {
                old = Some(self.remove_kept(&mut bucket, slot));
            }
            let Some(slot) = find(&bucket, hash, query) else {
                let kept = old.as_ref().and_then(|entry| entry.kept());
                break 'locked kept.is_some_and(|kept| clock::before(kept.expires));
            };
            if let Some(kept) = bucket.entry(slot).kept() {
                let found = clock::before(kept.expires);
                after.removed = Some(self.remove_kept(&mut bucket, slot));
                found
            } else {
                self.pass(&mine, &mut bucket, slot, FlightEvent::Forget, None, &mut after);
                true
            }
        };
        self.finish(after);
        Ok(found)
    }

    /// Whether somebody leads that key, or is to lead it.
    pub fn is_in_flight<Q: Query<K>>(&self, query: Q) -> bool {
        let hash = folded(query.hash());
        let mut bucket = self.index.lock(hash);
        find(&bucket, hash, query).is_some_and(|slot| bucket.entry(slot).flight().is_some())
    }

    /// Drops a response that is kept, if it `is` the one that the caller means. A flight, or another response, stays. `is` runs
    /// with the bucket locked, so it must run no code of users.
    pub fn forget_if<Q: Query<K>>(
        &self,
        query: Q,
        is: impl FnOnce(&R) -> bool,
    ) -> Result<bool, Error> {
        self.check_fork()?;
        let hash = folded(query.hash());
        let removed = {
            let mut bucket = self.index.lock(hash);
            let lasting = self.has_stale().then(|| find_lasting(&bucket, hash, query)).flatten();
            let Some(slot) = lasting.or_else(|| find(&bucket, hash, query)) else {
                return Ok(false);
            };
            if !bucket.entry(slot).response().is_some_and(is) {
                return Ok(false);
            }
            self.remove_kept(&mut bucket, slot)
        };
        recycle(self.parts.mine(), removed);
        Ok(true)
    }
}

#[cfg(all(test, not(onceflight_shuttle)))]
mod tests {
    use std::time::Duration;

    use super::{ID_HASH_BITS, Query, folded};
    use crate::table::bucket::Bucket;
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
    fn fences_grow_where_a_bucket_has_used_up_its_numbers() {
        let table = DedupTable::new();
        let before = fence(&table, 1);
        let bucket = Bucket::<_, _>::new(0, (1 << (64 - ID_HASH_BITS)) - 2);
        let hash = folded(table.query(&1).hash());
        table.table.index.lock(hash).continue_ids(&bucket.0.lock(), 0);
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
