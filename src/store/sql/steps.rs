//! Sans-I/O steps: code that chooses the next query and interprets its rows.
//!
//! Steps are `async` functions over a [`Database`] and need no runtime. On a store's own connection
//! each query completes synchronously, so the future never suspends (see [`Blocking`]). On a
//! caller's connection the future suspends until the caller supplies the reply (see `caller`).

use std::pin::pin;
use std::task::{Context, Poll, Waker};

use super::rows::SqlRow;
use super::{SqlParams, SqlRun, SqlStatement};
use crate::error::Error;

/// Executes the queries that steps issue. All queries go to the same database.
pub(in crate::store) trait Database {
    type Row: SqlRow;

    async fn execute(
        &mut self,
        statement: SqlStatement,
        params: &SqlParams<'_>,
    ) -> Result<SqlReply<Self::Row>, Error>;
}

/// The result of a query.
pub(in crate::store) struct SqlReply<Row> {
    pub rows: Vec<Row>,
    /// The number of rows changed or returned.
    pub count: u64,
    /// The auto-increment value generated for a new row, if the driver reports it.
    pub generated: Option<u64>,
}

impl<Row> From<Vec<Row>> for SqlReply<Row> {
    fn from(rows: Vec<Row>) -> Self {
        Self { count: rows.len() as u64, rows, generated: None }
    }
}

/// Adapts a blocking connection to [`Database`].
pub(in crate::store) struct Blocking<'a, R>(pub &'a mut R);

impl<R: SqlRun> Database for Blocking<'_, R> {
    type Row = R::Row;

    #[expect(clippy::unused_async_trait_impl, reason = "the statement must run only when polled")]
    async fn execute(
        &mut self,
        statement: SqlStatement,
        params: &SqlParams<'_>,
    ) -> Result<SqlReply<R::Row>, Error> {
        self.0.reply(statement, params)
    }
}

/// Runs `steps` to completion. The steps must use a [`Blocking`] database.
pub(in crate::store) fn run_blocking<T>(steps: impl Future<Output = T>) -> T {
    match pin!(steps).poll(&mut Context::from_waker(Waker::noop())) {
        Poll::Ready(done) => done,
        Poll::Pending => unreachable!("a blocking connection never suspends"),
    }
}
