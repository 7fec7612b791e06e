//! The table in memory: leaders, followers, and the responses that are kept.
//!
//! | file | its one job | builds on |
//! |-|-|-|
//! | `policy.rs`, `config.rs` | who may lead after a leader that didn't complete; all that can be chosen | nothing |
//! | `flight.rs` | the state machine: which state follows an event, and what has to be done | `policy.rs` |
//! | `work.rs` | asynchronous work that all its callers poll | nothing |
//! | `waiters.rs`, `deadlock.rs` | how followers sleep and wake; waits that would never end | `flight.rs`, `work.rs` |
//! | `entry.rs`, `entries.rs` | a key in flight; those of a shard, and the numbers of leads | the files above |
//! | `kept.rs`, `slab.rs`, `places.rs`, `heap.rs` | a response that is kept; those of a shard; their index; what their end needs of the allocator | `entry.rs` |
//! | `shards.rs` | where a key is, and its lock | `entries.rs`, `slab.rs` |
//! | `stats.rs`, `threads.rs` | counters; what each thread has of its own | `entry.rs` |
//! | `window.rs` | how many responses are kept, and when they expire | `shards.rs` |
//! | `table.rs` | an event changes a flight: lock, ask the state machine, carry out the effects | the files above |
//! | `maintenance.rs`, `long_waits.rs` | alarms, expired responses, room for others, the end of the table; the log of long waits | `table.rs` |
//! | `lost.rs` | how many flights without a leader are retained | `table.rs` |
//! | `stale.rs`, `backoff.rs`, `refresh.rs` | results that outlast their ttl, beside the flights that renew them | `table.rs` |
//! | `begin.rs`, `settle.rs`, `hand_over.rs` | what callers and leaders do | the files above |
//! | `shared.rs`, `values.rs`, `bytes.rs` | values that callers share; keys and values of Rust types; keys of bytes | `settle.rs` |
//! | `lead.rs`, `follower.rs`, `request.rs`, `cache.rs`, `try_run.rs`, `many.rs`, `run_async.rs`, `builder.rs`, this file | the public interface | the files above |

mod backoff;
#[allow(clippy::unnecessary_box_returns)] // shards own the boxes of their flights
mod begin;
mod builder;
mod bytes;
mod cache;
mod config;
mod deadlock;
#[allow(clippy::unnecessary_box_returns)]
mod entries;
#[allow(clippy::unnecessary_box_returns)]
mod entry;
mod flight;
mod follower;
#[cfg(feature = "capi")]
mod hand_over;
mod heap;
mod kept;
mod lead;
mod long_waits;
mod lost;
mod maintenance;
pub(crate) mod many;
mod places;
mod policy;
mod refresh;
mod request;
mod run_async;
mod settle;
mod shards;
// Values are stored in place where they fit.
#[allow(unsafe_code)]
mod shared;
mod slab;
mod stale;
mod stats;
#[allow(clippy::module_inception)] // it is the table; the others are its parts
mod table;
// Cells that one thread owns: a lock for each would cost a cycle a third more.
#[allow(unsafe_code, clippy::unnecessary_box_returns)]
mod threads;
mod try_run;
mod values;
mod waiters;
mod window;
mod work;

use std::borrow::Borrow;
use std::fmt;
use std::hash::{BuildHasher, Hash};
use std::marker::PhantomData;
use std::sync::Arc;
use std::time::Duration;

pub use builder::Builder;
pub use follower::Follower;
pub(crate) use lead::LeadParts;
pub use lead::{Lead, Refused};
pub use policy::{OnCancel, OnLeaseExpired};
pub use request::Request;
pub use stats::Stats;
pub use values::{Key, Value};

use crate::error::Error;
use crate::hash::RandomState;
use entry::Refresh;
use values::{Borrowed, Hooks, ValueTable};

pub(crate) mod internal {
    //! What the C ABI, tables over a store and sessions build on.
    pub(crate) use super::backoff::Backoff;
    pub(crate) use super::begin::{Arrived, Follow, Granted, MemoryAsk, MemoryBegun, Query};
    pub(crate) use super::bytes::{BytesKey, BytesQuery};
    pub(crate) use super::config::{TableConfig, config_options, stale_options};
    pub(crate) use super::entries::lead_id;
    pub(crate) use super::entry::{Refresh, StoredResponse, Terms};
    pub(crate) use super::flight::Staleness;
    pub(crate) use super::follower::Waiter;
    pub(crate) use super::refresh::{Refresher, Runtime};
    pub(crate) use super::settle::{Completion, Settle};
    pub(crate) use super::shared::SharedValue;
    pub(crate) use super::stale::log_failed_renewal;
    pub(crate) use super::table::MemoryTable;
    pub(crate) use super::waiters::Waker;
    pub(crate) use super::work::{Share, SharedWork};
}

/// Makes identical requests run once. For each key one caller, the *leader*, does the work. The other callers with that key get
/// its result.
///
/// | state of a key | `begin` | `complete` | `cancel` | abandoned, or the lease has ended | `decline` |
/// |-|-|-|-|-|-|
/// | vacant | leads | | | | |
/// | in flight | waits; `Shared` after the completion | the followers get the value; it is kept for its ttl | the first follower leads, or all get `Cancelled` | the first follower, or the next caller, leads; or `Unknown`, by policy | all followers get `Bypass` |
/// | completed | `Replayed`, until the ttl has passed | | | | |
/// | [stale](Builder::stale_for) | leads; `Replayed` while another caller leads | the new value takes its place | the old value stays | the same | the same |
/// | unknown | `Unknown`; leads with `recover` | by the old leader, until another one leads | | | |
///
/// Share the table by reference or in an `Arc`. All methods may be called from any thread. Callers with different keys never
/// wait for each other, and no code of yours runs under a lock, except the `Eq` of a key. In the child of a fork, an inherited
/// table returns [`Forked`](crate::ErrorKind::Forked).
///
/// ```
/// use onceflight::{DedupTable, Role};
///
/// let table: DedupTable<String, u64> = DedupTable::new();
/// let outcome = table.run("answer", || 42)?;
/// assert_eq!((outcome.value, outcome.role), (42, Role::Led));
/// # Ok::<(), onceflight::Error>(())
/// ```
pub struct DedupTable<K: Key, V: Value, S = RandomState> {
    table: Arc<ValueTable<K, V>>,
    hooks: Hooks<K, V>,
    hasher: S,
}

/// What [`DedupTable::begin`] returns.
///
/// ```
/// use onceflight::{Begin, DedupTable};
///
/// let table: DedupTable<String, u64> = DedupTable::new();
/// let answer = match table.begin("answer")? {
///     Begin::Lead(lead) => {
///         lead.complete(42)?; // do the work first
///         42
///     }
///     Begin::Shared(answer) | Begin::Replayed(answer) => answer,
///     Begin::Bypass => 42, // do your own work
/// };
/// assert_eq!(answer, 42);
/// # Ok::<(), onceflight::Error>(())
/// ```
#[must_use = "a dropped lead abandons its flight"]
#[derive(Debug)]
pub enum Begin<'t, K: Key, V: Value> {
    /// This caller does the work, and settles the lead.
    Lead(Lead<'t, K, V>),
    /// The value of the leader that this caller waited for.
    Shared(V),
    /// A value that was kept.
    Replayed(V),
    /// The leader declined to share its value. Do the work yourself; there is nothing to settle.
    Bypass,
}

/// What [`DedupTable::try_begin`] returns.
///
/// ```
/// use onceflight::{Begin, DedupTable, TryBegin};
///
/// let table: DedupTable<String, u64> = DedupTable::new();
/// let TryBegin::Lead(lead) = table.try_begin("answer")? else { panic!("the key is new") };
/// let TryBegin::Follower(follower) = table.try_begin("answer")? else { panic!("it is in flight") };
/// lead.complete(42)?;
/// assert!(matches!(follower.wait()?, Begin::Shared(42)));
/// # Ok::<(), onceflight::Error>(())
/// ```
#[must_use = "a dropped lead abandons its flight, and a dropped follower leaves the line"]
#[derive(Debug)]
pub enum TryBegin<'t, K: Key, V: Value, S = RandomState> {
    /// This caller does the work, and settles the lead.
    Lead(Lead<'t, K, V>),
    /// Another caller leads. The follower waits in the queue.
    Follower(Follower<'t, K, V, S>),
    /// A value that was kept.
    Replayed(V),
}

/// What [`DedupTable::run`] returns: the value, and where it comes from.
///
/// ```
/// use onceflight::{DedupTable, Outcome, Role};
///
/// let table: DedupTable<String, u64> = DedupTable::new();
/// assert_eq!(table.run("answer", || 42)?, Outcome { value: 42, role: Role::Led });
/// # Ok::<(), onceflight::Error>(())
/// ```
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Outcome<V> {
    /// The value.
    pub value: V,
    /// Who did the work.
    pub role: Role,
}

/// How a caller got its value.
///
/// ```
/// use onceflight::{DedupTable, Role};
/// use std::time::Duration;
///
/// let table = DedupTable::<String, u64>::builder().completed_ttl(Duration::from_secs(60)).build();
/// assert_eq!(table.run("answer", || 42)?.role, Role::Led);
/// assert_eq!(table.run("answer", || 42)?.role, Role::Replayed);
/// # Ok::<(), onceflight::Error>(())
/// ```
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum Role {
    /// It did the work, and the followers got its value, unless that weighs more than
    /// [`max_weight`](crate::Builder::max_weight).
    Led,
    /// It waited for the leader.
    Shared,
    /// The value was kept.
    Replayed,
    /// The leader declined to share its value, so this caller did its own work.
    Bypassed,
    /// It did the work, but another leader had taken over. The value belongs to this caller alone, and the followers get
    /// another one.
    Overtaken,
    /// It did the work, but the store can't be reached. This process goes on storing the value. If the process ends before, or
    /// the store is away for most of the lease, the work may run again. This happens only over a store.
    Unrecorded,
    /// It did the work, but the response was too large to keep. The value belongs to this caller alone, and all others get
    /// [`NotKept`](crate::ErrorKind::NotKept). In memory, this happens only with
    /// [`at_most_once`](Builder::at_most_once).
    NotKept,
}

impl<K, V> DedupTable<K, V>
where
    K: Hash + Key,
    V: Clone + Value,
{
    /// A table that keeps nothing: only callers that wait share a value. [`Builder`] has the options.
    pub fn new() -> Self {
        Self::builder().build()
    }

    /// Sets the options of a table.
    pub fn builder() -> Builder<K, V> {
        Builder::new()
    }
}

impl<K, V, S> DedupTable<K, V, S>
where
    K: Hash + Key,
    V: Clone + Value,
    S: BuildHasher,
{
    /// Calls `work`, or waits for the caller that is calling it.
    ///
    /// If `work` panics, the first follower leads, and the panic continues. For work that can fail,
    /// use [`try_run`](Self::try_run): an `Err` that is returned here as a value is cached like any
    /// other, unless [`retain`](Builder::retain) rejects it.
    ///
    /// For asynchronous work, call [`run_async`](Self::run_async). Around work that is parallel by rayon, put `onceflight::isolate`.
    ///
    /// # Errors
    /// [`WouldDeadlock`](crate::ErrorKind::WouldDeadlock): `work` needs the result of its own key, directly or through other
    /// threads. [`Closed`](crate::ErrorKind::Closed), [`Overloaded`](crate::ErrorKind::Overloaded),
    /// [`Unknown`](crate::ErrorKind::Unknown), [`Mismatch`](crate::ErrorKind::Mismatch),
    /// [`Cancelled`](crate::ErrorKind::Cancelled), [`Forked`](crate::ErrorKind::Forked).
    pub fn run<Q>(&self, key: &Q, work: impl FnOnce() -> V) -> Result<Outcome<V>, Error>
    where
        K: Borrow<Q>,
        Q: Hash + Eq + ToOwned + ?Sized,
        Q::Owned: Into<K>,
    {
        self.request(key).run(work)
    }

    /// Leads, or waits for the leader as long as it takes. In a task, prefer [`begin_async`](Self::begin_async): see
    /// [what blocking there costs](crate::asynchronous#calls-that-block).
    #[inline]
    pub fn begin<Q>(&self, key: &Q) -> Result<Begin<'_, K, V>, Error>
    where
        K: Borrow<Q>,
        Q: Hash + Eq + ToOwned + ?Sized,
        Q::Owned: Into<K>,
    {
        Request::begin_usual(self, self.query(key), 0, Refresh::Always)
    }

    /// Leads, or waits for the leader for at most `timeout`. Then the error is [`Timeout`](crate::ErrorKind::Timeout). With
    /// zero it doesn't wait.
    pub fn begin_timeout<Q>(&self, key: &Q, timeout: Duration) -> Result<Begin<'_, K, V>, Error>
    where
        K: Borrow<Q>,
        Q: Hash + Eq + ToOwned + ?Sized,
        Q::Owned: Into<K>,
    {
        self.request(key).timeout(timeout).begin()
    }

    /// Leads, or joins the queue without blocking.
    pub fn try_begin<Q>(&self, key: &Q) -> Result<TryBegin<'_, K, V, S>, Error>
    where
        K: Borrow<Q>,
        Q: Hash + Eq + ToOwned + ?Sized,
        Q::Owned: Into<K>,
    {
        self.request(key).try_begin()
    }

    /// A request with its own timeout, ttl, lease or fingerprint.
    #[inline(always)]
    pub fn request<'r, Q>(&self, key: &'r Q) -> Request<'_, 'r, K, V, S, Q>
    where
        K: Borrow<Q>,
        Q: Hash + Eq + ToOwned + ?Sized,
        Q::Owned: Into<K>,
    {
        Request::new(self, key)
    }
}

impl<K, V, S> DedupTable<K, V, S>
where
    K: Hash + Key,
    V: Value,
    S: BuildHasher,
{
    /// Drops a value that is kept. If the key is in flight, its followers still get the leader's value, but it isn't kept, and
    /// the next caller leads anew. Returns whether there was anything to forget.
    pub fn forget<Q>(&self, key: &Q) -> Result<bool, Error>
    where
        K: Borrow<Q>,
        Q: Hash + Eq + ToOwned + ?Sized,
        Q::Owned: Into<K>,
    {
        self.table.forget(self.query(key))
    }

    /// Drops a value that is kept, if `is` knows it. A flight, or another value, stays. `is` runs with the shard locked, so it must
    /// run no code of users.
    pub(crate) fn forget_if<Q>(&self, key: &Q, is: impl FnOnce(&V) -> bool) -> Result<bool, Error>
    where
        K: Borrow<Q>,
        Q: Hash + Eq + ToOwned + ?Sized,
        Q::Owned: Into<K>,
    {
        self.table.forget_if(self.query(key), |kept| is(kept))
    }

    #[inline(always)]
    fn query<'a, Q: Hash + ?Sized>(&self, key: &'a Q) -> Borrowed<'a, K, Q> {
        Borrowed { key, hash: self.hasher.hash_one(key), stored: PhantomData }
    }
}

impl<K: Key, V: Value, S> DedupTable<K, V, S> {
    /// Refuses new callers, and ends all waits with [`Closed`](crate::ErrorKind::Closed). Leads can still be settled. Dropping
    /// a table closes it.
    pub fn close(&self) {
        self.table.close();
    }

    /// Counters. In the child of a fork they are zero.
    pub fn stats(&self) -> Stats {
        self.table.stats()
    }

    /// Rings the alarms that the model's clock has passed.
    #[cfg(onceflight_shuttle)]
    pub fn tick(&self) {
        self.table.alarms.ring_due();
        self.table.reaper.ring_due();
    }
}

impl<K, V> Default for DedupTable<K, V>
where
    K: Hash + Key,
    V: Clone + Value,
{
    fn default() -> Self {
        Self::new()
    }
}

impl<K: Key, V: Value, S> Drop for DedupTable<K, V, S> {
    fn drop(&mut self) {
        self.table.abolish();
    }
}

impl<K: Key, V: Value, S> fmt::Debug for DedupTable<K, V, S> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("DedupTable").field("stats", &self.stats()).finish_non_exhaustive()
    }
}
