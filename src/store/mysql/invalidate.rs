//! `forget` and `evict`.
//!
//! MariaDB shows a commit to other connections before it has written the commit to its log. A call
//! may therefore find that another call has already invalidated the record, and a crash may then
//! undo that change. Such a call commits a write of its own before it returns. The log is
//! sequential, so that write makes all earlier commits durable.

use std::time::Instant;

use mysql::Row;

use super::MysqlStore;
use super::connection::MysqlConnection;
use super::statements::fill;
use crate::error::Error;
use crate::store::pool::ConnectionFailure::{self, Rejected};
use crate::store::sql::retry::RetryPolicy;
use crate::store::sql::rows::{self, Cells};
use crate::store::sql::{SqlParam, SqlParams};
use crate::store::{MysqlStatement, RecordId, RecordKey, RecordState, Store};

/// Selects the same columns as `Look`, but also finds a tombstone.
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
    let mut oldest_epoch = i64::MAX;
    loop {
        let outcome = store.pool.with(deadline, |connection| {
            Attempt { store, connection, id: key.id(), deadline }.forget(key, &mut oldest_epoch)
        })?;
        if let Some(was_live) = outcome {
            return Ok(was_live);
        }
        store.read(key, deadline)?; // Fails if the record belongs to another key.
    }
}

/// Deletes a record in any state. Its owner is not decoded, because the record may be corrupt.
pub(super) fn evict(store: &MysqlStore, id: RecordId, deadline: Instant) -> Result<bool, Error> {
    store.pool.with(deadline, |connection| Attempt { store, connection, id, deadline }.evict())
}

/// One attempt to invalidate a record. All its statements use the same connection, so that it
/// starts again if a restart of the server may have undone what it has read.
struct Attempt<'a> {
    store: &'a MysqlStore,
    connection: &'a mut MysqlConnection,
    id: RecordId,
    deadline: Instant,
}

impl Attempt<'_> {
    /// Returns whether a live result was deleted, or `None` if the statement matched no row.
    fn forget(
        &mut self,
        key: &RecordKey,
        oldest_epoch: &mut i64,
    ) -> Result<Option<bool>, ConnectionFailure> {
        let id = self.id;
        let Some(row) = self.look()? else {
            return Ok(Some(false));
        };
        let cells = Cells { row: &row, id };
        let state = cells.optional_number(STATE_COLUMN).map_err(Rejected)?;
        let epoch: i64 = cells.number(EPOCH_COLUMN).map_err(Rejected)?;
        // A newer epoch belongs to a lead that began during this call, so it is kept. An older one
        // was restored by a crash, and must be forgotten.
        *oldest_epoch = epoch.min(*oldest_epoch);
        if state == Some(TOMBSTONE) || epoch > *oldest_epoch {
            self.flush_log()?;
            return Ok(Some(false));
        }
        let found = rows::owner(&row, id).map_err(Rejected)?;
        let params = [
            ("id", (&id.0).into()),
            ("scope", key.scope().into()),
            ("key", key.key().into()),
            ("epoch", found.held.epoch.into()),
            ("state", state.into()),
        ];
        if !self.update(MysqlStatement::Forget, &params)? {
            return Ok(None);
        }
        if found.state != RecordState::InProgress {
            return cells.flag(IS_LIVE_COLUMN).map(Some).map_err(Rejected);
        }
        // The statement matches a lead that was already forgotten, but does not change it.
        self.flush_log()?;
        Ok(Some(false))
    }

    fn evict(&mut self) -> Result<bool, ConnectionFailure> {
        let id = self.id;
        while let Some(row) = self.look()? {
            let cells = Cells { row: &row, id };
            if cells.optional_number(STATE_COLUMN).map_err(Rejected)? == Some(TOMBSTONE) {
                self.flush_log()?;
                break;
            }
            // If a new lead has changed the epoch in the meantime, the loop retries with that epoch.
            let epoch = SqlParam::Int(cells.number(EPOCH_COLUMN).map_err(Rejected)?);
            if self.update(MysqlStatement::Evict, &[("id", (&id.0).into()), ("epoch", epoch)])? {
                return Ok(true);
            }
        }
        Ok(false)
    }

    fn look(&mut self) -> Result<Option<Row>, ConnectionFailure> {
        let text = fill(&LOOK.replace("{id}", &self.id.to_string()));
        let reply = self.connection.query(&text, self.deadline)?;
        Ok(reply.results.into_iter().flatten().next())
    }

    /// Runs a statement, and returns whether it matched a row.
    fn update(
        &mut self,
        statement: MysqlStatement,
        params: &SqlParams<'_>,
    ) -> Result<bool, ConnectionFailure> {
        let policy = RetryPolicy::until(self.deadline);
        Ok(self.connection.reply(&self.store.texts, statement, params, policy)?.changed > 0)
    }

    /// Makes all visible commits durable. The write avoids the record's own row, because an
    /// application's transaction may have locked it. Its ID is derived from the record's, so that
    /// repeated calls add only one row.
    fn flush_log(&mut self) -> Result<(), ConnectionFailure> {
        let id = RecordId(self.id.0.map(|byte| !byte));
        let text = fill(&WRITE_TOMBSTONE.replace("{id}", &id.to_string()));
        self.connection.query(&text, self.deadline).map(drop)
    }
}
