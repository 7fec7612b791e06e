//! Runs leads inside the caller's own transaction, so that the record and the caller's rows are
//! committed atomically.
//!
//! Suppose that two callers use the same key. The first caller claims the key, does its work,
//! completes the lead and commits. The second caller blocks in its claim until that commit, and
//! then reads the response. If the first caller rolls back or loses its connection, no record
//! remains and the second caller leads. No lease is involved. The wait is limited by the
//! connection's `innodb_lock_wait_timeout`. Exceeding it causes an error of kind
//! [`Timeout`](crate::ErrorKind::Timeout).
//!
//! The server rolls back a deadlock victim completely, including its claim, and runs later
//! statements outside any transaction. A completion then reports a superseded lead, and `commit`
//! first checks that the transaction still exists.

use std::time::Duration;

use mysql::prelude::Queryable;
use mysql::{Params, Row, Transaction, Value};

use super::{MysqlStore, OPEN_TIMEOUT, SIZE_LIMIT_HINT, fault};
use crate::error::{Error, ErrorKind};
use crate::platform::clock;
use crate::store::sql::claim::ClaimOrder;
use crate::store::sql::steps::SqlReply;
use crate::store::sql::{SqlParam, SqlParams, SqlRun, ops};
use crate::store::{Claim, Claimed, Held, MysqlStatement, RecordKey, Release, Response, Settled};

/// Same-transaction mode. The transaction may use any isolation level and any connection to the
/// store's database, provided that the connection's user can access the tables. Claim before
/// reading anything else, because at `REPEATABLE READ` the first read takes the snapshot that all
/// later reads see. Avoid holding the transaction open across calls to other services, because
/// duplicate requests wait until it ends.
///
/// If the claim does not lead, end the transaction promptly. Except at `READ COMMITTED`, the
/// transaction holds a lock on the record. If the leader works outside a transaction, it cannot
/// renew its lease while that lock is held.
///
/// After any error, roll back and start a new transaction. The server rolls back a deadlock victim
/// completely, and would autocommit any later writes.
impl MysqlStore {
    /// Claims `key` inside a transaction. Other claims of the key wait until the transaction
    /// commits or rolls back. `claim.watch` is ignored, because a follower that waited inside a
    /// transaction would block the leader.
    ///
    /// # Errors
    /// - [`Timeout`](crate::ErrorKind::Timeout) if another claim did not commit within
    ///   `innodb_lock_wait_timeout`.
    /// - [`Store`](crate::ErrorKind::Store) for any other failure, including deadlocks and a locked
    ///   table.
    pub fn claim_in(
        &self,
        tx: &mut Transaction<'_>,
        key: &RecordKey,
        claim: &Claim<'_>,
    ) -> Result<Claimed, Error> {
        let claim = Claim { watch: false, ..*claim };
        let deadline = clock::instant_after(OPEN_TIMEOUT);
        self.claim_with(&mut self.within(tx), key, &claim, ClaimOrder::Queued, deadline)
    }

    /// Completes a lead inside a transaction.
    ///
    /// # Errors
    /// The errors of [`claim_in`](Self::claim_in), and [`TooLarge`](crate::ErrorKind::TooLarge),
    /// which changes nothing.
    pub fn complete_in(
        &self,
        tx: &mut Transaction<'_>,
        key: &RecordKey,
        held: Held,
        response: &Response,
        ttl: Duration,
    ) -> Result<Settled, Error> {
        ops::complete(self.within(tx), key, held, response, ttl)
    }

    /// Ends a lead without a response, inside a transaction. A rollback also ends the lead, and
    /// leaves no record.
    ///
    /// # Errors
    /// The errors of [`claim_in`](Self::claim_in).
    pub fn release_in(
        &self,
        tx: &mut Transaction<'_>,
        key: &RecordKey,
        held: Held,
        release: Release,
    ) -> Result<Settled, Error> {
        ops::release(self.within(tx), key, held, release)
    }

    fn within<'a, 'b, 'c>(&'a self, tx: &'b mut Transaction<'c>) -> TransactionRunner<'a, 'b, 'c> {
        TransactionRunner { store: self, tx }
    }
}

struct TransactionRunner<'a, 'b, 'c> {
    store: &'a MysqlStore,
    tx: &'b mut Transaction<'c>,
}

impl SqlRun for TransactionRunner<'_, '_, '_> {
    type Row = Row;
    const SIZE_LIMIT_HINT: &'static str = SIZE_LIMIT_HINT;

    fn max_value_size(&self) -> usize {
        self.store.server.max_value_size()
    }

    fn reply(
        &mut self,
        statement: MysqlStatement,
        params: &SqlParams<'_>,
    ) -> Result<SqlReply<Row>, Error> {
        match self.execute(statement, params) {
            Err(error) if error.kind() == ErrorKind::Timeout && self.is_table_locked() => {
                Err(fault::table_locked(&self.store.server.name, &error))
            }
            result => result,
        }
    }
}

impl TransactionRunner<'_, '_, '_> {
    /// Returns whether a lock timeout was caused by the table's lock instead of a row's.
    fn is_table_locked(&mut self) -> bool {
        /// Needs the table's lock but no row. The comments set the shortest possible wait, for
        /// MariaDB and for MySQL.
        const PROBE: &str = "/*M! SET STATEMENT lock_wait_timeout = 0 FOR */
            SELECT /*+ SET_VAR(lock_wait_timeout = 1) */ 1 FROM onceflight_records WHERE false FOR UPDATE";
        let probed = self.tx.query_drop(PROBE);
        probed.is_err_and(|error| {
            explain(&self.store.server.name, error).kind() == ErrorKind::Timeout
        })
    }

    fn execute(
        &mut self,
        statement: MysqlStatement,
        params: &SqlParams<'_>,
    ) -> Result<SqlReply<Row>, Error> {
        self.store.pool.check_fork()?;
        let texts = &self.store.texts;
        let params = texts.in_order(statement, params).into_iter().map(|param| match param {
            SqlParam::Null => Value::NULL,
            SqlParam::Int(number) => Value::Int(number),
            SqlParam::Bytes(bytes) => Value::Bytes(bytes.to_vec()),
        });
        let params: Vec<_> = params.collect();
        let params = if params.is_empty() { Params::Empty } else { Params::Positional(params) };
        let failed = |error| explain(&self.store.server.name, error);
        let mut result = self.tx.exec_iter(texts.own(statement), params).map_err(failed)?;
        let count = result.affected_rows();
        let generated = result.last_insert_id();
        let rows = match result.iter() {
            Some(rows) => rows.collect::<Result<Vec<_>, _>>().map_err(failed)?,
            None => Vec::new(),
        };
        Ok(if rows.is_empty() { SqlReply { rows, count, generated } } else { rows.into() })
    }
}

fn explain(server: &str, error: mysql::Error) -> Error {
    match error {
        mysql::Error::MySqlError(error) => {
            let message = error.message.as_bytes();
            let packet = mysql_common::packets::ServerError::new(error.code, None, message);
            fault::classify_rejection(server, &packet)
                .with_source(mysql::Error::MySqlError(error))
                .into()
        }
        mysql::Error::IoError(error) => fault::explain(server, error.into()).into(),
        other => Error::new(ErrorKind::Store, format!("{server}: {other}")).with_source(other),
    }
}

impl crate::store::Transaction for Transaction<'_> {
    type Store = MysqlStore;

    fn claim(
        &mut self,
        store: &MysqlStore,
        key: &RecordKey,
        claim: &Claim<'_>,
    ) -> Result<Claimed, Error> {
        store.claim_in(self, key, claim)
    }

    crate::store::api::transaction::impl_settle_methods!();

    /// Counts the session's writing statements, including those of routines. The counters of rows
    /// would include the temporary tables of a mere query.
    fn mark_writes(&mut self) -> Result<u64, Error> {
        const WRITING_STATEMENTS: &str = "SHOW SESSION STATUS WHERE variable_name IN
            ('Com_insert', 'Com_insert_select', 'Com_replace', 'Com_replace_select', 'Com_load',
             'Com_update', 'Com_update_multi', 'Com_delete', 'Com_delete_multi')";
        let add = |total: u64, (_name, count): (String, u64)| total + count;
        self.query_fold(WRITING_STATEMENTS, 0, add).map_err(|error| explain("mysql", error))
    }

    fn has_written_since(&mut self, mark: u64) -> Result<bool, Error> {
        Ok(self.mark_writes()? != mark)
    }

    /// COMMIT succeeds even if the server has already rolled the transaction back. A savepoint
    /// detects that case, because releasing the savepoint fails outside a transaction.
    fn commit(mut self) -> Result<(), Error> {
        self.query_drop("SAVEPOINT onceflight").map_err(|error| explain("mysql", error))?;
        self.query_drop("RELEASE SAVEPOINT onceflight").map_err(|_| {
            Error::store("mysql: the server has rolled this transaction back, as it does to end a deadlock; run it again")
        })?;
        Transaction::commit(self).map_err(|error| explain("mysql", error))
    }
}
