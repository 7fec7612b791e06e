//! Runs leads inside the caller's own transaction, so that the record and the caller's rows are
//! committed atomically.
//!
//! Suppose that two callers use the same key. The first caller claims the key, does its work,
//! completes the lead and commits. The second caller blocks in its claim until that commit, and
//! then reads the response. If the first caller rolls back or loses its connection, no record
//! remains and the second caller leads. No lease is involved. The wait is limited by the
//! connection's `lock_timeout`. Exceeding it causes an error of kind
//! [`Timeout`](crate::ErrorKind::Timeout).
//!
//! Any server error aborts the transaction. The caller must roll back, and may then retry.

use std::time::Duration;

use postgres::Transaction;
use postgres::fallible_iterator::FallibleIterator;
use tokio_postgres::Row;

use super::statements::types;
use super::values::{in_order, typed};
use super::{MAX_BYTES, OPEN_TIMEOUT, PostgresStore, fault};
use crate::error::Error;
use crate::platform::clock;
use crate::store::sql::claim::ClaimOrder;
use crate::store::sql::steps::SqlReply;
use crate::store::sql::{SqlParams, SqlRun, ops};
use crate::store::{
    Claim, Claimed, Held, PostgresStatement, RecordKey, Release, Response, Settled,
};

/// Same-transaction mode. The transaction may use any isolation level and any connection to the
/// store's database, provided that the connection's role can access the tables. Avoid holding the
/// transaction open across calls to other services, because duplicate requests wait until it ends.
impl PostgresStore {
    /// Claims `key` inside a transaction. Other claims of the key wait until the transaction
    /// commits or rolls back. `claim.watch` is ignored, because a follower that waited inside a
    /// transaction would block the leader.
    ///
    /// The server holds two locks for each claimed key until the transaction ends. By default the
    /// server has capacity for a few thousand locks (see `max_locks_per_transaction`).
    ///
    /// # Errors
    /// - [`Timeout`](crate::ErrorKind::Timeout) if another claim did not commit within
    ///   `lock_timeout`.
    /// - [`Store`](crate::ErrorKind::Store) for any other failure, including deadlocks,
    ///   serialization failures and a locked table.
    pub fn claim_in(
        &self,
        tx: &mut Transaction<'_>,
        key: &RecordKey,
        claim: &Claim<'_>,
    ) -> Result<Claimed, Error> {
        let claim = Claim { watch: false, ..*claim };
        let deadline = clock::instant_after(OPEN_TIMEOUT);
        self.claim_with(&mut self.within(tx), key, &claim, ClaimOrder::for_claim(&claim), deadline)
    }

    /// Completes a lead inside a transaction. Waiting callers are notified when the transaction
    /// commits.
    ///
    /// # Errors
    /// The errors of [`claim_in`](Self::claim_in), and [`TooLarge`](crate::ErrorKind::TooLarge),
    /// which does not abort the transaction.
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

/// Runs each statement in one round trip, without preparing anything on the caller's connection.
struct TransactionRunner<'a, 'b, 'c> {
    store: &'a PostgresStore,
    tx: &'b mut Transaction<'c>,
}

impl SqlRun for TransactionRunner<'_, '_, '_> {
    type Row = Row;

    fn max_value_size(&self) -> usize {
        MAX_BYTES
    }

    fn reply(
        &mut self,
        statement: PostgresStatement,
        params: &SqlParams<'_>,
    ) -> Result<SqlReply<Row>, Error> {
        let Self { store, tx } = self;
        store.pool.check_fork()?;
        let failed = |error| {
            store.explain_transaction_error(fault::explain(&store.server.name, error).into())
        };
        let params = typed(&in_order(params), types(statement));
        let mut sent = tx.query_typed_raw(store.texts.public(statement), params).map_err(failed)?;
        let rows = sent.by_ref().collect().map_err(failed)?;
        Ok(SqlReply { rows, count: sent.rows_affected().unwrap_or(0), generated: None })
    }
}

impl crate::store::Transaction for Transaction<'_> {
    type Store = PostgresStore;

    fn claim(
        &mut self,
        store: &PostgresStore,
        key: &RecordKey,
        claim: &Claim<'_>,
    ) -> Result<Claimed, Error> {
        store.claim_in(self, key, claim)
    }

    crate::store::api::transaction::impl_settle_methods!();

    /// A write locks its table until the transaction ends, so no request has to pay for a mark.
    fn has_written_since(&mut self, _mark: u64) -> Result<bool, Error> {
        const WRITTEN_TABLE: &str =
            "SELECT 1 FROM pg_locks JOIN pg_class ON pg_class.oid = relation
            WHERE pid = pg_backend_pid() AND mode = 'RowExclusiveLock'
                AND relkind IN ('r', 'p', 'f') AND relname !~ '^onceflight_' LIMIT 1";
        let tables = self.query_typed(WRITTEN_TABLE, &[]);
        Ok(!tables.map_err(|error| fault::explain("postgres", error))?.is_empty())
    }

    /// Detects an aborted transaction, in which the server rejects every statement. A COMMIT would
    /// roll such a transaction back, and the driver would report success.
    fn check(&mut self) -> Result<(), Error> {
        self.batch_execute("SELECT 1").map_err(|error| fault::explain("postgres", error).into())
    }

    fn commit(self) -> Result<(), Error> {
        Transaction::commit(self).map_err(|error| fault::explain("postgres", error).into())
    }
}
