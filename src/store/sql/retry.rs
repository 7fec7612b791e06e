//! Why a statement has failed on a server, and when it is sent again.
//!
//! | the server | becomes | so that |
//! |-|-|-|
//! | is gone, is going, or takes no writes any more | `Failed` and `Broken` | the pool asks once more, over a new connection |
//! | gave up waiting for a lock, or for the statement | `Locked`: sent again for a while, and then a `Timeout` | a caller can tell it from a failure |
//! | chose this transaction to give way | `Yielded` | the statement is sent again until the deadline |
//! | says anything else | `Failed` and `Refused` | the caller gets the server's words |

use std::fmt::Display;
use std::thread;
use std::time::{Duration, Instant};

use super::SqlStatement;
use crate::error::Error;
use crate::store::pool::ConnectionFailure;

/// How long a caller that doesn't wait is held up by another transaction: claims that come at once take a moment.
pub(in crate::store) const A_LOOK: Duration = Duration::from_secs(2);

/// How long a claim that is sent again later takes up its connection: heartbeats and completions need one, too.
const A_CLAIM: Duration = Duration::from_millis(200);

/// Why a statement has no reply.
pub(in crate::store) enum SqlFault {
    /// Another transaction goes first; sending it again is all there is to do.
    Yielded(Error),
    /// Another transaction holds the key's row, and may commit or roll back yet.
    Locked(Error),
    Failed(ConnectionFailure),
}

impl SqlFault {
    pub fn broken(error: Error) -> Self {
        Self::Failed(ConnectionFailure::Broken(error))
    }

    /// The connection is gone, or never came to be.
    pub fn lost(server: &str, cause: impl Display) -> Self {
        Self::broken(Error::away(format!(
            "the connection to {server} failed: {cause}; check whether the server is running"
        )))
    }

    /// Attaches the driver's error as the source of the error inside.
    pub fn with_source(self, source: impl std::error::Error + Send + Sync + 'static) -> Self {
        match self {
            Self::Yielded(error) => Self::Yielded(error.with_source(source)),
            Self::Locked(error) => Self::Locked(error.with_source(source)),
            Self::Failed(ConnectionFailure::Broken(error)) => {
                Self::broken(error.with_source(source))
            }
            Self::Failed(ConnectionFailure::Refused(error)) => {
                Self::Failed(ConnectionFailure::Refused(error.with_source(source)))
            }
        }
    }

    /// No answer came in time.
    pub fn late(server: &str) -> Self {
        Self::broken(Error::away(format!(
            "{server} didn't answer in time; check whether it is running, or overloaded"
        )))
    }
}

impl From<SqlFault> for ConnectionFailure {
    fn from(fault: SqlFault) -> Self {
        match fault {
            SqlFault::Yielded(error) | SqlFault::Locked(error) => Self::Refused(error),
            SqlFault::Failed(failure) => failure,
        }
    }
}

impl From<SqlFault> for Error {
    fn from(fault: SqlFault) -> Self {
        ConnectionFailure::from(fault).into()
    }
}

/// How long a call waits.
#[derive(Clone, Copy)]
pub(in crate::store) struct Patience {
    pub deadline: Instant,
    /// It is a claim whose caller doesn't wait for others.
    pub looks_once: bool,
}

impl Patience {
    pub fn until(deadline: Instant) -> Self {
        Self { deadline, looks_once: false }
    }

    /// Sends one of the store's statements, and again while other transactions are in its way.
    pub fn send<T>(
        self,
        statement: SqlStatement,
        mut attempt: impl FnMut() -> Result<T, SqlFault>,
    ) -> Result<T, SqlFault> {
        let until = match statement {
            _ if self.looks_once => self.deadline.min(Instant::now() + A_LOOK),
            _ if statement.is_of_a_claim() => self.deadline.min(Instant::now() + A_CLAIM),
            _ => self.deadline,
        };
        let mut locked = None;
        loop {
            match attempt() {
                Err(SqlFault::Yielded(_)) if Instant::now() < self.deadline => thread::yield_now(),
                Err(SqlFault::Locked(error)) if Instant::now() < until => locked = Some(error),
                // The deadline has come during another wait for that lock.
                Err(SqlFault::Failed(ConnectionFailure::Broken(error))) => {
                    return Err(SqlFault::broken(locked.unwrap_or(error)));
                }
                done => return done,
            }
        }
    }
}

/// Sends any other text, and again until then. Somebody may have locked the table.
pub(in crate::store) fn send_until<T>(
    until: Instant,
    mut attempt: impl FnMut() -> Result<T, SqlFault>,
) -> Result<T, ConnectionFailure> {
    loop {
        match attempt() {
            Err(SqlFault::Locked(_) | SqlFault::Yielded(_)) if Instant::now() < until => {}
            done => return Ok(done?),
        }
    }
}
