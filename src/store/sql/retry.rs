//! Classification of statement failures, and the retry policy for each class.
//!
//! | Cause | Fault | Handling |
//! |-|-|-|
//! | Server down, shutting down or read-only | `Failed(Broken)` | One retry on a new connection |
//! | Lock or statement timeout | `Locked` | Retried for a while, then reported as `Timeout`, or as `Store` for a locked table |
//! | Deadlock or serialization failure | `Conflict` | Retried until the deadline |
//! | Any other error | `Failed(Rejected)` | The caller gets the server's message |

use std::fmt::Display;
use std::thread;
use std::time::{Duration, Instant};

use super::SqlStatement;
use crate::error::{Error, ErrorKind};
use crate::store::Claim;
use crate::store::api::call_context::extended;
use crate::store::pool::{ConnectionFailure, Pool, Poolable};

/// How long a non-waiting claim retries while another transaction holds the row lock. The timeout
/// is not zero because concurrent claims block each other briefly.
pub(in crate::store) const NO_WAIT_LOCK_TIMEOUT: Duration = Duration::from_secs(2);

/// How long a waiting claim retries while another transaction holds the row lock. The timeout is
/// short because the claim occupies a pooled connection that heartbeats and completions may need.
/// The idempotency table repeats the claim later.
const CLAIM_LOCK_TIMEOUT: Duration = Duration::from_millis(200);

/// The reason why a statement failed.
pub(in crate::store) enum SqlFault {
    /// The server aborted the statement in favour of another transaction. The statement can be
    /// retried.
    Conflict(Error),
    /// Another transaction holds a lock, and may still commit or roll back.
    Locked(Error),
    Failed(ConnectionFailure),
}

impl SqlFault {
    pub fn broken(error: Error) -> Self {
        Self::Failed(ConnectionFailure::Broken(error))
    }

    /// Creates the fault for a connection that was lost or could not be established.
    pub fn connection_lost(server: &str, cause: impl Display) -> Self {
        Self::broken(Error::unavailable(format!(
            "the connection to {server} failed: {cause}; check whether the server is running"
        )))
    }

    /// Attaches the driver's error as the source of this fault's error.
    pub fn with_source(self, source: impl std::error::Error + Send + Sync + 'static) -> Self {
        match self {
            Self::Conflict(error) => Self::Conflict(error.with_source(source)),
            Self::Locked(error) => Self::Locked(error.with_source(source)),
            Self::Failed(ConnectionFailure::Broken(error)) => {
                Self::broken(error.with_source(source))
            }
            Self::Failed(ConnectionFailure::Rejected(error)) => {
                Self::Failed(ConnectionFailure::Rejected(error.with_source(source)))
            }
        }
    }

    /// Creates the fault for a server that did not respond before the deadline.
    pub fn timed_out(server: &str) -> Self {
        Self::broken(Error::unavailable(format!(
            "{server} did not respond in time; check whether it is running, or overloaded"
        )))
    }
}

impl From<SqlFault> for ConnectionFailure {
    fn from(fault: SqlFault) -> Self {
        match fault {
            SqlFault::Conflict(error) | SqlFault::Locked(error) => Self::Rejected(error),
            SqlFault::Failed(failure) => failure,
        }
    }
}

impl From<SqlFault> for Error {
    fn from(fault: SqlFault) -> Self {
        ConnectionFailure::from(fault).into()
    }
}

/// Limits how long a statement is retried.
#[derive(Clone, Copy)]
pub(in crate::store) struct RetryPolicy {
    pub deadline: Instant,
    /// Set for a claim whose caller does not wait for other leaders.
    no_wait: bool,
    /// Set if the caller of [`send`](Self::send) retries after a locked row.
    stops_at_locked_row: bool,
}

impl RetryPolicy {
    pub fn until(deadline: Instant) -> Self {
        Self { deadline, no_wait: false, stops_at_locked_row: false }
    }

    pub fn for_claim(claim: &Claim<'_>, deadline: Instant) -> Self {
        Self { no_wait: !claim.watch, ..Self::until(deadline) }
    }

    /// Calls `act` with a pooled connection, and with the policy for its statement.
    ///
    /// While the row is locked, the connection returns to the pool after each attempt. A few locked
    /// rows would otherwise occupy all connections, and the leases of other keys would expire.
    pub fn run_pooled<C: Poolable, T>(
        self,
        pool: &Pool<C>,
        statement: SqlStatement,
        mut act: impl FnMut(&mut C, Self) -> Result<T, ConnectionFailure>,
    ) -> Result<T, Error> {
        let mut until = None;
        let mut locked = None;
        loop {
            let result = pool.with(self.deadline, |connection| {
                until.get_or_insert_with(|| self.lock_deadline(statement));
                let result = act(connection, Self { stops_at_locked_row: true, ..self });
                match (result, locked.take()) {
                    // As in `send`, the deadline has probably expired in a wait for the same lock.
                    (Err(ConnectionFailure::Broken(_)), Some(lock_error)) => {
                        Err(ConnectionFailure::Broken(lock_error))
                    }
                    (result, _) => result,
                }
            });
            let Err(error) = result else { return result };
            let has_time = until.is_some_and(|until| Instant::now() < until);
            if has_time && is_locked_row(&error) {
                locked = Some(error);
            } else if error.is_busy() {
                // The locked row has used up the time in which the call could get a connection.
                return Err(locked.unwrap_or(error));
            } else {
                return Err(error);
            }
        }
    }

    /// Runs `attempt`, and retries it while other transactions block the statement.
    pub fn send<T>(
        self,
        statement: SqlStatement,
        mut attempt: impl FnMut() -> Result<T, SqlFault>,
    ) -> Result<T, SqlFault> {
        let deadline = self.extended_deadline();
        let until = self.lock_deadline(statement);
        let mut locked = None;
        loop {
            match attempt() {
                Err(SqlFault::Conflict(_)) if Instant::now() < deadline => thread::yield_now(),
                Err(SqlFault::Locked(error))
                    if self.stops_at_locked_row && is_locked_row(&error) =>
                {
                    return Err(SqlFault::Locked(error));
                }
                Err(SqlFault::Locked(error)) if Instant::now() < until => locked = Some(error),
                // If an earlier attempt found the row locked, the deadline probably expired while
                // this attempt waited for the same lock. Report the lock error.
                Err(SqlFault::Failed(ConnectionFailure::Broken(error))) => {
                    return Err(SqlFault::broken(locked.unwrap_or(error)));
                }
                done => return done,
            }
        }
    }

    /// The pool may have given a late call more time. If the retries ended earlier, the last lock
    /// timeout of a table that has just been unlocked would be reported as a locked key.
    fn extended_deadline(self) -> Instant {
        extended(self.deadline)
    }

    /// Returns until when a statement that is first sent now waits for a lock.
    fn lock_deadline(self, statement: SqlStatement) -> Instant {
        let deadline = self.extended_deadline();
        match statement {
            _ if self.no_wait => deadline.min(Instant::now() + NO_WAIT_LOCK_TIMEOUT),
            _ if statement.is_claim_step() => deadline.min(Instant::now() + CLAIM_LOCK_TIMEOUT),
            _ => deadline,
        }
    }
}

/// A locked table has the kind `Store` instead.
pub(in crate::store) fn is_locked_row(error: &Error) -> bool {
    error.kind() == ErrorKind::Timeout
}

/// Runs SQL other than a `SqlStatement`. While the table is locked, the SQL is retried up to the
/// deadline `until`.
pub(in crate::store) fn send_until<T>(
    until: Instant,
    mut attempt: impl FnMut() -> Result<T, SqlFault>,
) -> Result<T, ConnectionFailure> {
    loop {
        match attempt() {
            Err(SqlFault::Locked(_) | SqlFault::Conflict(_)) if Instant::now() < until => {}
            done => return Ok(done?),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::store::api::call_context::extend;

    #[test]
    fn late_call_retries_a_locked_statement_in_its_extra_time() {
        let deadline = Instant::now();
        extend(deadline, deadline + Duration::from_secs(3600));
        let mut replies = [Err(SqlFault::Locked(Error::store("locked"))), Ok(())].into_iter();
        let policy = RetryPolicy::until(deadline);
        assert!(policy.send(SqlStatement::Look, || replies.next().unwrap()).is_ok());
    }
}
