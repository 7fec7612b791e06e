//! Which files this process has open, and what the child of a fork must not touch.
//!
//! One file is open once, however many stores there are of it: they share its connections, so that the
//! writers of a process stand in one line and don't fight over SQLite's lock.
//!
//! SQLite keeps a table of its own of the files and locks of its process, and the child of a fork
//! inherits that: it takes for its own the locks that the parent has, and where it opens a file that
//! was open at the fork, both may write at once. Nothing repairs that, so such a file can't be opened.
//! If another thread was inside SQLite at the fork, the child inherits locks that nobody releases, and
//! no file can be opened: an error instead of hanging.
//!
//! Both are noted by generations of forks; what another generation left is read, and never written.

use std::any::Any;
use std::path::{Path, PathBuf};
use std::sync::atomic::Ordering;
use std::sync::{Arc, Weak};

use rusqlite::{Connection, OpenFlags};

use super::fault::{FLAGS, SqliteFault};
#[cfg(unix)]
use super::{names, rights};
use crate::error::{Error, ErrorKind};
use crate::platform::fork;
use crate::platform::sync::{AtomicUsize, MutexGuard, StaticMutex, static_mutex};

static OPEN: StaticMutex<Vec<Listed>> = static_mutex!(Vec::new());

/// How many threads are inside SQLite; as many generations as [`StaticMutex`] tells apart.
static INSIDE: [AtomicUsize; 8] = [const { AtomicUsize::new(0) }; 8];

struct Listed {
    known: Arc<Known>,
    /// Dead where there are no connections to share: while the last store of the file closes them, and
    /// of who is [`list`]ed alone.
    file: Weak<dyn Any + Send + Sync>,
    path: PathBuf,
    generation: u64,
}

/// A file on the list.
pub(crate) struct Known {
    identity: FileIdentity,
    /// How many are open or being opened.
    connections: AtomicUsize,
}

impl Known {
    fn is_open(&self) -> bool {
        self.connections.load(Ordering::Relaxed) > 0
    }
}

/// Counts a connection, from before it is opened until after it is closed.
pub(super) struct CountedConnection(Arc<Known>);

impl CountedConnection {
    pub(super) fn new(known: &Arc<Known>) -> Self {
        known.connections.fetch_add(1, Ordering::Relaxed);
        Self(Arc::clone(known))
    }
}

impl Drop for CountedConnection {
    fn drop(&mut self) {
        self.0.connections.fetch_sub(1, Ordering::Relaxed);
    }
}

/// What makes two paths the same file.
#[cfg(unix)]
pub(crate) type FileIdentity = (u64, u64);
#[cfg(not(unix))]
pub(crate) type FileIdentity = PathBuf;

#[cfg(unix)]
pub(super) fn identify(path: &Path) -> std::io::Result<FileIdentity> {
    use std::os::unix::fs::MetadataExt;
    // Without opening it: closing it again would take every lock away that SQLite has on it.
    let metadata = std::fs::metadata(path)?;
    Ok((metadata.dev(), metadata.ino()))
}

#[cfg(not(unix))]
pub(super) fn identify(path: &Path) -> std::io::Result<FileIdentity> {
    std::fs::canonicalize(path)
}

/// Whether the file that was found there still is. Whoever writes to one that was deleted or replaced
/// writes for nobody, while others go on with the new one.
pub(super) fn check(path: &Path, found: &Known) -> Result<(), Error> {
    match identify(path) {
        Ok(identity) if identity == found.identity => Ok(()),
        _ => Err(Error::store(format!(
            "{} was deleted or replaced while it was open; open it anew",
            path.display()
        ))),
    }
}

/// The file at `path`, which is made if there is none; `list` it if none that `fits` is open.
pub(super) fn share<F: Any + Send + Sync>(
    path: &Path,
    to_read: bool,
    fits: impl Fn(&F) -> bool,
    list: impl FnOnce(PathBuf, Listing) -> F,
) -> Result<Arc<F>, Error> {
    let (path, identity, mut files) = enter(path, to_read)?;
    let same = files.iter().filter(|listed| listed.known.identity == identity);
    // One that is closed may have been deleted, and another have its number.
    let is_it = |listed: &&Listed| listed.known.is_open() || listed.path == path;
    let shared = |listed: &Listed| listed.file.upgrade()?.downcast().ok().filter(|file| fits(file));
    if let Some(file) = same.filter(is_it).find_map(shared) {
        return Ok(file);
    }
    let known = Arc::new(Known { identity, connections: AtomicUsize::new(0) });
    let file = Arc::new(list(path.clone(), Listing(Arc::clone(&known))));
    let listed = Arc::downgrade(&file) as Weak<dyn Any + Send + Sync>;
    files.push(Listed { known, file: listed, path, generation: fork::generation() });
    Ok(file)
}

/// The same for who has a connection of its own: the child of a fork must know that the file is open.
pub(crate) fn list(path: &Path) -> Result<(PathBuf, Listing), Error> {
    let (path, identity, mut files) = enter(path, false)?;
    let known = Arc::new(Known { identity, connections: AtomicUsize::new(1) });
    let listing = Listing(Arc::clone(&known));
    let nothing = Weak::<()>::new() as Weak<dyn Any + Send + Sync>;
    let (generation, listed) = (fork::generation(), path.clone());
    files.push(Listed { known, file: nothing, path: listed, generation });
    Ok((path, listing))
}

/// What may be opened, and the list, held meanwhile.
fn enter(
    path: &Path,
    to_read: bool,
) -> Result<(PathBuf, FileIdentity, MutexGuard<'static, Vec<Listed>>), Error> {
    fork::enrol();
    let _inside = InsideSqlite::enter();
    if others(&INSIDE).any(|inside| inside.load(Ordering::Relaxed) > 0) {
        return Err(forked("SQLite can't be used in this process: another thread was using it"));
    }
    let files = OPEN.lock();
    let (path, identity) = find(path, to_read)?;
    let inherited = |listed: &Listed| {
        listed.known.identity == identity
            && listed.known.is_open()
            && listed.generation != fork::generation()
    };
    // A lock that can't be had was held at the fork: who knows what for.
    let in_parent = others(&OPEN.0)
        .any(|files| files.try_lock().is_none_or(|files| files.iter().any(inherited)));
    if in_parent || files.iter().any(inherited) {
        return Err(forked(&format!("{} can't be opened: it was open", path.display())));
    }
    Ok((path, identity, files))
}

/// What other generations than ours have.
fn others<T>(slots: &[T; 8]) -> impl Iterator<Item = &T> {
    let ours = fork::generation() % 8;
    (0..).zip(slots).filter(move |(slot, _)| *slot != ours).map(|(_, slot)| slot)
}

fn forked(what: &str) -> Error {
    let advice = "open stores after the fork, or have the child start another program";
    Error::new(ErrorKind::Forked, format!("{what} when the parent process forked; {advice}"))
}

/// The whole path of a file, without links, and what is there.
#[cfg_attr(not(unix), allow(unused_variables))]
fn find(path: &Path, to_read: bool) -> Result<(PathBuf, FileIdentity), Error> {
    let unusable = |error: std::io::Error| {
        Error::store(format!("{} can't be used: {error}", path.display())).with_source(error)
    };
    // A whole one never means anything else to SQLite, as `file:` and `:memory:` do.
    let whole = std::path::absolute(path).map_err(unusable)?;
    #[cfg(unix)]
    let is_made = !whole.try_exists().map_err(unusable)? && rights::make(&whole).is_ok();
    #[cfg(not(unix))]
    let is_made = false;
    // SQLite says why it can't be made, or somebody else was quicker.
    if !is_made && !whole.try_exists().map_err(unusable)? {
        Connection::open_with_flags(&whole, FLAGS | OpenFlags::SQLITE_OPEN_CREATE)
            .map_err(|error| SqliteFault::Sqlite(error).at(&whole))?;
    }
    let whole = whole.canonicalize().map_err(unusable)?;
    #[cfg(unix)]
    names::check(&whole, &std::fs::metadata(&whole).map_err(unusable)?, to_read)?;
    let identity = identify(&whole).map_err(unusable)?;
    Ok((whole, identity))
}

/// A file is on the list until this is dropped: after its connections.
pub(crate) struct Listing(Arc<Known>);

impl Listing {
    pub(super) fn known(&self) -> Arc<Known> {
        Arc::clone(&self.0)
    }

    /// Whether the file is still where it was.
    pub(crate) fn check(&self, path: &Path) -> Result<(), Error> {
        check(path, &self.0)
    }
}

impl Drop for Listing {
    fn drop(&mut self) {
        // In the child of a fork this finds nothing, and what the parent has open stays listed.
        OPEN.lock().retain(|listed| !Arc::ptr_eq(&listed.known, &self.0));
    }
}

/// This thread is inside SQLite.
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
