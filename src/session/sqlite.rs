//! Durable sessions for a single machine. A request's effects and its response are committed to one
//! SQLite file in the same transaction.
//!
//! | Result of a call | Transaction | In-memory table |
//! |-|-|-|
//! | executed, registered, kept alive, ... | commits user and session rows | matches the file |
//! | replayed or rejected | writes nothing | is ahead of the file until the next write |
//! | removed an expired session | commits session rows | matches the file |
//! | rejected because of an unsaved acknowledgement | commits session rows | matches the file |
//! | failed at any point | rolls back | invalid; reloaded by the next call |
//! | another process has written | | reloads the changed rows, or all rows |
//!
//! The in-memory table is a cache of the file. Every transaction compares the file's change counter
//! with the cached counter, so correctness depends neither on how the previous call ended nor on
//! other writers. For each recent change, a circular change log lists the clients whose rows were
//! written. A process that finds a gap in it reloads all sessions.
//!
//! A replay or rejection changes only the in-memory table, where it updates the session's last use,
//! its acknowledgement and the log time. A crash may lose those updates. The loss is safe. The
//! client repeats its acknowledgement with the next request, and the session's timeout then counts
//! from its last executed request. Any state that a rejection depends on is committed before the
//! call returns, so the request is also rejected after a restart.

use std::collections::BTreeSet;
use std::fmt;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use rusqlite::{Connection, OptionalExtension, Transaction, TransactionBehavior};

use super::{Applied, Builder, Save, SessionBegin, SessionRequest, SessionTable};
use crate::error::{Error, ErrorKind};
use crate::platform::fork;
use crate::store::sqlite::{
    self, FLAGS, ForkSafeConnection, InsideSqlite, Registration, SqliteFault,
};

/// How long a call waits for another process to release the write lock.
const BUSY_TIMEOUT: Duration = Duration::from_secs(5);

const VERSION: i64 = 1;

/// These tables may share a file with the application's tables and those of a store.
const SCHEMA: &str = "
    CREATE TABLE onceflight_session_table (
        one     INTEGER PRIMARY KEY CHECK (one = 1),
        version INTEGER NOT NULL,
        change  INTEGER NOT NULL,
        row     BLOB NOT NULL
    ) STRICT;
    CREATE TABLE onceflight_sessions (
        client BLOB PRIMARY KEY NOT NULL,
        row    BLOB NOT NULL
    ) STRICT;";

/// The circular change log. For each change, `clients` names the clients whose rows were written.
/// Each name is prefixed with a length byte.
const CHANGE_LOG_SCHEMA: &str = "
    CREATE TABLE IF NOT EXISTS onceflight_session_changes (
        place   INTEGER PRIMARY KEY,
        change  INTEGER NOT NULL,
        clients BLOB NOT NULL
    ) STRICT;";

/// Capacity of the change log. Replaying more changes than this is slower than a full reload.
const CHANGE_LOG_LEN: i64 = 4096;

/// A [`SessionTable`] stored in a SQLite file. Each request is executed once, even if the process
/// is killed at any point.
///
/// A request's writes to the file are committed atomically with its response. Several processes may
/// share a file.
///
/// ```
/// use onceflight::SessionTable;
/// use onceflight::session::{DurableSessions, SessionRequest};
///
/// # let directory = std::env::temp_dir().join(format!("onceflight-doc-{}", std::process::id()));
/// # std::fs::create_dir_all(&directory)?;
/// # let path = directory.join("accounts.db");
/// let mut sessions = DurableSessions::open(&path, SessionTable::builder())?;
/// sessions.connection().execute_batch("CREATE TABLE payments (amount INTEGER)")?;
///
/// let request = SessionRequest::implicit(b"client", 1);
/// for now in [1_000, 2_000] {
///     let applied = sessions.apply(&request, now, |transaction| {
///         transaction.execute("INSERT INTO payments VALUES (10)", [])?;
///         Ok::<_, Box<dyn std::error::Error>>((0, "paid"))
///     })?;
///     assert_eq!(applied.response.data(), b"paid");
/// }
/// let count = "SELECT count(*) FROM payments";
/// let count: i64 = sessions.connection().query_row(count, [], |row| row.get(0))?;
/// assert_eq!(1, count);
/// # drop(sessions);
/// # std::fs::remove_dir_all(&directory)?;
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
pub struct DurableSessions {
    connection: ForkSafeConnection,
    file: DatabaseFile,
    table: SessionTable,
    /// The file's change counter when `table` last matched the file, or `None` if `table` must be
    /// reloaded.
    cached_change: Option<i64>,
}

struct DatabaseFile {
    path: PathBuf,
    /// `None` if the application opened the connection.
    registration: Option<Registration>,
}

/// The result of a call, classified by its effect on the in-memory table.
enum Effect<T> {
    /// The call made no change that needs to survive a crash.
    Unchanged(Result<T, Error>),
    /// The call made a change that must be committed before the result is returned.
    Changed(Result<T, Error>),
}

impl DurableSessions {
    /// Opens or creates a file with the given limits. The connection uses WAL mode and syncs every
    /// commit to disk.
    ///
    /// # Errors
    /// - [`Invalid`](ErrorKind::Invalid): a limit is out of range or differs from the file's.
    /// - [`Store`](ErrorKind::Store): the file cannot be used or is from a newer version.
    /// - [`Format`](ErrorKind::Format): the session tables are corrupt.
    /// - [`Forked`](ErrorKind::Forked): the file was open when this process was forked.
    pub fn open(path: impl AsRef<Path>, limits: Builder) -> Result<Self, Error> {
        let (path, registration) = sqlite::register(path.as_ref())?;
        let file = DatabaseFile { path, registration: Some(registration) };
        let _inside = InsideSqlite::enter();
        let connection = connect(&file.path).map_err(|fault| fault.into_error(&file.path))?;
        Self::set_up(connection, file, limits)
    }

    /// Uses an existing connection without changing its settings. Those settings determine
    /// durability after a power failure and how long a call waits for other processes.
    ///
    /// # Errors
    /// Any error from [`open`](Self::open).
    pub fn with_connection(connection: Connection, limits: Builder) -> Result<Self, Error> {
        let path = PathBuf::from(connection.path().unwrap_or_default());
        let file = DatabaseFile { path, registration: None };
        let _inside = InsideSqlite::enter();
        Self::set_up(connection, file, limits)
    }

    fn set_up(connection: Connection, file: DatabaseFile, limits: Builder) -> Result<Self, Error> {
        let connection = ForkSafeConnection::new(connection, fork::register());
        let mut sessions = Self { connection, file, table: limits.build()?, cached_change: None };
        let Self { connection, file, table, cached_change } = &mut sessions;
        prepare(connection, table, cached_change).map_err(|fault| fault.into_error(&file.path))?;
        Ok(sessions)
    }

    /// Executes a request unless it was already executed, as [`SessionTable::apply`] does. The
    /// writes that `execute` makes in the transaction are committed together with the response.
    /// `execute` must not end the transaction.
    ///
    /// # Errors
    /// - Any error from [`SessionTable::apply`].
    /// - Any error from `execute`. The request is rolled back and may be retried.
    /// - [`Store`](ErrorKind::Store): if the commit failed, the request may or may not have been
    ///   executed. A retry then either replays the response or executes the request.
    /// - [`Format`](ErrorKind::Format), [`Forked`](ErrorKind::Forked): see [`open`](Self::open).
    pub fn apply<D: AsRef<[u8]>, E: From<Error>>(
        &mut self,
        request: &SessionRequest<'_>,
        now_ms: u64,
        execute: impl FnOnce(&Transaction<'_>) -> Result<(i32, D), E>,
    ) -> Result<Applied, E> {
        self.transact(|table, transaction| {
            Ok(match table.begin(request, now_ms) {
                Err(error) => Effect::Unchanged(Err(error)),
                Ok(SessionBegin::Replayed(response)) => {
                    Effect::Unchanged(Ok(Applied { response, replayed: true }))
                }
                Ok(SessionBegin::Lead) => {
                    let (status, data) = execute(transaction)?;
                    let recorded = table.record(request, status, data.as_ref());
                    Effect::Changed(recorded.map(|response| Applied { response, replayed: false }))
                }
            })
        })
    }

    /// Calls [`SessionTable::register`] and commits the change.
    ///
    /// # Errors
    /// Any error from [`SessionTable::register`], or [`Store`](ErrorKind::Store),
    /// [`Format`](ErrorKind::Format), [`Forked`](ErrorKind::Forked).
    pub fn register(
        &mut self,
        client: impl AsRef<[u8]>,
        nonce: impl AsRef<[u8]>,
        now_ms: u64,
    ) -> Result<u64, Error> {
        self.change(|table| table.register(client, nonce, now_ms))
    }

    /// Calls [`SessionTable::keep_alive`] and commits the change.
    ///
    /// # Errors
    /// Any error from [`SessionTable::keep_alive`], or [`Store`](ErrorKind::Store),
    /// [`Format`](ErrorKind::Format), [`Forked`](ErrorKind::Forked).
    pub fn keep_alive(
        &mut self,
        client: impl AsRef<[u8]>,
        incarnation: u64,
        now_ms: u64,
    ) -> Result<(), Error> {
        self.change(|table| table.keep_alive(client, incarnation, now_ms))
    }

    /// Calls [`SessionTable::unregister_incarnation`] and commits the change.
    ///
    /// # Errors
    /// Any error from [`SessionTable::unregister_incarnation`], or [`Store`](ErrorKind::Store),
    /// [`Format`](ErrorKind::Format), [`Forked`](ErrorKind::Forked).
    pub fn unregister_incarnation(
        &mut self,
        client: impl AsRef<[u8]>,
        incarnation: u64,
    ) -> Result<(), Error> {
        self.change(|table| table.unregister_incarnation(client, incarnation))
    }

    /// Calls [`SessionTable::unregister`] and commits the change.
    ///
    /// # Errors
    /// Any error from [`SessionTable::unregister`], or [`Store`](ErrorKind::Store),
    /// [`Format`](ErrorKind::Format), [`Forked`](ErrorKind::Forked).
    pub fn unregister(&mut self, client: impl AsRef<[u8]>) -> Result<(), Error> {
        self.change(|table| table.unregister(client))
    }

    /// Calls [`SessionTable::expire`] and commits the change.
    ///
    /// # Errors
    /// Any error from [`SessionTable::expire`], or [`Store`](ErrorKind::Store),
    /// [`Format`](ErrorKind::Format), [`Forked`](ErrorKind::Forked).
    pub fn expire(&mut self, now_ms: u64) -> Result<u64, Error> {
        self.change(|table| table.expire(now_ms))
    }

    /// Calls [`SessionTable::upgrade`] and commits the change.
    ///
    /// # Errors
    /// [`Store`](ErrorKind::Store), [`Format`](ErrorKind::Format), [`Forked`](ErrorKind::Forked).
    pub fn upgrade(&mut self) -> Result<(), Error> {
        self.change(SessionTable::upgrade)
    }

    /// Calls [`SessionTable::set_limits`] and commits the change, which affects every process that
    /// has the file open. Later calls to `open` must pass the new limits.
    ///
    /// # Errors
    /// Any error from [`SessionTable::set_limits`], or [`Store`](ErrorKind::Store),
    /// [`Format`](ErrorKind::Format), [`Forked`](ErrorKind::Forked).
    pub fn set_limits(&mut self, limits: Builder) -> Result<(), Error> {
        self.change(|table| table.set_limits(limits))
    }

    /// Returns an up-to-date, read-only view of the sessions in the file.
    ///
    /// # Errors
    /// [`Store`](ErrorKind::Store), [`Format`](ErrorKind::Format), [`Forked`](ErrorKind::Forked).
    pub fn sessions(&mut self) -> Result<&SessionTable, Error> {
        self.check()?;
        let _inside = InsideSqlite::enter();
        let Self { connection, file, table, cached_change } = self;
        // The transaction ensures a consistent view of the rows.
        let transaction = connection.transaction().map_err(SqliteFault::from);
        transaction
            .and_then(|transaction| refresh(&transaction, table, cached_change))
            .map_err(|fault| fault.into_error(&file.path))?;
        Ok(table)
    }

    /// Returns the connection, for reading committed data and creating tables.
    pub fn connection(&self) -> &Connection {
        &self.connection
    }

    fn check(&self) -> Result<(), Error> {
        if !self.connection.is_ours() {
            return Err(ErrorKind::Forked.into());
        }
        self.file
            .registration
            .as_ref()
            .map_or(Ok(()), |registration| registration.check(&self.file.path))
    }

    fn change<T>(
        &mut self,
        operation: impl FnOnce(&mut SessionTable) -> Result<T, Error>,
    ) -> Result<T, Error> {
        self.transact(|table, _| {
            let result = operation(table);
            Ok(if result.is_ok() { Effect::Changed(result) } else { Effect::Unchanged(result) })
        })
    }

    fn transact<T, E: From<Error>>(
        &mut self,
        operation: impl FnOnce(&mut SessionTable, &Transaction<'_>) -> Result<Effect<T>, E>,
    ) -> Result<T, E> {
        self.check()?;
        let _inside = InsideSqlite::enter();
        let Self { connection, file, table, cached_change } = self;
        let to_error = |fault: SqliteFault| fault.into_error(&file.path);
        let transaction = lock(connection).map_err(to_error)?;
        refresh(&transaction, table, cached_change).map_err(to_error)?;
        // Invalidate the cache for now. If an error or a panic rolls the transaction back, the next
        // call reloads the table.
        let change = cached_change.take();
        let result = match operation(table, &transaction)? {
            Effect::Unchanged(result) if !table.must_save(&result) => result,
            Effect::Unchanged(result) | Effect::Changed(result) => {
                commit(transaction, table).map_err(to_error)?;
                *cached_change = change.map(|change| change + 1);
                return Ok(result?);
            }
        };
        *cached_change = change;
        Ok(result?)
    }
}

impl SessionTable {
    /// Returns `true` if `result` may depend on unsaved changes. If those changes were lost, a
    /// reloaded table could execute a request that has already been rejected.
    fn must_save<T>(&self, result: &Result<T, Error>) -> bool {
        let Some(changes) = &self.changes else { return false };
        let stale = matches!(result, Err(error) if error.kind() == ErrorKind::SeqStale);
        changes.has_removed() || stale && changes.floor_raised
    }
}

fn connect(path: &Path) -> Result<Connection, SqliteFault> {
    let connection = Connection::open_with_flags(path, FLAGS)?;
    connection.busy_timeout(BUSY_TIMEOUT)?;
    // A commit must be durable before its result is returned.
    connection.pragma_update(None, "synchronous", "FULL")?;
    connection.pragma_update(None, "fullfsync", true)?; // see store/sqlite/connection.rs
    let until = sqlite::to_timestamp(Instant::now() + BUSY_TIMEOUT);
    sqlite::use_wal(&connection, path, |tries| sqlite::wait(tries, until))?;
    Ok(connection)
}

/// Begins a transaction that takes the write lock immediately, so that its reads stay valid until
/// the commit.
fn lock(connection: &mut Connection) -> Result<Transaction<'_>, SqliteFault> {
    Ok(connection.transaction_with_behavior(TransactionBehavior::Immediate)?)
}

/// Creates the session tables if necessary, loads them, and checks that their limits match those of
/// `table`.
fn prepare(
    connection: &mut Connection,
    table: &mut SessionTable,
    cached_change: &mut Option<i64>,
) -> Result<(), SqliteFault> {
    let transaction = lock(connection)?;
    let exists = "SELECT 1 FROM sqlite_schema WHERE name = 'onceflight_session_table'";
    let is_new = !transaction.prepare(exists)?.exists([])?;
    if is_new {
        transaction.execute_batch(SCHEMA)?;
    }
    transaction.execute_batch(CHANGE_LOG_SCHEMA)?;
    if is_new {
        table.save(&mut Rows::new(&transaction))?;
    }
    let wanted = table.limits;
    refresh(&transaction, table, cached_change)?;
    if table.limits != wanted {
        let detail = format!(
            "the file's sessions have other limits: {wanted:?} were given, and the file has {:?}; open it with the limits of the file, then call set_limits",
            table.limits
        );
        return Err(SqliteFault::Store(Error::new(ErrorKind::Invalid, detail)));
    }
    Ok(transaction.commit()?)
}

/// Brings `table` up to date with the file.
fn refresh(
    transaction: &Transaction<'_>,
    table: &mut SessionTable,
    cached_change: &mut Option<i64>,
) -> Result<(), SqliteFault> {
    let state = "SELECT version, change FROM onceflight_session_table";
    let state = transaction
        .prepare_cached(state)?
        .query_row([], |row| Ok((row.get(0)?, row.get(1)?)))
        .optional()?;
    let Some((VERSION, change)) = state else {
        return Err(SqliteFault::Store(unsupported_version(
            state.map_or(0, |(version, _)| version),
        )));
    };
    if *cached_change != Some(change) && !catch_up(transaction, table, *cached_change, change)? {
        *table = load(transaction)?;
    }
    *cached_change = Some(change);
    Ok(())
}

/// Applies the changes made since `cached_change`. Returns `false` if the change log does not cover
/// them and the table must be reloaded.
fn catch_up(
    transaction: &Transaction<'_>,
    table: &mut SessionTable,
    cached_change: Option<i64>,
    change: i64,
) -> Result<bool, SqliteFault> {
    let Some(cached_change) = cached_change
        .filter(|cached_change| (1..=CHANGE_LOG_LEN).contains(&(change - cached_change)))
    else {
        return Ok(false);
    };
    let clients = "SELECT clients FROM onceflight_session_changes WHERE place = ?1 AND change = ?2";
    let mut clients = transaction.prepare_cached(clients)?;
    let mut changed = BTreeSet::new();
    for change in cached_change + 1..=change {
        let names =
            clients.query_row((change % CHANGE_LOG_LEN, change), |row| row.get::<_, Vec<u8>>(0));
        let Some(names) = names.optional()? else { return Ok(false) };
        let mut names = &names[..];
        while let Some((&len, rest)) = names.split_first() {
            let Some((name, rest)) = rest.split_at_checked(len.into()) else { return Ok(false) };
            changed.insert(name.to_vec());
            names = rest;
        }
    }
    let row = "SELECT row FROM onceflight_sessions WHERE client = ?1";
    let mut row = transaction.prepare_cached(row)?;
    let mut rows = Vec::with_capacity(changed.len());
    for client in changed {
        let found = row.query_row([&client], |row| row.get(0)).optional()?;
        rows.push((client, found));
    }
    Ok(table.catch_up(&table_row(transaction)?, rows)?)
}

fn table_row(transaction: &Transaction<'_>) -> Result<Vec<u8>, SqliteFault> {
    let row = "SELECT row FROM onceflight_session_table";
    Ok(transaction.prepare_cached(row)?.query_row([], |row| row.get(0))?)
}

fn load(transaction: &Transaction<'_>) -> Result<SessionTable, SqliteFault> {
    let row = table_row(transaction)?;
    let mut rows = transaction.prepare_cached("SELECT row FROM onceflight_sessions")?;
    let rows: Vec<Vec<u8>> =
        rows.query_map([], |row| row.get(0))?.collect::<rusqlite::Result<_>>()?;
    Ok(SessionTable::load(&row, rows)?)
}

fn commit(transaction: Transaction<'_>, table: &mut SessionTable) -> Result<(), SqliteFault> {
    // SQLite may have rolled the transaction back after an error that `execute` ignored.
    if transaction.is_autocommit() {
        let detail = "the transaction ended during the request, so its changes may be lost; leave the commit to the table";
        return Err(SqliteFault::Store(Error::new(ErrorKind::Invalid, detail)));
    }
    table.save(&mut Rows::new(&transaction))?;
    Ok(transaction.commit()?)
}

fn unsupported_version(version: i64) -> Error {
    Error::store(format!(
        "the tables of sessions have version {version}, and this build knows {VERSION}; use a newer build, or another file"
    ))
}

/// Writes rows within a transaction.
struct Rows<'t> {
    transaction: &'t Transaction<'t>,
    /// The clients whose rows were written, encoded for the change log.
    clients: Vec<u8>,
}

impl<'t> Rows<'t> {
    fn new(transaction: &'t Transaction<'t>) -> Self {
        Self { transaction, clients: Vec::new() }
    }

    fn add_to_change_log(&mut self, client: &[u8]) {
        self.clients.push(u8::try_from(client.len()).expect("a client's name"));
        self.clients.extend_from_slice(client);
    }
}

impl Save for Rows<'_> {
    type Error = SqliteFault;

    fn put_table(&mut self, row: &[u8]) -> Result<(), SqliteFault> {
        let put = "INSERT INTO onceflight_session_table VALUES (1, ?1, 1, ?2)
            ON CONFLICT DO UPDATE SET change = change + 1, row = excluded.row RETURNING change";
        let put = self.transaction.prepare_cached(put)?.query_row((VERSION, row), |row| row.get(0));
        let change: i64 = put?;
        let log = "INSERT OR REPLACE INTO onceflight_session_changes VALUES (?1, ?2, ?3)";
        let clients = std::mem::take(&mut self.clients);
        self.transaction.prepare_cached(log)?.execute((
            change % CHANGE_LOG_LEN,
            change,
            clients,
        ))?;
        Ok(())
    }

    fn put_session(&mut self, client: &[u8], row: &[u8]) -> Result<(), SqliteFault> {
        let put = "INSERT INTO onceflight_sessions VALUES (?1, ?2)
            ON CONFLICT DO UPDATE SET row = excluded.row";
        self.transaction.prepare_cached(put)?.execute((client, row))?;
        self.add_to_change_log(client);
        Ok(())
    }

    fn delete_session(&mut self, client: &[u8]) -> Result<(), SqliteFault> {
        let delete = "DELETE FROM onceflight_sessions WHERE client = ?1";
        self.transaction.prepare_cached(delete)?.execute([client])?;
        self.add_to_change_log(client);
        Ok(())
    }
}

impl fmt::Debug for DurableSessions {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("DurableSessions").field("path", &self.file.path).finish_non_exhaustive()
    }
}
