//! The loop that changes a record.
//!
//! Every operation is a loop that reads the item, decides what to do, and writes conditionally. An
//! unconditional write could overwrite the change of another process, so the store uses two
//! commands: `add` fails if the item exists, and `cas` fails if the item has changed since it was
//! read.
//!
//! A server that is out of memory can reject the `cas` of a heartbeat. The store then changes only
//! the item's CAS value, which needs no memory. This write also fails if the item has changed.
//!
//! The first read is skipped if its result can be predicted, and the conditional write verifies the
//! prediction. A claim assumes that the key is vacant and pipelines its `add` with a read. A
//! settlement starts from the item that its claim wrote (see `leads.rs`). A completion therefore
//! takes one round trip. A claim also takes one, unless it replaces an existing record.

use std::mem;
use std::time::Instant;

use super::MemcachedStore;
use super::item::{DecodeError, Item};
use super::leads::CachedLead;
use super::observed::Version;
use super::wall::Time;
use super::wire::FoundItem;
use crate::error::Error;
use crate::platform::clock::{self, Nanos, Timestamp};
use crate::store::common::rules::decide_settle;
use crate::store::pool::ConnectionFailure;
use crate::store::{Held, Record, RecordId, RecordKey, RecordState, Settled};

/// Number of iterations that the update loop may run even after the original deadline. They can
/// still succeed, because the connection extends the deadline while data is being transferred.
pub(super) const MIN_ROUNDS: u32 = 3;

impl MemcachedStore {
    /// Reads a record, calls `decide`, and performs the resulting write if the record is unchanged.
    /// If the record has changed, these steps are repeated. If the connection breaks, the whole
    /// loop runs a second time on a new connection.
    pub(super) fn update<T>(
        &self,
        key: &RecordKey,
        deadline: Instant,
        mut first: Assumption,
        mut decide: impl FnMut(Result<Option<Observed<'_>>, Error>, Time) -> Result<Decision<T>, Error>,
    ) -> Result<T, Error> {
        let name = item_name(key);
        self.servers.pool_for(key.id()).with(deadline, |connection| {
            connection.set_deadline(deadline);
            let (mut requested_at, mut found) = match mem::replace(&mut first, Assumption::Unknown) {
                Assumption::Cached(lead) if connection.opened <= lead.since => (None, Some(lead.found)),
                Assumption::Vacant => (Some(clock::now()), None),
                _ => (Some(clock::now()), connection.get(&name)?),
            };
            for round in 1.. {
                if round > MIN_ROUNDS && Instant::now() >= deadline {
                    break;
                }
                let now = connection.now()?;
                let current = match &found {
                    Some(found) => self.observe(key, found, requested_at, now).map(Some),
                    None => Ok(None),
                };
                let write = match decide(current, now).map_err(ConnectionFailure::Rejected)? {
                    Decision::Return(result) => return Ok(result),
                    Decision::Write(write) => write,
                };
                let Write { value, held, is_heartbeat, result } = write;
                let exptime = Item::decode_trusted(&value).map_or(0, |item| item.exptime(now));
                let since = clock::now();
                let put = connection.put(&name, &value, exptime, found.as_ref());
                if let (true, Err(ConnectionFailure::Rejected(error)), Some(found)) =
                    (is_heartbeat, &put, &found)
                {
                    // The server is out of memory. A heartbeat only has to change the CAS value,
                    // which needs no memory.
                    let renewed = connection.renew(&name, exptime, found)?;
                    return if renewed {
                        Ok(result)
                    } else {
                        Err(ConnectionFailure::Rejected(error.clone()))
                    };
                }
                let (written, current) = put?;
                if written {
                    // The item is cached only if it is still as written. Another client may already
                    // have set a flag in the item or evicted it.
                    if let Some(found) = current.filter(|current| current.value == value) {
                        self.leads.insert(held, CachedLead { found, since });
                    }
                    return Ok(result);
                }
                (requested_at, found) = (Some(since), current);
            }
            let why = "every write to memcached conflicted with another change to the record; on a slow network, use a longer lease";
            Err(ConnectionFailure::Rejected(Error::store(why)))
        })
    }

    /// Decodes an item and determines how long it has been unchanged. `requested_at` is when the
    /// read was sent, or `None` if the item comes from the cache of this store's own leads.
    pub(super) fn observe<'a>(
        &self,
        key: &RecordKey,
        found: &'a FoundItem,
        requested_at: Option<Timestamp>,
        now: Time,
    ) -> Result<Observed<'a>, Error> {
        let decode = if requested_at.is_some() { Item::decode } else { Item::decode_trusted };
        let item = decode(&found.value).map_err(|error| unreadable(key.id(), error))?;
        key.check(item.scope, item.key)?;
        let flags = [item.watched, item.is_forgotten()];
        let epoch = item.held.epoch;
        let heartbeats = item.heartbeats;
        let version = Version { epoch, heartbeats, flags, cas: found.cas };
        let unchanged = match (requested_at, item.state) {
            // A cached item may be outdated. It is not recorded as an observation, because it could
            // overwrite a newer observation of the key's next lead.
            (None, _) => 0,
            (Some(requested_at), Some(RecordState::InProgress)) => {
                self.observed.record(key.id(), version, requested_at)
            }
            _ => {
                self.observed.forget(key.id());
                0
            }
        };
        Ok(Observed { item, unchanged, now })
    }

    /// Updates the record if `held` still owns it. Also succeeds if an earlier call has already
    /// reached the `goal` state.
    pub(super) fn settle(
        &self,
        key: &RecordKey,
        held: Held,
        goal: RecordState,
        deadline: Instant,
        change: impl Fn(Item<'_>, Time) -> Decision<Settled>,
    ) -> Result<Settled, Error> {
        self.servers.check_fork()?;
        let first = self.leads.take(held).map_or(Assumption::Unknown, Assumption::Cached);
        let settled = self.update(key, deadline, first, |current, now| {
            let item = current?.map(|current| current.item);
            let found = item.as_ref().and_then(|item| Some((item.held, item.state?)));
            Ok(match (decide_settle(held, goal, found), item) {
                (None, Some(item)) => change(item, now),
                (settled, _) => Decision::Return(settled.unwrap_or(Settled::Stale)),
            })
        })?;
        if settled == Settled::Done {
            // This store owns the lead, so it does not need to measure how long the record has been
            // unchanged.
            self.observed.forget(key.id());
        }
        Ok(settled)
    }
}

/// The initial assumption of an update about the item.
pub(super) enum Assumption {
    /// The item is unknown and must be read.
    Unknown,
    /// No item exists.
    Vacant,
    /// The item is still as the lead wrote it.
    Cached(CachedLead),
}

/// A record as it was read.
pub(super) struct Observed<'a> {
    pub item: Item<'a>,
    /// For an in-progress record, a lower bound on the time since its last change.
    pub unchanged: Nanos,
    pub now: Time,
}

impl Observed<'_> {
    /// Returns the record, unless it has expired or been deleted.
    pub(super) fn to_record(&self, key: &RecordKey) -> Option<Record> {
        let Self { item, unchanged, now } = self;
        if self.is_expired() {
            return None;
        }
        Some(Record {
            key: key.clone(),
            state: item.state?,
            fingerprint: item.fingerprint.map(Into::into),
            epoch: item.held.epoch,
            attempt: item.attempt,
            lease_left: item.lease_left(*unchanged),
            expires_in: item.expires_in(*unchanged, *now),
            response: item.response(),
            checkpoint: item.checkpoint.map(Into::into),
        })
    }

    pub(super) fn exists(&self) -> bool {
        self.item.state.is_some()
    }

    pub(super) fn is_expired(&self) -> bool {
        self.item.is_expired(self.unchanged, self.now)
    }
}

/// The action to take for a record.
pub(super) enum Decision<T> {
    Return(T),
    Write(Write<T>),
}

/// A value to write, and the result to return if the write succeeds.
pub(super) struct Write<T> {
    pub value: Vec<u8>,
    /// The owner of the record after the write.
    pub held: Held,
    /// Whether the write is a heartbeat that changes nothing else.
    pub is_heartbeat: bool,
    pub result: T,
}

impl<T> Decision<T> {
    pub(super) fn write(item: &Item<'_>, result: T) -> Self {
        Self::Write(Write { value: item.encode(), held: item.held, is_heartbeat: false, result })
    }
}

fn unreadable(id: RecordId, error: DecodeError) -> Error {
    Error::store(match error {
        DecodeError::Corrupt => {
            format!(
                "record {id} is corrupt, or belongs to another program; check what its request did, then evict the record"
            )
        }
        DecodeError::Version(version) => format!(
            "record {id} has format {version}, which this version of onceflight does not support; upgrade it"
        ),
    })
}

pub(super) fn item_name(key: &RecordKey) -> String {
    format!("onceflight:{}", key.id())
}
