//! Keeps copies of stored responses in this process, without weakening `forget`.
//!
//! A scope with a local tier has one auxiliary record, its *version* (see `version.rs`). A copy
//! belongs to the version that the table knew before it read the copy. A table *confirms* its
//! version by reading that record, and then serves the version's copies to all calls that begin
//! within [`LEASE`] of the time when the read was *sent*.
//!
//! Whoever removes or replaces a response then ends the version, and waits until every lease on it
//! has expired. No message has to arrive, so this works with any store.
//!
//! | event | what holds |
//! |-|-|
//! | a reader is paused or cut off | Its lease expires meanwhile. Only calls that had already begun can get an old copy. |
//! | two callers forget at once | An ended version stays in the store, so the second caller waits too. |
//! | a caller dies or fails between its change and ending the version | It has not returned successfully, so nothing was promised. The old copies last until the scope's next invalidation, or [`MAX_AGE`]. |
//! | the store loses the version | All copies are dropped at the next confirmation. Until then, which is at most one lease, a table without a tier doesn't know that it must wait. |
//!
//! `model.rs` checks the first three rows under seeded schedules.
//!
//! Lock order: the confirmation, which is held during its requests, then the shards of the copies.

#[cfg(all(test, not(onceflight_shuttle)))]
mod model;
pub(super) mod version;

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

#[cfg(all(test, not(onceflight_shuttle)))]
pub(super) use self::model::now;
use self::version::{KnownVersion, LEASE, MAX_AGE};
use super::calls::{Call, Calls, Purpose, block, is_in_batch};
use super::claim_request::ClaimRequest;
use crate::error::Error;
use crate::hash::RandomState;
#[cfg(not(all(test, not(onceflight_shuttle))))]
pub(super) use crate::platform::clock::now;
use crate::platform::clock::{self, NEVER, Timestamp};
use crate::platform::sync::Mutex;
use crate::store::{Record, Response};
use crate::table::internal::{
    BytesKey, BytesQuery, LeadOptions, MemoryTable, Query, SharedValue, TableConfig,
};

/// How long callers bypass the tier after a confirmation has failed. The version's server may be
/// down while the servers of their keys are healthy.
const RETRY_AFTER: Duration = Duration::from_secs(1);

/// The generation of a table that knows no version.
const NO_GENERATION: u64 = 0;

pub(crate) struct LocalTier {
    scope: Box<[u8]>,
    copies: Arc<MemoryTable<BytesKey, SharedValue<LocalCopy>>>,
    hasher: RandomState,
    /// This table's number for the known version. It is stored before `lease_end`, and loaded after
    /// it, so no lease is ever applied to an earlier version.
    generation: AtomicU64,
    lease_end: AtomicU64,
    confirmation: Mutex<Confirmation>,
}

/// The state that only a confirming caller needs.
#[derive(Default)]
struct Confirmation {
    version: Option<KnownVersion>,
    last_generation: u64,
    retry_at: Timestamp,
}

struct LocalCopy {
    generation: u64,
    expires_at: Timestamp,
    fingerprint: Option<Box<[u8]>>,
    response: Response,
}

/// The result of [`LocalTier::read`].
pub(super) enum Found {
    Copy(Response),
    Record(Option<Record>),
}

impl LocalTier {
    /// Returns `None` if the table has no local tier.
    pub fn new(config: &TableConfig) -> Option<Self> {
        if config.local_bytes == 0 {
            return None;
        }
        let limits = TableConfig {
            ttl: MAX_AGE,
            max_bytes: config.local_bytes,
            evicts_by_popularity: true,
            ..TableConfig::default()
        };
        Some(Self {
            scope: config.scope.clone(),
            copies: MemoryTable::new(limits),
            hasher: RandomState::new(),
            generation: AtomicU64::new(NO_GENERATION),
            lease_end: AtomicU64::new(0),
            confirmation: Mutex::default(),
        })
    }

    /// Returns whether a copy is all that this request would get from a completed record.
    pub fn serves(&self, request: &ClaimRequest) -> bool {
        let needs_store = request.replaces || request.recover || request.at_most_once;
        !needs_store && request.hook.is_none() && *request.key.scope() == *self.scope
    }

    /// Returns the copy for a call that began by the time `began`, without calling the store.
    pub fn get(
        &self,
        key: &[u8],
        fingerprint: Option<&[u8]>,
        began: Timestamp,
    ) -> Option<Response> {
        if !self.has_lease(began) {
            return None;
        }
        let generation = self.generation.load(Ordering::Acquire);
        let copy = self.copies.get(self.query(key)).ok()??;
        let is_valid = copy.generation == generation
            && began < copy.expires_at
            && copy.fingerprint.as_deref() == fingerprint;
        is_valid.then(|| copy.response.clone())
    }

    /// Returns the request's copy, or else reads its record and keeps a copy of the response.
    pub(super) async fn read(
        &self,
        calls: &Calls,
        purpose: Purpose,
        request: &ClaimRequest,
    ) -> Result<Found, Error> {
        let began = now();
        // A batch confirms the version before it starts, because its members must not block.
        if !is_in_batch() {
            self.confirm(calls, began);
        }
        if let Some(response) = self.get(request.key.key(), request.fingerprint.as_deref(), began) {
            return Ok(Found::Copy(response));
        }
        self.read_record(&calls.start(purpose), request).await.map(Found::Record)
    }

    /// Needs no lease, because a copy of an ended version is never served.
    async fn read_record(
        &self,
        call: &Call<'_>,
        request: &ClaimRequest,
    ) -> Result<Option<Record>, Error> {
        let lease_end = self.lease_end.load(Ordering::Acquire);
        let generation = self.generation.load(Ordering::Acquire);
        let sent = now();
        let record = call.read(&request.key).await?;
        if let Some(Record { fingerprint, expires_in, response: Some(response), .. }) = &record
            && generation != NO_GENERATION
            && response.is_kept()
            // A caller that finds a failure may have to look for a stale response.
            && !response.is_failure()
        {
            let record_end =
                expires_in.map_or(NEVER, |left| sent.saturating_add(clock::span(left)));
            let copy = LocalCopy {
                generation,
                expires_at: record_end.min(lease_end + clock::span(MAX_AGE)),
                fingerprint: fingerprint.clone(),
                response: response.clone(),
            };
            self.keep(request.key.key(), copy);
        }
        Ok(record)
    }

    fn keep(&self, key: &[u8], copy: LocalCopy) {
        let ttl = copy.expires_at.saturating_sub(now());
        let options = LeadOptions { ttl, ..self.copies.defaults };
        let fingerprint_len = copy.fingerprint.as_deref().map_or(0, <[u8]>::len);
        let weight = size_of::<LocalCopy>() + fingerprint_len + copy.response.data().len();
        let query = self.query(key);
        // A copy that is too large, or has already expired, is simply not kept.
        let _ = self.copies.insert(
            query,
            query.to_key(),
            SharedValue::new(copy),
            weight,
            &options,
            None,
        );
    }

    /// Gets a lease for the calls that began by the time `began`, unless the store fails. Concurrent
    /// callers share one confirmation.
    pub fn confirm(&self, calls: &Calls, began: Timestamp) {
        if self.has_lease(began) {
            return;
        }
        let mut confirmation = self.confirmation.lock();
        let sent = now();
        if self.has_lease(began) || sent < confirmation.retry_at || self.copies.is_closed() {
            return;
        }
        // The version is forgotten after an error, because a failover may revive an ended one.
        let known = confirmation.version.take();
        let confirmed = block(version::confirm(calls, &self.scope, known));
        let Ok(Some(version)) = confirmed else {
            self.set_generation(NO_GENERATION);
            if confirmed.is_err() {
                confirmation.retry_at = now() + clock::span(RETRY_AFTER);
            }
            return;
        };
        if !version.is_unchanged {
            confirmation.last_generation += 1;
            self.set_generation(confirmation.last_generation);
        }
        confirmation.version = Some(version);
        self.lease_end.store(sent + clock::span(LEASE), Ordering::Release);
    }

    pub fn close(&self) {
        self.copies.close();
        let _ = self.copies.clear();
    }

    fn has_lease(&self, began: Timestamp) -> bool {
        began < self.lease_end.load(Ordering::Acquire)
    }

    /// The copies of earlier generations are dropped, so that they don't displace new ones.
    fn set_generation(&self, generation: u64) {
        let _ = self.copies.clear();
        self.generation.store(generation, Ordering::Release);
    }

    fn query<'a>(&self, key: &'a [u8]) -> BytesQuery<'a> {
        BytesQuery { key, hash: self.hasher.hash(key) }
    }
}
