//! Tracks the files that this process has open, for connection sharing and fork safety.
//!
//! All stores for one file share its connections, so a process's writers wait in a queue instead of
//! contending for SQLite's lock.
//!
//! SQLite keeps a per-process table of files and locks, which the child of a fork inherits. The
//! child mistakes the parent's locks for its own, so both processes could write concurrently to a
//! file that was open at the fork. The inherited table cannot be repaired, so the child must not
//! open such a file. If another thread was inside SQLite at the fork, the child inherits mutexes
//! that are never released. In that child, every attempt to open a file returns an error, because
//! the attempt could otherwise hang.
//!
//! The open files and the threads inside SQLite are recorded per fork generation, a number that
//! changes in the child of each fork. A process never modifies the state of other generations.

use std::any::Any;
use std::path::{Path, PathBuf};
use std::sync::atomic::Ordering;
use std::sync::{Arc, Weak};

use rusqlite::{Connection, OpenFlags};

use super::fault::{FLAGS, SqliteFault};
use super::path_checks;
#[cfg(unix)]
use super::permissions;
use crate::error::{Error, ErrorKind};
use crate::platform::file::link_count;
use crate::platform::fork;
use crate::platform::sync::{AtomicUsize, MutexGuard, StaticMutex, static_mutex};

static OPEN: StaticMutex<Vec<RegistryEntry>> = static_mutex!(Vec::new());

/// The number of threads inside SQLite, per fork generation. There is one slot for each generation
/// that [`StaticMutex`] distinguishes.
static INSIDE: [AtomicUsize; 8] = [const { AtomicUsize::new(0) }; 8];

struct RegistryEntry {
    registered: Arc<RegisteredFile>,
    /// The state that the file's stores share. The reference is dangling while the last store is
    /// closing, and in entries that [`register`] created.
    file: Weak<dyn Any + Send + Sync>,
    path: PathBuf,
    generation: u64,
}

/// The identity and connection count of a registered file.
pub(crate) struct RegisteredFile {
    identity: FileIdentity,
    /// The number of connections that are open or being opened.
    connections: AtomicUsize,
}

impl RegisteredFile {
    fn is_open(&self) -> bool {
        self.connections.load(Ordering::Relaxed) > 0
    }
}

/// Counts a connection, from before it is opened until after it is closed.
pub(super) struct CountedConnection(Arc<RegisteredFile>);

impl CountedConnection {
    pub(super) fn new(registered: &Arc<RegisteredFile>) -> Self {
        registered.connections.fetch_add(1, Ordering::Relaxed);
        Self(Arc::clone(registered))
    }
}

impl Drop for CountedConnection {
    fn drop(&mut self) {
        self.0.connections.fetch_sub(1, Ordering::Relaxed);
    }
}

/// Identifies a file independently of its path.
#[cfg(unix)]
pub(crate) type FileIdentity = (u64, u64);
#[cfg(not(unix))]
pub(crate) type FileIdentity = PathBuf;

#[cfg(unix)]
pub(super) fn identify(path: &Path) -> std::io::Result<FileIdentity> {
    use std::os::unix::fs::MetadataExt;
    // Don't open the file, because closing it would release all of SQLite's POSIX locks on it.
    let metadata = std::fs::metadata(path)?;
    Ok((metadata.dev(), metadata.ino()))
}

#[cfg(not(unix))]
pub(super) fn identify(path: &Path) -> std::io::Result<FileIdentity> {
    std::fs::canonicalize(path)
}

/// Fails if `path` no longer refers to the registered file. Writes to a deleted or replaced file
/// would be invisible to processes that use the new file.
pub(super) fn check(path: &Path, found: &RegisteredFile) -> Result<(), Error> {
    match identify(path) {
        Ok(identity) if identity == found.identity => Ok(()),
        _ => Err(Error::store(format!(
            "{} was deleted or replaced while it was open; open the store again",
            path.display()
        ))),
    }
}

/// Returns the shared state for the file at `path`, and creates the file if it is missing. If
/// `is_compatible` accepts none of the registered states, `create` builds a new state.
pub(super) fn share<F: Any + Send + Sync>(
    path: &Path,
    read_only: bool,
    is_compatible: impl Fn(&F) -> bool,
    create: impl FnOnce(PathBuf, Registration) -> F,
) -> Result<Arc<F>, Error> {
    let (path, identity, mut files) = check_and_lock(path, read_only)?;
    let same = files.iter().filter(|entry| entry.registered.identity == identity);
    // A closed file may have been deleted, and another file may now have its inode number.
    let is_same_file = |entry: &&RegistryEntry| entry.registered.is_open() || entry.path == path;
    let shared = |entry: &RegistryEntry| {
        entry.file.upgrade()?.downcast().ok().filter(|file| is_compatible(file))
    };
    if let Some(file) = same.filter(is_same_file).find_map(shared) {
        return Ok(file);
    }
    let registered = Arc::new(RegisteredFile { identity, connections: AtomicUsize::new(0) });
    let file = Arc::new(create(path.clone(), Registration(Arc::clone(&registered))));
    let entry = Arc::downgrade(&file) as Weak<dyn Any + Send + Sync>;
    files.push(RegistryEntry { registered, file: entry, path, generation: fork::generation() });
    Ok(file)
}

/// Registers a file for a caller with its own connection, so that the child of a fork knows that
/// the file is open.
pub(crate) fn register(path: &Path) -> Result<(PathBuf, Registration), Error> {
    let (path, identity, mut files) = check_and_lock(path, false)?;
    let registered = Arc::new(RegisteredFile { identity, connections: AtomicUsize::new(1) });
    let registration = Registration(Arc::clone(&registered));
    let nothing = Weak::<()>::new() as Weak<dyn Any + Send + Sync>;
    let generation = fork::generation();
    let entry = path.clone();
    files.push(RegistryEntry { registered, file: nothing, path: entry, generation });
    Ok((path, registration))
}

/// Checks that the file may be opened. Returns its canonical path and identity, and the locked
/// registry.
fn check_and_lock(
    path: &Path,
    read_only: bool,
) -> Result<(PathBuf, FileIdentity, MutexGuard<'static, Vec<RegistryEntry>>), Error> {
    fork::register();
    let _inside = InsideSqlite::enter();
    if other_generations(&INSIDE).any(|inside| inside.load(Ordering::Relaxed) > 0) {
        return Err(forked("SQLite can't be used in this process: another thread was using it"));
    }
    let files = OPEN.lock();
    let (path, identity) = create_and_identify(path, read_only)?;
    let inherited = |entry: &RegistryEntry| {
        entry.registered.identity == identity
            && entry.registered.is_open()
            && entry.generation != fork::generation()
    };
    // If the parent's registry was locked at the fork, its entries cannot be read. Assume that the
    // file was open.
    let in_parent = other_generations(&OPEN.0)
        .any(|files| files.try_lock().is_none_or(|files| files.iter().any(inherited)));
    if in_parent || files.iter().any(inherited) {
        return Err(forked(&format!("{} can't be opened: it was open", path.display())));
    }
    Ok((path, identity, files))
}

/// Returns the slots of all other fork generations.
fn other_generations<T>(slots: &[T; 8]) -> impl Iterator<Item = &T> {
    let ours = fork::generation() % 8;
    (0..).zip(slots).filter(move |(slot, _)| *slot != ours).map(|(_, slot)| slot)
}

fn forked(what: &str) -> Error {
    let advice = "open stores after the fork, or have the child start another program";
    Error::new(ErrorKind::Forked, format!("{what} when the parent process forked; {advice}"))
}

/// Creates the file if it is missing, and returns its canonical path and identity.
fn create_and_identify(path: &Path, read_only: bool) -> Result<(PathBuf, FileIdentity), Error> {
    let unusable = |error: std::io::Error| {
        Error::store(format!("{} can't be used: {error}", path.display())).with_source(error)
    };
    // An absolute path stops SQLite from interpreting names such as `file:…` and `:memory:`.
    let absolute = std::path::absolute(path).map_err(unusable)?;
    #[cfg(unix)]
    let is_created =
        !absolute.try_exists().map_err(unusable)? && permissions::create(&absolute).is_ok();
    #[cfg(not(unix))]
    let is_created = false;
    // If creating the file failed, let SQLite try. SQLite either reports the cause or opens a file
    // that was created concurrently.
    if !is_created && !absolute.try_exists().map_err(unusable)? {
        Connection::open_with_flags(&absolute, FLAGS | OpenFlags::SQLITE_OPEN_CREATE)
            .map_err(|error| SqliteFault::Sqlite(error).into_error(&absolute))?;
    }
    let absolute = absolute.canonicalize().map_err(unusable)?;
    path_checks::check(&absolute, link_count(&absolute).map_err(unusable)?, read_only)?;
    let identity = identify(&absolute).map_err(unusable)?;
    Ok((absolute, identity))
}

/// Keeps a file registered. Must be dropped after the file's connections.
pub(crate) struct Registration(Arc<RegisteredFile>);

impl Registration {
    pub(super) fn registered(&self) -> Arc<RegisteredFile> {
        Arc::clone(&self.0)
    }

    /// Fails if the file was deleted or replaced.
    pub(crate) fn check(&self, path: &Path) -> Result<(), Error> {
        check(path, &self.0)
    }
}

impl Drop for Registration {
    fn drop(&mut self) {
        // In the child of a fork, no entry of the child's registry matches, so the parent's files
        // stay registered.
        OPEN.lock().retain(|entry| !Arc::ptr_eq(&entry.registered, &self.0));
    }
}

/// A guard that counts the current thread as being inside SQLite.
pub(crate) struct InsideSqlite(&'static AtomicUsize);

impl InsideSqlite {
    pub(crate) fn enter() -> Self {
        let here = &INSIDE[usize::try_from(fork::generation() % 8).unwrap_or(0)];
        here.fetch_add(1, Ordering::Relaxed);
        Self(here)
    }
}

impl Drop for InsideSqlite {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Ordering::Relaxed);
    }
}
