//! A table over a [`Store`]: identical requests run once in all processes that share the store. Start at
//! [`IdempotencyTable`]. `docs/stores.md` is the guide, and the head of `claim/mod.rs` says how it works.
//!
//! | part | its one job | knows |
//! |-|-|-|
//! | `claim/` | one caller's way to its outcome | the table |
//! | `locate.rs` | which record a request has now, for a refusal that names it | the table |
//! | `former.rs` | records that earlier releases have named otherwise | the table |
//! | `apart.rs` | calls that block, for a task that mustn't | the table |
//! | `work.rs` | where callers of `run_async` find the work for their key | the table |
//! | `table.rs` | puts together what follows | |
//! | `held/` | the leads of this process. Here a lost lease is noticed | `callers`, by two calls: pass on, answer |
//! | `watch.rs` | news of what other processes have settled | the store |
//! | `callers.rs` | what a caller asks for and gets, and what the callers of this process share | the table in memory |
//! | `stale.rs` | copies of results, which callers get while a result is renewed | the store |
//! | `duties/` | what the lead of an HTTP request does beside settling its record | the store |
//! | `side.rs` | the names of the records that stand beside a key's own | |
//! | `pool.rs` | threads, and the schedule that says when | work and alarms, nothing of tables |
//! | `bell.rs`, `checks.rs` | a wake-up that isn't lost; arguments that are refused | |
//!
//! The other files are the public interface: `request.rs`, `lead.rs`, `many.rs`, `tenants.rs`, `transaction.rs`, `builder.rs`, this file.
//! No file knows one that stands above it here.

mod apart;
mod bell;
mod builder;
mod callers;
mod checks;
mod claim;
mod duties;
mod former;
mod held;
mod lead;
#[cfg(feature = "tower")]
mod locate;
mod many;
mod pool;
mod request;
mod side;
mod stale;
mod table;
mod tenants;
mod transaction;
mod try_run;
mod watch;
mod work;

use std::fmt;
use std::sync::Arc;
use std::time::{Duration, Instant};

pub use builder::Builder;
pub(crate) use lead::Checkpoints;
pub use lead::{Lead, Refused};
pub use request::{Begin, Request};
pub use transaction::{BeginIn, LeadIn, RefusedIn, Uncommitted};

use crate::error::Error;
use crate::store::{Record, RecordId, RecordKey, Response, Store, Undecided};
use crate::table::{Outcome, Stats};
use table::StoreTable;

pub(crate) mod internal {
    //! What the C ABI and asynchronous callers build on.
    pub(crate) use super::apart::{Apart, apart};
    pub(crate) use super::callers::{Asking, Begun, Former, Led};
    pub(crate) use super::claim::{ClaimAttempt, ClaimBatch, PendingBegin};
    #[cfg(feature = "http")]
    pub(crate) use super::duties::{UniqueKey, format::ResponseFormat, reader::*};
    pub(crate) use super::request::publish;
    pub(crate) use super::stale::Renewal;
    pub(crate) use super::table::StoreTable;
    pub(crate) use super::work::WorkOfKey;
}

/// A [`DedupTable`](crate::DedupTable) for all processes that share a store. For each key one caller does the work. The others
/// get its response: while they wait, after a crash, or on a retry a day later.
///
/// | state of a key | `begin` | `complete` | `cancel` | abandoned, or the lease has ended | `decline` |
/// |-|-|-|-|-|-|
/// | vacant | leads | | | | |
/// | in progress | waits; `Shared` after the completion | all callers that wait get the response; it is kept for its ttl | the next caller leads | the next caller leads, with a higher fence and the checkpoint; or `Unknown`, by policy | callers in this process get `Bypass`; in other processes the next one leads |
/// | completed | `Replayed`, until the ttl has passed | | | | |
/// | unknown | `Unknown`; leads with `recover` | by the old leader, until another one leads | | | |
///
/// What a store adds to a table in memory:
/// - However many callers in a process wait for a key, the process makes one claim.
/// - A lead has a lease. A heartbeat renews it while the process lives. If a process was paused and another one has taken over,
///   its lead is [`Stale`](crate::ErrorKind::Stale).
/// - Nobody gets a response before the store has it. Only the process that holds the response may return it earlier, while its
///   lease lasts.
/// - If the store can't be reached, nothing is executed: [`Store`](crate::ErrorKind::Store).
/// - Fences never decrease, so another system can refuse a leader that is late.
///
/// Share the table by reference or in an `Arc`. All methods may be called from any thread, and may block for the store. In the
/// child of a fork, an inherited table returns [`Forked`](crate::ErrorKind::Forked): open a new one there.
///
/// ```
/// use onceflight::IdempotencyTable;
/// use onceflight::idempotency::Begin;
/// use onceflight::store::{MemoryStore, Response};
/// use std::sync::Arc;
///
/// // IdempotencyTable::open("sqlite:payments.db"), with the feature `sqlite`
/// let table = IdempotencyTable::over(Arc::new(MemoryStore::new()))?;
/// match table.request("4f2c81").fingerprint(b"100 cents to Ada").begin()? {
///     Begin::Lead(lead) => lead.complete(Response::new(201, b"paid"))?,
///     Begin::Shared(response) | Begin::Replayed(response) => println!("{}", response.status()),
///     Begin::Bypass => {}
/// }
/// # Ok::<(), onceflight::Error>(())
/// ```
pub struct IdempotencyTable {
    shared: Arc<StoreTable>,
}

impl IdempotencyTable {
    /// Opens a table over the store with this URL, with the defaults of [`Builder`].
    pub fn open(url: &str) -> Result<Self, Error> {
        Self::builder().open(url)
    }

    /// Makes a table over this store, with the defaults of [`Builder`].
    pub fn over(store: Arc<dyn Store>) -> Result<Self, Error> {
        Self::builder().over(store)
    }

    /// Sets the options of a table.
    pub fn builder() -> Builder {
        Builder::default()
    }

    /// Leads, or waits for the leader as long as it takes.
    pub fn begin(&self, key: impl AsRef<[u8]>) -> Result<Begin<'_>, Error> {
        self.request(key.as_ref()).begin()
    }

    /// Leads, or waits for the leader for at most `timeout`. With zero it asks the store once, and doesn't wait.
    pub fn begin_timeout(
        &self,
        key: impl AsRef<[u8]>,
        timeout: Duration,
    ) -> Result<Begin<'_>, Error> {
        self.request(key.as_ref()).timeout(timeout).begin()
    }

    /// Calls `work`, or waits for the caller that is calling it. See [`Request::run`].
    pub fn run(
        &self,
        key: impl AsRef<[u8]>,
        work: impl FnOnce() -> Response,
    ) -> Result<Outcome<Response>, Error> {
        self.request(key.as_ref()).run(work)
    }

    /// A request with its own timeout, ttl, lease, fingerprint or scope.
    pub fn request<'r, Q: AsRef<[u8]> + ?Sized>(&self, key: &'r Q) -> Request<'_, 'r> {
        Request::new(&self.shared, key.as_ref())
    }

    /// Drops a response that is kept. Nobody who begins after this has returned gets it, in any process. Returns whether there was
    /// anything to drop.
    ///
    /// If a leader is working, it goes on, and nobody else leads meanwhile. Its response goes to callers that wait already, and isn't
    /// kept: whoever begins later waits, and then leads. (In another process than this one, callers that join a leader of their own
    /// process, or others who wait there already, may still get its response.)
    pub fn forget(&self, key: impl AsRef<[u8]>) -> Result<bool, Error> {
        self.shared.forget(&self.record_key(key.as_ref())?)
    }

    /// For operators: the record of a key in the table's scope, in any state.
    ///
    /// ```
    /// use onceflight::store::{MemoryStore, RecordState};
    /// use onceflight::{IdempotencyTable, Response};
    /// use std::sync::Arc;
    ///
    /// let table = IdempotencyTable::over(Arc::new(MemoryStore::new()))?;
    /// table.run("order 7", || Response::new(201, b"paid"))?;
    /// let record = table.look_up("order 7")?.expect("it was completed");
    /// assert_eq!(record.state, RecordState::Completed);
    /// assert!(table.evict("order 7")?); // the next caller leads
    /// # Ok::<(), onceflight::Error>(())
    /// ```
    pub fn look_up(&self, key: impl AsRef<[u8]>) -> Result<Option<Record>, Error> {
        let key = self.record_key(key.as_ref())?;
        self.ask(|store, deadline| store.read(&key, deadline))
    }

    /// Why the last attempt at this key failed, if its leader stored a text ([`Lead::set_failure`]).
    pub fn last_failure(&self, key: impl AsRef<[u8]>) -> Result<Option<String>, Error> {
        let key = self.record_key(key.as_ref())?;
        self.shared.failure_of(&key)
    }

    /// For operators: at most `max` records of the table's scope, in the order of their ids, starting after `after`.
    pub fn list(&self, after: Option<RecordId>, max: usize) -> Result<Vec<Record>, Error> {
        self.ask(|store, deadline| store.list(&self.shared.config.scope, after, max, deadline))
    }

    /// For operators: at most `max` keys, of all scopes, that wait for a decision. With `at_most_once`, their callers get
    /// [`Unknown`](crate::ErrorKind::Unknown). If the work was done, leave the key. If it wasn't, [`evict`](Self::evict) it.
    ///
    /// ```
    /// use onceflight::IdempotencyTable;
    /// use onceflight::idempotency::Begin;
    /// use onceflight::store::MemoryStore;
    /// use std::sync::Arc;
    ///
    /// let table = IdempotencyTable::builder().at_most_once().over(Arc::new(MemoryStore::new()))?;
    /// let Begin::Lead(lead) = table.begin("order 7")? else { panic!("the key is new") };
    /// lead.set_failure("no answer from the bank")?;
    /// lead.abandon()?;
    /// let undecided = table.undecided(100)?;
    /// assert_eq!(undecided[0].key.key(), b"order 7");
    /// assert_eq!(undecided[0].last_failure.as_deref(), Some("no answer from the bank"));
    /// # Ok::<(), onceflight::Error>(())
    /// ```
    pub fn undecided(&self, max: usize) -> Result<Vec<Undecided>, Error> {
        self.shared.undecided(max)
    }

    /// For operators: drops a record, even one in progress. Its leader gets `Stale` from then on. Returns whether there was a
    /// record.
    pub fn evict(&self, key: impl AsRef<[u8]>) -> Result<bool, Error> {
        let key = self.record_key(key.as_ref())?;
        self.shared.evict(&key)
    }

    /// For operators: drops at most `max` records of all scopes that expired some seconds ago, and returns how many. Tables do
    /// this by themselves, in small steps, while they are used.
    pub fn purge(&self, max: usize) -> Result<usize, Error> {
        self.ask(|store, deadline| store.purge(max, deadline))
    }

    /// Refuses new callers, and ends all waits with [`Closed`](crate::ErrorKind::Closed). Leads can still be settled. Dropping a table
    /// closes it, and abandons its leads. It waits for completions that nobody awaits, for a second at most. An SQLite file is closed when this returns, unless the table still leads or another
    /// table uses the file.
    pub fn close(&self) {
        self.shared.close();
    }

    /// Counters of this process. `in_flight` counts its leads, not the records in the store.
    pub fn stats(&self) -> Stats {
        self.shared.stats()
    }

    /// The store.
    pub fn store(&self) -> &Arc<dyn Store> {
        &self.shared.store
    }

    /// Whether a release before this one may have written to the store.
    pub(crate) fn may_have_former(&self) -> bool {
        self.shared.may_have_former()
    }

    pub(crate) fn record_key(&self, key: &[u8]) -> Result<RecordKey, Error> {
        RecordKey::new(&self.shared.config.scope, key)
    }

    pub(crate) fn ask<T>(
        &self,
        question: impl FnOnce(&dyn Store, Instant) -> Result<T, Error>,
    ) -> Result<T, Error> {
        self.shared.ask(question)
    }
}

impl Drop for IdempotencyTable {
    fn drop(&mut self) {
        self.shared.finish_work();
        if self.shared.let_go() {
            self.shared.abolish();
        }
    }
}

impl fmt::Debug for IdempotencyTable {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("IdempotencyTable")
            .field("store", &self.shared.store)
            .finish_non_exhaustive()
    }
}
