//! Reads many records with pipelined requests. Memcached has no other batch operation, because a
//! write may have to be repeated after a conflict.

use std::time::Instant;

use super::MemcachedStore;
use super::update::item_name;
use crate::error::Error;
use crate::platform::clock;
use crate::store::pool::ConnectionFailure;
use crate::store::{Record, RecordKey};

/// The requests of one round trip must fit into the socket's buffer, because the server stops
/// reading while nobody reads its responses.
const KEYS_PER_ROUND_TRIP: usize = 64;

pub(super) fn read(
    store: &MemcachedStore,
    keys: &[&RecordKey],
    deadline: Instant,
) -> Result<Vec<Option<Record>>, Error> {
    let server_of = |key: &RecordKey| store.servers.index_of(key.id());
    let mut records = Vec::with_capacity(keys.len());
    for on_one_server in keys.chunk_by(|one, next| server_of(one) == server_of(next)) {
        for chunk in on_one_server.chunks(KEYS_PER_ROUND_TRIP) {
            records.extend(read_from_one_server(store, chunk, deadline)?);
        }
    }
    Ok(records)
}

fn read_from_one_server(
    store: &MemcachedStore,
    keys: &[&RecordKey],
    deadline: Instant,
) -> Result<Vec<Option<Record>>, Error> {
    let names: Vec<_> = keys.iter().map(|key| item_name(key)).collect();
    store.servers.pool_for(keys[0].id()).with(deadline, |connection| {
        connection.set_deadline(deadline);
        let requested_at = clock::now();
        let items = connection.get_many(&names)?;
        let now = connection.now()?;
        let records = keys.iter().zip(&items).map(|(key, found)| {
            let Some(found) = found else { return Ok(None) };
            Ok(store.observe(key, found, Some(requested_at), now)?.to_record(key))
        });
        records.collect::<Result<_, Error>>().map_err(ConnectionFailure::Rejected)
    })
}
