//! An in-memory store for single processes and tests. It is also the reference implementation of
//! [`Store`].

mod listener;
mod state;
#[cfg(test)]
mod tests;

use std::ops::Bound;
use std::sync::Arc;
use std::time::{Duration, Instant};

use self::listener::MemoryListener;
use self::state::{MemoryRecords, MemoryRow, RowId, after, time_left};
use super::api::call_context;
use super::common::rules::{ClaimDecision, decide_claim, decide_settle};
use super::{
    Capabilities, Claim, Claimed, Grant, Held, News, Record, RecordId, RecordKey, RecordState,
    Release, Response, Settled, Store, Token, Undecided,
};
use crate::error::{Error, ErrorKind};
use crate::platform::fork;
use crate::platform::sync::{Condvar, Mutex};

/// A store in the memory of one process, for tests and for tables that share records. Clones share
/// the same records.
///
/// ```
/// use onceflight::store::MemoryStore;
/// use onceflight::{IdempotencyTable, Response, Role};
/// use std::sync::Arc;
///
/// let store = Arc::new(MemoryStore::new());
/// let one = IdempotencyTable::over(store.clone())?;
/// let other = IdempotencyTable::over(store)?;
/// one.run("order 7", || Response::new(201, b"paid"))?;
/// let retry = other.run("order 7", || unreachable!("it was done"))?;
/// assert_eq!(retry.role, Role::Replayed);
/// # Ok::<(), onceflight::Error>(())
/// ```
#[derive(Clone, Debug)]
pub struct MemoryStore {
    shared: Arc<Shared>,
}

#[derive(Debug)]
struct Shared {
    state: Mutex<MemoryRecords>,
    settled: Condvar,
    generation: u64,
}

impl MemoryStore {
    /// Creates an empty store without a size limit.
    pub fn new() -> Self {
        Self::with_state(MemoryRecords::default())
    }

    /// Creates an empty store with a size limit. Each record counts as its data plus 512 bytes.
    /// When the total reaches `max_bytes`, claims of new keys fail with
    /// [`Overloaded`](ErrorKind::Overloaded) until other records expire or are evicted. Responses
    /// are never dropped early, because the work that produced them would then run again.
    pub fn bounded(max_bytes: usize) -> Self {
        Self::with_state(MemoryRecords::bounded(max_bytes))
    }

    /// Returns whether the store has no capacity for a new key.
    pub fn is_full(&self) -> bool {
        self.with(|state| state.check_capacity().is_err()).unwrap_or(false)
    }

    fn with_state(state: MemoryRecords) -> Self {
        let shared = Shared {
            state: Mutex::new(state),
            settled: Condvar::default(),
            generation: fork::register(),
        };
        Self { shared: Arc::new(shared) }
    }

    fn with<T>(&self, act: impl FnOnce(&mut MemoryRecords) -> T) -> Result<T, Error> {
        if fork::generation() != self.shared.generation {
            return Err(ErrorKind::Forked.into());
        }
        Ok(act(&mut self.shared.state.lock()))
    }

    /// Updates the record if `held` still owns it, and notifies the callers that are waiting for
    /// the record. Also succeeds if an earlier call has already reached the `goal` state. `len` is
    /// the number of bytes that the change adds to the record.
    fn settle(
        &self,
        key: &RecordKey,
        held: Held,
        goal: RecordState,
        len: usize,
        change: impl FnOnce(&mut MemoryRecords, RowId, bool),
    ) -> Result<Settled, Error> {
        let id = RowId::of(key);
        self.with(|state| {
            let found = state.rows.get(&id).map(|row| (row.held, row.state));
            if let Some(settled) = decide_settle(held, goal, found) {
                return Ok(settled);
            }
            state.reserve(len)?;
            // Reserving capacity may have purged this record, if it had expired.
            let Some(row) = state.rows.get_mut(&id) else { return Ok(Settled::Stale) };
            let watched = std::mem::take(&mut row.watched);
            change(state, id, watched);
            if watched {
                state.notify(id);
                self.shared.settled.notify_all();
            }
            Ok(Settled::Done)
        })?
    }
}

impl Default for MemoryStore {
    fn default() -> Self {
        Self::new()
    }
}

impl Store for MemoryStore {
    fn capabilities(&self) -> Capabilities {
        Capabilities { in_memory: true, ..Capabilities::default() }
    }

    fn claim(&self, key: &RecordKey, claim: &Claim<'_>, _: Instant) -> Result<Claimed, Error> {
        self.with(|state| {
            let Some(row) = state.rows.get_mut(&RowId::of(key)) else {
                state.check_capacity()?;
                return Ok(state.grant(key, claim, false));
            };
            key.check(row.key.scope(), row.key.key())?;
            Ok(match decide_claim(claim, &row.summary()) {
                ClaimDecision::AlreadyLeads => {
                    let epoch = row.held.epoch;
                    let checkpoint = row.checkpoint.clone();
                    Claimed::Lead(Grant::retried(epoch, row.attempt, checkpoint))
                }
                ClaimDecision::Completed => Claimed::Completed(
                    row.response.clone().expect("a completed row has a response"),
                ),
                ClaimDecision::InProgress => {
                    row.watched |= claim.watch;
                    let lease_left = time_left(row.lease_until);
                    Claimed::InProgress { epoch: row.followed_epoch(), lease_left }
                }
                ClaimDecision::Mismatch => Claimed::Mismatch,
                ClaimDecision::Unknown => Claimed::Unknown,
                ClaimDecision::Leads { succeeds } => state.grant(key, claim, succeeds),
            })
        })?
    }

    fn renew(
        &self,
        key: &RecordKey,
        held: Held,
        lease: Option<Duration>,
        _: Instant,
    ) -> Result<Settled, Error> {
        self.with(|state| state.change_if_owned(key, held, |row| row.start_lease(lease)))
    }

    fn checkpoint(
        &self,
        key: &RecordKey,
        held: Held,
        data: &[u8],
        _: Instant,
    ) -> Result<Settled, Error> {
        self.with(|state| {
            state.change_if_owned(key, held, |row| row.checkpoint = Some(data.into()))
        })
    }

    fn complete(
        &self,
        key: &RecordKey,
        held: Held,
        response: &Response,
        ttl: Duration,
        _: Instant,
    ) -> Result<Settled, Error> {
        let len = response.data().len();
        let settled = self.settle(key, held, RecordState::Completed, len, |state, id, _| {
            state.change(id, |row| {
                row.state = RecordState::Completed;
                row.response = Some(response.clone());
                row.checkpoint = None;
                row.expires = after(Some(if row.forgotten { Duration::ZERO } else { ttl }));
                if row.forgotten {
                    call_context::record_forgotten(key.id());
                }
            });
        });
        settled.inspect_err(|error| {
            if error.kind() == ErrorKind::TooLarge {
                log::warn!(target: "onceflight", "a response was not stored: {error}");
            }
        })
    }

    fn release(
        &self,
        key: &RecordKey,
        held: Held,
        release: Release,
        _: Instant,
    ) -> Result<Settled, Error> {
        self.settle(key, held, RecordState::Released, 0, |state, id, watched| {
            let has_checkpoint = state.rows.get(&id).is_some_and(|row| row.checkpoint.is_some());
            match release {
                Release::Abandon => state.change(id, MemoryRow::abandon),
                Release::Cancel { successor, keep } if successor || watched || has_checkpoint => {
                    state.change(id, |row| {
                        row.state = RecordState::Released;
                        row.expires = after(Some(keep));
                    });
                }
                Release::Cancel { .. } => drop(state.remove(id)),
            }
        })
    }

    fn withdraw(&self, key: &RecordKey, token: Token, at: Instant) -> Result<(), Error> {
        let row = |state: &mut MemoryRecords| {
            state.rows.get(&RowId::of(key)).map(|row| (row.attempt, row.held))
        };
        let _ = match self.with(row)?.filter(|(_, held)| held.token == token) {
            None => Settled::Done,
            Some((..=1, held)) => self.release(key, held, Release::of_withdrawn(1), at)?,
            Some((_, held)) => {
                self.settle(key, held, RecordState::Released, 0, |state, id, _| {
                    state.change(id, |row| {
                        row.attempt -= 1;
                        row.abandon();
                    });
                })?
            }
        };
        Ok(())
    }

    fn forget(&self, key: &RecordKey, _: Instant) -> Result<bool, Error> {
        self.with(|state| match state.rows.get_mut(&RowId::of(key)) {
            Some(row) if row.state == RecordState::InProgress => {
                row.forgotten = true;
                Ok(false)
            }
            _ => Ok(state.remove(RowId::of(key)).is_some_and(|row| !row.is_expired())),
        })?
    }

    fn read(&self, key: &RecordKey, _: Instant) -> Result<Option<Record>, Error> {
        self.with(|state| {
            let Some(row) = state.rows.get(&RowId::of(key)) else { return Ok(None) };
            key.check(row.key.scope(), row.key.key())?;
            Ok((!row.is_expired()).then(|| row.record(true)))
        })?
    }

    fn list(
        &self,
        scope: &[u8],
        after: Option<RecordId>,
        max: usize,
        _: Instant,
    ) -> Result<Vec<Record>, Error> {
        self.with(|state| {
            let [first, last] = [0, 255].map(|byte| RowId::new(scope, RecordId([byte; 16])));
            let after = after.map(|id| Bound::Excluded(RowId::new(scope, id)));
            let rows =
                state.rows.range((after.unwrap_or(Bound::Included(first)), Bound::Included(last)));
            let rows = rows.filter(|(_, row)| row.key.scope() == scope && !row.is_expired());
            rows.take(max).map(|(_, row)| row.record(false)).collect()
        })
    }

    fn undecided(&self, max: usize, _: Instant) -> Result<Vec<Undecided>, Error> {
        self.with(|state| state.rows.values().filter_map(MemoryRow::undecided).take(max).collect())
    }

    fn is_empty(&self, _: Instant) -> Result<bool, Error> {
        self.with(|state| state.rows.is_empty())
    }

    fn evict(&self, key: &RecordKey, _: Instant) -> Result<bool, Error> {
        self.with(|state| {
            let Some(row) = state.remove(RowId::of(key)) else { return false };
            if row.watched {
                state.notify(RowId::of(key));
                self.shared.settled.notify_all();
            }
            true
        })
    }

    fn purge(&self, max: usize, _: Instant) -> Result<usize, Error> {
        self.with(|state| state.purge(max))
    }

    fn listen(&self, _: Instant) -> Result<Box<dyn News>, Error> {
        let position =
            self.with(|state| state.first_notification + state.notifications.len() as u64)?;
        Ok(Box::new(MemoryListener { store: self.clone(), position }))
    }
}
