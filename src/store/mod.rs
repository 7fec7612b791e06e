//! Stores: they keep records for longer than a process lives, and decide which process leads. [`Store`] is the trait, and
//! each store has a folder.
//!
//! | store | URL | what survives | how other processes hear of a result |
//! |-|-|-|-|
//! | [`MemoryStore`] | | nothing: it is for tests, and for tables of one process | at once |
//! | `SqliteStore` | `sqlite:PATH` | crash and power cut | they check again and again |
//! | `PostgresStore` | `postgres://…` | as the server is set up | `LISTEN` and `NOTIFY` |
//! | `MysqlStore` | `mysql://…` | as the server is set up | they check again and again |
//! | `RedisStore` | `redis://…`, `redis-cluster://…`, `redis+sentinel://…` | as the server is set up; a failover may lose records | publish and subscribe |
//! | `MemcachedStore` | `memcached://…` | neither a restart nor an eviction | they check again and again |
//!
//! With the feature `tls`, there are also `rediss://…`, `rediss-cluster://…` and `memcacheds://…`.
//!
//! A store decides who leads, keeps what the leader stores, notifies other processes, and drops records that have expired.
//! Waiting, heartbeats and policies belong to the table ([`IdempotencyTable`](crate::IdempotencyTable)).
//!
//! | state of a record | `claim` returns | the state ends by |
//! |-|-|-|
//! | none, or expired | `Lead`, attempt 1 | |
//! | in progress, with a lease | `InProgress` | `complete` or `release`, with the leader's token and epoch |
//! | in progress, abandoned or without a lease that lasts | `Lead` with the next attempt, if the claim may take over; otherwise `Unknown` | the same, until another leader takes over |
//! | released | `Lead` with the next attempt | |
//! | completed | `Completed` | its ttl |
//!
//! Every store keeps these rules, and `tests/store` checks them:
//!
//! - A claim is one atomic step. Of any number of claims at the same time, one leads.
//! - A settle, renewal, checkpoint or release changes a record only with the leader's token and epoch. Otherwise it returns
//!   [`Settled::Stale`], and nothing has changed.
//! - Each call may be sent again with the same token, and returns the first result. So a lost answer does no harm.
//! - What was sent, and given up, may arrive late: it changes nothing that is newer than its call.
//! - The epochs of a key always grow, also after a purge or a restart, except where a store documents otherwise.
//! - The fingerprint is compared first, also after the completion.
//! - A claim that is refused changes nothing, except for a mark that a caller waits.
//! - All times are those of the store's own clock. No clocks of two processes are compared.
//! - A record that can't be read is an error. It never causes a panic or a wrong answer.
//! - Every call ends at its deadline, or a moment later. If the answer isn't there by then, it is an error.

// The files beside the stores' folders:
//
// | files | have |
// |-|-|
// | `record`, `transaction`, `many`, `capabilities` | the other public types |
// | `url`, `late`, `dialects` | find a store by its URL or its name, also before its server is there |
// | `rules`, `grace`, `checkpoints` | what all stores decide in the same way |
// | `sql` | what SQLite, Postgres and MySQL share |
// | `pool`, `owned`, `hosts`, `stream`, `tls` | connections |
// | `health` | whether the store is available, for the log |
// | `legacy` | compatibility with earlier releases |
//
// To add a store, implement `Store` in a new folder. Name it here, in `url.rs` and in `tests/store/harness.rs`, and add a feature to
// `Cargo.toml`.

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

/// Keeps records, and decides who leads. All methods may be called from any thread. [`MemoryStore`] is the shortest
/// implementation.
///
/// # Errors
/// Every method returns [`Store`](crate::ErrorKind::Store) if the store failed, can't be reached, or didn't answer until
/// `deadline`. The change may then be made or not. All calls may be sent again. [`Timeout`](crate::ErrorKind::Timeout): another
/// transaction holds the key for longer than a moment. Nothing was changed; send the call again.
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
    /// Claims `key` in one atomic step, or returns why that isn't possible.
    fn claim(
        &self,
        key: &RecordKey,
        claim: &Claim<'_>,
        deadline: Instant,
    ) -> Result<Claimed, Error>;

    /// Makes the lease end `lease` from now. `None` never ends.
    fn renew(
        &self,
        key: &RecordKey,
        held: Held,
        lease: Option<Duration>,
        deadline: Instant,
    ) -> Result<Settled, Error>;

    /// Leaves bytes for the next leader, in place of earlier ones.
    fn checkpoint(
        &self,
        key: &RecordKey,
        held: Held,
        data: &[u8],
        deadline: Instant,
    ) -> Result<Settled, Error>;

    /// Stores the response. It is replayed until `ttl` has passed. Callers that already wait get it even if `ttl` is zero.
    ///
    /// # Errors
    /// [`TooLarge`](crate::ErrorKind::TooLarge): the store can't hold the response, and nothing has changed.
    fn complete(
        &self,
        key: &RecordKey,
        held: Held,
        response: &Response,
        ttl: Duration,
        deadline: Instant,
    ) -> Result<Settled, Error>;

    /// [`claim`](Self::claim) for many different keys, in one round trip or one transaction. Returns an answer for each, in their order.
    ///
    /// A store needn't do any of it, and by default does nothing. For each key without an answer, and after an error that has left time, the
    /// table calls `claim` with the same token.
    fn claim_many(
        &self,
        _claims: &[(&RecordKey, Claim<'_>)],
        _deadline: Instant,
    ) -> Result<Vec<Option<Claimed>>, Error> {
        Ok(Vec::new())
    }

    /// The same for [`renew`](Self::renew). Returns for each key whether it is done. For all others, the table calls `renew`.
    fn renew_many(
        &self,
        _leads: &[(&RecordKey, Held)],
        _lease: Option<Duration>,
        _deadline: Instant,
    ) -> Result<Vec<bool>, Error> {
        Ok(Vec::new())
    }

    /// The same for [`complete`](Self::complete).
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

    /// Ends a lead without a response. If the record is gone, that counts as done.
    fn release(
        &self,
        key: &RecordKey,
        held: Held,
        release: Release,
        deadline: Instant,
    ) -> Result<Settled, Error>;

    /// Gives back a claim whose answer was lost, by its token. The record of a first attempt is dropped. A later attempt is
    /// left as abandoned, because an earlier one may have taken effect. While any claim of the key is still being committed, this waits.
    fn withdraw(&self, key: &RecordKey, token: Token, deadline: Instant) -> Result<(), Error>;

    /// Drops a completed or released record, and returns whether there was one that hadn't expired. A record in progress stays, and is
    /// completed as with a ttl of zero: the value may have been read before the change that this call is about. Claims that come from
    /// now on are told a later epoch to follow than the lead's, and so don't get its response.
    fn forget(&self, key: &RecordKey, deadline: Instant) -> Result<bool, Error>;

    /// The record of a key, unless it has expired.
    fn read(&self, key: &RecordKey, deadline: Instant) -> Result<Option<Record>, Error>;

    /// At most `max` records of a scope, in the order of their ids, starting after `after`. Expired records, and the responses,
    /// are left out.
    ///
    /// # Errors
    /// [`Timeout`](crate::ErrorKind::Timeout): the store has no index of scopes, and couldn't read everything until `deadline`.
    /// Call it again with the same arguments, and it continues.
    fn list(
        &self,
        scope: &[u8],
        after: Option<RecordId>,
        max: usize,
        deadline: Instant,
    ) -> Result<Vec<Record>, Error>;

    /// At most `max` records of some scopes, in any order. A store without an index of scopes finds some sooner than it can list all, and those
    /// of several scopes as fast as those of one.
    ///
    /// # Errors
    /// [`Timeout`](crate::ErrorKind::Timeout): as [`list`](Self::list).
    fn some(&self, scopes: &[&[u8]], max: usize, deadline: Instant) -> Result<Vec<Record>, Error> {
        let mut found = Vec::new();
        for scope in scopes {
            found.extend(self.list(scope, None, max - found.len(), deadline)?);
        }
        Ok(found)
    }

    /// At most `max` records of all scopes that wait for a decision: an attempt may have taken effect, and nobody leads before somebody
    /// has looked.
    ///
    /// # Errors
    /// [`Timeout`](crate::ErrorKind::Timeout): as [`list`](Self::list). [`Unsupported`](crate::ErrorKind::Unsupported): the store can't
    /// look through its records.
    fn undecided(&self, _max: usize, _deadline: Instant) -> Result<Vec<Undecided>, Error> {
        Err(Error::new(
            crate::ErrorKind::Unsupported,
            "this store can't list its records; ask for a key",
        ))
    }

    /// Drops a record in any state. Its leader gets `Stale` from then on. Returns whether there was a record.
    fn evict(&self, key: &RecordKey, deadline: Instant) -> Result<bool, Error>;

    /// Drops at most `max` records that expired some seconds ago, and returns how many. Fewer than `max` means that there are
    /// no more, or that `deadline` has come. Stores that drop expired records by themselves return 0.
    fn purge(&self, max: usize, deadline: Instant) -> Result<usize, Error>;

    /// Does what the store needs now and then while a table over it is in use, and returns how long that can wait the next time. `None`:
    /// there is nothing to do.
    fn keep_up(&self, deadline: Instant) -> Option<Duration> {
        let _ = deadline;
        None
    }

    /// Which of the store's servers has this record, as any number. A table's heartbeats for one server never wait for those that
    /// hang on another.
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

    /// Starts to listen for records that any process settles.
    fn listen(&self, deadline: Instant) -> Result<Box<dyn News>, Error>;
}

/// The notifications of a store.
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
    /// Waits until `until` at most, and reports records that were settled. Records that nobody waits for may be missing.
    ///
    /// # Errors
    /// Notifications may have been lost. Ask for all records that you wait for, and listen again.
    fn wait(&mut self, until: Instant, heard: &mut dyn FnMut(Heard)) -> Result<(), Error>;
}

/// Which record was settled.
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
    /// This record.
    Record(RecordId),
    /// Any record may have been settled: ask for all that you wait for.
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
    /// Bytes that identify the payload. `None` equals only `None`.
    pub fingerprint: Option<&'a [u8]>,
    /// How long the leader is safe from being replaced. `None`: until it settles.
    pub lease: Option<Duration>,
    /// How long after its lease a lost lead is remembered. `None`: until it is settled, forgotten or evicted.
    pub keep: Option<Duration>,
    /// Whether this claim may lead after a lead that was lost.
    pub take_over: bool,
    /// Whether the caller waits if the key is in progress. Then the store notifies it when the key is settled.
    pub watch: bool,
    /// The epoch of the leader that this caller already waits for. It gets that response, or a later one, even after it has
    /// expired.
    pub following: Option<u64>,
}

#[cfg(test)]
impl Claim<'_> {
    /// One that leads whatever it may, for longer than a test lasts.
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

/// The answer to a claim.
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
    /// There is a response.
    Completed(Response),
    /// Another caller leads.
    InProgress {
        /// The lead's epoch, to follow it by.
        epoch: u64,
        /// What is left of its lease; `None`: it has none.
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
    /// The fence. It grows with every leader of the key.
    pub epoch: u64,
    /// 1 for the first leader, and one more for each successor.
    pub attempt: u32,
    /// The bytes that an earlier leader left.
    pub checkpoint: Option<Box<[u8]>>,
    /// Whether an earlier leader was lost.
    pub taken_over: bool,
}

impl Grant {
    /// What a claim that is sent again is granted. Not every store has kept whether it took over from a lost lead, so any
    /// successor did: it is better told of an attempt that did nothing than not told of one that may have taken effect.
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
    /// Nothing happened. The record goes, unless there is a checkpoint, or somebody waits: elsewhere, by
    /// its mark, or here, as `successor` says. Then fingerprint, attempt and checkpoint stay for
    /// `keep`. Without a checkpoint the fingerprint doesn't bind.
    Cancel {
        /// Whether the next attempt of the same flight is about to be claimed.
        successor: bool,
        /// How long what stays is kept.
        keep: Duration,
    },
    /// It may have happened: as if the lease had passed, but for the lead itself, which is stale from
    /// then on (the record's token becomes [`Token::NOBODY`]).
    Abandon,
}

impl Release {
    /// How a claim is withdrawn that nobody knows of, by a store that can't take its attempt back.
    pub const fn of_withdrawn(attempt: u32) -> Self {
        if attempt > 1 {
            Self::Abandon
        } else {
            Self::Cancel { successor: false, keep: Duration::ZERO }
        }
    }
}

/// The answer to a settle, a renewal, a checkpoint or a release.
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
    /// It is done, by this call or by an earlier one with the same token.
    Done,
    /// Another leader has the record, or the record is gone. Nothing was changed.
    Stale,
}
