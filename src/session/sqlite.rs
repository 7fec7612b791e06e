//! Sessions on one machine: the requests, what they change and what was said to them, in one SQLite file
//! and in one transaction.
//!
//! | call | transaction | in memory |
//! |-|-|-|
//! | executed; registered, kept alive, ... | the user's rows, the sessions' rows, committed | as in the file |
//! | replayed, or refused | nothing is written | the use, the ack and the time, saved with the next that writes |
//! | removed an expired session, or refused because of an ack that isn't saved | the sessions' rows, committed | as in the file |
//! | failed, anywhere | rolled back | counts for nothing: loaded anew by the next call |
//! | another process has written | | the rows that have changed are read, or all |
//!
//! What is in memory is a copy of the file. The table's own row has the number of the last change, which
//! every transaction compares: so nothing depends on how the last call ended, nor on who else writes. A ring of the
//! last changes says whose rows each has written. A process that finds a gap there, since the first releases write
//! none, loads all sessions.
//! What a replay or a refusal leaves may be lost with the process: an ack comes again with the next
//! request, and a session that was only asked for its past expires by its last request. What a refusal
//! depends on is saved before the caller gets it: after a restart the request is refused too.

use std::collections::BTreeSet;
use std::fmt;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use rusqlite::{Connection, OptionalExtension, Transaction, TransactionBehavior};

use super::{Applied, Builder, Save, SessionBegin, SessionRequest, SessionTable};
use crate::error::{Error, ErrorKind};
use crate::platform::fork;
use crate::store::sqlite::{self, FLAGS, InsideSqlite, Listing, Own, SqliteFault};

/// How long a call waits for another process that writes.
const PATIENCE: Duration = Duration::from_secs(5);

const VERSION: i64 = 1;

/// Beside the tables of an application, and those of a store.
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

/// Which clients' rows a change has written: `clients` has their names, each after its length in a byte.
const RING: &str = "
    CREATE TABLE IF NOT EXISTS onceflight_session_changes (
        place   INTEGER PRIMARY KEY,
        change  INTEGER NOT NULL,
        clients BLOB NOT NULL
    ) STRICT;";

/// How many changes the ring has. To catch up with more takes longer than to load all.
const CHANGES: i64 = 4096;

/// A [`SessionTable`] in a SQLite file. Requests are executed once, even if the process is killed at any moment.
///
/// What a request writes to the file is committed together with its response. Several processes may share a file.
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
    connection: Own,
    place: Place,
    table: SessionTable,
    /// The change that `table` is a copy of. `None`: of nothing.
    copied: Option<i64>,
}

struct Place {
    path: PathBuf,
    /// Of a file that was opened here, not by the user.
    listing: Option<Listing>,
}

/// What a call has done to the table in memory.
enum Done<T> {
    /// Nothing that must outlive the process.
    Told(Result<T, Error>),
    /// Nobody is told before it is on the disk.
    Changed(Result<T, Error>),
}

impl DurableSessions {
    /// Opens a file with these limits, and creates it if there is none. It uses WAL mode, and syncs every commit to the disk.
    ///
    /// # Errors
    /// [`Invalid`](ErrorKind::Invalid): a limit is out of range, or differs from those of the file.
    /// [`Store`](ErrorKind::Store): the file can't be used, or is from a newer version. [`Format`](ErrorKind::Format): the
    /// file's tables are damaged. [`Forked`](ErrorKind::Forked): the file was open when this process was forked.
    pub fn open(path: impl AsRef<Path>, limits: Builder) -> Result<Self, Error> {
        let (path, listing) = sqlite::list(path.as_ref())?;
        let place = Place { path, listing: Some(listing) };
        let _inside = InsideSqlite::enter();
        let connection = connect(&place.path).map_err(|fault| fault.at(&place.path))?;
        Self::set_up(connection, place, limits)
    }

    /// Uses your connection with its settings. They decide what survives a power cut, and how long a call waits for other
    /// processes.
    ///
    /// # Errors
    /// Those of [`open`](Self::open).
    pub fn with_connection(connection: Connection, limits: Builder) -> Result<Self, Error> {
        let path = PathBuf::from(connection.path().unwrap_or_default());
        let place = Place { path, listing: None };
        let _inside = InsideSqlite::enter();
        Self::set_up(connection, place, limits)
    }

    fn set_up(connection: Connection, place: Place, limits: Builder) -> Result<Self, Error> {
        let connection = Own::new(connection, fork::enrol());
        let mut sessions = Self { connection, place, table: limits.build()?, copied: None };
        let Self { connection, place, table, copied } = &mut sessions;
        prepare(connection, table, copied).map_err(|fault| fault.at(&place.path))?;
        Ok(sessions)
    }

    /// Executes a request unless it was executed before, as [`SessionTable::apply`] does. What `execute` writes in the
    /// transaction is committed together with the response. `execute` must not end the transaction.
    ///
    /// # Errors
    /// Those of [`SessionTable::apply`]. Those of `execute`: nothing is left of the request, and it may be sent again.
    /// [`Store`](ErrorKind::Store): if the commit failed, the request may be executed or not, and the next call finds out.
    /// [`Format`](ErrorKind::Format), [`Forked`](ErrorKind::Forked): see [`open`](Self::open).
    pub fn apply<D: AsRef<[u8]>, E: From<Error>>(
        &mut self,
        request: &SessionRequest<'_>,
        now_ms: u64,
        execute: impl FnOnce(&Transaction<'_>) -> Result<(i32, D), E>,
    ) -> Result<Applied, E> {
        self.transact(|table, transaction| {
            Ok(match table.begin(request, now_ms) {
                Err(refused) => Done::Told(Err(refused)),
                Ok(SessionBegin::Replayed(response)) => {
                    Done::Told(Ok(Applied { response, replayed: true }))
                }
                Ok(SessionBegin::Lead) => {
                    let (status, data) = execute(transaction)?;
                    let recorded = table.record(request, status, data.as_ref());
                    Done::Changed(recorded.map(|response| Applied { response, replayed: false }))
                }
            })
        })
    }

    /// Does what [`SessionTable::register`] does.
    ///
    /// # Errors
    /// Those of [`SessionTable::register`], and [`Store`](ErrorKind::Store), [`Format`](ErrorKind::Format),
    /// [`Forked`](ErrorKind::Forked).
    pub fn register(
        &mut self,
        client: impl AsRef<[u8]>,
        nonce: impl AsRef<[u8]>,
        now_ms: u64,
    ) -> Result<u64, Error> {
        self.change(|table| table.register(client, nonce, now_ms))
    }

    /// Does what [`SessionTable::keep_alive`] does.
    ///
    /// # Errors
    /// Those of [`SessionTable::keep_alive`], and [`Store`](ErrorKind::Store), [`Format`](ErrorKind::Format),
    /// [`Forked`](ErrorKind::Forked).
    pub fn keep_alive(
        &mut self,
        client: impl AsRef<[u8]>,
        incarnation: u64,
        now_ms: u64,
    ) -> Result<(), Error> {
        self.change(|table| table.keep_alive(client, incarnation, now_ms))
    }

    /// Does what [`SessionTable::unregister_incarnation`] does.
    ///
    /// # Errors
    /// Those of [`SessionTable::unregister_incarnation`], and [`Store`](ErrorKind::Store), [`Format`](ErrorKind::Format),
    /// [`Forked`](ErrorKind::Forked).
    pub fn unregister_incarnation(
        &mut self,
        client: impl AsRef<[u8]>,
        incarnation: u64,
    ) -> Result<(), Error> {
        self.change(|table| table.unregister_incarnation(client, incarnation))
    }

    /// Does what [`SessionTable::unregister`] does.
    ///
    /// # Errors
    /// Those of [`SessionTable::unregister`], and [`Store`](ErrorKind::Store), [`Format`](ErrorKind::Format),
    /// [`Forked`](ErrorKind::Forked).
    pub fn unregister(&mut self, client: impl AsRef<[u8]>) -> Result<(), Error> {
        self.change(|table| table.unregister(client))
    }

    /// Does what [`SessionTable::expire`] does.
    ///
    /// # Errors
    /// Those of [`SessionTable::expire`], and [`Store`](ErrorKind::Store), [`Format`](ErrorKind::Format),
    /// [`Forked`](ErrorKind::Forked).
    pub fn expire(&mut self, now_ms: u64) -> Result<u64, Error> {
        self.change(|table| table.expire(now_ms))
    }

    /// Does what [`SessionTable::upgrade`] does. Earlier versions can't open the file any more.
    ///
    /// # Errors
    /// [`Store`](ErrorKind::Store), [`Format`](ErrorKind::Format), [`Forked`](ErrorKind::Forked).
    pub fn upgrade(&mut self) -> Result<(), Error> {
        self.change(SessionTable::upgrade)
    }

    /// Does what [`SessionTable::set_limits`] does, for all processes that have the file open. From then on, open the file with
    /// these limits.
    ///
    /// # Errors
    /// Those of [`SessionTable::set_limits`], and [`Store`](ErrorKind::Store), [`Format`](ErrorKind::Format),
    /// [`Forked`](ErrorKind::Forked).
    pub fn set_limits(&mut self, limits: Builder) -> Result<(), Error> {
        self.change(|table| table.set_limits(limits))
    }

    /// The sessions in the file, to read them.
    ///
    /// # Errors
    /// [`Store`](ErrorKind::Store), [`Format`](ErrorKind::Format), [`Forked`](ErrorKind::Forked).
    pub fn sessions(&mut self) -> Result<&SessionTable, Error> {
        self.check()?;
        let _inside = InsideSqlite::enter();
        let Self { connection, place, table, copied } = self;
        // In a transaction, so that the rows are those of one moment.
        let transaction = connection.transaction().map_err(SqliteFault::from);
        transaction
            .and_then(|transaction| copy(&transaction, table, copied))
            .map_err(|fault| fault.at(&place.path))?;
        Ok(table)
    }

    /// The connection, to read what was committed, and to create tables.
    pub fn connection(&self) -> &Connection {
        &self.connection
    }

    fn check(&self) -> Result<(), Error> {
        if !self.connection.is_ours() {
            return Err(ErrorKind::Forked.into());
        }
        self.place.listing.as_ref().map_or(Ok(()), |listing| listing.check(&self.place.path))
    }

    fn change<T>(
        &mut self,
        act: impl FnOnce(&mut SessionTable) -> Result<T, Error>,
    ) -> Result<T, Error> {
        self.transact(|table, _| {
            let told = act(table);
            Ok(if told.is_ok() { Done::Changed(told) } else { Done::Told(told) })
        })
    }

    fn transact<T, E: From<Error>>(
        &mut self,
        act: impl FnOnce(&mut SessionTable, &Transaction<'_>) -> Result<Done<T>, E>,
    ) -> Result<T, E> {
        self.check()?;
        let _inside = InsideSqlite::enter();
        let Self { connection, place, table, copied } = self;
        let at = |fault: SqliteFault| fault.at(&place.path);
        let transaction = lock(connection).map_err(at)?;
        copy(&transaction, table, copied).map_err(at)?;
        // Whatever ends this early, by an error or a panic: it is rolled back, and copied anew.
        let change = copied.take();
        let told = match act(table, &transaction)? {
            Done::Told(told) if !table.must_save(&told) => told,
            Done::Told(told) | Done::Changed(told) => {
                commit(transaction, table).map_err(at)?;
                *copied = change.map(|change| change + 1);
                return Ok(told?);
            }
        };
        *copied = change;
        Ok(told?)
    }
}

impl SessionTable {
    /// Whether the answer may follow from changes that aren't saved. A table that is loaded would execute a request that
    /// was refused.
    fn must_save<T>(&self, told: &Result<T, Error>) -> bool {
        let Some(changes) = &self.changes else { return false };
        let stale = matches!(told, Err(error) if error.kind() == ErrorKind::SeqStale);
        changes.has_removed() || stale && changes.floor_raised
    }
}

fn connect(path: &Path) -> Result<Connection, SqliteFault> {
    let connection = Connection::open_with_flags(path, FLAGS)?;
    connection.busy_timeout(PATIENCE)?;
    // A commit is on the disk before anybody is told of it.
    connection.pragma_update(None, "synchronous", "FULL")?;
    connection.pragma_update(None, "fullfsync", true)?; // see store/sqlite/connection.rs
    let until = sqlite::moment(Instant::now() + PATIENCE);
    sqlite::use_wal(&connection, path, |tries| sqlite::wait(tries, until))?;
    Ok(connection)
}

/// With the write lock from the start, so that what is read stays so until the commit.
fn lock(connection: &mut Connection) -> Result<Transaction<'_>, SqliteFault> {
    Ok(connection.transaction_with_behavior(TransactionBehavior::Immediate)?)
}

/// Sees to it that the file has our tables, with the limits of `table`, and copies them.
fn prepare(
    connection: &mut Connection,
    table: &mut SessionTable,
    copied: &mut Option<i64>,
) -> Result<(), SqliteFault> {
    let transaction = lock(connection)?;
    let ours = "SELECT 1 FROM sqlite_schema WHERE name = 'onceflight_session_table'";
    let is_new = !transaction.prepare(ours)?.exists([])?;
    if is_new {
        transaction.execute_batch(SCHEMA)?;
    }
    transaction.execute_batch(RING)?;
    if is_new {
        table.save(&mut Rows::new(&transaction))?;
    }
    let wanted = table.limits;
    copy(&transaction, table, copied)?;
    if table.limits != wanted {
        let detail = format!(
            "the file's sessions have other limits: {wanted:?} were given, and the file has {:?}; open it with the limits of the file, then call set_limits",
            table.limits
        );
        return Err(SqliteFault::Ours(Error::new(ErrorKind::Invalid, detail)));
    }
    Ok(transaction.commit()?)
}

/// Loads the table, unless it is a copy of what is there.
fn copy(
    transaction: &Transaction<'_>,
    table: &mut SessionTable,
    copied: &mut Option<i64>,
) -> Result<(), SqliteFault> {
    let state = "SELECT version, change FROM onceflight_session_table";
    let state = transaction
        .prepare_cached(state)?
        .query_row([], |row| Ok((row.get(0)?, row.get(1)?)))
        .optional()?;
    let Some((VERSION, change)) = state else {
        return Err(SqliteFault::Ours(unknown(state.map_or(0, |(version, _)| version))));
    };
    if *copied != Some(change) && !catch_up(transaction, table, *copied, change)? {
        *table = load(transaction)?;
    }
    *copied = Some(change);
    Ok(())
}

/// Reads what has changed since `copied`. `false`: that isn't known, and the table must be loaded.
fn catch_up(
    transaction: &Transaction<'_>,
    table: &mut SessionTable,
    copied: Option<i64>,
    change: i64,
) -> Result<bool, SqliteFault> {
    let Some(copied) = copied.filter(|copied| (1..=CHANGES).contains(&(change - copied))) else {
        return Ok(false);
    };
    let clients = "SELECT clients FROM onceflight_session_changes WHERE place = ?1 AND change = ?2";
    let mut clients = transaction.prepare_cached(clients)?;
    let mut changed = BTreeSet::new();
    for change in copied + 1..=change {
        let names = clients.query_row((change % CHANGES, change), |row| row.get::<_, Vec<u8>>(0));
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
    // SQLite itself may have ended it, at an error that `execute` has passed over.
    if transaction.is_autocommit() {
        let detail = "the transaction was ended within the request, so its changes may be lost; let the table commit";
        return Err(SqliteFault::Ours(Error::new(ErrorKind::Invalid, detail)));
    }
    table.save(&mut Rows::new(&transaction))?;
    Ok(transaction.commit()?)
}

fn unknown(version: i64) -> Error {
    Error::store(format!(
        "the tables of sessions have version {version}, and this build knows {VERSION}; use a newer build, or another file"
    ))
}

/// Where the rows go.
struct Rows<'t> {
    transaction: &'t Transaction<'t>,
    /// Whose rows were written, for the ring.
    clients: Vec<u8>,
}

impl<'t> Rows<'t> {
    fn new(transaction: &'t Transaction<'t>) -> Self {
        Self { transaction, clients: Vec::new() }
    }

    fn wrote(&mut self, client: &[u8]) {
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
        let ring = "INSERT OR REPLACE INTO onceflight_session_changes VALUES (?1, ?2, ?3)";
        let clients = std::mem::take(&mut self.clients);
        self.transaction.prepare_cached(ring)?.execute((change % CHANGES, change, clients))?;
        Ok(())
    }

    fn put_session(&mut self, client: &[u8], row: &[u8]) -> Result<(), SqliteFault> {
        let put = "INSERT INTO onceflight_sessions VALUES (?1, ?2)
            ON CONFLICT DO UPDATE SET row = excluded.row";
        self.transaction.prepare_cached(put)?.execute((client, row))?;
        self.wrote(client);
        Ok(())
    }

    fn delete_session(&mut self, client: &[u8]) -> Result<(), SqliteFault> {
        let delete = "DELETE FROM onceflight_sessions WHERE client = ?1";
        self.transaction.prepare_cached(delete)?.execute([client])?;
        self.wrote(client);
        Ok(())
    }
}

impl fmt::Debug for DurableSessions {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("DurableSessions").field("path", &self.place.path).finish_non_exhaustive()
    }
}
