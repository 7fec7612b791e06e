//! `forget` and `evict`.
//!
//! MariaDB shows a commit to other connections before it has written the commit to its log. A call
//! may therefore find that another call has already invalidated the record, and a crash may then
//! undo that change. Such a call commits a write of its own before it returns. The log is
//! sequential, so that write makes all earlier commits durable.

use std::time::Instant;

use mysql::Row;

use super::MysqlStore;
use super::statements::fill;
use crate::error::Error;
use crate::store::sql::rows::{self, Cells};
use crate::store::sql::{SqlParam, SqlRun};
use crate::store::{MysqlStatement, RecordId, RecordKey, RecordState, Store};

/// Selects the columns of `Look`, but also of a tombstone.
const LOOK: &str = "SELECT token, epoch, state, attempt, expires_at > {now}
    FROM onceflight_records WHERE id = x'{id}'";
const EPOCH_COLUMN: usize = 1;
const STATE_COLUMN: usize = 2;
const IS_LIVE_COLUMN: usize = 4;

/// The `state` of a row that holds no record.
const TOMBSTONE: i64 = 4;

/// Inserts a tombstone, or changes it if it exists. The server logs no update that changes nothing.
const WRITE_TOMBSTONE: &str = "INSERT INTO onceflight_records
        (id, scope, `key`, state, token, attempt, taken_over, lease_until, expires_at, watched, created_at)
    VALUES (x'{id}', '', '', 4, repeat(x'00', 16), 1, false, {now}, {now}, false, utc_timestamp(6))
    ON DUPLICATE KEY UPDATE taken_over = NOT taken_over";

pub(super) fn forget(
    store: &MysqlStore,
    key: &RecordKey,
    deadline: Instant,
) -> Result<bool, Error> {
    let (mut run, id) = (store.until(deadline), key.id());
    let mut first_epoch = None;
    while let Some(row) = look(store, id, deadline)? {
        let cells = Cells { row: &row, id };
        let state = cells.optional_number(STATE_COLUMN)?;
        let epoch = cells.optional_number(EPOCH_COLUMN)?;
        if state == Some(TOMBSTONE) || *first_epoch.get_or_insert(epoch) != epoch {
            flush_log(store, id, deadline)?;
            break;
        }
        let found = rows::owner(&row, id)?;
        let params = [
            ("id", (&id.0).into()),
            ("scope", key.scope().into()),
            ("key", key.key().into()),
            ("epoch", found.held.epoch.into()),
            ("state", state.into()),
        ];
        if run.count(MysqlStatement::Forget, &params)? == 0 {
            store.read(key, deadline)?; // Fails if the record belongs to another key.
            continue;
        }
        if found.state != RecordState::InProgress {
            return cells.flag(IS_LIVE_COLUMN);
        }
        // The statement has changed nothing if the lead was already forgotten.
        flush_log(store, id, deadline)?;
        break;
    }
    Ok(false)
}

/// Deletes a record in any state. Its owner is not decoded, because the record may be corrupt.
pub(super) fn evict(store: &MysqlStore, id: RecordId, deadline: Instant) -> Result<bool, Error> {
    let mut run = store.until(deadline);
    while let Some(row) = look(store, id, deadline)? {
        let cells = Cells { row: &row, id };
        if cells.optional_number(STATE_COLUMN)? == Some(TOMBSTONE) {
            flush_log(store, id, deadline)?;
            break;
        }
        // If a new lead has changed the epoch in the meantime, the loop retries with that epoch.
        let epoch = SqlParam::Int(cells.number(EPOCH_COLUMN)?);
        if run.count(MysqlStatement::Evict, &[("id", (&id.0).into()), ("epoch", epoch)])? > 0 {
            return Ok(true);
        }
    }
    Ok(false)
}

fn look(store: &MysqlStore, id: RecordId, deadline: Instant) -> Result<Option<Row>, Error> {
    let text = fill(&LOOK.replace("{id}", &id.to_string()));
    let reply = store.pool.with(deadline, |connection| connection.query(&text, deadline))?;
    Ok(reply.results.into_iter().flatten().next())
}

/// Makes all visible commits durable. The write avoids the record's own row, because an
/// application's transaction may have locked it. Its ID is derived from the record's, so that
/// repeated calls add only one row.
fn flush_log(store: &MysqlStore, record: RecordId, deadline: Instant) -> Result<(), Error> {
    let id = RecordId(record.0.map(|byte| !byte));
    let text = fill(&WRITE_TOMBSTONE.replace("{id}", &id.to_string()));
    store.pool.with(deadline, |connection| connection.query(&text, deadline)).map(drop)
}
