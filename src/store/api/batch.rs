//! Code shared by the stores that support batch operations.
//!
//! A batch call is a fast path. For each key, it either has the same effect as the single-key call
//! or returns no result. The table makes the single-key call for every key that has no result.
//!
//! On a server, one key must not delay the others, which may belong to unrelated callers. A key
//! therefore gets no result if its row is locked or its record is large.

use std::time::Duration;

use crate::store::{Held, RecordKey, Response, Store};

/// The arguments of [`Store::complete`] for one of many keys.
#[derive(Clone, Copy, Debug)]
pub struct Completion<'a> {
    /// The record to complete.
    pub key: &'a RecordKey,
    /// The lead that owns the record.
    pub held: Held,
    /// The response to store.
    pub response: &'a Response,
    /// How long the response is replayed.
    pub ttl: Duration,
}

/// A larger request shares no round trip with other callers, because its transfer would delay them.
pub(crate) const MAX_SHARED_REQUEST_LEN: usize = 64 << 10;

/// Maximum number of keys in one call.
const MAX_KEYS: usize = 1000;

/// Maximum number of bytes in one call. A key with a larger payload gets a call of its own.
pub(in crate::store) const MAX_BYTES: usize = 4 << 20;

/// A server returns a larger record only to a call of its own. Its transfer takes longer than that
/// call's round trip.
#[cfg(any(feature = "mysql", feature = "postgres", feature = "redis"))]
pub(in crate::store) const MAX_BATCHED_RECORD_LEN: usize = 1 << 20;

/// The same limit for a batch of unrelated callers, none of whom could free its record before all
/// records have arrived.
#[cfg(any(feature = "mysql", feature = "postgres", feature = "redis"))]
pub(in crate::store) const MAX_SHARED_RECORD_LEN: usize = MAX_SHARED_REQUEST_LEN;

/// What [`Store::read`] would return for a key, or `None` if the batch has omitted that key.
#[cfg(any(feature = "mysql", feature = "postgres", feature = "redis"))]
pub(in crate::store) type ReadResult = Option<Option<crate::store::Record>>;

/// The keys of one call to a store.
pub(crate) struct SubBatch {
    pub server: u64,
    /// The positions of these keys in the whole batch.
    pub indexes: Vec<usize>,
}

/// Splits a batch into calls to the store. Each item of `keys` is a key and its payload size. The
/// keys of a call are on one server, so an unavailable server does not affect the keys of other
/// servers. The keys are sorted by ID, so that two calls cannot deadlock on each other's rows.
pub(crate) fn split_batch<'a>(
    store: &dyn Store,
    keys: impl Iterator<Item = (&'a RecordKey, usize)>,
) -> Vec<SubBatch> {
    let sorted = keys.enumerate().map(|(at, (key, len))| (store.server_of(key), key.id(), at, len));
    let mut sorted: Vec<_> = sorted.collect();
    sorted.sort_unstable();
    let mut parts = Vec::<SubBatch>::new();
    let mut bytes = 0;
    for (server, _, index, len) in sorted {
        bytes += len;
        match parts.last_mut() {
            Some(part)
                if part.server == server && part.indexes.len() < MAX_KEYS && bytes <= MAX_BYTES =>
            {
                part.indexes.push(index);
            }
            _ => {
                parts.push(SubBatch { server, indexes: vec![index] });
                bytes = len;
            }
        }
    }
    parts
}

/// Implements the batch methods of [`Store`] by delegating to the store's own `many.rs`. The variant
/// `server` is for a store that limits the size of the records in a reply.
#[cfg(any(feature = "mysql", feature = "postgres", feature = "redis", feature = "sqlite"))]
macro_rules! impl_batch_methods {
    (server) => {
        $crate::store::api::batch::impl_batch_methods!();

        fn claim_many(
            &self,
            claims: &[(&RecordKey, Claim<'_>)],
            deadline: Instant,
        ) -> Result<Vec<Option<Claimed>>, Error> {
            many::claim(self, claims, $crate::store::api::batch::MAX_BATCHED_RECORD_LEN, deadline)
        }

        fn claim_small(
            &self,
            claims: &[(&RecordKey, Claim<'_>)],
            deadline: Instant,
        ) -> Result<Vec<Option<Claimed>>, Error> {
            many::claim(self, claims, $crate::store::api::batch::MAX_SHARED_RECORD_LEN, deadline)
        }

        fn read_small(
            &self,
            keys: &[&RecordKey],
            deadline: Instant,
        ) -> Result<Vec<$crate::store::api::batch::ReadResult>, Error> {
            many::read_up_to(self, keys, $crate::store::api::batch::MAX_SHARED_RECORD_LEN, deadline)
        }
    };
    () => {
        fn renew_many(
            &self,
            leads: &[(&RecordKey, Held)],
            lease: Option<Duration>,
            deadline: Instant,
        ) -> Result<Vec<bool>, Error> {
            many::renew(self, leads, lease, deadline)
        }

        fn complete_many(
            &self,
            completions: &[$crate::store::Completion<'_>],
            deadline: Instant,
        ) -> Result<Vec<bool>, Error> {
            many::complete(self, completions, deadline)
        }

        fn release_many(
            &self,
            releases: &[(&RecordKey, Held, Release)],
            deadline: Instant,
        ) -> Result<Vec<bool>, Error> {
            many::release(self, releases, deadline)
        }

        fn read_many(
            &self,
            keys: &[&RecordKey],
            deadline: Instant,
        ) -> Result<Vec<Option<$crate::store::Record>>, Error> {
            many::read(self, keys, deadline)
        }

        fn evict_many(&self, keys: &[&RecordKey], deadline: Instant) -> Result<Vec<bool>, Error> {
            Ok(many::evict(self, keys, deadline)?.iter().map(Option::is_some).collect())
        }

        fn evict_each(
            &self,
            keys: &[&RecordKey],
            deadline: Instant,
        ) -> Result<Vec<Option<bool>>, Error> {
            many::evict(self, keys, deadline)
        }
    };
}
#[cfg(any(feature = "mysql", feature = "postgres", feature = "redis", feature = "sqlite"))]
pub(in crate::store) use impl_batch_methods;
