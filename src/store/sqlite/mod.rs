//! Records in a SQLite file, shared by any number of processes of one machine.
//!
//! | column of `onceflight_records` | type | |
//! |-|-|-|
//! | `epoch` | integer, primary key | the fence; numbers all leads of the file, and never goes back, whatever is deleted |
//! | `id` | 16 bytes, unique | the hash of scope and key |
//! | `scope`, `key` | bytes | whole |
//! | `fingerprint` | bytes or NULL | NULL: none |
//! | `state` | 1, 2, 3 | in progress, completed, released |
//! | `token` | 16 bytes | whose claim it is |
//! | `attempt` | integer | 1 for the first lead of a flight |
//! | `boot` | 16 bytes | an id of the boot that `lease_until` counts from; zeros on other systems than Linux. Containers may each have one: see `live!` |
//! | `lease_until` | integer or NULL | in progress: nanoseconds since that boot. A lease of another boot has passed; NULL: it never does. Otherwise `expires` by that clock: see `expires!` |
//! | `keep` | integer or NULL | milliseconds that a lost lead is remembered past its lease; 2^53 or NULL: for ever |
//! | `expires` | integer or NULL | milliseconds since 1970, from when the record counts as gone; from 2^53 on, or NULL: never. In progress: the end of the lease, and `keep` |
//! | `watched` | 0 to 3 | the sum of 1 if somebody waits elsewhere, and 2 if the key was forgotten while in progress |
//! | `status`, `body` | integer, bytes | completed: the response |
//! | `checkpoint` | bytes or NULL | what a lead left for its successor |
//!
//! `onceflight_news` holds the ids of the last records that were settled while watched; triggers write
//! it. `onceflight_meta` holds the schema's version. Other tables in the file are left alone.
//!
//! | step | is |
//! |-|-|
//! | `claim` | while nobody writes: a transaction that looks, and takes the write lock only if the caller may lead, or must mark the record. Else a look; and if that says so, a transaction that has the lock from its start, looks again and acts |
//! | settle, renewal, checkpoint, release | a transaction of one statement that changes the record only if token, epoch and state are this lead's; if it isn't, a look whether an earlier call did |
//! | purge | see `purge.rs` |
//! | `listen` | a read of `onceflight_news` every 1 to 10 ms |
//!
//! Why a claim looks first: a replay then takes 4.6 µs and waits for nobody. The look alone takes
//! 3.5 µs, and 5.6 µs in a transaction that has the write lock, for which it may have to wait. Why news
//! have a table: reading it takes 1.8 µs where nothing is new, as long as `PRAGMA data_version` takes,
//! which would only say that something, somewhere in the file, has changed. (Two-core machine, release
//! build, the lowest of ten rounds of 20,000.) A listener hears of a completion 5 ms later as a median,
//! and 10 ms at most if it gets a processor.
//!
//! *Durable*: WAL and `synchronous=FULL`, so what was acknowledged survives a crash and a power cut, if
//! the disk does what it says. *Weaker than others*: one machine, one local disk (no network file
//! system), one writer at a time; those of one process are committed together while they wait
//! (`writer.rs`).
//!
//! *Clocks.* Leases count on the clock of the boot, which nobody sets. (Elsewhere than on Linux it may
//! stand still while the machine sleeps, and boots aren't told apart: after one, evict what is in
//! progress. Where there is no such clock, as on Windows, it is the wall clock.) On Linux, retention
//! counts on that clock, too. Only records of an earlier boot go by the wall clock, and a purge corrects
//! their dates after it was set. Processes that share a file share the machine's clock: none of
//! them may run in a time namespace of its own.
//!
//! | files, each on those above it | their job |
//! |-|-|
//! | `fault`, `names`, `rights`, `registry`, `schema` | find or make a file and its tables, and know which files are open |
//! | `times`, `statements`, `query`, `verbs` | what each call does on one connection |
//! | `connection`, `group_commit`, `writer`, `file` | the connections of a process, and its one writer |
//! | `purge`, `news` | drop what has expired, and look for settled records |
//! | `many`, `transaction`, `dialect` | many keys, and the caller's own transaction |

mod connection;
#[cfg(feature = "capi-core")]
pub(super) mod dialect;
mod fault;
mod file;
mod group_commit;
mod many;
#[cfg(unix)]
mod names;
mod news;
mod purge;
mod query;
mod registry;
#[cfg(unix)]
mod rights;
mod schema;
mod statements;
#[cfg(test)]
mod tests;
mod times;
mod transaction;
mod verbs;
mod writer;

use std::fmt;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use rusqlite::{Transaction, TransactionState};

pub(crate) use connection::{Own, moment, use_wal, wait};
pub(crate) use fault::{FLAGS, SqliteFault};
pub(crate) use registry::{InsideSqlite, Listing, list};
#[cfg(feature = "capi-core")]
pub(crate) use schema::TABLES;
pub use statements::SqliteStatements;

use self::connection::{Db, FilePlace};
use self::file::File;
use self::news::SqliteListener;
use self::query::RecordVerbs;
use self::times::Times;
use self::verbs::Look;
use self::writer::Writer;
use super::pool::{MAX_CONNECTIONS, Pool};
use super::{
    Claim, Claimed, Held, News, Record, RecordId, RecordKey, Release, Response, Settled, Store,
    Token, Undecided,
};
use crate::error::{Error, ErrorKind};
use crate::platform::clock;
use crate::platform::fork;
use crate::platform::sync::{AtomicUsize, Mutex};

/// How long [`SqliteStore::open`] waits while another process holds the write lock.
const OPENING: Duration = Duration::from_secs(5);

/// Records in a SQLite file. Clones, and other stores of the same file in this process, share its
/// connections.
///
/// In the child of a fork it says `Forked`, and so does opening a file there that was open in the
/// parent: SQLite's locks don't survive a fork.
///
/// ```no_run
/// use onceflight::IdempotencyTable;
/// use onceflight::store::SqliteStore;
/// use std::sync::Arc;
///
/// let table = IdempotencyTable::over(Arc::new(SqliteStore::open("sqlite:shop.db")?))?;
/// # Ok::<(), onceflight::Error>(())
/// ```
#[derive(Clone)]
pub struct SqliteStore {
    file: Arc<File>,
}

/// Whether a path looks like the URL of another library: `//keys.db`, `///keys.db`, `keys.db?mode=ro`.
fn is_misread(path: &str) -> bool {
    path.starts_with("//") || path.contains('?')
}

impl SqliteStore {
    /// Opens `sqlite:PATH`, and makes the file and its tables if they aren't there. PATH is taken as it
    /// stands; a relative one begins at the working directory of now.
    ///
    /// # Errors
    /// [`Invalid`](ErrorKind::Invalid): no such URL. [`Store`](ErrorKind::Store): the file can't be used;
    /// its tables are a later version's; another process held its write lock for 5 s.
    /// [`Forked`](ErrorKind::Forked): it was open when this process was forked.
    pub fn open(url: &str) -> Result<Self, Error> {
        Self::open_with(url, MAX_CONNECTIONS)
    }

    /// Opens a file to look at its records, by [`read`](Store::read) and [`list`](Store::list). That needs no right to write, and makes
    /// no file.
    ///
    /// # Errors
    /// As [`open`](Self::open). [`Store`](ErrorKind::Store): there is no such file, or it has no records.
    pub fn open_to_read(url: &str) -> Result<Self, Error> {
        Self::open_file(url, MAX_CONNECTIONS, OPENING, true)
    }

    /// [`open`](Self::open) with at most so many connections: one that writes and at least one that reads, and one
    /// more for each listener. If this process has the file open already, it stays as it is.
    ///
    /// # Errors
    /// As [`open`](Self::open).
    pub fn open_with(url: &str, max_connections: usize) -> Result<Self, Error> {
        Self::open_file(url, max_connections, OPENING, false)
    }

    /// [`open`](Self::open) for a table that has a `store_timeout`.
    pub(crate) fn open_within(url: &str, timeout: Option<Duration>) -> Result<Self, Error> {
        Self::open_file(url, MAX_CONNECTIONS, timeout.unwrap_or(OPENING), false)
    }

    fn open_file(
        url: &str,
        max_connections: usize,
        timeout: Duration,
        to_read: bool,
    ) -> Result<Self, Error> {
        let invalid = |what| Error::new(ErrorKind::Invalid, what);
        let path = match url.strip_prefix("sqlite:") {
            None => return Err(invalid("this isn't the URL of a SQLite store; write sqlite:PATH")),
            Some("") => {
                return Err(invalid(
                    "the path after sqlite: is missing; for records in memory use memory:",
                ));
            }
            Some(":memory:") => {
                return Err(invalid(
                    "with sqlite::memory: each connection would have its own database; use memory:",
                ));
            }
            Some(path) if path.contains(char::is_control) && !Path::new(path).exists() => {
                return Err(invalid(
                    "the path after sqlite: has a line end or another control character, as if it came from a file with \
                     Windows line ends",
                ));
            }
            Some(path) if is_misread(path) && !Path::new(path).exists() => {
                return Err(invalid(
                    "the slashes or question marks after sqlite: would be part of the file's name; write sqlite:keys.db \
                     for a file in the working directory, or sqlite:/var/lib/keys.db",
                ));
            }
            Some(path) => Path::new(path),
        };
        if to_read && !path.exists() {
            return Err(Error::store(format!("there is no file {}", path.display())));
        }
        let boot = clock::boot_id().map_err(|error| {
            Error::store(format!(
                "the id of this boot can't be read from /proc, and leases need it: {error}"
            ))
        })?;
        let fits = |file: &File| file.place.to_read == to_read;
        let file = registry::share(path, to_read, fits, |path, listing| {
            let known = listing.known();
            let place =
                Arc::new(FilePlace { path, to_read, known, boot, generation: fork::enrol() });
            let (for_writer, for_readers) = (Arc::clone(&place), Arc::clone(&place));
            File {
                writer: Writer::new(move |deadline| Db::open(&for_writer, deadline)),
                readers: Pool::new(max_connections.saturating_sub(1), move |deadline| {
                    Db::open(&for_readers, deadline)
                }),
                place,
                looked_at: Mutex::new(0),
                tables: AtomicUsize::new(0),
                _listing: listing,
            }
        })?;
        // One connection, so that what is wrong with the file is told here.
        drop(file.readers.get(clock::instant_after(timeout))?);
        Ok(Self { file })
    }

    /// [`claim`](Store::claim) as a part of `transaction`, which must be on the same file and
    /// have read nothing yet, or have begun `IMMEDIATE`: the lead is others' to see, or never was, with everything else in it. Other writers
    /// of the file wait meanwhile, so it doesn't stay open over calls to other systems.
    ///
    /// # Errors
    /// [`Store`](ErrorKind::Store): as of every method, and if the lock was waited for in vain.
    /// [`Invalid`](ErrorKind::Invalid): the transaction is on another file. [`Forked`](ErrorKind::Forked).
    pub fn claim_in(
        &self,
        transaction: &Transaction<'_>,
        key: &RecordKey,
        claim: &Claim<'_>,
    ) -> Result<Claimed, Error> {
        let has_read =
            matches!(transaction.transaction_state(None::<&str>), Ok(TransactionState::Read));
        self.within(transaction, |verbs| {
            verbs.lock().map_err(|fault| if has_read { fault.of_a_reader() } else { fault })?;
            // The lock may have been long in coming, and the lease begins now.
            verbs.now().claim(key, claim)
        })
    }

    /// [`complete`](Store::complete) as a part of `transaction`: done once that is committed.
    ///
    /// # Errors
    /// As [`claim_in`](Self::claim_in).
    pub fn complete_in(
        &self,
        transaction: &Transaction<'_>,
        key: &RecordKey,
        held: Held,
        response: &Response,
        ttl: Duration,
    ) -> Result<Settled, Error> {
        self.within(transaction, |verbs| verbs.complete(key, held, response, ttl))
    }

    /// [`release`](Store::release) as a part of `transaction`: done once that is committed.
    ///
    /// # Errors
    /// As [`claim_in`](Self::claim_in).
    pub fn release_in(
        &self,
        transaction: &Transaction<'_>,
        key: &RecordKey,
        held: Held,
        release: Release,
    ) -> Result<Settled, Error> {
        self.within(transaction, |verbs| verbs.release(key, held, release))
    }

    /// The statements, for programs in other languages with transactions of their own.
    pub const fn sql() -> &'static SqliteStatements {
        &statements::SQL
    }

    fn within<T>(
        &self,
        transaction: &Transaction<'_>,
        act: impl FnOnce(&RecordVerbs<'_>) -> Result<T, SqliteFault>,
    ) -> Result<T, Error> {
        self.file.readers.check_fork()?;
        let place = &self.file.place;
        if transaction.path().is_none_or(|path| Path::new(path) != place.path) {
            let detail = format!(
                "the transaction is on another file than {}; begin it on a connection to that file",
                place.path.display()
            );
            return Err(Error::new(ErrorKind::Invalid, detail));
        }
        let _inside = registry::InsideSqlite::enter();
        act(&RecordVerbs { db: transaction, times: Times::now(place.boot) })
            .map_err(|fault| fault.at(&place.path))
    }

    fn read<T>(
        &self,
        deadline: Instant,
        act: impl Fn(&RecordVerbs<'_>) -> Result<T, SqliteFault>,
    ) -> Result<T, Error> {
        self.file.readers.with(deadline, |db| db.read(deadline, &act))
    }

    /// Its arguments are its own: another thread may do it, together with a change of its own.
    fn write<T: Send + 'static>(
        &self,
        deadline: Instant,
        act: impl Fn(&RecordVerbs<'_>) -> Result<T, SqliteFault> + Send + Sync + 'static,
    ) -> Result<T, Error> {
        self.file.writer.write(deadline, act)
    }
}

impl Store for SqliteStore {
    super::many::takes_many!();

    fn attach_table(&self) -> Option<Box<dyn Send>> {
        self.file.tables.fetch_add(1, Ordering::Relaxed);
        Some(Box::new(file::InUse(Arc::clone(&self.file))))
    }

    fn claim(
        &self,
        key: &RecordKey,
        claim: &Claim<'_>,
        deadline: Instant,
    ) -> Result<Claimed, Error> {
        let look = |verbs: &RecordVerbs<'_>| verbs.look(key, claim);
        let at_once = |verbs: &RecordVerbs<'_>| match look(verbs)? {
            Look::Answer(claimed) => Ok(claimed),
            looked => {
                self.file.place.check()?;
                verbs.act(key, claim, looked)
            }
        };
        if let Some(claimed) = self.file.writer.look_and_write(deadline, at_once)? {
            return Ok(claimed);
        }
        // A replay waits for no writer.
        match self.read(deadline, look)? {
            Look::Answer(claimed) => Ok(claimed),
            Look::Mark(_) | Look::Vacant(_) => {
                let (key, claim) = (key.clone(), OwnClaim::of(claim));
                self.write(deadline, move |verbs| verbs.claim(&key, &claim.borrow()))
            }
        }
    }

    fn renew(
        &self,
        key: &RecordKey,
        held: Held,
        lease: Option<Duration>,
        deadline: Instant,
    ) -> Result<Settled, Error> {
        let key = key.clone();
        self.write(deadline, move |verbs| verbs.renew(&key, held, lease))
    }

    fn checkpoint(
        &self,
        key: &RecordKey,
        held: Held,
        data: &[u8],
        deadline: Instant,
    ) -> Result<Settled, Error> {
        let (key, data) = (key.clone(), Box::<[u8]>::from(data));
        self.write(deadline, move |verbs| verbs.checkpoint(&key, held, &data))
    }

    fn complete(
        &self,
        key: &RecordKey,
        held: Held,
        response: &Response,
        ttl: Duration,
        deadline: Instant,
    ) -> Result<Settled, Error> {
        let (key, response) = (key.clone(), response.clone());
        self.write(deadline, move |verbs| verbs.complete(&key, held, &response, ttl))
    }

    fn release(
        &self,
        key: &RecordKey,
        held: Held,
        release: Release,
        deadline: Instant,
    ) -> Result<Settled, Error> {
        let key = key.clone();
        self.write(deadline, move |verbs| verbs.release(&key, held, release))
    }

    fn withdraw(&self, key: &RecordKey, token: Token, deadline: Instant) -> Result<(), Error> {
        let key = key.clone();
        self.write(deadline, move |verbs| verbs.withdraw(&key, token))
    }

    fn forget(&self, key: &RecordKey, deadline: Instant) -> Result<bool, Error> {
        let key = key.clone();
        self.write(deadline, move |verbs| verbs.forget(&key))
    }

    fn read(&self, key: &RecordKey, deadline: Instant) -> Result<Option<Record>, Error> {
        self.read(deadline, |verbs| verbs.read(key))
    }

    fn list(
        &self,
        scope: &[u8],
        after: Option<RecordId>,
        max: usize,
        deadline: Instant,
    ) -> Result<Vec<Record>, Error> {
        self.read(deadline, |verbs| verbs.list(scope, after, max))
    }

    fn undecided(&self, max: usize, deadline: Instant) -> Result<Vec<Undecided>, Error> {
        self.read(deadline, |verbs| verbs.undecided(max))
    }

    fn evict(&self, key: &RecordKey, deadline: Instant) -> Result<bool, Error> {
        let key = key.clone();
        self.write(deadline, move |verbs| verbs.evict(&key))
    }

    fn purge(&self, max: usize, deadline: Instant) -> Result<usize, Error> {
        self.drop_expired(max, deadline)
    }

    /// Copies the log back into the file, whoever has written it: connections that are set up as `SqliteStatements` says don't.
    fn keep_up(&self, deadline: Instant) -> Option<Duration> {
        const PAUSE: Duration = Duration::from_secs(5);
        if self.file.place.to_read {
            return None;
        }
        let copied = self.read(deadline, |verbs| verbs.number(statements::COPY_BACK, &[]));
        if let Err(error) = copied {
            log::warn!("the write-ahead log isn't copied back into the file: {error}");
        }
        Some(PAUSE)
    }

    fn listen(&self, deadline: Instant) -> Result<Box<dyn News>, Error> {
        self.file.readers.check_fork()?;
        Ok(Box::new(SqliteListener::new(&self.file, deadline)?))
    }
}

/// A claim that outlives its caller's call.
struct OwnClaim {
    fingerprint: Option<Box<[u8]>>,
    /// The rest of it.
    bare: Claim<'static>,
}

impl OwnClaim {
    fn of(claim: &Claim<'_>) -> Self {
        let &Claim { token, fingerprint, lease, keep, take_over, watch, following } = claim;
        let bare = Claim { token, fingerprint: None, lease, keep, take_over, watch, following };
        Self { fingerprint: fingerprint.map(Into::into), bare }
    }

    fn borrow(&self) -> Claim<'_> {
        Claim { fingerprint: self.fingerprint.as_deref(), ..self.bare }
    }
}

impl fmt::Debug for SqliteStore {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("SqliteStore").field("path", &self.file.place.path).finish_non_exhaustive()
    }
}
