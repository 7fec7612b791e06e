//! The leads of this process, by the number that callers know them by, and when each needs care.
//!
//! | phase | what it means | leaves it by |
//! |-|-|-|
//! | `Led` | its caller works | a settle; `Done` or `Queued`, with what the work came to |
//! | `Cancelled` | nothing has happened: its caller has said so, or never saw it | the store's answer |
//! | `Done` | the work was executed, and its caller hasn't settled yet | a settle; after a minute, or if the caller drops it, `Unrecorded` |
//! | `Queued` | a thread of the table completes it, or is going to | the store's answer; `Done`, if that is an error |
//! | `Unrecorded` | its caller has gone, and the store hasn't taken the response: see `unrecorded.rs` | the store's answer |
//!
//! To its caller, a lead that is `Unrecorded` is stale. In any phase a settle may be under way, or have failed without a word of
//! whether the store has done it.
//!
//! A lead has followers here through its *group*. It loses that once its lease has passed: from then on they ask the store, like
//! anybody else. The number is that of the group, which no other lead of the process has.
//!
//! Lock order: this lock is a leaf.

use std::collections::{BTreeSet, HashMap, HashSet};
use std::sync::Arc;
use std::time::Duration;

use crate::error::{Error, ErrorKind};
use crate::idempotency::callers::{Asking, Led, Stamp, remembered};
use crate::idempotency::duties::LeadDuties;
use crate::idempotency::duties::format::ResponseFormat;
use crate::idempotency::pool::PoolAlarm;
use crate::platform::clock::{self, FOREVER, Moment, NEVER, from_now};
use crate::platform::sync::{Mutex, MutexGuard};
use crate::store::{Grant, Held, RecordId, RecordKey, Response, Token};

/// A lead that the store granted.
#[derive(Clone)]
#[allow(clippy::struct_excessive_bools)] // three are the claim's, and two the settle's
pub(crate) struct HeldLead {
    pub key: Arc<RecordKey>,
    pub fingerprint: Option<Arc<[u8]>>,
    pub held: Held,
    pub duties: LeadDuties,
    pub note: Option<SentNote>,
    pub attempt: u32,
    pub checkpoint: Option<Arc<[u8]>>,
    /// What its leader says went wrong.
    pub failure: Option<Arc<str>>,
    /// The lead of the local group; `None` once that was handed on.
    pub group: Option<u64>,
    pub lease: Option<Duration>,
    pub ttl: Duration,
    pub renewal: Option<Arc<crate::idempotency::stale::Renewal>>,
    /// Until when the lease lasts for certain, by this process's clock.
    pub lease_until: Moment,
    /// Until when a heartbeat renews it; in the past for none.
    pub beats_until: Moment,
    /// Whether it succeeded a lead that was lost.
    pub taken_over: bool,
    /// Whether it did so by `recover`.
    pub has_recovered: bool,
    /// The store remembers it until somebody decides.
    pub at_most_once: bool,
    /// Its key was forgotten then: callers that have begun since don't get its response.
    pub forgotten: Option<Stamp>,
    pub phase: LeadPhase,
    pub settling: bool,
    /// A settle failed, and may have reached the store all the same: only the store knows.
    pub unsure: bool,
    care_at: Moment,
}

/// A note that a leader has sent to the store, with the lead's token. See `notes.rs`.
#[derive(Clone, Copy)]
pub(crate) struct SentNote {
    /// `None`: the store hasn't answered, and may have the note or not.
    pub epoch: Option<u64>,
    pub format: &'static dyn ResponseFormat,
}

#[derive(Clone)]
pub(crate) enum LeadPhase {
    Led,
    Cancelled,
    Done {
        result: LeadResult,
        /// When the table settles it if its caller hasn't.
        settle_by: Moment,
    },
    Queued {
        result: LeadResult,
        /// Its caller has abandoned it meanwhile: if that fails, nobody else settles it.
        left: bool,
    },
    Unrecorded {
        result: LeadResult,
        /// How often the store was sent it in vain.
        refusals: u32,
        again_at: Moment,
    },
}

/// What a lead completes with, and until when that is replayed.
#[derive(Clone)]
pub(crate) struct LeadResult {
    pub response: Response,
    pub until: Moment,
}

impl LeadResult {
    pub fn new(response: Response, ttl: Duration) -> Self {
        Self { response, until: from_now(ttl) }
    }

    pub fn ttl_left(&self) -> Duration {
        if self.until == NEVER { FOREVER } else { clock::left_until(self.until) }
    }
}

impl LeadPhase {
    pub fn result(&self) -> Option<&LeadResult> {
        match self {
            Self::Led | Self::Cancelled => None,
            Self::Done { result, .. }
            | Self::Queued { result, .. }
            | Self::Unrecorded { result, .. } => Some(result),
        }
    }

    /// When the table settles it.
    fn due(&self) -> Moment {
        match self {
            Self::Led | Self::Cancelled | Self::Queued { .. } => NEVER,
            Self::Done { settle_by: at, .. } | Self::Unrecorded { again_at: at, .. } => *at,
        }
    }

    fn is_unrecorded(&self) -> bool {
        matches!(self, Self::Unrecorded { .. })
    }
}

pub(crate) struct LeadBook {
    state: Mutex<LeadBookState>,
    /// Rings when the first lead needs care.
    pub alarm: PoolAlarm,
}

/// A place among the leads for one that is being claimed.
pub(crate) struct LeadPlace<'a>(&'a LeadBook);

#[derive(Default)]
pub(crate) struct LeadBookState {
    leads: HashMap<u64, HeldLead>,
    /// When which lead needs care. One that is cared for at the moment isn't there.
    due: BTreeSet<(Moment, u64)>,
    /// When the alarm rings at the latest. What is due later needn't set it: else a lead alone would do so each time.
    alarm_at: Moment,
    /// The unrecorded leads, by their records.
    unrecorded: HashMap<RecordId, u64>,
    /// What their responses take in memory.
    unrecorded_bytes: usize,
    /// Claims under way that may become leads.
    reserved: usize,
    pub closed: bool,
    /// Whether the table is gone: what can't be settled is given up.
    pub abolished: bool,
}

/// So many bytes of unrecorded responses are kept. Of others only that the work was executed.
const UNRECORDED_BYTES: usize = 256 << 20;

/// How long until a response that the store didn't take is sent again for the first time.
const AGAIN: Duration = Duration::from_millis(250);

/// A heart doesn't beat faster, however short the lease.
const LEAST_BEAT: Duration = Duration::from_millis(10);

/// So long a caller may take to find a shorter response in place of one that was too large.
const SETTLES_WITHIN: Duration = Duration::from_secs(60);

/// Until when a lease lasts for certain that was asked for at `sent`.
pub(super) fn lease_end(sent: Moment, lease: Option<Duration>) -> Moment {
    sent.saturating_add(clock::span(lease.unwrap_or(FOREVER)))
}

impl LeadPlace<'_> {
    /// Puts a new lead there, which was claimed no earlier than `sent`. False: the table is closed, and nobody would care for it.
    pub fn take(
        self,
        number: u64,
        mut lead: HeldLead,
        sent: Moment,
        max_lead: Option<Duration>,
    ) -> bool {
        lead.lease_until = lease_end(sent, lead.lease);
        lead.beats_until = max_lead.map_or(0, |most| sent.saturating_add(clock::span(most)));
        lead.care_at = lead.next_care(sent);
        let leads = self.0;
        // From here on the lead itself is what is counted.
        std::mem::forget(self);
        let mut state = leads.lock();
        state.reserved -= 1;
        if state.closed {
            return false;
        }
        let at = lead.care_at;
        state.leads.insert(number, lead);
        leads.schedule(state, at, number);
        true
    }
}

impl Drop for LeadPlace<'_> {
    fn drop(&mut self) {
        self.0.lock().reserved -= 1;
    }
}

impl LeadBook {
    pub fn new(alarm: PoolAlarm) -> Self {
        let state = LeadBookState { alarm_at: NEVER, ..LeadBookState::default() };
        Self { state: Mutex::new(state), alarm }
    }

    /// A place for one more, while it is claimed; `None`: there are as many as may be.
    pub fn reserve(&self, most: usize) -> Option<LeadPlace<'_>> {
        let mut state = self.lock();
        if state.leads.len() + state.reserved >= most {
            return None;
        }
        state.reserved += 1;
        drop(state);
        Some(LeadPlace(self))
    }

    pub fn lock(&self) -> MutexGuard<'_, LeadBookState> {
        let state = self.state.lock();
        #[cfg(debug_assertions)]
        state.validate();
        state
    }

    /// A lead as its caller sees it.
    pub fn led(&self, number: u64) -> Result<HeldLead, Error> {
        let lead = self.get(number).filter(|lead| !lead.phase.is_unrecorded());
        lead.ok_or_else(|| ErrorKind::Stale.into())
    }

    /// The same in any phase.
    pub fn get(&self, number: u64) -> Option<HeldLead> {
        self.lock().leads.get(&number).cloned()
    }

    /// Takes a lead for settling: nobody else settles it meanwhile. `gone`: for the table, since its caller has.
    pub fn take(&self, number: u64, gone: bool) -> Result<HeldLead, Error> {
        match self.lock().leads.get_mut(&number) {
            Some(lead) if !lead.settling && (gone || !lead.phase.is_unrecorded()) => {
                lead.settling = true;
                Ok(lead.clone())
            }
            _ => Err(ErrorKind::Stale.into()),
        }
    }

    /// A settle failed: the lead is live as before, for all that is known here; unless its table or its caller is gone. Answers
    /// whether it is.
    pub fn put_back(&self, number: u64, unsure: bool) -> bool {
        let mut left = false;
        self.care(number, |lead| {
            (lead.settling, lead.unsure) = (false, lead.unsure || unsure);
            if let LeadPhase::Queued { result, left: gone } = &lead.phase {
                left = *gone;
                let settle_by = from_now(SETTLES_WITHIN);
                lead.phase = LeadPhase::Done { result: result.clone(), settle_by };
            }
            // What was due while it was settling was left out.
            if lead.lease.is_some() { clock::now() } else { NEVER }
        });
        !(self.lock().abolished || left)
    }

    /// The lead is over. Answers the last that was known of it.
    pub fn remove(&self, number: u64) -> Option<HeldLead> {
        let mut state = self.lock();
        let lead = state.leads.remove(&number)?;
        state.forget_all_of(number, &lead);
        self.end_if_last(state);
        Some(lead)
    }

    /// Takes out the leads of a key whose record was dropped.
    pub fn evict(&self, key: &RecordKey) -> Vec<HeldLead> {
        let mut state = self.lock();
        let evicted: Vec<_> = state.leads.extract_if(|_, lead| *lead.key == *key).collect();
        for (number, lead) in &evicted {
            state.forget_all_of(*number, lead);
        }
        self.end_if_last(state);
        evicted.into_iter().map(|(_, lead)| lead).collect()
    }

    /// A closed table needs no alarm for leads any more, once it has none.
    fn end_if_last(&self, state: MutexGuard<'_, LeadBookState>) {
        let is_last = state.closed && state.leads.is_empty();
        drop(state);
        if is_last {
            self.alarm.ring_at(NEVER);
        }
    }

    /// Refuses new leads.
    pub fn close(&self) {
        let mut state = self.lock();
        state.closed = true;
        self.end_if_last(state);
    }

    /// Changes a lead, if it is still there.
    pub fn change<T>(&self, number: u64, change: impl FnOnce(&mut HeldLead) -> T) -> Option<T> {
        self.lock().leads.get_mut(&number).map(change)
    }

    /// The store has renewed it, for a lease that began no earlier than `sent`.
    pub fn renewed(&self, number: u64, lease: Option<Duration>, sent: Moment) {
        self.care(number, |lead| {
            lead.lease_until = lease_end(sent, lease);
            lead.next_care(sent)
        });
    }

    /// Its work is done. If its caller doesn't settle it soon, the table does: followers mustn't wait without end.
    pub fn done(&self, number: u64, result: LeadResult) {
        self.care(number, |lead| {
            lead.phase = LeadPhase::Done { result, settle_by: from_now(SETTLES_WITHIN) };
            lead.care_at
        });
    }

    /// The same before its caller completes it. Answers its key, and for how long the response is kept.
    pub fn completes(
        &self,
        number: u64,
        response: Response,
        ttl: Option<Duration>,
    ) -> Result<(Arc<RecordKey>, Duration), Error> {
        match self.lock().leads.get_mut(&number) {
            Some(lead) if !lead.settling && !lead.phase.is_unrecorded() => {
                let ttl = ttl.unwrap_or(lead.ttl);
                let new = LeadResult::new(response, ttl);
                match &mut lead.phase {
                    LeadPhase::Queued { result, .. } => *result = new,
                    phase => *phase = LeadPhase::Done { result: new, settle_by: NEVER },
                }
                Ok((Arc::clone(&lead.key), ttl))
            }
            _ => Err(ErrorKind::Stale.into()),
        }
    }

    /// Its caller ends it without a response. If that can't be told now, this is what the store hears later: that nothing has
    /// happened, or that it may have taken effect.
    pub fn ends(&self, number: u64, is_cancelled: bool) {
        self.change(number, |lead| {
            if lead.phase.result().is_none() {
                lead.phase = if is_cancelled { LeadPhase::Cancelled } else { LeadPhase::Led };
            }
        });
    }

    /// Keeps a lead if its caller has gone, but the store hasn't taken the response. The table sends the response again after a
    /// pause, which doubles each time. Answers whether it does: not if there is no response, or the table is gone.
    pub fn keep_unrecorded(&self, number: u64) -> bool {
        let mut state = self.lock();
        let LeadBookState { leads, unrecorded, unrecorded_bytes, abolished, .. } = &mut *state;
        let Some(lead) = leads.get_mut(&number).filter(|_| !*abolished) else { return false };
        let (result, refusals) = match &lead.phase {
            LeadPhase::Led | LeadPhase::Cancelled => return false,
            LeadPhase::Unrecorded { result, refusals, .. } => (result.clone(), *refusals),
            LeadPhase::Done { result, .. } | LeadPhase::Queued { result, .. } => {
                let mut result = result.clone();
                if *unrecorded_bytes + result.response.data().len() > UNRECORDED_BYTES {
                    result.response = Response::unkept(result.response.status());
                }
                *unrecorded_bytes += result.response.data().len();
                unrecorded.insert(lead.key.id(), number);
                (result, 0)
            }
        };
        let again_at = from_now(AGAIN * (1 << refusals.min(5)));
        lead.phase = LeadPhase::Unrecorded { result, refusals: refusals + 1, again_at };
        (lead.settling, lead.unsure) = (false, true);
        let before = lead.care_at;
        lead.care_at = lead.next_beat();
        let at = lead.care_at;
        state.due.remove(&(before, number));
        self.schedule(state, at, number);
        true
    }

    /// The unrecorded lead of a key, and its number.
    pub fn unrecorded(&self, key: &RecordKey) -> Option<(u64, HeldLead)> {
        let state = self.lock();
        let number = *state.unrecorded.get(&key.id())?;
        let lead = state.leads.get(&number).filter(|lead| *lead.key == *key)?;
        Some((number, lead.clone()))
    }

    /// The leads of a key whose completion failed, and may have reached the store all the same.
    pub fn unsure(&self, key: &RecordKey) -> Vec<u64> {
        let state = self.lock();
        let is_its = |lead: &HeldLead| lead.unsure && *lead.key == *key;
        state.leads.iter().filter(|(_, lead)| is_its(lead)).map(|(number, _)| *number).collect()
    }

    /// The key of a live lead was forgotten.
    pub fn forget(&self, key: &RecordKey, at: Stamp) {
        for lead in self.lock().leads.values_mut().filter(|lead| *lead.key == *key) {
            lead.forgotten = Some(at);
        }
    }

    /// Says how long its lease is to be from now on. Answers what it was.
    pub fn set_lease(&self, number: u64, lease: Option<Duration>) -> Option<Duration> {
        self.change(number, |lead| std::mem::replace(&mut lead.lease, lease)).unwrap_or(lease)
    }

    /// Looks at it again at the time that `when` says.
    pub fn care(&self, number: u64, when: impl FnOnce(&mut HeldLead) -> Moment) {
        let mut state = self.lock();
        let Some(lead) = state.leads.get_mut(&number) else { return };
        let before = lead.care_at;
        let at = when(lead).min(lead.due());
        lead.care_at = at;
        state.due.remove(&(before, number));
        self.schedule(state, at, number);
    }

    /// Takes a lead's local group from it. Answers that, and its epoch.
    pub fn part(&self, number: u64) -> Option<(u64, u64)> {
        self.change(number, |lead| Some((lead.group.take()?, lead.held.epoch)))?
    }

    /// All of them, for the table's end.
    pub fn numbers(&self) -> Vec<u64> {
        self.lock().leads.keys().copied().collect()
    }

    /// The records that this process leads.
    pub fn records(&self) -> HashSet<RecordId> {
        self.lock().leads.values().map(|lead| lead.key.id()).collect()
    }

    pub fn count(&self) -> usize {
        self.lock().leads.len()
    }

    fn schedule(&self, mut state: MutexGuard<'_, LeadBookState>, at: Moment, number: u64) {
        if at == NEVER {
            return;
        }
        state.due.insert((at, number));
        if at < state.alarm_at {
            state.alarm_at = at;
            drop(state);
            self.alarm.ring_by(at);
        }
    }

    /// The leads whose time has come, taken from the schedule. The alarm is set for the next.
    pub fn take_due(&self) -> Vec<(u64, Arc<RecordKey>)> {
        let mut state = self.lock();
        let mut due = Vec::new();
        while let Some(&(at, number)) = state.due.first().filter(|(at, _)| clock::passed(*at)) {
            state.due.remove(&(at, number));
            due.extend(state.leads.get(&number).map(|lead| (number, Arc::clone(&lead.key))));
        }
        let next = state.due.first().map_or(NEVER, |(at, _)| *at);
        state.alarm_at = next;
        drop(state);
        if next != NEVER {
            self.alarm.ring_by(next);
        }
        due
    }
}

impl LeadBookState {
    /// Takes a lead that is over out of what else knows it.
    fn forget_all_of(&mut self, number: u64, lead: &HeldLead) {
        self.due.remove(&(lead.care_at, number));
        if let LeadPhase::Unrecorded { result, .. } = &lead.phase {
            self.unrecorded_bytes -= result.response.data().len();
            if self.unrecorded.get(&lead.key.id()) == Some(&number) {
                self.unrecorded.remove(&lead.key.id());
            }
        }
    }

    /// What must agree. Wherever debug assertions are on, this is checked each time that the lock is taken, as long as there are
    /// few leads.
    #[cfg(debug_assertions)]
    fn validate(&self) {
        if self.leads.len() > 64 {
            return;
        }
        for (at, number) in &self.due {
            assert_eq!(Some(*at), self.leads.get(number).map(|lead| lead.care_at), "a lead's time");
            assert!(self.alarm_at <= *at, "a lead is due, and no alarm rings");
        }
        let unrecorded = || self.leads.iter().filter(|(_, lead)| lead.phase.is_unrecorded());
        let len = |(_, lead): (_, &HeldLead)| {
            lead.phase.result().map_or(0, |result| result.response.data().len())
        };
        assert_eq!(self.unrecorded_bytes, unrecorded().map(len).sum::<usize>(), "unrecorded bytes");
        for (id, number) in &self.unrecorded {
            let is_its = unrecorded().any(|(other, lead)| other == number && lead.key.id() == *id);
            assert!(is_its, "an unrecorded lead is over");
        }
    }
}

impl HeldLead {
    /// What the store has granted to a caller of that group.
    pub fn new(
        asking: &Asking,
        token: Token,
        group: u64,
        grant: Grant,
        duties: LeadDuties,
    ) -> Self {
        Self {
            key: Arc::clone(&asking.key),
            fingerprint: asking.fingerprint.clone(),
            held: Held { token, epoch: grant.epoch },
            duties,
            note: None,
            attempt: grant.attempt,
            checkpoint: grant.checkpoint.map(Arc::from),
            failure: None,
            group: Some(group),
            lease: asking.lease,
            ttl: asking.ttl,
            renewal: asking.renewal.clone(),
            lease_until: NEVER,
            beats_until: 0,
            // Of a claim that was sent twice, a store may say so though it isn't true.
            taken_over: grant.taken_over && asking.takes_over(),
            has_recovered: grant.taken_over && asking.recover,
            at_most_once: asking.at_most_once,
            forgotten: None,
            phase: LeadPhase::Led,
            settling: false,
            unsure: false,
            care_at: NEVER,
        }
    }

    pub fn given_as(&self, number: u64) -> Led {
        let checkpoint = self.checkpoint.clone();
        Led { number, fence: self.held.epoch, attempt: self.attempt, checkpoint }
    }

    /// How long the store remembers it once it is lost or cancelled.
    pub fn remembered(&self) -> Duration {
        remembered(self.ttl)
    }

    /// Its local group, and its epoch.
    pub fn group(&self) -> Option<(u64, u64)> {
        self.group.map(|group| (group, self.held.epoch))
    }

    /// Whether the table is to settle it now.
    pub fn is_due(&self) -> bool {
        clock::passed(self.due())
    }

    /// When the table settles it. While a settle is under way, only its heart needs care.
    fn due(&self) -> Moment {
        if self.settling { NEVER } else { self.phase.due() }
    }

    /// When it needs care, counted from its last renewal.
    pub fn next_beat(&self) -> Moment {
        self.next_care(self.lease_until.saturating_sub(clock::span(self.lease.unwrap_or_default())))
    }

    /// A quarter of the lease from `from` on if its heart beats; the end of the lease if not.
    fn next_care(&self, from: Moment) -> Moment {
        let Some(lease) = self.lease else { return self.due() };
        let next = from.saturating_add(clock::span((lease / 4).max(LEAST_BEAT)));
        let beat = if next < self.beats_until { next } else { self.lease_until };
        beat.min(self.due())
    }
}
