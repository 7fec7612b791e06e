//! What the stores share that take many keys in one call.
//!
//! Such a call is a quick path: it does for a key what the call for that key alone would do, or leaves the key to that call.

use std::time::Duration;

use super::{Held, RecordKey, Response, Store};

/// The arguments of [`Store::complete`] for one of many keys.
#[derive(Clone, Copy, Debug)]
pub struct Completion<'a> {
    /// The record.
    pub key: &'a RecordKey,
    /// Its lead.
    pub held: Held,
    /// What is stored.
    pub response: &'a Response,
    /// How long it is replayed.
    pub ttl: Duration,
}

/// The most keys in one call.
const KEYS: usize = 1000;

/// The most bytes in one call, unless one key has more.
const BYTES: usize = 4 << 20;

/// The keys of one call to a store.
pub(crate) struct Part {
    pub server: u64,
    /// Their places among all keys.
    pub places: Vec<usize>,
}

/// Divides keys, each with the bytes that are sent with it, into calls. The keys of a call are on one server, so a server that is away fails
/// no others. They are in the order of their ids, so two calls never wait for each other's rows.
pub(crate) fn parts<'a>(
    store: &dyn Store,
    keys: impl Iterator<Item = (&'a RecordKey, usize)>,
) -> Vec<Part> {
    let sorted = keys.enumerate().map(|(at, (key, len))| (store.server_of(key), key.id(), at, len));
    let mut sorted: Vec<_> = sorted.collect();
    sorted.sort_unstable();
    let (mut parts, mut bytes) = (Vec::<Part>::new(), 0);
    for (server, _, place, len) in sorted {
        bytes += len;
        match parts.last_mut() {
            Some(part) if part.server == server && part.places.len() < KEYS && bytes <= BYTES => {
                part.places.push(place);
            }
            _ => {
                parts.push(Part { server, places: vec![place] });
                bytes = len;
            }
        }
    }
    parts
}

/// The methods of [`Store`] for many keys, for a store that has them in its own `many.rs`.
#[cfg(any(feature = "mysql", feature = "postgres", feature = "redis", feature = "sqlite"))]
macro_rules! takes_many {
    () => {
        fn claim_many(
            &self,
            claims: &[(&RecordKey, Claim<'_>)],
            deadline: Instant,
        ) -> Result<Vec<Option<Claimed>>, Error> {
            many::claim(self, claims, deadline)
        }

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
    };
}
#[cfg(any(feature = "mysql", feature = "postgres", feature = "redis", feature = "sqlite"))]
pub(super) use takes_many;
