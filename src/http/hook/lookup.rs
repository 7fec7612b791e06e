//! Reads the records that a request may have under other names, or with other fingerprints.

use std::sync::Arc;
use std::time::Instant;

use crate::error::Error;
use crate::fingerprint::Fingerprint;
use crate::idempotency::internal::Target;
use crate::store::api::batch::read_all;
use crate::store::{Record, RecordKey, Store};

/// Returns the records that bind their key, in the order of `names`. This takes one round trip for
/// each server that has one of the names.
pub(super) fn read_bound<'n>(
    store: &dyn Store,
    names: impl IntoIterator<Item = &'n RecordKey>,
    deadline: Instant,
) -> Result<Vec<Record>, Error> {
    let mut distinct = Vec::new();
    for name in names {
        if !distinct.contains(&name) {
            distinct.push(name);
        }
    }
    let records = read_all(store, &distinct, &|| deadline);
    let records = records.into_iter().collect::<Result<Vec<_>, _>>()?;
    Ok(records.into_iter().flatten().filter(Record::binds_key).collect())
}

/// Returns the target for another claim after a mismatch. Returns `None` unless the record has one
/// of the payload's other fingerprints, or has expired since the mismatch.
pub(super) fn find_fingerprint(
    store: &dyn Store,
    target: Target,
    others: &[Fingerprint],
    deadline: Instant,
) -> Result<Option<Target>, Error> {
    let Some(record) = store.read(&target.key, deadline)? else { return Ok(Some(target)) };
    let stored = record.fingerprint.as_deref().unwrap_or_default();
    let is_same_payload = others.iter().any(|other| other.as_bytes() == stored);
    Ok(is_same_payload.then(|| Target { fingerprint: Some(Arc::from(stored)), ..target }))
}
