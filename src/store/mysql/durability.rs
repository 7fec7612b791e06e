//! Makes sure that a write is on disk before a call reports it.
//!
//! MariaDB shows a commit to other connections before it has written the commit to its log. That
//! interval lasts for as long as the disk stalls. A call that repeats a write may therefore find
//! that the write has been applied, and a crash may then undo it. Such a call commits a write of
//! its own before it returns. The log is sequential, so that write makes all earlier commits
//! durable.
//!
//! The flush uses the connection that saw the earlier write. After a crash it then fails, whereas
//! on another connection it would confirm a write that the crash has undone.
//!
//! With `innodb_flush_log_at_trx_commit=0`, a crash of the server loses its latest commits anyway,
//! so `at_most_once` gets no new key. See `common/durability.rs`.

use std::time::Instant;

use super::MysqlStore;
use super::connection::MysqlConnection;
use super::statements::fill;
use super::wire::MysqlReply;
use crate::error::{Error, ErrorKind};
use crate::store::common::durability::rejection;
use crate::store::pool::ConnectionFailure::{self, Rejected};
use crate::store::sql::claim::{column, has_granted_lead};
use crate::store::sql::rows::Cells;
use crate::store::sql::{SqlParam, SqlParams};
use crate::store::{MysqlStatement, RecordId};

/// Inserts a tombstone, or changes it if it exists. The server logs no update that changes nothing.
const WRITE_TOMBSTONE: &str = "INSERT INTO onceflight_records
        (id, scope, `key`, state, token, attempt, taken_over, lease_until, expires_at, watched, created_at)
    VALUES (x'{id}', '', '', 4, repeat(x'00', 16), 1, false, {now}, {now}, false, utc_timestamp(6))
    ON DUPLICATE KEY UPDATE taken_over = NOT taken_over";

/// Returns `Invalid` unless the server writes its log at each commit, or the URL accepts that.
pub(super) fn check(store: &MysqlStore, deadline: Instant) -> Result<(), Error> {
    const SETTING: &str = "SHOW VARIABLES LIKE 'innodb_flush_log_at_trx_commit'";
    let MysqlStore { server, pool, .. } = store;
    if server.settings.allow_volatile || server.durability.is_confirmed() {
        return Ok(());
    }
    let reply = pool.with(deadline, |connection| connection.query(SETTING, deadline))?;
    let (finding, remedy) = match reply.value::<u8>(0, 1) {
        Some(1..) => {
            server.durability.confirm();
            return Ok(());
        }
        Some(0) => ("has innodb_flush_log_at_trx_commit=0", "Set it to 1"),
        None => ("doesn't report innodb_flush_log_at_trx_commit", "Use MySQL or MariaDB itself"),
    };
    Err(rejection(&format!("{} {finding}", server.name), remedy))
}

/// Makes all visible commits durable. The write avoids the row of the record `id`, because an
/// application's transaction may have locked it. Its own ID is derived from the record's, so that
/// repeated calls add only one row.
pub(super) fn flush_log(
    connection: &mut MysqlConnection,
    id: RecordId,
    deadline: Instant,
) -> Result<(), ConnectionFailure> {
    let tombstone = RecordId(id.0.map(|byte| !byte));
    let text = fill(&WRITE_TOMBSTONE.replace("{id}", &tombstone.to_string()));
    match connection.query(&text, deadline) {
        Ok(_) => Ok(()),
        // A lock timeout would tell the caller that its write had no effect.
        Err(Rejected(error)) if error.kind() == ErrorKind::Timeout => {
            Err(Rejected(Error::store(error.to_string()).with_source_of(&error)))
        }
        Err(failure) => Err(failure),
    }
}

/// Follows the statements of one call, to find the replies that may rest on an unflushed commit.
#[derive(Default)]
pub(super) struct FlushTracker {
    /// Whether the call's latest write gave it the lead. The server has then acknowledged the lead.
    has_granted_lead: bool,
}

impl FlushTracker {
    /// Returns the statement's record if the log must be flushed before `reply` is used.
    pub fn observe(
        &mut self,
        statement: MysqlStatement,
        params: &SqlParams<'_>,
        reply: &MysqlReply,
        is_resent: bool,
    ) -> Option<RecordId> {
        let id = RecordId(bytes_of(params, "id")?);
        let needs_flush = match (statement, reply.results.first()) {
            // This statement runs only after a write that changed no row.
            (MysqlStatement::Look, _) => true,
            // A claim can find a lead that an earlier claim with the same token was granted.
            (MysqlStatement::Find, Some(rows)) => {
                let token = bytes_of(params, "token");
                let has_token = |row| {
                    Cells { row, id }.token(column::TOKEN).is_ok_and(|found| Some(found.0) == token)
                };
                !self.has_granted_lead && rows.iter().any(has_token)
            }
            (_, Some(_)) => false,
            // The count includes rows that matched but did not change, so it proves nothing about
            // a statement that the server may have received twice.
            (_, None) => {
                self.has_granted_lead = has_granted_lead(statement, reply.changed);
                is_resent
            }
        };
        needs_flush.then_some(id)
    }
}

/// Returns the value of a parameter that holds an ID or a token.
fn bytes_of(params: &SqlParams<'_>, name: &str) -> Option<[u8; 16]> {
    match params.iter().find(|(given, _)| *given == name)? {
        (_, SqlParam::Bytes(bytes)) => (*bytes).try_into().ok(),
        _ => None,
    }
}
