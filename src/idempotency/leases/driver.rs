//! Makes the store calls for the leads of this process.
//!
//! Every operation has the same shape: apply an [`Event`] to the lead, make the store call that the
//! state machine requests, and apply the outcome as a second event. No lock is held during the
//! store call, so the lead's timer can fire in between.
//!
//! This file settles a lead for its leader. The other operations are in `driver/`:
//!
//! | file | operations |
//! |-|-|
//! | `finalize.rs` | settling a lead whose leader has gone, and serving its unrecorded response |
//! | `renew.rs` | timers, heartbeats, renewals, checkpoints and failure messages |
//! | `batch.rs` | completions and heartbeats of many leads in one store call |
//! | `invalidate.rs` | `forget` and `evict` |

mod batch;
mod finalize;
mod invalidate;
mod renew;
#[cfg(test)]
mod tests;

use std::cell::Cell;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use super::failure;
use super::housekeeper::{self, Housekeeper};
use super::notes::{Notes, Timing};
use super::registry::{ActiveLead, LeaseRegistry, Reservation};
use super::state::{Action, Effects, Event, Followers, Intent, Phase};
use crate::error::{Error, ErrorKind};
use crate::idempotency::group::{GroupOutcome, LocalGroups, Sequence, SequencedOutcome};
use crate::idempotency::hook::{SettledLead, Settlement, StoreWriter};
use crate::idempotency::pool::{Timer, WorkerPool};
use crate::platform::{clock, fork};
use crate::store::health::StoreHealth;
use crate::store::{Record, Release, Response, Settled, Store};
use crate::table::OnCancel;
use crate::table::internal::{BeginOutcome, Settle, TableConfig};

/// Timeout of a single attempt against a store that is known to be unavailable.
const PROBE_TIMEOUT: Duration = Duration::from_millis(250);

/// Number of attempts to write the failure message before settling without it.
const MAX_MESSAGE_ATTEMPTS: u32 = 3;

pub(crate) struct LeadDriver {
    store: Arc<dyn Store>,
    config: TableConfig,
    pool: WorkerPool,
    health: Arc<StoreHealth>,
    groups: Arc<LocalGroups>,
    housekeeper: Arc<Housekeeper>,
    pub(in crate::idempotency) registry: LeaseRegistry,
    pub(in crate::idempotency) notes: Notes,
    pub(in crate::idempotency) counters: Counters,
    /// Whether the pool's threads and the housekeeper have been started.
    is_started: AtomicBool,
    /// The fork generation of the process that created the table.
    generation: u64,
}

/// A lead as its caller receives it.
#[derive(Clone)]
pub(crate) struct GrantedLead {
    pub id: u64,
    pub fence: u64,
    pub attempt: u32,
    pub checkpoint: Option<Arc<[u8]>>,
}

/// The counters behind [`Stats`](crate::Stats).
#[derive(Default)]
pub(crate) struct Counters {
    pub leads: AtomicU64,
    pub shared: AtomicU64,
    pub replayed: AtomicU64,
    pub bypassed: AtomicU64,
    pub timeouts: AtomicU64,
    pub cancels: AtomicU64,
    pub promotions: AtomicU64,
    pub takeovers: AtomicU64,
    pub stale: AtomicU64,
}

/// Reports a write as failed if the store panics during it, so that dropping the lead can settle
/// it.
struct WriteGuard<'a>(&'a LeadDriver, u64);

impl Drop for WriteGuard<'_> {
    fn drop(&mut self) {
        if thread::panicking() {
            self.0.write_failed(self.1, true);
        }
    }
}

impl LeadDriver {
    /// Creates a driver. `timer` must call back into it when a lead's timer is due.
    pub(in crate::idempotency) fn new(
        store: &Arc<dyn Store>,
        config: &TableConfig,
        pool: &WorkerPool,
        health: &Arc<StoreHealth>,
        groups: &Arc<LocalGroups>,
        housekeeper: &Arc<Housekeeper>,
        timer: Timer,
    ) -> Self {
        Self {
            store: Arc::clone(store),
            config: config.clone(),
            pool: pool.clone(),
            health: Arc::clone(health),
            groups: Arc::clone(groups),
            housekeeper: Arc::clone(housekeeper),
            registry: LeaseRegistry::new(timer),
            notes: Notes::new(store, config.store_timeout, housekeeper),
            counters: Counters::default(),
            is_started: AtomicBool::new(false),
            generation: fork::register(),
        }
    }

    /// Starts the threads that leads depend on. It must succeed before a claim is sent.
    pub(in crate::idempotency) fn ensure_started(&self) -> Result<(), Error> {
        if !self.is_started.load(Ordering::Relaxed) {
            self.pool.start()?;
            self.housekeeper.start();
            self.is_started.store(true, Ordering::Relaxed);
        }
        Ok(())
    }

    /// Registers a lead that the store has granted. Returns `None` if the table has closed
    /// meanwhile.
    pub(in crate::idempotency) fn register(
        &self,
        reservation: Reservation<'_>,
        lead: ActiveLead,
    ) -> Option<GrantedLead> {
        let (granted, taken_over) = (GrantedLead::of(&lead), lead.taken_over);
        if !reservation.insert(lead) {
            return None;
        }
        self.counters.count_lead(granted.attempt, taken_over);
        Some(granted)
    }

    /// Runs [`before_work`](crate::idempotency::hook::LeadHook::before_work) for a registered lead,
    /// whose lease is renewed meanwhile. Returns `false` if the lead has ended, so that its caller
    /// must not start the work.
    pub(in crate::idempotency) fn prepare(&self, id: u64) -> bool {
        let Some((lead, _)) = self.apply(id, Event::Withhold) else { return false };
        if let Some(hook) = &lead.hook {
            hook.before_work(&self.notes, &lead.key, lead.held, lead.state.lease.duration);
        }
        let is_live = self.try_apply(id, Event::Deliver).is_some();
        if !is_live {
            self.after_settle_as(&lead, Settlement::Cancelled, Timing::Deferred);
        }
        is_live
    }

    /// Stores the response, and then shares it with the local followers.
    ///
    /// An oversized response leaves the lead live. Unless the leader supplies a smaller one, the
    /// store then records that the work was executed.
    pub fn complete(
        &self,
        id: u64,
        response: &Response,
        ttl: Option<Duration>,
    ) -> Result<(), Error> {
        let (lead, effects) = self.apply_for_leader(id, Event::Complete(response.clone(), ttl))?;
        let Action::Complete { ttl } = effects.action else { unreachable!("{effects:?}") };
        let result = self.write_response(&lead, ttl);
        if result.as_ref().is_err_and(|error| error.kind() == ErrorKind::TooLarge) {
            self.stage_response(id, Response::unkept(response.status()), Some(ttl))?;
        }
        result
    }

    /// Ends a lead without storing a new response.
    pub fn settle(&self, id: u64, how: Settle<Response>) -> Result<(), Error> {
        let intent = match &how {
            Settle::Refuse(response) if self.can_store_rejection(id, response)? => {
                return self.complete(id, response, Some(Duration::ZERO));
            }
            Settle::Cancel | Settle::CancelWith(_) | Settle::Refuse(_) => Intent::Cancel,
            Settle::Decline => Intent::Decline,
            Settle::Abandon => Intent::Abandon,
            Settle::AbandonWith(_) => Intent::AbandonWith,
        };
        let (lead, effects) = self.apply_for_leader(id, Event::Settle(intent))?;
        let promotes = matches!(how, Settle::Cancel) && self.config.on_cancel == OnCancel::Promote;
        let settled = match effects.action {
            Action::None => return Ok(()),
            Action::Complete { ttl } => return self.write_response(&lead, ttl),
            Action::Drop => return self.drop_and_report(id),
            Action::WriteStaged => self
                .write(&lead, Event::Settled, false, |deadline| self.store_staged(&lead, deadline)),
            Action::Abandon => self.write(&lead, Event::Settled, true, |deadline| {
                self.store_release(&lead, Release::Abandon, deadline)
            }),
            Action::Cancel => self.write(&lead, Event::Settled, false, |deadline| {
                self.store_release(&lead, self.cancellation(&lead, promotes), deadline)
            }),
            action => unreachable!("{action:?}"),
        }?;
        if intent == Intent::Cancel {
            increment(&self.counters.cancels);
        }
        if settled.is_some_and(|(_, effects)| effects.followers == Followers::Share) {
            let share = |outcome| self.groups.resolve(id, SequencedOutcome::for_all(outcome));
            match how {
                Settle::Cancel if !promotes => {
                    share(GroupOutcome::Failed(ErrorKind::Cancelled.into()));
                }
                Settle::Cancel | Settle::Abandon => self.groups.pass_on(id, lead.as_seen()),
                Settle::CancelWith(response)
                | Settle::Refuse(response)
                | Settle::AbandonWith(response) => share(GroupOutcome::Shared(response)),
                Settle::Decline => self.groups.bypass(id),
            }
        }
        Ok(())
    }

    /// Saves the response that the store gets if the leader doesn't complete.
    pub fn stage_response(
        &self,
        id: u64,
        response: Response,
        ttl: Option<Duration>,
    ) -> Result<(), Error> {
        self.apply_for_leader(id, Event::Stage(response, ttl)).map(drop)
    }

    /// Saves the response of a lead that a worker thread is about to complete. That call reports
    /// any error.
    pub fn queue_response(&self, id: u64, response: Response, ttl: Option<Duration>) {
        self.apply(id, Event::Queue(response, ttl));
    }

    /// Returns a queued lead to its leader, because no worker thread will complete it.
    pub fn unqueue_response(&self, id: u64) {
        self.apply(id, Event::Unqueue);
    }

    /// Returns whether the leader can still settle the lead, as far as this process knows.
    pub fn is_live(&self, id: u64) -> bool {
        self.live(id).is_some()
    }

    /// Returns the number of local callers that wait for the lead.
    pub fn followers(&self, id: u64) -> usize {
        self.live(id).filter(|lead| lead.state.has_group).map_or(0, |_| self.groups.followers(id))
    }

    pub fn details(&self, id: u64) -> Result<GrantedLead, Error> {
        Ok(GrantedLead::of(&self.live_or_stale(id)?))
    }

    /// Returns the outdated response that the lead is refreshing.
    pub fn outdated_response(&self, id: u64) -> Option<Response> {
        self.live(id)?.renewal?.outdated()
    }

    pub fn check_response_len(&self, response: &Response) -> Result<(), Error> {
        let len = if response.is_kept() { response.data().len() } else { 0 };
        let remedy = "complete with a shorter one, or call complete_unkept";
        check_len("response", len, ("max_response_len", self.config.max_response_len), remedy)
    }

    /// Carries out [`Action::Complete`].
    fn write_response(&self, lead: &ActiveLead, ttl: Duration) -> Result<(), Error> {
        let response = &lead.state.phase.result().expect("the response is staged").response;
        let sequence = self.groups.next_sequence(&lead.key);
        let completed = self.write(lead, Event::Completed, false, |deadline| {
            self.check_response_len(response)?;
            self.store_response(lead, response, ttl, deadline)
        })?;
        self.after_complete(completed, response, ttl, sequence);
        Ok(())
    }

    /// Sends a settling write, and applies `on_success` or the failure to the lead. `is_abandoning`
    /// says that the write leaves the outcome of the work unknown.
    ///
    /// Returns the final transition, or `None` if the lead was removed during the write.
    fn write(
        &self,
        lead: &ActiveLead,
        on_success: Event,
        is_abandoning: bool,
        call: impl Fn(Instant) -> Result<Settled, Error>,
    ) -> Result<Option<(ActiveLead, Effects)>, Error> {
        let _guard = WriteGuard(self, lead.id);
        let attempts = Cell::new(0);
        let result = self.send(lead, |deadline| {
            // Settling matters more than the message, which the store may keep rejecting.
            if Self::affects_failure_message(lead)
                && let Err(error) = failure::write(&*self.store, lead, is_abandoning, deadline)
                && error.kind() == ErrorKind::Store
                && attempts.replace(attempts.get() + 1) < MAX_MESSAGE_ATTEMPTS
            {
                return Err(error);
            }
            call(deadline)
        });
        match result {
            Ok(Settled::Done) => {
                let transition = self.registry.apply(lead.id, on_success);
                self.after_settle(lead, Timing::Now);
                Ok(transition)
            }
            Ok(Settled::Stale) => {
                self.apply(lead.id, Event::Remove);
                Err(self.stale_error())
            }
            Err(error) => {
                self.write_failed(lead.id, error.kind() == ErrorKind::Store);
                Err(error)
            }
        }
    }

    fn write_failed(&self, id: u64, in_doubt: bool) {
        let transition = self.apply(id, Event::WriteFailed { in_doubt });
        if transition.is_some_and(|(_, effects)| effects.action == Action::Reclaim) {
            self.reclaim(id, self.cleanup_deadline());
        }
    }

    /// Wakes the local followers after the store has accepted `response`. `sequence` was taken
    /// before the write was sent.
    fn after_complete(
        &self,
        transition: Option<(ActiveLead, Effects)>,
        response: &Response,
        ttl: Duration,
        sequence: Sequence,
    ) {
        if ttl < housekeeper::MAX_PURGE_INTERVAL {
            self.housekeeper.count_short_lived(ttl);
        }
        let Some((lead, effects)) = transition else { return };
        match effects.followers {
            Followers::Unchanged => {}
            Followers::QueryStore => self.groups.pass_on(lead.id, lead.as_seen()),
            Followers::Share => {
                let outcome = GroupOutcome::Shared(response.clone());
                let outcome = SequencedOutcome { outcome, sequence, lead: Some(lead.as_seen()) };
                self.groups.resolve(lead.id, outcome);
            }
        }
    }

    /// Lets the hook, or a recovery, clean up after a lead that the store has settled.
    fn after_settle(&self, lead: &ActiveLead, timing: Timing) {
        if lead.hook.is_none() && !lead.has_recovered {
            return;
        }
        let settlement = match (&lead.state.phase, lead.state.phase.result()) {
            (_, Some(result)) => {
                Settlement::Completed(&result.response, result.ttl_left(clock::now()))
            }
            (Phase::Cancelled, _) if !lead.taken_over => Settlement::Cancelled,
            _ => Settlement::Abandoned,
        };
        self.after_settle_as(lead, settlement, timing);
    }

    fn after_settle_as(&self, lead: &ActiveLead, settlement: Settlement<'_>, timing: Timing) {
        let ActiveLead { key, held, has_recovered, .. } = lead;
        let settled =
            SettledLead { key, held: *held, settlement, has_recovered: *has_recovered, timing };
        match &lead.hook {
            Some(hook) => hook.after_settle(&self.notes, &settled),
            None => self.notes.clear_if_recovered(&settled),
        }
    }

    /// Returns whether settling the lead writes a failure message, or ends an earlier attempt's.
    fn affects_failure_message(lead: &ActiveLead) -> bool {
        lead.failure.is_some() || lead.at_most_once && lead.attempt > 1
    }

    /// Returns whether a rejection can be stored with a TTL of zero, so that followers in other
    /// processes get it too. That must not overwrite anything that earlier attempts left.
    fn can_store_rejection(&self, id: u64, response: &Response) -> Result<bool, Error> {
        let lead = self.live_or_stale(id)?;
        let fits = response.data().len() <= self.config.max_response_len;
        Ok(!lead.taken_over && lead.checkpoint.is_none() && fits)
    }

    /// Returns the release for [`Action::Cancel`]. `promotes` says that a local follower may lead
    /// next.
    fn cancellation(&self, lead: &ActiveLead, promotes: bool) -> Release {
        let successor = promotes && lead.state.has_group && self.groups.followers(lead.id) > 0;
        // The record must outlast the successor's claim, however short the TTL is.
        let min_keep = if successor { self.config.store_timeout } else { Duration::ZERO };
        Release::Cancel { successor, keep: lead.retention.max(min_keep) }
    }

    fn store_response(
        &self,
        lead: &ActiveLead,
        response: &Response,
        ttl: Duration,
        deadline: Instant,
    ) -> Result<Settled, Error> {
        let (store, key, held) = (&*self.store, &*lead.key, lead.held);
        let ttl = match &lead.renewal {
            Some(renewal) => {
                renewal.before_complete(store, lead.refresh_claim(), response, ttl, deadline)?
            }
            None => ttl,
        };
        match &lead.hook {
            Some(hook) => {
                hook.complete(&mut StoreWriter { store, deadline }, key, held, response, ttl)
            }
            None => store.complete(key, held, response, ttl, deadline),
        }
    }

    /// Writes the staged response, or only its status if the store can't hold it.
    fn store_staged(&self, lead: &ActiveLead, deadline: Instant) -> Result<Settled, Error> {
        let Some(result) = lead.state.phase.result() else { return Ok(Settled::Stale) };
        let ttl = result.ttl_left(clock::now());
        match self.store_response(lead, &result.response, ttl, deadline) {
            Err(error) if error.kind() == ErrorKind::TooLarge => self.store_response(
                lead,
                &Response::unkept(result.response.status()),
                ttl,
                deadline,
            ),
            settled => settled,
        }
    }

    fn store_release(
        &self,
        lead: &ActiveLead,
        release: Release,
        deadline: Instant,
    ) -> Result<Settled, Error> {
        let (store, key, held) = (&*self.store, &*lead.key, lead.held);
        match &lead.hook {
            Some(hook) => hook.release(&mut StoreWriter { store, deadline }, key, held, release),
            None => store.release(key, held, release, deadline),
        }
    }

    /// Sends a write for a lead, with retries.
    ///
    /// A store that rejects writes may still show that another leader has taken over. That is
    /// reported as `Stale`, because after any other error the caller would continue as the leader.
    fn send(
        &self,
        lead: &ActiveLead,
        call: impl Fn(Instant) -> Result<Settled, Error>,
    ) -> Result<Settled, Error> {
        self.with_retries(|deadline| {
            let result = call(deadline);
            if result.is_err() && (!self.is_live(lead.id) || self.has_successor(lead, deadline)) {
                return Ok(Settled::Stale);
            }
            result
        })
    }

    fn has_successor(&self, lead: &ActiveLead, deadline: Instant) -> bool {
        let is_later = |record: Record| record.epoch > lead.held.epoch;
        Instant::now() < deadline
            && self.store.read(&lead.key, deadline).is_ok_and(|record| record.is_some_and(is_later))
    }

    /// Retries a store call with backoff until the store timeout, so that a server restart loses no
    /// response.
    ///
    /// If the store has been unavailable for longer than that, there is only one short attempt.
    /// Otherwise every leader would wait for the full timeout in turn.
    pub(in crate::idempotency) fn with_retries<T>(
        &self,
        call: impl Fn(Instant) -> Result<T, Error>,
    ) -> Result<T, Error> {
        let timeout = self.config.store_timeout;
        let is_down = self.health.is_unavailable_for(timeout);
        let deadline =
            clock::instant_after(if is_down { timeout.min(PROBE_TIMEOUT) } else { timeout });
        let mut backoff = Duration::from_millis(10);
        let mut previous = None;
        loop {
            let result = call(deadline);
            self.health.record(&result);
            match result {
                Err(error)
                    if error.kind() == ErrorKind::Store && Instant::now() + backoff < deadline =>
                {
                    previous = Some(error);
                    thread::sleep(backoff);
                    backoff = (backoff * 2).min(Duration::from_millis(250));
                }
                // The deadline cut the last attempt short, so the previous error has the real
                // cause.
                Err(error) if error.kind() == ErrorKind::Store && Instant::now() >= deadline => {
                    return Err(previous.unwrap_or(error));
                }
                // Another transaction has locked the record. For a leader, that is a store failure.
                Err(error) if error.kind() == ErrorKind::Timeout => {
                    return Err(Error::store(error.to_string()).with_source_of(&error));
                }
                result => return result,
            }
        }
    }

    /// Applies an event, and carries out [`Followers::QueryStore`].
    fn apply(&self, id: u64, event: Event) -> Option<(ActiveLead, Effects)> {
        let (lead, effects) = self.registry.apply(id, event)?;
        if effects.followers == Followers::QueryStore {
            self.groups.pass_on(id, lead.as_seen());
        }
        Some((lead, effects))
    }

    /// Like [`apply`](Self::apply), but also returns `None` if the event is rejected.
    fn try_apply(&self, id: u64, event: Event) -> Option<(ActiveLead, Effects)> {
        self.apply(id, event).filter(|(_, effects)| effects.action != Action::Reject)
    }

    /// Like [`try_apply`](Self::try_apply), but with the errors that a leader gets.
    fn apply_for_leader(&self, id: u64, event: Event) -> Result<(ActiveLead, Effects), Error> {
        self.check_fork()?;
        self.try_apply(id, event).ok_or_else(|| self.stale_error())
    }

    fn live(&self, id: u64) -> Option<ActiveLead> {
        if self.is_forked() {
            return None;
        }
        self.registry.get(id).filter(|lead| lead.state.is_live())
    }

    fn live_or_stale(&self, id: u64) -> Result<ActiveLead, Error> {
        self.check_fork()?;
        self.live(id).ok_or_else(|| self.stale_error())
    }

    /// Counts and returns the error for a leader whose lead is over.
    fn stale_error(&self) -> Error {
        increment(&self.counters.stale);
        ErrorKind::Stale.into()
    }

    /// Returns whether this process is a forked child, which must not touch the table's locks.
    pub fn is_forked(&self) -> bool {
        fork::generation() != self.generation
    }

    pub fn check_fork(&self) -> Result<(), Error> {
        if self.is_forked() { Err(ErrorKind::Forked.into()) } else { Ok(()) }
    }

    /// Returns the deadline of a store call that starts now.
    pub(in crate::idempotency) fn deadline(&self) -> Instant {
        clock::instant_after(self.config.store_timeout)
    }

    /// Returns the deadline of a call whose result no caller waits for.
    pub(in crate::idempotency) fn cleanup_deadline(&self) -> Instant {
        clock::instant_after(self.cleanup_timeout())
    }

    pub(in crate::idempotency) fn cleanup_timeout(&self) -> Duration {
        self.config.store_timeout.min(Duration::from_secs(1))
    }

    /// Counts the outcome of a `begin`. Leads are counted when they are granted.
    pub fn count_outcome(&self, outcome: &Result<BeginOutcome<Response, GrantedLead>, Error>) {
        let counters = &self.counters;
        match outcome {
            Ok(BeginOutcome::Shared(_)) => increment(&counters.shared),
            Ok(BeginOutcome::Replayed(_)) => increment(&counters.replayed),
            Ok(BeginOutcome::Bypass) => increment(&counters.bypassed),
            Err(error) if error.kind() == ErrorKind::Timeout => increment(&counters.timeouts),
            Ok(BeginOutcome::Lead(_)) | Err(_) => {}
        }
    }
}

impl GrantedLead {
    fn of(lead: &ActiveLead) -> Self {
        let checkpoint = lead.checkpoint.clone();
        Self { id: lead.id, fence: lead.held.epoch, attempt: lead.attempt, checkpoint }
    }
}

impl Counters {
    pub fn count_lead(&self, attempt: u32, taken_over: bool) {
        increment(&self.leads);
        if taken_over {
            increment(&self.takeovers);
            log::warn!(
                target: "onceflight",
                "a caller took over from a leader that was lost, or failed; this is attempt {attempt}, and an earlier one may have taken effect"
            );
        } else if attempt > 1 {
            increment(&self.promotions);
        }
    }
}

fn increment(counter: &AtomicU64) {
    counter.fetch_add(1, Ordering::Relaxed);
}

/// Rejects a `subject` that is longer than the named option allows.
pub(crate) fn check_len(
    subject: &str,
    len: usize,
    (option, max): (&str, usize),
    remedy: &str,
) -> Result<(), Error> {
    if len <= max {
        return Ok(());
    }
    let detail = format!("the {subject} has {len} bytes, and {option} is {max}; {remedy}");
    Err(Error::new(ErrorKind::TooLarge, detail))
}

pub(crate) fn check_lease(lease: Option<Duration>) -> Result<(), Error> {
    let detail = "a lease of 0 would be over at once; use a longer one";
    if lease == Some(Duration::ZERO) { Err(Error::new(ErrorKind::Invalid, detail)) } else { Ok(()) }
}
