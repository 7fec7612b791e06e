//! Coalesces the callers of this process. A *group* is all local callers with the same key and
//! fingerprint.
//!
//! One caller holds the group's [`ClaimPermit`] and queries the store. The other callers follow
//! that caller, as in any in-memory table. The fingerprint is part of a group's key because only
//! the store knows which of two conflicting fingerprints the key is bound to.
//!
//! Each store request gets a [`Sequence`] number. The result of a request is valid only for callers
//! that began before the request was sent, because a later caller may have begun after a `forget`,
//! in any process. Such a caller queries the store again.
//!
//! A caller that has joined the group of a lead *inherits* that lead for its next query, and so
//! gets its response even with a TTL of zero. Callers that arrive during that query don't inherit
//! the lead in turn.
//!
//! If a claim was waiting for a lead, the store returns that lead's response even after a `forget`.
//! A caller that begins after a `forget` on this table therefore ignores every [`SeenLead`] from
//! before that `forget`. A `forget` in another process is noticed by the group's next claim, or by
//! the completion of its local leader, because followers don't query the store.

pub(super) mod forget_log;
pub(super) mod work_error;

use std::mem;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use self::forget_log::{ForgetLog, TrackedKey};
use super::remote::listener::Subscription;
use crate::error::{Error, ErrorKind};
use crate::platform::clock::{NEVER, Timestamp};
use crate::store::{RecordId, RecordKey, Response, Token};
use crate::table::internal::{
    BeginOutcome, BytesKey, Completion, Granted, MemoryTable, RemoteLead, Settle, SharedValue,
    TableConfig, lead_id,
};

const SHARDS: usize = 64;

/// The value that stands for a missing successor in the note for the next holder of a permit.
const NO_SUCCESSOR: u64 = u64::MAX;

pub(crate) struct LocalGroups {
    /// One flight per group. A group's ID is the ID of that flight's current lead.
    pub flights: Arc<MemoryTable<BytesKey, SharedValue<SequencedOutcome>>>,
    shards: [Shard; SHARDS],
}

/// The state of the keys whose record IDs select this shard.
#[derive(Default)]
struct Shard {
    last_sequence: AtomicU64,
    forgets: Arc<ForgetLog>,
}

/// A number that orders this table's store requests for the same key.
#[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Sequence(u64);

impl Sequence {
    /// Marks an outcome that doesn't come from a record, and is therefore valid regardless of when a
    /// caller began. A `forget` on this table still invalidates the outcome's [`SeenLead`].
    pub const FOR_ALL: Self = Self(u64::MAX);

    /// Marks an outcome that no follower accepts.
    const FOR_NOBODY: Self = Self(0);
}

/// A lead that a group waits for.
#[derive(Clone, Copy)]
pub(crate) struct SeenLead {
    pub epoch: u64,
    /// The last store request that either granted the lead, or reported that the lead was in
    /// progress and not forgotten.
    pub seen_at: Sequence,
}

/// Why a group's leader passes the permit on. The reason decides which follower is next (see
/// `table/flight.rs`).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum LeadEnd {
    /// The leader has abandoned or dropped its lead.
    Abandoned,
    /// The work never started, as with an offer that is not accepted.
    Unused,
    /// The lease has expired, or the store has rejected its renewal.
    Expired,
    /// The lead has ended in any other way.
    Other,
}

/// The outcome that a group's followers share.
#[derive(Clone)]
pub(crate) enum GroupOutcome {
    /// The response of a leader that the group waited for, in any process.
    Shared(Response),
    /// A response that was already stored.
    Replayed(Response),
    /// An error of the table, or of the leader's work (see `work_error.rs`).
    Failed(Error),
}

/// An outcome for the callers that began before `sequence`.
pub(crate) struct SequencedOutcome {
    pub outcome: GroupOutcome,
    pub sequence: Sequence,
    /// The lead that the group waited for.
    pub lead: Option<SeenLead>,
    /// Whether the group has inherited `lead` from an earlier group. An inherited lead is not passed
    /// on again, or each group of a busy key would give an uncached response to the next.
    pub is_inherited: bool,
}

/// The right to query the store for a group. When a permit is dropped, the next follower receives
/// it.
pub(crate) struct ClaimPermit {
    groups: Arc<LocalGroups>,
    /// The group's ID, or 0 once the permit is consumed.
    pub group: u64,
    pub token: Token,
    /// The group's key, which must be tracked for as long as the group can share an outcome.
    pub tracked_key: Arc<TrackedKey>,
    /// The epoch of the lead whose outcome the group waits for.
    pub awaited: Option<u64>,
    /// The last request for which the store reported the awaited lead as in progress.
    last_in_progress: Sequence,
    /// The last epoch that the store has reported instead of the awaited one, which happens after a
    /// takeover, a missed lead or a `forget`.
    successor: Option<u64>,
    /// Whether this is the group's first permit.
    is_first: bool,
    /// Whether the awaited lead comes from an earlier group, and none was in progress since.
    is_inherited: bool,
    pub subscription: Option<Subscription>,
    /// Whether another connection's transaction had locked the record at the last claim.
    pub is_locked: bool,
    /// When the group's current series of failed store requests began, or `NEVER`. The next holder
    /// inherits this time with the awaited lead, because each holder may leave before
    /// `store_timeout` has passed.
    failing_since: Timestamp,
    /// The lead of another process that the holder has waited for most recently.
    remote: Option<Arc<RemoteLead>>,
}

impl LocalGroups {
    pub fn new(config: &TableConfig) -> Self {
        let config = TableConfig {
            // The lease registry enforces `max_in_flight` instead, so that a caller that only
            // replays a stored response doesn't count toward the limit.
            max_in_flight: usize::MAX,
            max_waiters: config.max_waiters,
            log_wait_after: config.log_wait_after,
            custom_limit_advice: Some(config.limit_advice()),
            ..TableConfig::default()
        };
        Self {
            flights: MemoryTable::new(config),
            shards: std::array::from_fn(|_| Shard::default()),
        }
    }

    /// Returns the sequence number for a request that is about to be sent.
    pub fn next_sequence(&self, key: &RecordKey) -> Sequence {
        self.shard(key.id()).next_sequence()
    }

    /// Returns the sequence number for a request of the group that tracks `key`. The group's
    /// followers compare it with the counter of that key, even if a hook has redirected the claim.
    pub fn next_group_sequence(&self, key: &TrackedKey) -> Sequence {
        self.shard(key.id).next_sequence()
    }

    /// Returns the number of the last request that may already have been sent.
    pub fn last_sequence(&self, key: &RecordKey) -> Sequence {
        Sequence(self.shard(key.id()).last_sequence.load(Ordering::SeqCst))
    }

    /// Remembers that the store has forgotten a key.
    pub fn record_forget(&self, key: &RecordKey) {
        self.shard(key.id()).forgets.record(key.id(), self.next_sequence(key));
    }

    /// Starts tracking a key. While the returned handle exists, each `forget` of the key is
    /// recorded.
    pub fn track(&self, key: &RecordKey) -> Arc<TrackedKey> {
        Arc::new(self.shard(key.id()).forgets.track(key.id(), self.last_sequence(key)))
    }

    fn shard(&self, id: RecordId) -> &Shard {
        &self.shards[usize::from(id.0[0]) % SHARDS]
    }

    /// Ends a group with an outcome for its followers.
    pub fn resolve(&self, group: u64, outcome: SequencedOutcome) {
        let response = Some(SharedValue::new(outcome));
        let completion = Completion { response, weight: 0, keep: false, ttl: None };
        // This call fails only if the table has closed or the permit has moved to another caller.
        // In both cases no follower waits under this ID.
        let _ = self.flights.complete(lead_id(group), completion);
    }

    /// Gives the permit to the next follower, which queries the store for the outcome of `lead` or
    /// of a later lead.
    pub fn pass_on(&self, group: u64, lead: SeenLead, end: LeadEnd) {
        let id = lead_id(group);
        let _ = self.flights.set_note(id, [lead.epoch, lead.seen_at.0, NO_SUCCESSOR, NEVER]);
        let _ = self.flights.set_confirmed(id, true);
        let _ = match end {
            LeadEnd::Abandoned => self.flights.release(id, true),
            LeadEnd::Unused => self.flights.release(id, false),
            LeadEnd::Expired => {
                self.flights.mark_expired(id);
                self.flights.settle(id, Settle::Cancel)
            }
            LeadEnd::Other => self.flights.settle(id, Settle::Cancel),
        };
    }

    /// Ends a group, and lets each follower do its own work.
    pub fn bypass(&self, group: u64) {
        let _ = self.flights.settle(lead_id(group), Settle::Decline);
    }

    pub fn followers(&self, group: u64) -> usize {
        self.flights.waiting(lead_id(group))
    }
}

impl Shard {
    fn next_sequence(&self) -> Sequence {
        Sequence(self.last_sequence.fetch_add(1, Ordering::SeqCst) + 1)
    }
}

impl GroupOutcome {
    /// Returns the result for one caller, which is never a lead.
    pub fn to_result<L>(&self) -> Result<BeginOutcome<Response, L>, Error> {
        match self {
            Self::Shared(response) => require_body(response).map(BeginOutcome::Shared),
            Self::Replayed(response) => require_body(response).map(BeginOutcome::Replayed),
            Self::Failed(error) => Err(error.clone()),
        }
    }
}

/// Returns the response, or `NotKept` if only its status was stored.
pub(crate) fn require_body(response: &Response) -> Result<Response, Error> {
    if response.is_kept() { Ok(response.clone()) } else { Err(Error::not_kept(response.status())) }
}

impl ClaimPermit {
    /// Wraps the lead of a group's flight. `has_rejoined` says that the caller has rejected the
    /// outcome of an earlier group, so its followers might come from that group too. `tracked_key`
    /// provides the last `forget` before the caller began.
    ///
    /// The permit is boxed, because it moves through every transition of an attempt.
    pub fn new(
        groups: &Arc<LocalGroups>,
        granted: Granted,
        has_rejoined: bool,
        tracked_key: &Arc<TrackedKey>,
    ) -> Result<Box<Self>, Error> {
        // The permit exists before anything can fail, so that an error drops the permit and the
        // next follower receives it.
        let mut permit = Box::new(Self {
            groups: Arc::clone(groups),
            group: granted.id.get(),
            token: Token::NOBODY,
            tracked_key: Arc::clone(tracked_key),
            awaited: None,
            last_in_progress: Sequence::FOR_ALL,
            successor: None,
            is_first: granted.attempt == 1 && !has_rejoined,
            is_inherited: false,
            subscription: None,
            is_locked: false,
            failing_since: NEVER,
            remote: None,
        });
        if granted.attempt > 1
            && let Ok(details) = groups.flights.details(granted.id)
            && let Some([epoch, sequence, successor, failing_since]) = details.note
            && Sequence(sequence) > tracked_key.forgotten_at
        {
            permit.awaited = Some(epoch);
            permit.last_in_progress = Sequence(sequence);
            permit.successor = (successor != NO_SUCCESSOR).then_some(successor);
            permit.failing_since = failing_since;
        }
        permit.token = Token::draw()?;
        Ok(permit)
    }

    /// Returns the sequence number for a request that is about to be sent. The number comes from
    /// the counter of the group's key, even if a hook has redirected the claim to another key.
    pub fn next_sequence(&self) -> Sequence {
        self.groups.next_group_sequence(&self.tracked_key)
    }

    /// Switches to the successor that an earlier holder has found, unless the store has reported the
    /// awaited lead since this holder began. The holder may have begun after a `forget` of that lead.
    pub fn skip_replaced_lead(&mut self, began_after: Sequence) {
        if self.last_in_progress <= began_after {
            self.awaited = self.successor.take().or(self.awaited);
        }
    }

    /// Like [`follow`](Self::follow), for the ended lead of an earlier group. The next holder doesn't
    /// receive this lead, because that caller may have begun long after the lead's end.
    pub fn inherit(&mut self, lead: SeenLead) {
        if self.awaited.is_none() {
            (self.awaited, self.last_in_progress) = (Some(lead.epoch), lead.seen_at);
            self.is_inherited = true;
        }
    }

    /// Makes the group wait for the outcome of `lead`, unless it already waits for one.
    pub fn follow(&mut self, lead: SeenLead) {
        self.is_inherited = false;
        if self.awaited.is_none() {
            (self.awaited, self.last_in_progress) = (Some(lead.epoch), lead.seen_at);
            self.save_for_next_holder();
        }
    }

    /// Records that the request with the number `sequence` found `epoch` in progress. `began_after`
    /// is the last request that was sent before the holder began.
    pub fn observe_leader(&mut self, epoch: u64, sequence: Sequence, began_after: Sequence) {
        self.is_inherited = false;
        if self.last_in_progress <= began_after {
            // The store hasn't reported the awaited lead since the holder began. The holder may
            // have begun after a `forget` of that lead, so the group switches to any later epoch.
            self.awaited = self.awaited.filter(|awaited| *awaited >= epoch);
        }
        let awaited = *self.awaited.get_or_insert(epoch);
        if awaited == epoch {
            self.last_in_progress = sequence;
        } else {
            // A store that has lost its data may report an earlier epoch.
            self.successor = Some(epoch.max(awaited + 1));
        }
        self.save_for_next_holder();
    }

    /// Returns the awaited lead, if the lead with this epoch has replaced it.
    pub fn missed_lead(&self, epoch: u64) -> Option<SeenLead> {
        let epoch = self.awaited.filter(|awaited| *awaited < epoch)?;
        Some(SeenLead { epoch, seen_at: self.last_in_progress })
    }

    /// Stops waiting for the outcome of any lead.
    pub fn stop_following(&mut self) {
        self.awaited = None;
        self.successor = None;
        self.subscription = None;
    }

    /// Marks the group as waiting for another process. The wait is logged when `remote` becomes
    /// overdue, or if it lasts until `log_at`.
    pub fn mark_waiting(&mut self, remote: &Arc<RemoteLead>, log_at: Timestamp) {
        if !self.remote.as_ref().is_some_and(|known| Arc::ptr_eq(known, remote)) {
            self.remote = Some(Arc::clone(remote));
            self.groups.flights.begin_remote_wait(lead_id(self.group), remote, log_at);
        }
    }

    /// Records whether another process or a transaction is known to have the key. Otherwise the
    /// followers only wait for the store, and must not get `Timeout`.
    pub fn set_leader_known(&self, is_known: bool) {
        let _ = self.groups.flights.set_confirmed(lead_id(self.group), is_known);
    }

    /// Logs a lead that the holder has found in another process, if that lead is overdue.
    pub fn log_if_overdue(&self, remote: &RemoteLead) {
        self.groups.flights.check_remote_lead(lead_id(self.group), remote);
    }

    /// Undoes [`mark_waiting`](Self::mark_waiting), whichever holder of the permit called it.
    pub fn mark_leading(&self) {
        if self.remote.is_some() || !self.is_first {
            self.groups.flights.end_remote_wait(lead_id(self.group));
        }
    }

    /// Returns whether a store request of the group has failed since its last answered claim.
    pub fn is_store_failing(&self) -> bool {
        self.failing_since != NEVER
    }

    /// Records the failure of a store request that was sent at `sent`. Returns when the current
    /// series of failures began.
    pub fn record_store_failure(&mut self, sent: Timestamp) -> Timestamp {
        if !self.is_store_failing() {
            self.failing_since = sent;
            self.save_for_next_holder();
        }
        self.failing_since
    }

    /// Ends the current series of failures if the store has answered a claim, so that a later
    /// outage gets the full `store_timeout`. `Timeout` is the store's answer for a locked record.
    /// `result` must include the hook's review, or a failing review would be retried forever.
    pub fn record_claim<T>(&mut self, result: &Result<T, Error>) {
        let is_answered = result.as_ref().err().is_none_or(|it| it.kind() == ErrorKind::Timeout);
        if is_answered && self.is_store_failing() {
            self.failing_since = NEVER;
            self.save_for_next_holder();
        }
    }

    fn save_for_next_holder(&self) {
        if let Some(epoch) = self.awaited.filter(|_| !self.is_inherited) {
            let successor = self.successor.unwrap_or(NO_SUCCESSOR);
            let note = [epoch, self.last_in_progress.0, successor, self.failing_since];
            let _ = self.groups.flights.set_note(lead_id(self.group), note);
        }
    }

    /// Resolves the group, unless all its followers began too late for this outcome.
    pub fn resolve_or_pass_on(self, sequence: Sequence, outcome: GroupOutcome) {
        if self.is_first
            && self.awaited.is_none()
            && sequence != Sequence::FOR_ALL
            && self.groups.followers(self.group) > 0
        {
            // Dropping the permit wakes only one follower, which queries the store for the others.
            return;
        }
        self.resolve(sequence, outcome);
    }

    /// Makes the followers query the store themselves, because only the holder may use `response`.
    pub fn pass_on_unshared(self, response: &Response) {
        // Each later holder would wait for the ended lead too, and get its expired response. The
        // group therefore ends, so that only its current followers inherit that lead. If there is
        // a successor, a later holder switches to it first.
        if self.awaited.is_some() && !self.is_inherited && self.successor.is_none() {
            self.resolve(Sequence::FOR_NOBODY, GroupOutcome::Replayed(response.clone()));
        }
    }

    /// Ends the group with an outcome for the followers that began before `sequence`.
    pub fn resolve(mut self, sequence: Sequence, outcome: GroupOutcome) {
        // If the lead has a successor, another process may have forgotten the key at any time since
        // the lead was last seen. Callers that began after that follow the last reported
        // successor, because an earlier one may have been forgotten too.
        let seen_at = self.last_in_progress;
        let sequence = if self.successor.is_some() { sequence.min(seen_at) } else { sequence };
        let epoch = self.successor.or(self.awaited);
        let lead = epoch.map(|epoch| SeenLead { epoch, seen_at });
        self.subscription = None;
        let outcome = SequencedOutcome { outcome, sequence, lead, is_inherited: self.is_inherited };
        self.groups.resolve(mem::take(&mut self.group), outcome);
    }

    /// Consumes the permit without passing it to a follower. The holder has become the leader, so
    /// the group now ends when its lead is settled.
    pub fn disarm(mut self) {
        self.group = 0;
    }
}

impl Drop for ClaimPermit {
    fn drop(&mut self) {
        if self.group != 0 {
            let _ = self.groups.flights.release(lead_id(self.group), false);
        }
    }
}
