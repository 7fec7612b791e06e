//! Store operations that a caller in any language runs on its own database connection. The caller
//! requests the next query, executes the query, and passes the result back.
//!
//! Each store supplies its database-specific SQL as a [`Dialect`].

mod aux_rows;
mod leads;
mod ops;
mod query;
mod recovery;
mod released;
mod tables;

use std::cell::Cell;
use std::future::poll_fn;
use std::pin::Pin;
use std::rc::Rc;
use std::task::{Context, Poll, Waker};

use super::rows::SqlRow;
use super::steps::SqlReply;
use super::{SqlParam, SqlParams, SqlStatement};
use crate::error::{Error, ErrorKind};

/// A query parameter, column value, argument or result.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum SqlValue {
    Null,
    Int(i64),
    Bytes(Vec<u8>),
}

pub(crate) type NamedValues = Vec<(String, SqlValue)>;

/// The next action that the caller has to take.
pub(crate) enum Step {
    /// Execute this query. Each parameter appears in the text exactly once, in the order given.
    Query(String, NamedValues),
    Done(NamedValues),
}

/// The SQL that differs between databases.
pub(in crate::store) struct Dialect {
    pub kind: DatabaseKind,
    /// Returns the SQL text of `Purge` or of a statement that a claim runs.
    pub text: fn(SqlStatement) -> String,
    /// Placeholders of the form `{name}` in the other queries, with their replacements. A
    /// replacement may contain placeholders that come later in the list.
    pub parts: &'static [(&'static str, &'static str)],
    /// Returns the script that creates the tables.
    pub script: fn() -> String,
    /// Returns parameters that any query may use. For example, SQLite receives the time since boot
    /// this way, because it has no function for that clock.
    pub constants: fn() -> NamedValues,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(in crate::store) enum DatabaseKind {
    Sqlite,
    Postgres,
    Mysql,
}

/// One operation in progress, driven by calls to [`Steps::next`].
pub(crate) struct Steps {
    dialect: &'static Dialect,
    operation: ops::Operation,
    mailbox: Rc<Mailbox>,
    /// `None` before the first step.
    running: Option<OperationFuture>,
    is_finished: bool,
}

type OperationFuture = Pin<Box<dyn Future<Output = Result<NamedValues, Error>>>>;

/// Passes each query from the operation to the caller, and the reply back.
#[derive(Default)]
struct Mailbox {
    query: Cell<Option<Step>>,
    reply: Cell<Option<Result<SqlReply<Row>, Error>>>,
}

type Row = Vec<SqlValue>;

impl Steps {
    pub(in crate::store) fn of(dialect: &'static Dialect, operation: &str) -> Result<Self, Error> {
        let operation = ops::operation_by_name(operation)?;
        Ok(Self { dialect, operation, mailbox: Rc::default(), running: None, is_finished: false })
    }

    /// Advances the operation. On the first call, `values` are its arguments. Later calls report
    /// the result of the previous query. If the query returned rows, `count` is their number and
    /// `values` holds their columns, row by row. Otherwise `count` is the number of changed rows
    /// and `values` is empty. A `count` of `None` reports that the query failed.
    pub fn next(&mut self, values: NamedValues, count: Option<u64>) -> Result<Step, Error> {
        if self.is_finished {
            return Err(Error::new(ErrorKind::Invalid, "these steps have ended; create new ones"));
        }
        let running = match &mut self.running {
            Some(running) => {
                self.mailbox.reply.set(Some(reply(values, count)));
                running
            }
            none => {
                let db = Caller { dialect: self.dialect, mailbox: Rc::clone(&self.mailbox) };
                let started = ops::begin(self.operation, db, values);
                self.is_finished = started.is_err();
                none.insert(started?)
            }
        };
        match running.as_mut().poll(&mut Context::from_waker(Waker::noop())) {
            Poll::Pending => Ok(self.mailbox.query.take().expect("steps only suspend for a query")),
            Poll::Ready(results) => {
                self.is_finished = true;
                results.map(Step::Done)
            }
        }
    }
}

fn reply(values: NamedValues, count: Option<u64>) -> Result<SqlReply<Row>, Error> {
    let count =
        count.ok_or_else(|| Error::store("a query has failed; roll back, and try again"))?;
    if values.is_empty() {
        return Ok(SqlReply { rows: Vec::new(), count, generated: None });
    }
    let rows = usize::try_from(count).unwrap_or(usize::MAX);
    if values.len().checked_rem(rows) != Some(0) {
        let detail = format!("{} values cannot be divided into {count} rows", values.len());
        return Err(Error::new(ErrorKind::Invalid, detail));
    }
    let columns = values.len() / rows;
    let mut cells = values.into_iter().map(|(_, value)| value);
    Ok((0..rows).map(|_| cells.by_ref().take(columns).collect()).collect::<Vec<Row>>().into())
}

/// The caller's connection, as seen by an operation.
struct Caller {
    dialect: &'static Dialect,
    mailbox: Rc<Mailbox>,
}

impl Caller {
    /// Expands the dialect's placeholders in `template` and runs the query. `{records}` becomes the
    /// table name, qualified with `schema` unless `schema` is empty.
    async fn query(
        &self,
        template: &str,
        schema: &[u8],
        params: &SqlParams<'_>,
    ) -> Result<SqlReply<Row>, Error> {
        let fill = |text: String, (name, part): &(&str, &str)| text.replace(name, part);
        let text = self.dialect.parts.iter().fold(template.to_owned(), fill);
        self.bind_and_send(&text.replace("{records}", &query::table(schema)?), params).await
    }

    async fn statement(
        &self,
        statement: SqlStatement,
        params: &SqlParams<'_>,
    ) -> Result<SqlReply<Row>, Error> {
        self.bind_and_send(&(self.dialect.text)(statement), params).await
    }

    async fn bind_and_send(
        &self,
        text: &str,
        params: &SqlParams<'_>,
    ) -> Result<SqlReply<Row>, Error> {
        let constants = (self.dialect.constants)();
        let (text, values) = query::bind(text, self.dialect.kind, params, &constants);
        self.send(text, values).await
    }

    async fn send(&self, text: String, values: NamedValues) -> Result<SqlReply<Row>, Error> {
        self.mailbox.query.set(Some(Step::Query(text, values)));
        poll_fn(|_| self.mailbox.reply.take().map_or(Poll::Pending, Poll::Ready)).await
    }

    fn is(&self, kind: DatabaseKind) -> bool {
        self.dialect.kind == kind
    }
}

impl SqlRow for Row {
    fn cell(&self, at: usize) -> Option<SqlParam<'_>> {
        self.get(at).map(SqlValue::borrowed)
    }
}

impl SqlValue {
    fn borrowed(&self) -> SqlParam<'_> {
        match self {
            Self::Null => SqlParam::Null,
            Self::Int(number) => SqlParam::Int(*number),
            Self::Bytes(bytes) => SqlParam::Bytes(bytes),
        }
    }
}

pub(in crate::store) fn named<'a>(
    name: &str,
    value: impl Into<SqlParam<'a>>,
) -> (String, SqlValue) {
    let value = match value.into() {
        SqlParam::Null => SqlValue::Null,
        SqlParam::Int(number) => SqlValue::Int(number),
        SqlParam::Bytes(bytes) => SqlValue::Bytes(bytes.to_vec()),
    };
    (name.to_owned(), value)
}
