//! Stores persist records beyond the lifetime of a process, and decide which process leads. They
//! implement the [`Store`] trait.
//!
//! | Store | URL | Durability | Notification of other processes |
//! |-|-|-|-|
//! | [`MemoryStore`] | | None; for tests and single processes | Immediate |
//! | `SqliteStore` | `sqlite:PATH` | Survives crashes and power failures | Polling |
//! | `PostgresStore` | `postgres://…` | As the server is configured | `LISTEN` and `NOTIFY` |
//! | `MysqlStore` | `mysql://…` | As the server is configured | Polling |
//! | `RedisStore` | `redis://…` | As configured; a failover may lose records | Pub/sub |
//! | `MemcachedStore` | `memcached://…` | Lost on restart or eviction | Polling |
//!
//! Redis also accepts `redis-cluster://…` and `redis+sentinel://…`. The `tls` feature adds
//! `rediss://…`, `rediss-cluster://…` and `memcacheds://…`.
//!
//! A store elects the leader, holds its response, notifies other processes and deletes expired
//! records. Waiting, heartbeats and policies belong to the
//! [`IdempotencyTable`](crate::IdempotencyTable).
//!
//! | Record state | `claim` returns | The state ends with |
//! |-|-|-|
//! | Absent or expired | `Lead`, attempt 1 | |
//! | In progress, lease valid | `InProgress` | `complete` or `release` by the leader |
//! | In progress, lease expired | `Lead` or `Unknown` | `complete`, `release` or a takeover |
//! | Released | `Lead`, next attempt | |
//! | Completed | `Completed` | Its TTL |
//!
//! If a lease has expired or was abandoned, a claim that may take over leads with the next attempt
//! number. Any other claim gets `Unknown`.
//!
//! Every store provides these guarantees, which `tests/store` checks:
//!
//! - A claim is atomic. Of any number of concurrent claims, one leads.
//! - A completion, renewal, checkpoint or release changes a record only with the leader's token and
//!   epoch. Otherwise it returns [`Settled::Stale`] and changes nothing.
//! - Every call can be retried with the same token and returns its first result, so a lost reply is
//!   harmless.
//! - A request that timed out may still arrive later, but it never overwrites newer state.
//! - The epochs of a key always increase, even across a purge or a restart, except where a store
//!   documents otherwise.
//! - The fingerprint is compared first, even for a completed record.
//! - A claim that does not lead changes nothing, except for flagging that a caller waits.
//! - All times come from the store's own clock. Clocks of different processes are never compared.
//! - An unreadable record causes an error, never a panic or a wrong result.
//! - Every call ends at its deadline or shortly after, with an error if no reply has arrived.

// To add a store, implement `Store` in a new directory, register it here, in `url.rs` and in
// `tests/store/harness.rs`, and add a feature to `Cargo.toml`.

#![cfg_attr(not(feature = "stores"), allow(dead_code))] // few stores don't use all that they share

mod capabilities;
#[cfg(feature = "servers")]
mod checkpoints;
#[cfg(feature = "capi-core")]
mod dialects;
mod grace;
pub(crate) mod health;
#[cfg(feature = "servers")]
mod hosts;
mod late;
pub(crate) mod legacy;
pub(crate) mod many;
#[cfg(feature = "memcached")]
mod memcached;
mod memory;
#[cfg(feature = "mysql")]
mod mysql;
mod owned;
#[cfg(any(feature = "servers", feature = "sqlite"))]
mod pool;
#[cfg(feature = "postgres")]
mod postgres;
mod record;
#[cfg(feature = "redis")]
mod redis;
mod rules;
mod sql;
#[cfg(feature = "sqlite")]
pub(crate) mod sqlite;
#[cfg(feature = "servers")]
mod stream;
#[cfg(all(feature = "servers", feature = "tls"))]
mod tls;
mod transaction;
mod url;

use std::any::Any;
use std::fmt;
use std::time::{Duration, Instant};

pub use crate::response::Response;
pub use capabilities::Capabilities;
pub(crate) use late::open as open_late;
pub use many::Completion;
#[cfg(feature = "memcached")]
pub use memcached::MemcachedStore;
pub use memory::MemoryStore;
#[cfg(feature = "mysql")]
pub use mysql::MysqlStore;
#[cfg(all(feature = "mysql", feature = "capi-core"))]
pub(crate) use mysql::tables as mysql_tables;
#[cfg(feature = "postgres")]
pub use postgres::PostgresStore;
#[cfg(all(feature = "postgres", feature = "capi-core"))]
pub(crate) use postgres::{tables as postgres_tables, unqualified as postgres_unqualified};
pub use record::{Held, Record, RecordId, RecordKey, RecordState, Token, Undecided};
#[cfg(feature = "redis")]
pub use redis::RedisStore;
#[cfg(feature = "mysql")]
pub use sql::SqlStatement as MysqlStatement;
#[cfg(feature = "postgres")]
pub use sql::SqlStatement as PostgresStatement;
#[cfg(feature = "capi-core")]
pub(crate) use sql::caller::{NamedValues, SqlValue, Step, Steps};
#[cfg(all(feature = "sqlite", feature = "capi-core"))]
pub(crate) use sqlite::TABLES as SQLITE_TABLES;
#[cfg(feature = "sqlite")]
pub use sqlite::{SqliteStatements, SqliteStore};
pub use transaction::Transaction;
pub use url::open;
pub(crate) use url::open_within;

use crate::error::Error;

/// Holds records and elects leaders. All methods may be called from any thread. [`MemoryStore`] is
/// the simplest implementation.
///
/// # Errors
/// Every method returns [`Store`](crate::ErrorKind::Store) if the store failed, is unreachable or
/// did not respond by `deadline`. The change may or may not have been applied, and the call can be
/// retried. [`Timeout`](crate::ErrorKind::Timeout) means that another transaction holds a lock on
/// the key. Nothing was changed, and the call should be retried.
///
/// ```
/// use onceflight::Response;
/// use onceflight::store::{Claim, Claimed, Held, MemoryStore, RecordKey, Settled, Store, Token};
/// use std::time::{Duration, Instant};
///
/// let (store, key) = (MemoryStore::new(), RecordKey::new("shop", "order 7")?);
/// let (minute, soon) = (Duration::from_secs(60), Instant::now() + Duration::from_secs(5));
/// let claim = Claim {
///     token: Token::draw()?,
///     fingerprint: None,
///     lease: Some(minute),
///     keep: Some(minute),
///     take_over: true,
///     watch: false,
///     following: None,
/// };
/// let Claimed::Lead(grant) = store.claim(&key, &claim, soon)? else { panic!("the key is new") };
/// let held = Held { token: claim.token, epoch: grant.epoch };
/// let settled = store.complete(&key, held, &Response::new(201, b"paid"), minute, soon)?;
/// assert_eq!(settled, Settled::Done);
/// # Ok::<(), onceflight::Error>(())
/// ```
pub trait Store: Any + Send + Sync + fmt::Debug {
    /// Atomically claims `key`, or returns why the caller cannot lead.
    fn claim(
        &self,
        key: &RecordKey,
        claim: &Claim<'_>,
        deadline: Instant,
    ) -> Result<Claimed, Error>;

    /// Sets the lease to end `lease` from now, or never if it is `None`.
    fn renew(
        &self,
        key: &RecordKey,
        held: Held,
        lease: Option<Duration>,
        deadline: Instant,
    ) -> Result<Settled, Error>;

    /// Stores data for the next leader, replacing any previous checkpoint.
    fn checkpoint(
        &self,
        key: &RecordKey,
        held: Held,
        data: &[u8],
        deadline: Instant,
    ) -> Result<Settled, Error>;

    /// Stores the response. It is replayed until `ttl` has passed. Callers that already wait get it
    /// even if `ttl` is zero.
    ///
    /// # Errors
    /// [`TooLarge`](crate::ErrorKind::TooLarge) if the store cannot hold the response. The record
    /// is unchanged.
    fn complete(
        &self,
        key: &RecordKey,
        held: Held,
        response: &Response,
        ttl: Duration,
        deadline: Instant,
    ) -> Result<Settled, Error>;

    /// Runs [`claim`](Self::claim) for many distinct keys in one round trip or transaction, and
    /// returns the outcomes in order.
    ///
    /// This is an optional optimization, and the default does nothing. The table calls `claim` with
    /// the same token for each key without an outcome, and after an error if time remains.
    fn claim_many(
        &self,
        _claims: &[(&RecordKey, Claim<'_>)],
        _deadline: Instant,
    ) -> Result<Vec<Option<Claimed>>, Error> {
        Ok(Vec::new())
    }

    /// Runs [`renew`](Self::renew) for many keys, and returns for each whether it succeeded. The
    /// table calls `renew` for the others.
    fn renew_many(
        &self,
        _leads: &[(&RecordKey, Held)],
        _lease: Option<Duration>,
        _deadline: Instant,
    ) -> Result<Vec<bool>, Error> {
        Ok(Vec::new())
    }

    /// Runs [`complete`](Self::complete) for many keys, and returns for each whether it succeeded.
    /// The table calls `complete` for the others.
    fn complete_many(
        &self,
        _completions: &[Completion<'_>],
        _deadline: Instant,
    ) -> Result<Vec<bool>, Error> {
        Ok(Vec::new())
    }

    /// Calls [`read`](Self::read) for many different keys in one round trip, and returns a result
    /// for each, in their order.
    ///
    /// By default it returns an empty list. Then, and after an error, the table calls `read`.
    fn read_many(
        &self,
        _keys: &[&RecordKey],
        _deadline: Instant,
    ) -> Result<Vec<Option<Record>>, Error> {
        Ok(Vec::new())
    }

    /// Calls [`evict`](Self::evict) for many different keys in few round trips, and returns for
    /// each whether it is done, which includes keys that had no record.
    ///
    /// By default it does nothing. For the other keys, and after an error, the table calls `evict`.
    fn evict_many(&self, _keys: &[&RecordKey], _deadline: Instant) -> Result<Vec<bool>, Error> {
        Ok(Vec::new())
    }

    /// Ends a lead without a response. Also succeeds if the record no longer exists.
    fn release(
        &self,
        key: &RecordKey,
        held: Held,
        release: Release,
        deadline: Instant,
    ) -> Result<Settled, Error>;

    /// Undoes the claim with this token after its reply was lost. The record of a first attempt is
    /// deleted. A later attempt is marked as abandoned, because an earlier one may have taken
    /// effect. Waits for any claim of the key that has not committed yet.
    fn withdraw(&self, key: &RecordKey, token: Token, deadline: Instant) -> Result<(), Error>;

    /// Deletes a completed or released record, and returns whether an unexpired one existed.
    ///
    /// An in-progress record is kept, but completes as if its TTL were zero, because its leader may
    /// have read the data before the change that prompted this call. Later claims are given a
    /// higher epoch to follow, so they don't receive its response.
    fn forget(&self, key: &RecordKey, deadline: Instant) -> Result<bool, Error>;

    /// Returns the record of a key, unless it has expired.
    fn read(&self, key: &RecordKey, deadline: Instant) -> Result<Option<Record>, Error>;

    /// Returns up to `max` records of a scope in ID order, starting after `after`. Expired records
    /// and responses are omitted.
    ///
    /// # Errors
    /// [`Timeout`](crate::ErrorKind::Timeout) if the store has no scope index and could not finish
    /// its scan by `deadline`. Calling again with the same arguments resumes the scan.
    fn list(
        &self,
        scope: &[u8],
        after: Option<RecordId>,
        max: usize,
        deadline: Instant,
    ) -> Result<Vec<Record>, Error>;

    /// Returns up to `max` records from the given scopes, in any order. Without a scope index, this
    /// is faster than a complete listing, and several scopes cost no more than one.
    ///
    /// # Errors
    /// [`Timeout`](crate::ErrorKind::Timeout), as for [`list`](Self::list).
    fn some(&self, scopes: &[&[u8]], max: usize, deadline: Instant) -> Result<Vec<Record>, Error> {
        let mut found = Vec::new();
        for scope in scopes {
            found.extend(self.list(scope, None, max - found.len(), deadline)?);
        }
        Ok(found)
    }

    /// Returns up to `max` records, from all scopes, that await an operator's decision: an attempt
    /// may have taken effect, so the key is blocked until its outcome is known.
    ///
    /// # Errors
    /// [`Timeout`](crate::ErrorKind::Timeout), as for [`list`](Self::list), and
    /// [`Unsupported`](crate::ErrorKind::Unsupported) if the store cannot scan its records.
    fn undecided(&self, _max: usize, _deadline: Instant) -> Result<Vec<Undecided>, Error> {
        Err(Error::new(
            crate::ErrorKind::Unsupported,
            "this store can't list its records; ask for a key",
        ))
    }

    /// Deletes a record in any state, and returns whether it existed. Its leader then gets `Stale`.
    fn evict(&self, key: &RecordKey, deadline: Instant) -> Result<bool, Error>;

    /// Deletes up to `max` records that expired at least a few seconds ago, and returns their
    /// number. Fewer than `max` means that none remain or that `deadline` has passed. Stores that
    /// expire records by themselves return 0.
    fn purge(&self, max: usize, deadline: Instant) -> Result<usize, Error>;

    /// Performs periodic maintenance while a table uses the store. Returns the delay until the next
    /// call, or `None` if the store needs no maintenance.
    fn keep_up(&self, deadline: Instant) -> Option<Duration> {
        let _ = deadline;
        None
    }

    /// Returns an arbitrary number that identifies the server of this record. A table's heartbeats
    /// for one server are never delayed by another server that hangs.
    fn server_of(&self, _key: &RecordKey) -> u64 {
        0
    }

    /// Returns the properties that change how a table uses this store. The result must not change
    /// over the store's lifetime. A store that wraps another one should forward this call.
    fn capabilities(&self) -> Capabilities {
        Capabilities::default()
    }

    /// Called once by each table that uses this store. A store that holds a local resource, such as
    /// a file, returns a guard. The table stops its threads and drops the guard when it closes, so
    /// the store can release the resource with its last table. A store that wraps another one
    /// should forward this call.
    fn attach_table(&self) -> Option<Box<dyn Send>> {
        None
    }

    /// Subscribes to notifications of records that any process settles.
    fn listen(&self, deadline: Instant) -> Result<Box<dyn News>, Error>;
}

/// A listener for a store's notifications.
///
/// ```
/// # use onceflight::Response;
/// # use onceflight::store::*;
/// # use std::time::{Duration, Instant};
/// # let minute = Duration::from_secs(60);
/// # let (store, key, soon) = (MemoryStore::new(), RecordKey::new("shop", "order 7")?, Instant::now() + minute);
/// # let claim = Claim {
/// #     token: Token::draw()?, fingerprint: None, lease: Some(minute), keep: Some(minute), take_over: true, watch: false, following: None,
/// # };
/// let mut news = store.listen(soon)?;
/// assert!(matches!(store.claim(&key, &claim, soon)?, Claimed::Lead(_)));
/// let other = Claim { token: Token::draw()?, watch: true, ..claim };
/// assert!(matches!(store.claim(&key, &other, soon)?, Claimed::InProgress { .. }));
///
/// store.evict(&key, soon)?;
/// let mut told = Vec::new();
/// news.wait(soon, &mut |heard| told.push(heard))?;
/// assert_eq!(told, [Heard::Record(key.id())]);
/// # Ok::<(), onceflight::Error>(())
/// ```
pub trait News: Send {
    /// Waits until `until` at the latest, and reports records that were settled. Records that no
    /// caller watches may be omitted.
    ///
    /// # Errors
    /// After an error, notifications may have been lost. Recheck all watched records and listen
    /// again.
    fn wait(&mut self, until: Instant, heard: &mut dyn FnMut(Heard)) -> Result<(), Error>;
}

/// A notification that a record was settled.
///
/// ```
/// use onceflight::store::{Heard, RecordKey};
///
/// let waits_for = RecordKey::new("shop", "order 7")?.id();
/// let concerns_me = |heard| matches!(heard, Heard::Any) || heard == Heard::Record(waits_for);
/// assert!(concerns_me(Heard::Any));
/// # Ok::<(), onceflight::Error>(())
/// ```
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Heard {
    /// This record was settled.
    Record(RecordId),
    /// Any record may have been settled, so all watched records must be rechecked.
    Any,
}

/// A claim to lead a key.
///
/// ```
/// # use onceflight::Response;
/// # use onceflight::store::*;
/// # use std::time::{Duration, Instant};
/// # let minute = Duration::from_secs(60);
/// # let (store, key, soon) = (MemoryStore::new(), RecordKey::new("shop", "order 7")?, Instant::now() + minute);
/// let claim = Claim {
///     token: Token::draw()?,
///     fingerprint: Some(b"3 teas"),
///     lease: Some(minute),
///     keep: Some(minute),
///     take_over: true,
///     watch: false,
///     following: None,
/// };
/// assert!(matches!(store.claim(&key, &claim, soon)?, Claimed::Lead(_)));
///
/// let other = Claim { token: Token::draw()?, fingerprint: Some(b"4 teas"), ..claim };
/// assert!(matches!(store.claim(&key, &other, soon)?, Claimed::Mismatch));
/// # Ok::<(), onceflight::Error>(())
/// ```
#[derive(Clone, Copy, Debug)]
pub struct Claim<'a> {
    /// 16 random bytes that identify this claim, even if it is sent several times.
    pub token: Token,
    /// Bytes that identify the payload. `None` matches only `None`.
    pub fingerprint: Option<&'a [u8]>,
    /// How long the leader is protected from a takeover. `None` protects it until it settles.
    pub lease: Option<Duration>,
    /// How long a lost lead is retained after its lease. `None` retains it until it is settled,
    /// forgotten or evicted.
    pub keep: Option<Duration>,
    /// Whether this claim may take over from a lost lead.
    pub take_over: bool,
    /// Whether the caller waits if the key is in progress, and so needs a notification when it is
    /// settled.
    pub watch: bool,
    /// The epoch of the lead that this caller already waits for. The caller gets that response, or
    /// a later one, even if it has expired.
    pub following: Option<u64>,
}

impl Claim<'_> {
    /// A value of `following` that no epoch reaches. The built-in stores let such a claim lead in
    /// place of a completed record, whatever its fingerprint.
    pub(crate) const REPLACING: u64 = u64::MAX;
}

#[cfg(test)]
impl Claim<'_> {
    /// Returns a claim that may take over, with a lease that outlasts any test.
    fn for_a_test() -> Self {
        let (token, hour) = (Token::draw().unwrap(), Some(Duration::from_secs(3600)));
        let (fingerprint, following) = (None, None);
        Self {
            token,
            fingerprint,
            lease: hour,
            keep: hour,
            take_over: true,
            watch: false,
            following,
        }
    }
}

/// The outcome of a claim.
///
/// ```
/// # use onceflight::Response;
/// # use onceflight::store::*;
/// # use std::time::{Duration, Instant};
/// # let minute = Duration::from_secs(60);
/// # let (store, key, soon) = (MemoryStore::new(), RecordKey::new("shop", "order 7")?, Instant::now() + minute);
/// # let claim = Claim {
/// #     token: Token::draw()?, fingerprint: None, lease: Some(minute), keep: Some(minute), take_over: true, watch: false, following: None,
/// # };
/// let what_now = match store.claim(&key, &claim, soon)? {
///     Claimed::Lead(_) => "do the work",
///     Claimed::Completed(_) => "return the response",
///     Claimed::InProgress { .. } => "wait",
///     Claimed::Mismatch | Claimed::Unknown => "refuse",
/// };
/// assert_eq!(what_now, "do the work");
/// # Ok::<(), onceflight::Error>(())
/// ```
#[derive(Clone, Debug)]
pub enum Claimed {
    /// The caller leads.
    Lead(Grant),
    /// The key has a stored response.
    Completed(Response),
    /// Another caller leads.
    InProgress {
        /// The epoch to pass as [`Claim::following`].
        epoch: u64,
        /// The remaining lease, or `None` if the lead has none.
        lease_left: Option<Duration>,
    },
    /// The key is in use with another fingerprint.
    Mismatch,
    /// An earlier leader was lost, and this claim may not take over.
    Unknown,
}

/// A lead that the store has granted.
///
/// ```
/// # use onceflight::Response;
/// # use onceflight::store::*;
/// # use std::time::{Duration, Instant};
/// # let minute = Duration::from_secs(60);
/// # let (store, key, soon) = (MemoryStore::new(), RecordKey::new("shop", "order 7")?, Instant::now() + minute);
/// # let claim = Claim {
/// #     token: Token::draw()?, fingerprint: None, lease: Some(minute), keep: Some(minute), take_over: true, watch: false, following: None,
/// # };
/// let Claimed::Lead(first) = store.claim(&key, &claim, soon)? else { panic!("the key is new") };
/// let held = Held { token: claim.token, epoch: first.epoch };
/// assert_eq!(store.release(&key, held, Release::Abandon, soon)?, Settled::Done);
///
/// let next = Claim { token: Token::draw()?, ..claim };
/// let Claimed::Lead(next) = store.claim(&key, &next, soon)? else { panic!("nobody leads") };
/// assert!(next.taken_over && next.attempt == 2 && next.epoch > first.epoch);
/// # Ok::<(), onceflight::Error>(())
/// ```
#[derive(Clone, Debug)]
pub struct Grant {
    /// The fence, which increases with every leader of the key.
    pub epoch: u64,
    /// 1 for the first leader, and one more for each successor.
    pub attempt: u32,
    /// The checkpoint that an earlier leader stored.
    pub checkpoint: Option<Box<[u8]>>,
    /// Whether an earlier leader was lost.
    pub taken_over: bool,
}

impl Grant {
    /// Creates the grant for a retried claim. Not every store records whether the claim took over
    /// from a lost lead, so every successor is reported as a takeover. A false alarm is safer than
    /// hiding an attempt that may have taken effect.
    pub(crate) fn again(epoch: u64, attempt: u32, checkpoint: Option<Box<[u8]>>) -> Self {
        Self { epoch, attempt, checkpoint, taken_over: attempt > 1 }
    }
}

/// How a lead ends without a response.
///
/// ```
/// # use onceflight::Response;
/// # use onceflight::store::*;
/// # use std::time::{Duration, Instant};
/// # let minute = Duration::from_secs(60);
/// # let (store, key, soon) = (MemoryStore::new(), RecordKey::new("shop", "order 7")?, Instant::now() + minute);
/// # let claim = Claim {
/// #     token: Token::draw()?, fingerprint: None, lease: Some(minute), keep: Some(minute), take_over: true, watch: false, following: None,
/// # };
/// let Claimed::Lead(grant) = store.claim(&key, &claim, soon)? else { panic!("the key is new") };
/// let held = Held { token: claim.token, epoch: grant.epoch };
/// let nothing_happened = Release::Cancel { successor: false, keep: minute };
/// assert_eq!(store.release(&key, held, nothing_happened, soon)?, Settled::Done);
/// assert!(store.read(&key, soon)?.is_none());
/// # Ok::<(), onceflight::Error>(())
/// ```
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Release {
    /// The work had no effect. The record is deleted, unless it has a checkpoint or a caller waits,
    /// either in another process or locally (`successor`). In that case its fingerprint, attempt
    /// and checkpoint are retained for `keep`. The fingerprint is enforced only if there is a
    /// checkpoint.
    Cancel {
        /// Whether the next attempt of the same flight is about to be claimed.
        successor: bool,
        /// How long the released record is retained.
        keep: Duration,
    },
    /// The work may have taken effect. Other callers see an expired lease, and the lead itself is
    /// superseded immediately: the record's token becomes [`Token::NOBODY`].
    Abandon,
}

impl Release {
    /// Returns how to withdraw a claim whose reply was lost, for a store that cannot decrement the
    /// attempt number.
    pub const fn of_withdrawn(attempt: u32) -> Self {
        if attempt > 1 {
            Self::Abandon
        } else {
            Self::Cancel { successor: false, keep: Duration::ZERO }
        }
    }
}

/// The result of a completion, renewal, checkpoint or release.
///
/// ```
/// # use onceflight::Response;
/// # use onceflight::store::*;
/// # use std::time::{Duration, Instant};
/// # let minute = Duration::from_secs(60);
/// # let (store, key, soon) = (MemoryStore::new(), RecordKey::new("shop", "order 7")?, Instant::now() + minute);
/// # let claim = Claim {
/// #     token: Token::draw()?, fingerprint: None, lease: Some(minute), keep: Some(minute), take_over: true, watch: false, following: None,
/// # };
/// let Claimed::Lead(grant) = store.claim(&key, &claim, soon)? else { panic!("the key is new") };
/// let held = Held { token: claim.token, epoch: grant.epoch };
/// assert_eq!(store.renew(&key, held, Some(minute), soon)?, Settled::Done);
/// store.evict(&key, soon)?;
/// assert_eq!(store.renew(&key, held, Some(minute), soon)?, Settled::Stale);
/// # Ok::<(), onceflight::Error>(())
/// ```
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[must_use = "a stale lead has changed nothing"]
pub enum Settled {
    /// The change was applied, by this call or by an earlier one with the same token.
    Done,
    /// The lead was superseded or its record no longer exists. Nothing was changed.
    Stale,
}
