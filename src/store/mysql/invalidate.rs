//! `forget` and `evict`.
//!
//! A call that finds the record already invalidated flushes the server's log, because a crash could
//! otherwise undo what the call has seen (see `durability.rs`).

use std::time::Instant;

use mysql::Row;

use super::connection::MysqlConnection;
use super::statements::fill;
use super::{MysqlStore, durability};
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

pub(super) fn forget(
    store: &MysqlStore,
    key: &RecordKey,
    deadline: Instant,
) -> Result<bool, Error> {
    let mut oldest_epoch = i64::MAX;
    loop {
        let attempt = |connection: &mut _, policy| {
            Attempt { store, connection, id: key.id(), policy }.forget(key, &mut oldest_epoch)
        };
        let outcome = RetryPolicy::until(deadline).run_pooled(
            &store.pool,
            MysqlStatement::Forget,
            attempt,
        )?;
        if let Some(was_live) = outcome {
            return Ok(was_live);
        }
        store.read(key, deadline)?; // Fails if the record belongs to another key.
    }
}

/// Deletes a record in any state. Its owner is not decoded, because the record may be corrupt.
pub(super) fn evict(store: &MysqlStore, id: RecordId, deadline: Instant) -> Result<bool, Error> {
    let attempt = |connection: &mut _, policy| Attempt { store, connection, id, policy }.evict();
    RetryPolicy::until(deadline).run_pooled(&store.pool, MysqlStatement::Evict, attempt)
}

/// One attempt to invalidate a record. All its statements use the same connection, so that it
/// starts again if a restart of the server may have undone what it has read.
struct Attempt<'a> {
    store: &'a MysqlStore,
    connection: &'a mut MysqlConnection,
    id: RecordId,
    policy: RetryPolicy,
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
        let reply = self.connection.query(&text, self.policy.deadline)?;
        Ok(reply.results.into_iter().flatten().next())
    }

    /// Runs a statement, and returns whether it matched a row.
    fn update(
        &mut self,
        statement: MysqlStatement,
        params: &SqlParams<'_>,
    ) -> Result<bool, ConnectionFailure> {
        Ok(self.connection.reply(&self.store.texts, statement, params, self.policy)?.changed > 0)
    }

    fn flush_log(&mut self) -> Result<(), ConnectionFailure> {
        durability::flush_log(self.connection, self.id, self.policy.deadline)
    }
}
