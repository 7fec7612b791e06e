//! Distinguishes a locked table from a locked key.
//!
//! The server reports both with the same error. A locked key belongs to another caller's
//! transaction, so the claim fails with [`Timeout`](ErrorKind::Timeout). A table that is locked, as
//! by `REINDEX` or `VACUUM FULL`, says nothing about the key. A call waits for it until its
//! deadline, and then fails with [`Store`](ErrorKind::Store). After each lock timeout, the store
//! therefore sends a *probe*, which needs the table's locks but no row.
//!
//! A locked table blocks heartbeats too, so the lease of a healthy leader can expire. A process
//! that has found the table locked gives such leaders a grace period before it takes over.
//!
//! A commit that waits for an absent synchronous standby keeps its keys locked, even after its client
//! has given up. A claim that was repeated on a new connection would thus wait for itself without
//! limit. While commits are stalled, a claim on a locked key fails with `Store` at its deadline.

use std::sync::OnceLock;
use std::sync::atomic::Ordering;
use std::thread;
use std::time::{Duration, Instant};

use tokio_postgres::Row;

use super::PostgresStore;
use super::template::Schema;
use crate::error::{Error, ErrorKind};
use crate::platform::clock::{self, Timestamp};
use crate::platform::sync::AtomicU64;
use crate::store::sql::claim::column;
use crate::store::sql::retry::is_locked_row;
use crate::store::sql::rows::Cells;
use crate::store::sql::steps::SqlReply;
use crate::store::{PostgresStatement, RecordId, RecordState};

/// Planning a write takes its locks on the table and the indexes, and `EXPLAIN` executes nothing.
/// The two statements form one implicit transaction, so the probe also works behind a pooler.
const PROBE: &str = "SET LOCAL lock_timeout TO '1ms';
    EXPLAIN DELETE FROM {schema}.onceflight_records WHERE id IS NULL";

/// Returns a row if a commit waits for a synchronous standby, and has taken unusually long. Every role
/// can see that for its own sessions.
const STALLED_COMMIT: &str = "SELECT 1 FROM pg_stat_get_activity(NULL)
    WHERE wait_event = 'SyncRep' AND query_start < clock_timestamp() - interval '500 ms' LIMIT 1";

const PROBE_INTERVAL: Duration = Duration::from_millis(100);

/// The timeout of the probe that explains an error in the caller's transaction.
const TRANSACTION_PROBE_TIMEOUT: Duration = Duration::from_secs(1);

/// How long a leader has to reconnect and renew its lease after the table was last found locked.
const HEARTBEAT_GRACE: Duration = Duration::from_secs(2);

const LOCKED: &str = "the table of onceflight is locked or was recently, as by REINDEX, \
    VACUUM FULL or a migration; try again when that has ended";

/// What the connections of one store know about the lock on its table.
#[derive(Default)]
pub(super) struct TableLock {
    probe: OnceLock<String>,
    /// When the table was last found locked, or 0 if it never was.
    seen_at: AtomicU64,
}

impl TableLock {
    pub fn set_schema(&self, schema: &Schema) {
        self.probe.get_or_init(|| schema.fill(PROBE));
    }

    /// Returns the text of the probe, or `None` while the store is still looking for its table.
    pub fn probe(&self) -> Option<&str> {
        self.probe.get().map(String::as_str)
    }

    /// Records that the table is locked, and returns the error that replaces the lock `timeout`.
    pub fn report(&self, server: &str, timeout: &Error) -> Error {
        self.seen_at.store(clock::now(), Ordering::Relaxed);
        locked_error(server).with_source_of(timeout)
    }

    fn was_seen_since(&self, time: Timestamp) -> bool {
        self.seen_at.load(Ordering::Relaxed) > time
    }

    pub fn is_in_grace_period(&self) -> bool {
        self.was_seen_since(clock::now().saturating_sub(clock::span(HEARTBEAT_GRACE)))
    }
}

impl PostgresStore {
    /// Runs one statement of a claim with `send`, and repeats it after the table was locked.
    pub(super) fn send_claim_step(
        &self,
        statement: PostgresStatement,
        deadline: Instant,
        send: impl Fn() -> Result<SqlReply<Row>, Error>,
    ) -> Result<SqlReply<Row>, Error> {
        loop {
            let error = match send() {
                Err(error) if error.is_table_locked() => error,
                Err(error)
                    if is_locked_row(&error) && self.probe_commits(deadline) == Some(true) =>
                {
                    self.wait_for_commits(deadline)?;
                    continue;
                }
                Ok(reply) if self.awaits_heartbeat(statement, &reply) => {
                    locked_error(&self.server.name)
                }
                result => return result,
            };
            if !self.wait_for_table(deadline) {
                return Err(error);
            }
            if statement == PostgresStatement::Replace {
                // An empty reply makes the claim read the record again, which subjects a takeover
                // to the grace period.
                return Ok(Vec::new().into());
            }
        }
    }

    /// Replaces the error of a call that has reached its deadline while the table was locked. Such a
    /// call may have been waiting for a reply, or for a connection that another blocked call holds.
    pub(super) fn explain_late_error(&self, error: Error, deadline: Instant) -> Error {
        let is_late = error.kind() == ErrorKind::Store && Instant::now() >= deadline;
        if is_late && !error.is_table_locked() && self.server.table_lock.is_in_grace_period() {
            return locked_error(&self.server.name).with_source_of(&error);
        }
        error
    }

    /// Replaces a lock timeout in the caller's transaction, if the table is locked. The error has
    /// aborted that transaction, so the probe uses one of the store's connections.
    pub(super) fn explain_transaction_error(&self, error: Error) -> Error {
        if error.kind() != ErrorKind::Timeout {
            return error;
        }
        let failed_at = clock::now();
        // The result is not needed, because a lock is recorded even if it blocks the connection's
        // setup instead of the probe.
        let _ = self.probe_table(clock::instant_after(TRANSACTION_PROBE_TIMEOUT));
        if self.server.table_lock.was_seen_since(failed_at) {
            return locked_error(&self.server.name).with_source_of(&error);
        }
        error
    }

    /// Returns whether a claim has found an expired lease during the grace period.
    fn awaits_heartbeat(&self, statement: PostgresStatement, reply: &SqlReply<Row>) -> bool {
        matches!(statement, PostgresStatement::Find | PostgresStatement::Insert)
            && self.server.table_lock.is_in_grace_period()
            && reply.rows.iter().any(has_expired_lease)
    }

    /// Sleeps at least once, and until the table is no longer found locked. No connection is held
    /// between the probes, because heartbeats need them. Returns `false` at the deadline.
    fn wait_for_table(&self, deadline: Instant) -> bool {
        loop {
            thread::sleep(PROBE_INTERVAL.min(deadline.saturating_duration_since(Instant::now())));
            if Instant::now() >= deadline {
                return false;
            }
            if !self.probe_table(deadline).is_err_and(|error| error.is_table_locked()) {
                return Instant::now() < deadline;
            }
        }
    }

    /// Sleeps until no commit is stalled, and fails at the deadline.
    fn wait_for_commits(&self, deadline: Instant) -> Result<(), Error> {
        loop {
            thread::sleep(PROBE_INTERVAL.min(deadline.saturating_duration_since(Instant::now())));
            if Instant::now() >= deadline {
                return Err(Error::store(format!(
                    "{}: commits wait for a synchronous standby; check the standby, or remove it from synchronous_standby_names",
                    self.server.name
                )));
            }
            if self.probe_commits(deadline) == Some(false) {
                return Ok(());
            }
        }
    }

    /// Returns whether a commit is stalled, or `None` if the server has not told.
    fn probe_commits(&self, deadline: Instant) -> Option<bool> {
        // A probe that is cut short by the deadline would cost its connection.
        if Instant::now() + PROBE_INTERVAL >= deadline {
            return None;
        }
        let rows =
            self.pool.with(deadline, |connection| connection.query(STALLED_COMMIT, deadline));
        Some(!rows.ok()?.is_empty())
    }

    fn probe_table(&self, deadline: Instant) -> Result<(), Error> {
        self.pool.with(deadline, |connection| Ok(connection.probe_table(deadline)?))
    }
}

/// Returns whether a row with the columns of `Find` is in progress, but has no lease left.
fn has_expired_lease(row: &Row) -> bool {
    // The ID only appears in decoding errors, which the claim itself reports.
    let cells = Cells { row, id: RecordId([0; 16]) };
    cells.state(column::STATE) == Ok(RecordState::InProgress)
        && cells.duration(column::LEASE_LEFT) == Ok(Some(Duration::ZERO))
}

fn locked_error(server: &str) -> Error {
    Error::store(format!("{server}: {LOCKED}")).with_table_locked()
}
