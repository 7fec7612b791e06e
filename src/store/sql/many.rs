//! The parts of the batch operations that Postgres and MySQL share: leaving large records out of a
//! reply, and reading those records afterwards.

use std::collections::HashMap;

use super::rows::{self, SqlRow};
use super::{SqlRun, ops};
use crate::error::Error;
use crate::store::api::batch::ReadResult;
use crate::store::{Record, RecordKey};

/// The SQL expression for the size of a record, which decides whether a batch returns it.
pub(in crate::store) const RECORD_LEN: &str =
    "coalesce(octet_length(body), 0) + coalesce(octet_length(checkpoint), 0)";

/// Returns the result for each key, given the rows that a batch has found for these keys. The rows
/// have the columns of `Read`. A large record has no state, so it fails to decode like a corrupt
/// one, and gets no result.
pub(in crate::store) fn records(
    keys: &[&RecordKey],
    found: &[impl SqlRow],
) -> Result<Vec<ReadResult>, Error> {
    let by_id = found.iter().map(|row| Ok((rows::id_at(row, 0)?, row)));
    let by_id = by_id.collect::<Result<HashMap<_, _>, Error>>()?;
    let result = |key: &&RecordKey| {
        let record = by_id.get(&key.id()).map(|row| rows::read(*row, key)).transpose().ok()?;
        Some(record.filter(ops::is_unexpired))
    };
    Ok(keys.iter().map(result).collect())
}

/// Returns the record of each key. The keys without a result are read one by one.
pub(in crate::store) fn read_omitted(
    mut run: impl SqlRun,
    keys: &[&RecordKey],
    results: Vec<ReadResult>,
) -> Result<Vec<Option<Record>>, Error> {
    let pairs = keys.iter().zip(results);
    pairs.map(|(key, result)| result.map_or_else(|| ops::read(&mut run, key), Ok)).collect()
}
