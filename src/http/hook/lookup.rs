//! Reads the records that a request may have under other names.

use std::time::Instant;

use crate::error::Error;
use crate::store::{Record, RecordKey, Store};

/// Returns the records that bind their key, in the order of `names`. This takes one round trip if
/// the store supports batches.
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
    let mut records = Vec::new();
    if distinct.len() > 1 {
        records = store.read_many(&distinct, deadline).unwrap_or_default();
    }
    if records.len() != distinct.len() {
        let single_reads = distinct.iter().map(|name| store.read(name, deadline));
        records = single_reads.collect::<Result<_, _>>()?;
    }
    Ok(records.into_iter().flatten().filter(Record::binds_key).collect())
}
