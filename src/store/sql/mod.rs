//! What SQLite, Postgres and MySQL share. Each store has its own texts of the statements, with the same names and columns.
//!
//! One function judges every claim. The steps around it do no I/O, so callers can run them on their own connections. Postgres and MySQL keep
//! the routine `onceflight_claim`, since earlier releases call it.
//!
//! | file | has | for |
//! |-|-|-|
//! | `rows` | what the columns of each statement mean | all three |
//! | `steps`, `claim` | a claim, as queries without I/O | all three |
//! | `verbs` | the other calls of a store, over its pool or in the caller's transaction | the servers |
//! | `retry` | when a statement is sent again | the servers |
//! | `search` | a search through the whole table, over several calls | the servers |
//! | `caller` | steps that a program in any language runs on its own connection | all three |

#![cfg_attr(
    not(all(feature = "mysql", feature = "postgres")),
    allow(unused_imports, unused_macros)
)]

#[cfg(feature = "capi-core")]
pub(super) mod caller;
pub(super) mod claim;
#[cfg(feature = "servers")]
pub(super) mod retry;
pub(super) mod rows;
#[cfg(feature = "servers")]
pub(super) mod search;
pub(super) mod steps;
#[cfg(feature = "servers")]
pub(super) mod verbs;

use std::time::Duration;

use self::rows::SqlRow;
use self::steps::SqlReply;
use super::{Held, RecordId};
use crate::error::Error;

/// What the store says to the server. The texts (from the store's `sql`) are for programs that run them over a connection of their own,
/// in C or Python for instance, within a transaction of theirs. What each parameter and column means stands at the top of each text.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum SqlStatement {
    /// Who leads? One row, whose first column says what became of it.
    Claim,
    /// A lead completes.
    Complete,
    /// A lead ends without a response, and nothing happened.
    Release,
    /// A lead ends without a response, and it may have happened.
    Abandon,
    /// A lease begins anew.
    Renew,
    /// Bytes for a successor.
    Checkpoint,
    /// Whose a record is: why one of these five changed nothing.
    Look,
    /// Drops a record that nobody leads.
    Forget,
    /// Drops a record whatever it is.
    Evict,
    /// Drops records that expired a while ago.
    Purge,
    /// A record.
    Read,
    /// The records of a scope.
    List,
    /// A claim that no caller knows of is given back.
    Withdraw,
    /// A lead gets a higher epoch.
    Fence,
    /// The records that wait for a decision, in a part of the table.
    Undecided,
    // The store's own claim, whose steps are in `claim.rs`. These texts may change with any version.
    #[doc(hidden)]
    Find,
    #[doc(hidden)]
    Insert,
    #[doc(hidden)]
    Replace,
    #[doc(hidden)]
    Watch,
    // Only MySQL has these, for claims in a caller's transaction.
    #[doc(hidden)]
    FindLocked,
    #[doc(hidden)]
    Queue,
    #[doc(hidden)]
    Unqueue,
}

use SqlStatement::{
    Abandon, Checkpoint, Claim, Complete, Evict, Fence, Find, FindLocked, Forget, Insert, List,
    Look, Purge, Queue, Read, Release, Renew, Replace, Undecided, Unqueue, Watch, Withdraw,
};

impl SqlStatement {
    pub(super) const ALL: [Self; 22] = [
        Claim, Complete, Release, Abandon, Renew, Checkpoint, Look, Forget, Evict, Purge, Read,
        List, Withdraw, Fence, Undecided, Find, Insert, Replace, Watch, FindLocked, Queue, Unqueue,
    ];
    pub(super) const COUNT: usize = Self::ALL.len();

    /// Whether it counts for a while only, and its parameter `till` says until when.
    pub(super) const fn is_timed(self) -> bool {
        matches!(self, Insert | Replace | Renew)
    }

    /// Whether a claim sends it.
    pub(super) const fn is_of_a_claim(self) -> bool {
        matches!(self, Find | Insert | Replace | Watch)
    }
}

/// The text of a statement, from the folder `sql` beside the file that calls this.
macro_rules! sql_text {
    ($statement:expr) => {{
        use $crate::store::sql::SqlStatement as It;
        match $statement {
            It::Claim => include_str!("sql/claim.sql"),
            It::Complete => include_str!("sql/complete.sql"),
            It::Release => include_str!("sql/release.sql"),
            It::Abandon => include_str!("sql/abandon.sql"),
            It::Renew => include_str!("sql/renew.sql"),
            It::Checkpoint => include_str!("sql/checkpoint.sql"),
            It::Look => include_str!("sql/look.sql"),
            It::Forget => include_str!("sql/forget.sql"),
            It::Evict => include_str!("sql/evict.sql"),
            It::Purge => include_str!("sql/purge.sql"),
            It::Read => include_str!("sql/read.sql"),
            It::List => include_str!("sql/list.sql"),
            It::Withdraw => include_str!("sql/withdraw.sql"),
            It::Fence => include_str!("sql/fence.sql"),
            It::Undecided => include_str!("sql/undecided.sql"),
            It::Find | It::FindLocked => include_str!("sql/find.sql"),
            It::Insert => include_str!("sql/insert.sql"),
            It::Replace => include_str!("sql/replace.sql"),
            It::Watch => include_str!("sql/watch.sql"),
            It::Queue | It::Unqueue => "",
        }
    }};
}
pub(super) use sql_text;

/// Runs a statement with its parameters.
pub(super) trait SqlRun {
    type Row: SqlRow;

    /// What a program can do that wants to store more in one piece.
    const MORE: &'static str = "";

    /// So many bytes can be stored in one piece.
    fn most(&self) -> usize;

    /// Its rows, and whatever else the server tells.
    fn reply(
        &mut self,
        statement: SqlStatement,
        params: &SqlParams<'_>,
    ) -> Result<SqlReply<Self::Row>, Error>;

    fn rows(
        &mut self,
        statement: SqlStatement,
        params: &SqlParams<'_>,
    ) -> Result<Vec<Self::Row>, Error> {
        Ok(self.reply(statement, params)?.rows)
    }

    /// How many rows it changed.
    fn count(&mut self, statement: SqlStatement, params: &SqlParams<'_>) -> Result<u64, Error> {
        Ok(self.reply(statement, params)?.count)
    }
}

/// By their names. Where the text has numbers instead, they count in this order.
pub(super) type SqlParams<'a> = [(&'static str, SqlParam<'a>)];

/// The parameters that all statements about a lead begin with.
pub(super) fn lead<'a>(id: &'a RecordId, held: &'a Held) -> [(&'static str, SqlParam<'a>); 3] {
    [("id", (&id.0).into()), ("token", (&held.token.0).into()), ("epoch", held.epoch.into())]
}

/// A parameter of a statement, or a column of a row.
#[derive(Clone, Copy, Debug)]
pub(super) enum SqlParam<'a> {
    Null,
    /// A truth value, too.
    Int(i64),
    Bytes(&'a [u8]),
}

impl<'a> From<&'a [u8]> for SqlParam<'a> {
    fn from(bytes: &'a [u8]) -> Self {
        Self::Bytes(bytes)
    }
}

impl<'a> From<&'a [u8; 16]> for SqlParam<'a> {
    fn from(bytes: &'a [u8; 16]) -> Self {
        Self::Bytes(bytes)
    }
}

impl From<bool> for SqlParam<'_> {
    fn from(is_so: bool) -> Self {
        Self::Int(is_so.into())
    }
}

impl From<i64> for SqlParam<'_> {
    fn from(number: i64) -> Self {
        Self::Int(number)
    }
}

impl From<i32> for SqlParam<'_> {
    fn from(number: i32) -> Self {
        Self::Int(number.into())
    }
}

/// An epoch: no server's numbers get beyond it.
impl From<u64> for SqlParam<'_> {
    fn from(number: u64) -> Self {
        Self::Int(i64::try_from(number).unwrap_or(i64::MAX))
    }
}

/// How many at most.
impl From<usize> for SqlParam<'_> {
    fn from(number: usize) -> Self {
        Self::Int(i64::try_from(number).unwrap_or(i64::MAX))
    }
}

/// As microseconds; NULL: so long that it is for ever, and its end might be no time that the server knows.
impl From<Duration> for SqlParam<'_> {
    fn from(duration: Duration) -> Self {
        const THOUSAND_YEARS: Duration = Duration::from_secs(1000 * 366 * 24 * 60 * 60);
        let micros = (duration < THOUSAND_YEARS).then_some(duration.as_micros());
        micros.and_then(|micros| i64::try_from(micros).ok()).map_or(Self::Null, Self::Int)
    }
}

impl<'a, T: Into<SqlParam<'a>>> From<Option<T>> for SqlParam<'a> {
    fn from(value: Option<T>) -> Self {
        value.map_or(Self::Null, Into::into)
    }
}
