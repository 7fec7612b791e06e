//! A lead within the caller's own transaction: its record and the caller's rows are committed together, or none of them is.
//!
//! The first of two callers claims, does its work, completes, and commits; the second waits inside its claim until then, and reads the
//! committed response. If the first rolls back or its connection dies, the second leads, and of the first nothing is left. No lease
//! takes part. How long a caller waits is its connection's `innodb_lock_wait_timeout`, which is an error of kind
//! [`Timeout`](crate::ErrorKind::Timeout).
//!
//! If the server chooses a transaction to end a deadlock, it rolls all of it back, the claim too, and runs what follows without one. So
//! a completion is stale then, and a commit looks first whether there is something to commit.

use std::time::Duration;

use mysql::prelude::Queryable;
use mysql::{Params, Row, Transaction, Value};

use super::{MORE, MysqlStore, OPENING, fault};
use crate::error::{Error, ErrorKind};
use crate::platform::clock;
use crate::store::sql::claim::ClaimOrder;
use crate::store::sql::steps::SqlReply;
use crate::store::sql::{SqlParam, SqlParams, SqlRun, verbs};
use crate::store::{Claim, Claimed, Held, MysqlStatement, RecordKey, Release, Response, Settled};

/// Same-transaction mode. The transaction may be of any connection to the store's database whose user may use its tables, at any
/// isolation level. Claim before you read anything else: at `REPEATABLE READ`, a transaction sees what was there at its first look.
/// Don't hold it over calls to other services: others wait.
///
/// Unless you lead, end the transaction soon. Except at `READ COMMITTED`, it has a lock on the record, and who leads outside of a transaction
/// can't renew the lease.
///
/// After any error, roll back and begin a new transaction. To end a deadlock, the server has rolled back all of this one, and commits at
/// once whatever is written after that.
impl MysqlStore {
    /// Claims `key` as part of a transaction: others see the claim, and may go on, once it is committed or rolled back.
    /// `claim.watch` is ignored: who waits within a transaction would hold up the lead.
    ///
    /// # Errors
    /// [`Timeout`](crate::ErrorKind::Timeout): another's claim wasn't committed until `innodb_lock_wait_timeout`.
    /// [`Store`](crate::ErrorKind::Store): anything else; also that the server chose this transaction to end a deadlock.
    pub fn claim_in(
        &self,
        tx: &mut Transaction<'_>,
        key: &RecordKey,
        claim: &Claim<'_>,
    ) -> Result<Claimed, Error> {
        let claim = Claim { watch: false, ..*claim };
        let deadline = clock::instant_after(OPENING);
        self.claim_by(&mut self.within(tx), key, &claim, ClaimOrder::InLine, deadline)
    }

    /// Completes a lead as part of a transaction.
    ///
    /// # Errors
    /// As of [`claim_in`](Self::claim_in); and [`TooLarge`](crate::ErrorKind::TooLarge), which changes nothing.
    pub fn complete_in(
        &self,
        tx: &mut Transaction<'_>,
        key: &RecordKey,
        held: Held,
        response: &Response,
        ttl: Duration,
    ) -> Result<Settled, Error> {
        verbs::complete(self.within(tx), key, held, response, ttl)
    }

    /// Ends a lead without a response as part of a transaction. (A rollback does so too, and leaves nothing.)
    ///
    /// # Errors
    /// As of [`claim_in`](Self::claim_in).
    pub fn release_in(
        &self,
        tx: &mut Transaction<'_>,
        key: &RecordKey,
        held: Held,
        release: Release,
    ) -> Result<Settled, Error> {
        verbs::release(self.within(tx), key, held, release)
    }

    fn within<'a, 'b, 'c>(&'a self, tx: &'b mut Transaction<'c>) -> MysqlWithin<'a, 'b, 'c> {
        MysqlWithin { store: self, tx }
    }
}

struct MysqlWithin<'a, 'b, 'c> {
    store: &'a MysqlStore,
    tx: &'b mut Transaction<'c>,
}

impl SqlRun for MysqlWithin<'_, '_, '_> {
    type Row = Row;
    const MORE: &'static str = MORE;

    fn most(&self) -> usize {
        self.store.server.most()
    }

    fn reply(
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
        let (count, drawn) = (result.affected_rows(), result.last_insert_id());
        let rows = match result.iter() {
            Some(rows) => rows.collect::<Result<Vec<_>, _>>().map_err(failed)?,
            None => Vec::new(),
        };
        Ok(if rows.is_empty() { SqlReply { rows, count, drawn } } else { rows.into() })
    }
}

fn explain(server: &str, error: mysql::Error) -> Error {
    match error {
        mysql::Error::MySqlError(error) => {
            let message = error.message.as_bytes();
            let packet = mysql_common::packets::ServerError::new(error.code, None, message);
            fault::refused(server, &packet).with_source(mysql::Error::MySqlError(error)).into()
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

    crate::store::transaction::settles_in!();

    /// The server calls it a success if there is nothing to commit any more. Only within a transaction does a savepoint last.
    fn commit(mut self) -> Result<(), Error> {
        self.query_drop("SAVEPOINT onceflight").map_err(|error| explain("mysql", error))?;
        self.query_drop("RELEASE SAVEPOINT onceflight").map_err(|_| {
            Error::store("mysql: the server has rolled this transaction back, as it does to end a deadlock; run it again")
        })?;
        Transaction::commit(self).map_err(|error| explain("mysql", error))
    }
}
