//! The records, what they take in memory, and when they expire. Under the store's lock.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BinaryHeap, VecDeque};
use std::time::Duration;

use crate::error::{Error, ErrorKind};
use crate::platform::clock::{self, FOREVER, Moment, NEVER};
use crate::store::grace::grace;
use crate::store::legacy::is_undecided;
use crate::store::rules::Standing;
use crate::store::{
    Claim, Claimed, Grant, Held, Record, RecordId, RecordKey, RecordState, Response, Settled,
    Token, Undecided,
};

#[derive(Debug, Default)]
pub(super) struct MemoryRecords {
    pub rows: BTreeMap<RowId, MemoryRow>,
    /// When records expire. An entry may be out of date, and then its record expires later.
    pub expiries: BinaryHeap<Reverse<(Moment, RowId)>>,
    /// What all records take, and what they may take.
    pub bytes: usize,
    max_bytes: Option<usize>,
    /// How much room there must be before new keys are led. See [`make_room`](Self::make_room).
    spare: usize,
    last_epoch: u64,
    /// What was settled while somebody waited, and the number of the first of it: each listener
    /// remembers how far it has read.
    pub news: VecDeque<RecordId>,
    pub news_from: u64,
}

/// Where a row stands. The rows of a scope stand side by side, so a list of them reads no others.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct RowId {
    /// A hash. Scopes that have the same one only make each other's lists slower.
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

/// What a record takes besides its data.
const ROW: usize = 512;

/// A response that isn't longer finds room in a full store, too. So it can always be recorded that the work was done.
const SMALL: usize = 1024;

/// So many entries of `expiries` may be out of date, and as many more as there are records.
pub(super) const SPARE: usize = 1024;

/// Listeners that are further behind are told to look at everything.
const NEWS_KEPT: usize = 1024;

#[derive(Debug)]
pub(super) struct MemoryRow {
    pub key: RecordKey,
    pub state: RecordState,
    pub fingerprint: Option<Box<[u8]>>,
    pub held: Held,
    pub attempt: u32,
    /// In progress: until when no other may lead.
    pub lease_until: Moment,
    /// When it counts as gone; while in progress, not before its lease has passed.
    pub expires: Moment,
    /// How long past its lease.
    keep: Option<Duration>,
    pub response: Option<Response>,
    pub checkpoint: Option<Box<[u8]>>,
    /// Whether somebody waits elsewhere.
    pub watched: bool,
    /// Whether it was forgotten while in progress: its response is for those alone who waited before.
    pub forgotten: bool,
}

impl MemoryRow {
    /// About how many bytes it takes in memory.
    fn size(&self) -> usize {
        let response = self.response.as_ref().map_or(0, |it| it.data().len());
        let boxes =
            [&self.fingerprint, &self.checkpoint].map(|it| it.as_ref().map_or(0, |it| it.len()));
        ROW + self.key.scope().len() + self.key.key().len() + response + boxes.iter().sum::<usize>()
    }

    /// What those follow who come now: a forgotten lead's successor.
    pub fn followed_epoch(&self) -> u64 {
        self.held.epoch + u64::from(self.forgotten)
    }

    pub fn is_expired(&self) -> bool {
        clock::passed(self.expires)
    }

    /// As a claim is judged by it.
    pub fn standing(&self) -> Standing<'_> {
        Standing {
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

    /// As operators see it, if it waits for them.
    pub fn undecided(&self) -> Option<Undecided> {
        let is_lost =
            self.state == RecordState::InProgress && !self.is_live() && self.keep.is_none();
        let since = Duration::from_nanos(clock::now().saturating_sub(self.lease_until));
        let says_so = !self.is_expired() && self.response.as_ref().is_some_and(is_undecided);
        let since = is_lost.then_some(since);
        (is_lost || says_so).then(|| Undecided::new(self.key.clone(), self.attempt, since))
    }

    /// Not its lead's any more: a renewal that was under way must not revive it.
    pub fn abandon(&mut self) {
        self.held.token = Token::NOBODY;
        self.lease_until = clock::now();
    }

    /// The lease that begins now, and what follows from it.
    pub fn lease(&mut self, lease: Option<Duration>) {
        self.lease_until = after(lease);
        self.expires = match (lease, self.keep) {
            (Some(lease), Some(keep)) => after(Some(lease.saturating_add(keep))),
            _ => NEVER,
        };
    }
}

pub(super) fn after(time: Option<Duration>) -> Moment {
    clock::after(clock::span(time.unwrap_or(FOREVER)))
}

pub(super) fn left(until: Moment) -> Option<Duration> {
    (until != NEVER).then(|| Duration::from_nanos(until.saturating_sub(clock::now())))
}

impl MemoryRecords {
    pub fn bounded(max_bytes: usize) -> Self {
        Self { max_bytes: Some(max_bytes), ..Self::default() }
    }

    pub fn tell(&mut self, id: RowId) {
        self.news.push_back(id.record);
        if self.news.len() > NEWS_KEPT {
            self.news.pop_front();
            self.news_from += 1;
        }
    }

    pub fn remove(&mut self, id: RowId) -> Option<MemoryRow> {
        let row = self.rows.remove(&id)?;
        self.bytes -= row.size();
        Some(row)
    }

    pub fn change(&mut self, id: RowId, change: impl FnOnce(&mut MemoryRow)) {
        let Some(row) = self.rows.get_mut(&id) else { return };
        let (size, before) = (row.size(), row.expires);
        change(row);
        let expires = row.expires;
        self.bytes = self.bytes - size + row.size();
        if expires != before {
            self.expires(id, expires);
        }
    }

    /// Changes the record of a lead that is still that key's.
    pub fn change_of(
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

    fn expires(&mut self, id: RowId, at: Moment) {
        if at == NEVER {
            return;
        }
        self.expiries.push(Reverse((at, id)));
        if self.expiries.len() > 2 * self.rows.len() + SPARE {
            let rows = &self.rows;
            self.expiries
                .retain(|Reverse((at, id))| rows.get(id).is_some_and(|row| row.expires == *at));
        }
    }

    /// Removes records that expired some seconds ago, `max` at most. Returns how many.
    pub fn purge(&mut self, max: usize) -> usize {
        let long_ago = clock::now().saturating_sub(clock::span(grace()));
        let mut gone = 0;
        while gone < max
            && let Some(&Reverse((at, id))) = self.expiries.peek()
            && at <= long_ago
        {
            self.expiries.pop();
            if self.rows.get(&id).is_some_and(|row| row.expires <= long_ago) {
                self.remove(id);
                gone += 1;
            }
        }
        gone
    }

    /// Whether there is room for a new key, and for what its leader may complete with.
    pub fn check_room(&mut self) -> Result<(), Error> {
        if self.lacks(self.spare) {
            self.purge(usize::MAX);
        }
        if !self.lacks(self.spare) {
            self.spare = 0;
            return Ok(());
        }
        Err(self.lack(ErrorKind::Overloaded, "there is no room for a new key"))
    }

    /// Makes room for the response of a lead. If there is none, new keys are refused until there is, as far as that takes an
    /// eighth of the limit at most: one response that is very large doesn't keep all others out.
    pub fn make_room(&mut self, len: usize) -> Result<(), Error> {
        if len <= SMALL {
            return Ok(());
        }
        if self.lacks(len) {
            self.purge(usize::MAX);
        }
        if !self.lacks(len) {
            return Ok(());
        }
        self.spare = len.min(self.max_bytes.unwrap_or(usize::MAX) / 8);
        let what = format!("there is no room for a response of {len} bytes");
        Err(self.lack(ErrorKind::TooLarge, &what))
    }

    /// Whether there is no room for so many bytes more.
    fn lacks(&self, len: usize) -> bool {
        self.max_bytes.is_some_and(|most| self.bytes.saturating_add(len.max(1)) > most)
    }

    fn lack(&self, kind: ErrorKind, what: &str) -> Error {
        let (bytes, most) = (self.bytes, self.max_bytes.unwrap_or(usize::MAX));
        let detail = format!(
            "{what}: the records in memory take {bytes} bytes, and may take {most} (the proxy's --max-kept); allow more, or keep responses for a shorter time"
        );
        Error::new(kind, detail)
    }

    /// Makes a claim lead. `succeeds`: it goes on with what the flight before has left. Anything else is forgotten.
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
        row.lease(claim.lease);
        let expires = row.expires;
        self.bytes += row.size();
        self.rows.insert(id, row);
        self.expires(id, expires);
        Claimed::Lead(Grant { epoch: held.epoch, attempt, checkpoint, taken_over: lost })
    }
}

impl MemoryRow {
    pub fn record(&self, whole: bool) -> Record {
        let in_progress = self.state == RecordState::InProgress;
        Record {
            key: self.key.clone(),
            state: self.state,
            fingerprint: self.fingerprint.clone(),
            epoch: self.held.epoch,
            attempt: self.attempt,
            lease_left: if in_progress { left(self.lease_until) } else { None },
            expires_in: left(self.expires),
            response: self.response.clone().filter(|_| whole),
            checkpoint: self.checkpoint.clone().filter(|_| whole),
        }
    }
}
