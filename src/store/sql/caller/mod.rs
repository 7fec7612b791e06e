//! Steps that a caller runs on a connection of its own, in any language: it asks for the next query, runs it, and replies.
//!
//! | file | has |
//! |-|-|
//! | `verbs.rs` | the names of the steps, their arguments and their results |
//! | `leads.rs` | a lead from its claim to its end |
//! | `staff.rs` | what people do about leads that have fallen silent, and about kept answers |
//! | `aux_rows.rs` | auxiliary rows that a caller stores beside its records |
//! | `tables.rs` | finds and makes the tables |
//! | `query.rs` | makes a text that every driver takes |
//!
//! Each store has a `dialect.rs` with what its database says in its own way.

mod aux_rows;
mod leads;
mod query;
mod staff;
mod tables;
mod verbs;

use std::cell::Cell;
use std::future::poll_fn;
use std::pin::Pin;
use std::rc::Rc;
use std::task::{Context, Poll, Waker};

use super::rows::SqlRow;
use super::steps::SqlReply;
use super::{SqlParam, SqlParams, SqlStatement};
use crate::error::{Error, ErrorKind};

/// A parameter, a column of a row, an argument or a result.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum SqlValue {
    Null,
    Int(i64),
    Bytes(Vec<u8>),
}

pub(crate) type NamedValues = Vec<(String, SqlValue)>;

/// What the caller does next.
pub(crate) enum Step {
    /// It runs this text, in which each parameter stands once, and in this order.
    Query(String, NamedValues),
    Done(NamedValues),
}

/// What a database says in its own way.
pub(in crate::store) struct Dialect {
    pub kind: DatabaseKind,
    /// The statements of a claim, and `Purge`.
    pub text: fn(SqlStatement) -> String,
    /// The parts of the other queries: `{name}`, and what stands for it. A part may contain later ones.
    pub parts: &'static [(&'static str, &'static str)],
    /// What makes the tables.
    pub script: fn() -> String,
    /// Parameters that any query may have. SQLite, for one, has no clock of the boot.
    pub constants: fn() -> NamedValues,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(in crate::store) enum DatabaseKind {
    Sqlite,
    Postgres,
    Mysql,
}

/// One verb on its way from the arguments to the results.
pub(crate) struct Steps {
    dialect: &'static Dialect,
    verb: verbs::Verb,
    desk: Rc<Desk>,
    /// `None` before the first step.
    running: Option<Running>,
    is_over: bool,
}

type Running = Pin<Box<dyn Future<Output = Result<NamedValues, Error>>>>;

/// Where the steps leave a query, and find its reply.
#[derive(Default)]
struct Desk {
    query: Cell<Option<Step>>,
    reply: Cell<Option<Result<SqlReply<Row>, Error>>>,
}

type Row = Vec<SqlValue>;

impl Steps {
    pub(in crate::store) fn of(dialect: &'static Dialect, verb: &str) -> Result<Self, Error> {
        let verb = verbs::named_verb(verb)?;
        Ok(Self { dialect, verb, desk: Rc::default(), running: None, is_over: false })
    }

    /// At first, `values` are the arguments. Later they are the columns of `count` rows, or there are none and the query has changed
    /// `count` rows. `None`: the query has failed.
    pub fn next(&mut self, values: NamedValues, count: Option<u64>) -> Result<Step, Error> {
        if self.is_over {
            return Err(Error::new(ErrorKind::Invalid, "these steps have ended; make new ones"));
        }
        let running = match &mut self.running {
            Some(running) => {
                self.desk.reply.set(Some(reply(values, count)));
                running
            }
            none => {
                let db = Caller { dialect: self.dialect, desk: Rc::clone(&self.desk) };
                let begun = verbs::begin(self.verb, db, values);
                self.is_over = begun.is_err();
                none.insert(begun?)
            }
        };
        match running.as_mut().poll(&mut Context::from_waker(Waker::noop())) {
            Poll::Pending => {
                Ok(self.desk.query.take().expect("steps wait for nothing but a query"))
            }
            Poll::Ready(results) => {
                self.is_over = true;
                results.map(Step::Done)
            }
        }
    }
}

fn reply(values: NamedValues, count: Option<u64>) -> Result<SqlReply<Row>, Error> {
    let count =
        count.ok_or_else(|| Error::store("a query has failed; roll back, and try again"))?;
    if values.is_empty() {
        return Ok(SqlReply { rows: Vec::new(), count, drawn: None });
    }
    let rows = usize::try_from(count).unwrap_or(usize::MAX);
    if values.len().checked_rem(rows) != Some(0) {
        let detail = format!("{} values aren't the columns of {count} rows", values.len());
        return Err(Error::new(ErrorKind::Invalid, detail));
    }
    let columns = values.len() / rows;
    let mut cells = values.into_iter().map(|(_, value)| value);
    Ok((0..rows).map(|_| cells.by_ref().take(columns).collect()).collect::<Vec<Row>>().into())
}

/// The caller's connection.
struct Caller {
    dialect: &'static Dialect,
    desk: Rc<Desk>,
}

impl Caller {
    /// Runs a query that has the dialect's parts in it. `{records}` is the table in the schema `place`, or where the connection finds it.
    async fn query(
        &self,
        template: &str,
        place: &[u8],
        params: &SqlParams<'_>,
    ) -> Result<SqlReply<Row>, Error> {
        let fill = |text: String, (name, part): &(&str, &str)| text.replace(name, part);
        let text = self.dialect.parts.iter().fold(template.to_owned(), fill);
        self.bound(&text.replace("{records}", &query::table(place)?), params).await
    }

    async fn statement(
        &self,
        statement: SqlStatement,
        params: &SqlParams<'_>,
    ) -> Result<SqlReply<Row>, Error> {
        self.bound(&(self.dialect.text)(statement), params).await
    }

    async fn bound(&self, text: &str, params: &SqlParams<'_>) -> Result<SqlReply<Row>, Error> {
        let constants = (self.dialect.constants)();
        let (text, values) = query::bind(text, self.dialect.kind, params, &constants);
        self.send(text, values).await
    }

    async fn send(&self, text: String, values: NamedValues) -> Result<SqlReply<Row>, Error> {
        self.desk.query.set(Some(Step::Query(text, values)));
        poll_fn(|_| self.desk.reply.take().map_or(Poll::Pending, Poll::Ready)).await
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

/// A value with its name.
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
