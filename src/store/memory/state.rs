//! The records of a memory store, with size accounting and expiry. The store's lock guards all of
//! this state.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BinaryHeap, VecDeque};
use std::time::Duration;

use crate::error::{Error, ErrorKind};
use crate::platform::clock::{self, FOREVER, NEVER, Timestamp};
use crate::store::common::expiry_grace::grace;
use crate::store::common::rules::RecordSummary;
use crate::store::common::undecided_response::is_undecided;
use crate::store::{
    Claim, Claimed, Grant, Held, Record, RecordId, RecordKey, RecordState, Response, Settled,
    Token, Undecided,
};

#[derive(Debug, Default)]
pub(super) struct MemoryRecords {
    pub rows: BTreeMap<RowId, MemoryRow>,
    /// The expiry times of records. An entry is outdated if its record now expires later.
    pub expiries: BinaryHeap<Reverse<(Timestamp, RowId)>>,
    /// The total size of all records, which `max_bytes` limits.
    pub bytes: usize,
    max_bytes: Option<usize>,
    /// Capacity that must be free before new keys are admitted. See [`reserve`](Self::reserve).
    required_free: usize,
    last_epoch: u64,
    /// The IDs of recently settled records for which a caller was waiting. `first_notification` is
    /// the sequence number of the oldest entry, and each listener tracks its own position.
    pub notifications: VecDeque<RecordId>,
    pub first_notification: u64,
}

/// The map key of a row. Rows are sorted by scope first, so listing a scope does not read the rows
/// of other scopes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct RowId {
    /// A hash of the scope. A collision only slows down listings.
    scope: u64,
    record: RecordId,
}

impl RowId {
    pub fn new(scope: &[u8], record: RecordId) -> Self {
        let mix = |hash: u64, byte: &u8| hash.wrapping_mul(0x0100_0000_01b3) ^ u64::from(*byte);
        Self { scope: scope.iter().fold(scope.len() as u64, mix), record }
    }

    pub fn of(key: &RecordKey) -> Self {
        Self::new(key.scope(), key.id())
    }
}

/// The fixed overhead of a record in bytes.
const ROW_OVERHEAD: usize = 512;

/// A response up to this size is accepted even by a full store, so that a leader can always record
/// that the work was done.
const ALWAYS_ACCEPTED_LEN: usize = 1024;

/// `expiries` may hold one outdated entry per record, plus this many more.
pub(super) const MAX_OUTDATED_EXPIRIES: usize = 1024;

/// Number of retained notifications. A listener that falls further behind gets `Heard::Any`.
const MAX_NOTIFICATIONS: usize = 1024;

#[derive(Debug)]
pub(super) struct MemoryRow {
    pub key: RecordKey,
    pub state: RecordState,
    pub fingerprint: Option<Box<[u8]>>,
    pub held: Held,
    pub attempt: u32,
    /// The end of the lease, while in progress.
    pub lease_until: Timestamp,
    /// When the record expires. An in-progress record never expires before its lease ends.
    pub expires: Timestamp,
    /// How long the record is retained after its lease.
    keep: Option<Duration>,
    pub response: Option<Response>,
    pub checkpoint: Option<Box<[u8]>>,
    /// Whether a caller of another table waits for the record.
    pub watched: bool,
    /// Whether the key was forgotten while in progress. If so, only the callers that were already
    /// waiting get the response.
    pub forgotten: bool,
}

impl MemoryRow {
    /// Returns the approximate size in bytes.
    fn size(&self) -> usize {
        let response = self.response.as_ref().map_or(0, |it| it.data().len());
        let boxes =
            [&self.fingerprint, &self.checkpoint].map(|it| it.as_ref().map_or(0, |it| it.len()));
        ROW_OVERHEAD
            + self.key.scope().len()
            + self.key.key().len()
            + response
            + boxes.iter().sum::<usize>()
    }

    /// Returns the epoch that new followers wait for. If the key was forgotten, this is higher than
    /// the current epoch, so new followers wait for the next leader.
    pub fn followed_epoch(&self) -> u64 {
        self.held.epoch + u64::from(self.forgotten)
    }

    pub fn is_expired(&self) -> bool {
        clock::passed(self.expires)
    }

    /// Returns the fields that decide a claim.
    pub fn summary(&self) -> RecordSummary<'_> {
        RecordSummary {
            state: self.state,
            held: self.held,
            fingerprint: self.fingerprint.as_deref(),
            has_checkpoint: self.checkpoint.is_some(),
            is_expired: self.is_expired(),
            is_live: self.is_live(),
        }
    }

    pub fn is_live(&self) -> bool {
        self.state == RecordState::InProgress && !clock::passed(self.lease_until)
    }

    /// Returns the operator's view of the record if it awaits a decision.
    pub fn undecided(&self) -> Option<Undecided> {
        let is_lost =
            self.state == RecordState::InProgress && !self.is_live() && self.keep.is_none();
        let since = Duration::from_nanos(clock::now().saturating_sub(self.lease_until));
        let is_marked = !self.is_expired() && self.response.as_ref().is_some_and(is_undecided);
        let since = is_lost.then_some(since);
        (is_lost || is_marked).then(|| Undecided::new(self.key.clone(), self.attempt, since))
    }

    /// Ends the lease. Clearing the token stops an in-flight renewal from reviving the lead.
    pub fn abandon(&mut self) {
        self.held.token = Token::NOBODY;
        self.lease_until = clock::now();
        // The retention of a lead with an endless lease starts now.
        if self.expires == NEVER {
            self.expires = after(self.keep);
        }
    }

    /// Starts a new lease now, and updates the expiry accordingly.
    pub fn start_lease(&mut self, lease: Option<Duration>) {
        self.lease_until = after(lease);
        self.expires = match (lease, self.keep) {
            (Some(lease), Some(keep)) => after(Some(lease.saturating_add(keep))),
            _ => NEVER,
        };
    }
}

pub(super) fn after(time: Option<Duration>) -> Timestamp {
    clock::after(clock::span(time.unwrap_or(FOREVER)))
}

pub(super) fn time_left(until: Timestamp) -> Option<Duration> {
    (until != NEVER).then(|| Duration::from_nanos(until.saturating_sub(clock::now())))
}

impl MemoryRecords {
    pub fn bounded(max_bytes: usize) -> Self {
        Self { max_bytes: Some(max_bytes), ..Self::default() }
    }

    pub fn notify(&mut self, id: RowId) {
        self.notifications.push_back(id.record);
        if self.notifications.len() > MAX_NOTIFICATIONS {
            self.notifications.pop_front();
            self.first_notification += 1;
        }
    }

    pub fn remove(&mut self, id: RowId) -> Option<MemoryRow> {
        let row = self.rows.remove(&id)?;
        self.bytes -= row.size();
        Some(row)
    }

    pub fn change(&mut self, id: RowId, change: impl FnOnce(&mut MemoryRow)) {
        let Some(row) = self.rows.get_mut(&id) else { return };
        let size = row.size();
        let before = row.expires;
        change(row);
        let expires = row.expires;
        self.bytes = self.bytes - size + row.size();
        if expires != before {
            self.track_expiry(id, expires);
        }
    }

    /// Updates the record if it is in progress and `held` still owns it.
    pub fn change_if_owned(
        &mut self,
        key: &RecordKey,
        held: Held,
        change: impl FnOnce(&mut MemoryRow),
    ) -> Settled {
        let id = RowId::of(key);
        match self.rows.get(&id) {
            Some(row) if row.held == held && row.state == RecordState::InProgress => {
                self.change(id, change);
                Settled::Done
            }
            _ => Settled::Stale,
        }
    }

    fn track_expiry(&mut self, id: RowId, at: Timestamp) {
        if at == NEVER {
            return;
        }
        self.expiries.push(Reverse((at, id)));
        if self.expiries.len() > 2 * self.rows.len() + MAX_OUTDATED_EXPIRIES {
            let rows = &self.rows;
            self.expiries
                .retain(|Reverse((at, id))| rows.get(id).is_some_and(|row| row.expires == *at));
        }
    }

    /// Removes up to `max` records whose grace period has ended, and returns their number.
    pub fn purge(&mut self, max: usize) -> usize {
        let cutoff = clock::now().saturating_sub(clock::span(grace()));
        let mut removed = 0;
        while removed < max
            && let Some(&Reverse((at, id))) = self.expiries.peek()
            && at <= cutoff
        {
            self.expiries.pop();
            if self.rows.get(&id).is_some_and(|row| row.expires <= cutoff) {
                self.remove(id);
                removed += 1;
            }
        }
        removed
    }

    /// Fails unless there is capacity for a new key and its eventual response.
    pub fn check_capacity(&mut self) -> Result<(), Error> {
        if self.exceeds_limit(self.required_free) {
            self.purge(usize::MAX);
        }
        if !self.exceeds_limit(self.required_free) {
            self.required_free = 0;
            return Ok(());
        }
        Err(self.capacity_error(ErrorKind::Overloaded, "there is no capacity for a new key"))
    }

    /// Ensures capacity for a response of `len` bytes. If the response does not fit, new keys are
    /// rejected until `len` bytes are free, because their responses might not fit either. The
    /// required free space is capped at an eighth of the limit, so that one huge response cannot
    /// block all other keys.
    pub fn reserve(&mut self, len: usize) -> Result<(), Error> {
        if len <= ALWAYS_ACCEPTED_LEN {
            return Ok(());
        }
        if self.exceeds_limit(len) {
            self.purge(usize::MAX);
        }
        if !self.exceeds_limit(len) {
            return Ok(());
        }
        self.required_free = len.min(self.max_bytes.unwrap_or(usize::MAX) / 8);
        let what = format!("there is no capacity for a response of {len} bytes");
        Err(self.capacity_error(ErrorKind::TooLarge, &what))
    }

    /// Returns whether `len` more bytes would exceed the limit.
    fn exceeds_limit(&self, len: usize) -> bool {
        self.max_bytes.is_some_and(|limit| self.bytes.saturating_add(len.max(1)) > limit)
    }

    fn capacity_error(&self, kind: ErrorKind, what: &str) -> Error {
        let bytes = self.bytes;
        let limit = self.max_bytes.unwrap_or(usize::MAX);
        let detail = format!(
            "{what}: the records in memory use {bytes} of {limit} bytes (the proxy's --max-kept); raise the limit, or shorten the TTL"
        );
        Error::new(kind, detail)
    }

    /// Grants a lead. If `succeeds` is set, the new lead is the successor of the record's last
    /// lead: it gets the next attempt number and inherits the checkpoint. Otherwise the previous
    /// record is discarded.
    pub fn grant(&mut self, key: &RecordKey, claim: &Claim<'_>, succeeds: bool) -> Claimed {
        let id = RowId::of(key);
        self.last_epoch += 1;
        let held = Held { token: claim.token, epoch: self.last_epoch };
        let before = self.remove(id).filter(|_| succeeds);
        let lost = before.as_ref().is_some_and(|row| row.state == RecordState::InProgress);
        let attempt = before.as_ref().map_or(1, |row| row.attempt.saturating_add(1));
        let checkpoint = before.and_then(|row| row.checkpoint);
        let mut row = MemoryRow {
            key: key.clone(),
            state: RecordState::InProgress,
            fingerprint: claim.fingerprint.map(Into::into),
            held,
            attempt,
            lease_until: NEVER,
            expires: NEVER,
            keep: claim.keep,
            response: None,
            checkpoint: checkpoint.clone(),
            watched: false,
            forgotten: false,
        };
        row.start_lease(claim.lease);
        let expires = row.expires;
        self.bytes += row.size();
        self.rows.insert(id, row);
        self.track_expiry(id, expires);
        Claimed::Lead(Grant { epoch: held.epoch, attempt, checkpoint, taken_over: lost })
    }
}

impl MemoryRow {
    pub fn record(&self, with_payload: bool) -> Record {
        let in_progress = self.state == RecordState::InProgress;
        Record {
            key: self.key.clone(),
            state: self.state,
            fingerprint: self.fingerprint.clone(),
            epoch: self.held.epoch,
            attempt: self.attempt,
            lease_left: if in_progress { time_left(self.lease_until) } else { None },
            expires_in: time_left(self.expires),
            response: self.response.clone().filter(|_| with_payload),
            checkpoint: self.checkpoint.clone().filter(|_| with_payload),
        }
    }
}
