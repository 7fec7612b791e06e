//! One connection to a file: how it is set up, how long it waits, what its errors mean.
//!
//! A deadline bounds what SQLite waits for, which is the lock of another process's writer. There is no
//! event for that, so it is tried again: after 1 ms, 2, 4, then every 8. What the disk makes a call
//! wait isn't bounded.

use std::ops::{Deref, DerefMut};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::thread;
use std::time::{Duration, Instant};

use rusqlite::{Connection, OpenFlags};

use super::fault::{FLAGS, SqliteFault, is_busy};
use super::names::has_log;
use super::query::RecordVerbs;
use super::registry::{self, CountedConnection, InsideSqlite, Known};
use super::schema;
use super::times::Times;
use crate::error::Error;
use crate::platform::clock::{self, Moment};
use crate::platform::fork;
use crate::platform::sync::AtomicU64;
use crate::store::owned::Owned;
use crate::store::pool::{ConnectionFailure, Lent};

/// Copies the log back into the file from so many pages on, which is earlier than other programs do it. Those with an SQLite before 3.51.3
/// can damage the file by it, unless they leave it to this one: see [`CONNECTION`](super::statements::CONNECTION).
const CHECKPOINT_EARLY: &str = "PRAGMA wal_autocheckpoint = 500";

/// What is known of a file once it has been found.
pub(super) struct FilePlace {
    pub(super) path: PathBuf,
    /// Whether nothing is to be written.
    pub(super) to_read: bool,
    pub(super) known: Arc<Known>,
    pub(super) boot: [u8; 16],
    pub(super) generation: u64,
}

pub(super) struct Db {
    connection: Own,
    /// Whether it reads the file as if nobody wrote.
    is_still: bool,
    /// Until when the busy handler waits.
    patience: Arc<AtomicU64>,
    place: Arc<FilePlace>,
    /// Dropped after the connection. What the child of a fork inherits stays counted.
    _counted: Owned<CountedConnection>,
}

/// A connection that the child of a fork doesn't close: that would take the parent's locks away.
pub(crate) struct Own {
    /// `None` only while it is dropped.
    connection: Option<Connection>,
    generation: u64,
}

impl Db {
    /// A connection to a file that is as it must be, or is made so.
    pub(super) fn open(place: &Arc<FilePlace>, deadline: Instant) -> Result<Self, Error> {
        place.check()?;
        let _inside = InsideSqlite::enter();
        let counted = Owned::new(CountedConnection::new(&place.known));
        let connection = if place.to_read {
            open_to_read(&place.path)
        } else {
            Connection::open_with_flags(&place.path, FLAGS).map(|connection| (connection, false))
        };
        let (connection, is_still) =
            connection.map_err(|error| SqliteFault::Sqlite(error).at(&place.path))?;
        let connection = Own::new(connection, place.generation);
        let patience = Arc::new(AtomicU64::new(moment(deadline)));
        let mut db =
            Self { connection, is_still, patience, place: Arc::clone(place), _counted: counted };
        db.set_up().map_err(|fault| fault.at(&place.path))?;
        Ok(db)
    }

    fn set_up(&mut self) -> Result<(), SqliteFault> {
        let until = Arc::clone(&self.patience);
        let busy = move |tries| wait(tries, until.load(Ordering::Relaxed));
        self.connection.busy_handler(Some(busy))?;
        let connection = self.connection();
        connection.set_prepared_statement_cache_capacity(48);
        if self.place.to_read {
            return schema::check(connection);
        }
        // A commit is on the disk before anybody is told of it.
        connection.pragma_update(None, "synchronous", "FULL")?;
        // On macOS, where a sync alone leaves it in the disk's own memory. Elsewhere this changes nothing.
        connection.pragma_update(None, "fullfsync", true)?;
        use_wal(connection, &self.place.path, |tries| self.wait(tries))?;
        connection.query_row(CHECKPOINT_EARLY, [], |_| Ok(()))?;
        schema::prepare(connection)?;
        self.set_patience(Instant::now()); // it can be done another time
        schema::add_view(connection);
        Ok(())
    }

    pub(super) fn connection(&self) -> &Connection {
        &self.connection
    }

    fn wait(&self, tries: i32) -> bool {
        wait(tries, self.patience.load(Ordering::Relaxed))
    }

    fn set_patience(&self, deadline: Instant) {
        self.patience.store(moment(deadline), Ordering::Relaxed);
    }

    /// Looks at records. One statement: each sees the file as it is at one moment.
    pub(super) fn read<T>(
        &self,
        deadline: Instant,
        act: impl FnOnce(&RecordVerbs<'_>) -> Result<T, SqliteFault>,
    ) -> Result<T, ConnectionFailure> {
        let _inside = InsideSqlite::enter();
        self.set_patience(deadline);
        let verbs = RecordVerbs { db: self.connection(), times: Times::now(self.place.boot) };
        let read = act(&verbs);
        if self.is_still && has_log(&self.place.path) {
            let detail = "somebody has begun to write to the file while it was read; try again";
            return Err(ConnectionFailure::Broken(Error::store(detail)));
        }
        read.map_err(|fault| fault.failure(&self.place.path))
    }

    /// Changes records, in a transaction that has the write lock from its start. One that changes
    /// nothing costs no sync. `asked`: since when its caller waits, as an uptime.
    pub(super) fn write<T>(
        &self,
        asked: u64,
        deadline: Instant,
        act: impl FnOnce(&RecordVerbs<'_>) -> Result<T, SqliteFault>,
    ) -> Result<T, ConnectionFailure> {
        let _inside = InsideSqlite::enter();
        self.set_patience(deadline);
        self.place.check().map_err(ConnectionFailure::Refused)?;
        self.transact("BEGIN IMMEDIATE", asked, act)
            .map_err(|fault| fault.failure(&self.place.path))
    }

    /// Looks at records, and may change what it saw: in a transaction that takes the write lock only then.
    /// `None`: another process has the lock, or has written since the look.
    pub(super) fn look_and_write<T>(
        &self,
        deadline: Instant,
        act: impl FnOnce(&RecordVerbs<'_>) -> Result<T, SqliteFault>,
    ) -> Result<Option<T>, ConnectionFailure> {
        /// Whoever waits for longer has to look again.
        const BRIEFLY: Duration = Duration::from_millis(20);
        let _inside = InsideSqlite::enter();
        self.set_patience(deadline.min(Instant::now() + BRIEFLY));
        match self.transact("BEGIN", clock::uptime(), act) {
            Ok(done) => Ok(Some(done)),
            Err(SqliteFault::Sqlite(error)) if is_busy(&error) => Ok(None),
            Err(fault) => Err(fault.failure(&self.place.path)),
        }
    }

    fn transact<T>(
        &self,
        begin: &str,
        asked: u64,
        act: impl FnOnce(&RecordVerbs<'_>) -> Result<T, SqliteFault>,
    ) -> Result<T, SqliteFault> {
        let db = self.connection();
        let say = |sql| db.prepare_cached(sql)?.execute([]);
        say(begin)?;
        // The lock may have been long in coming: what time it is counts from here.
        let times = Times::now(self.place.boot).after_wait(asked);
        let done = act(&RecordVerbs { db, times });
        let done = done.and_then(|done| say("COMMIT").map(|_| done).map_err(SqliteFault::Sqlite));
        if done.is_err() && !db.is_autocommit() {
            // Of a connection that can't even do that, no more is asked: what failed is told.
            let _ = say("ROLLBACK");
        }
        done
    }
}

impl Lent for Db {
    /// Who opens a file again has to read its tables again.
    const IDLE: Option<Duration> = None;

    /// One that takes the file for unchanging would tell from memory what it has read before.
    fn lasts(&self) -> bool {
        !self.is_still
    }
}

impl Own {
    /// Of the process that enrolled as that generation.
    pub(crate) fn new(connection: Connection, generation: u64) -> Self {
        Self { connection: Some(connection), generation }
    }

    /// Whether it is this process's, not its parent's.
    pub(crate) fn is_ours(&self) -> bool {
        fork::generation() == self.generation
    }
}

impl Deref for Own {
    type Target = Connection;

    fn deref(&self) -> &Connection {
        self.connection.as_ref().expect("it is taken away only by drop")
    }
}

impl DerefMut for Own {
    fn deref_mut(&mut self) -> &mut Connection {
        self.connection.as_mut().expect("it is taken away only by drop")
    }
}

impl Drop for Own {
    fn drop(&mut self) {
        let connection = self.connection.take();
        if self.is_ours() {
            let _inside = InsideSqlite::enter();
            drop(connection);
        } else {
            std::mem::forget(connection);
        }
    }
}

/// For a user who only looks, and may have no right to write. Says also whether the file is read as if it never changed.
///
/// SQLite would put a log beside a file that has none, and its index, and leave them there. They would be this user's, and could keep the
/// file's own user from writing. Without a log the file is whole.
fn open_to_read(path: &Path) -> rusqlite::Result<(Connection, bool)> {
    let flags = OpenFlags::SQLITE_OPEN_READ_ONLY | OpenFlags::SQLITE_OPEN_NO_MUTEX;
    let digits = |byte: &u8| format!("%{byte:02x}");
    let name: String = path.as_os_str().as_encoded_bytes().iter().map(digits).collect();
    let open = |how| {
        let name = format!("file:{name}?{how}=1");
        Connection::open_with_flags(name, flags | OpenFlags::SQLITE_OPEN_URI)
    };
    if !has_log(path) {
        return Ok((open("immutable")?, true));
    }
    let connection = open("readonly_shm")?;
    if connection.query_row("PRAGMA schema_version", [], |_| Ok(())).is_ok() {
        return Ok((connection, false));
    }
    // A copy of a file and its log has no index.
    Ok((Connection::open_with_flags(path, flags)?, false))
}

/// Readers don't wait for the writer then, nor it for them, and a commit is one sync.
pub(crate) fn use_wal(
    connection: &Connection,
    path: &Path,
    wait: impl Fn(i32) -> bool,
) -> Result<(), SqliteFault> {
    let mode = |pragma| connection.query_row(pragma, [], |row| row.get::<_, String>(0));
    let mut tries = 0;
    // Asked first: setting it takes the file for oneself alone.
    while mode("PRAGMA journal_mode")? != "wal" {
        match mode("PRAGMA journal_mode = WAL") {
            Ok(mode) if mode == "wal" => {}
            Ok(mode) => {
                return Err(SqliteFault::Ours(Error::store(format!(
                    "{} can't be used, because its journal mode is {mode} and can't be changed to WAL; use a file on a local disk",
                    path.display()
                ))));
            }
            // SQLite doesn't call its busy handler for this.
            Err(error) if is_busy(&error) && wait(tries) => tries += 1,
            Err(error) => return Err(error.into()),
        }
    }
    Ok(())
}

impl FilePlace {
    pub(super) fn check(&self) -> Result<(), Error> {
        registry::check(&self.path, &self.known)
    }
}

pub(crate) fn moment(deadline: Instant) -> Moment {
    clock::after(clock::span(deadline.saturating_duration_since(Instant::now())))
}

/// Waits before a lock is tried again; answers false if there is no time left.
pub(crate) fn wait(tries: i32, until: Moment) -> bool {
    let left = until.saturating_sub(clock::now());
    let pause = Duration::from_millis(1 << tries.clamp(0, 3));
    thread::sleep(pause.min(Duration::from_nanos(left)));
    left > 0
}
