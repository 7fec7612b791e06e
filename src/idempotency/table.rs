//! What a table over a store consists of.
//!
//! | part | what it decides |
//! |-|-|
//! | `callers`, a table in memory | of the callers here, who speaks for a key and its fingerprint; the others follow it |
//! | the store | of all processes, who leads |
//! | `held` | what this process leads, and when that needs care |
//! | `watch` | who is to look again because another process settled something |

mod sharing;

use std::collections::HashMap;
use std::ops::Deref;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use super::held::HeldLeads;
use super::pool::WorkPool;
use super::watch::RecordWatch;
use crate::error::{Error, ErrorKind};
use crate::hash::RandomState;
use crate::platform::clock::from_now;
use crate::platform::sync::Mutex;
use crate::store::{self, RecordKey, Store, Undecided};
use crate::table::Stats;
use crate::table::internal::{SharedWork, TableConfig};

pub(crate) struct StoreTable {
    held: Arc<HeldLeads>,
    pub(super) hasher: RandomState,
    pub(super) watch: RecordWatch,
    /// The callers that wait without blocking, by the numbers of their alarms. `None`: the table is closed.
    pub(super) pending: Mutex<Option<HashMap<u64, Weak<dyn PendingCaller>>>>,
    /// Of the callers of `run_async`.
    pub(super) work: Mutex<WorkByKey>,
    /// How many callers ask for keys that another connection's transaction holds.
    pub(super) locked_looks: AtomicUsize,
    /// Until when there may be records that earlier releases have named otherwise. 0: nobody has asked yet.
    pub(super) looks_back: AtomicU64,
    /// `None`: the store is a server, or the table was closed and led nothing then.
    file: Mutex<Option<Box<dyn Send>>>,
    /// The table's handle, and those leads and callers that own a share of the table.
    holds: AtomicUsize,
}

/// By the name of a group: its work, and how many callers it has. See `work.rs`.
type WorkByKey = HashMap<Box<[u8]>, (Arc<SharedWork>, usize)>;

/// A caller that waits without blocking.
pub(super) trait PendingCaller: Send + Sync {
    /// The table is closed: it hears so, whatever the store does.
    fn close(self: Arc<Self>);
}

/// What a leader can do is there.
impl Deref for StoreTable {
    type Target = HeldLeads;

    fn deref(&self) -> &HeldLeads {
        &self.held
    }
}

/// Between two tries to save what is left at the table's end.
const PAUSE: Duration = Duration::from_millis(20);

impl StoreTable {
    pub fn new(store: Arc<dyn Store>, config: TableConfig) -> Arc<Self> {
        Self::at(None, store, config)
    }

    /// Over a store that was opened by that URL, or over the one that other tables have for it.
    fn at(url: Option<&str>, store: Arc<dyn Store>, config: TableConfig) -> Arc<Self> {
        let file = store.attach_table();
        let slice = Duration::from_millis(if file.is_some() { 20 } else { 250 });
        let (timeout, pool) = (config.store_timeout, WorkPool::default());
        let watch = match url.filter(|_| file.is_none() && !store.capabilities().in_memory) {
            Some(url) => {
                sharing::share(url, RecordWatch::new(store, timeout, slice, WorkPool::default()))
            }
            None => RecordWatch::new(store, timeout, slice, pool.clone()),
        };
        let held = HeldLeads::new(watch.store(), config, pool);
        Arc::new(Self {
            watch,
            held,
            hasher: RandomState::new(),
            pending: Mutex::new(Some(HashMap::new())),
            work: Mutex::default(),
            locked_looks: AtomicUsize::new(0),
            looks_back: AtomicU64::new(0),
            file: Mutex::new(file),
            holds: AtomicUsize::new(1),
        })
    }

    /// A table over the store with that URL, which may still be starting.
    pub fn open(url: &str, config: TableConfig) -> Result<Arc<Self>, Error> {
        let wait = config.open_timeout.unwrap_or(config.store_timeout);
        let store =
            store::open_within(url, Some(config.store_timeout), wait, || sharing::store(url))?;
        Ok(Self::at(Some(url), store, config))
    }

    /// The same without a wait. If no server answers, the first call that reaches one opens the store.
    pub fn open_late(url: &str, config: TableConfig) -> Result<Arc<Self>, Error> {
        match store::open_within(url, Some(config.store_timeout), Duration::ZERO, || {
            sharing::store(url)
        }) {
            Err(error) if error.is_away() => Ok(Self::new(store::open_late(url, &error), config)),
            opened => Ok(Self::at(Some(url), opened?, config)),
        }
    }

    pub fn config(&self) -> &TableConfig {
        &self.config
    }

    /// One more holds the table open.
    pub fn hold(&self) {
        self.holds.fetch_add(1, Ordering::Relaxed);
    }

    /// One fewer does. True: it was the last, and has to [`abolish`](Self::abolish) the table.
    pub fn let_go(&self) -> bool {
        self.holds.fetch_sub(1, Ordering::AcqRel) == 1
    }

    /// Whether calls to the store take no longer than the memory they touch.
    pub fn is_in_memory(&self) -> bool {
        self.store.capabilities().in_memory
    }

    /// Has a thread of the table do something for a lead that may block, after what was left to it for that lead before. The
    /// error: there is no thread, and none can be started.
    pub fn run_apart(&self, lead: u64, work: impl FnOnce() + Send + 'static) -> Result<(), Error> {
        self.check_fork()?;
        self.pool.run_for(Some(lead), work)
    }

    /// Blocks until what callers have left to the table's threads is done, for a second at most.
    pub fn finish_work(&self) {
        if !self.forked() {
            self.pool.finish(from_now(self.last_patience()));
        }
    }

    /// Whether the store knows a key of the table's scope, in whatever state.
    pub fn has_record(&self, key: &[u8]) -> Result<bool, Error> {
        self.ask(|store, deadline| {
            Ok(store.read(&RecordKey::new(&self.config.scope, key)?, deadline)?.is_some())
        })
    }

    /// For questions that concern no lead.
    pub fn ask<T>(
        &self,
        question: impl FnOnce(&dyn Store, Instant) -> Result<T, Error>,
    ) -> Result<T, Error> {
        self.check_fork()?;
        question(&*self.store, self.deadline())
    }

    /// The same for one that no index answers, however long it takes. After a `Timeout`, the store goes on where it stopped.
    pub(super) fn search<T>(
        &self,
        question: impl Fn(&dyn Store, Instant) -> Result<T, Error>,
    ) -> Result<T, Error> {
        loop {
            match self.ask(&question) {
                Err(error) if error.kind() == ErrorKind::Timeout => {}
                found => return found,
            }
        }
    }

    /// What waits for a decision, with what it failed with.
    pub fn undecided(&self, max: usize) -> Result<Vec<Undecided>, Error> {
        let mut all = self.search(|store, deadline| store.undecided(max, deadline))?;
        for one in &mut all {
            one.last_failure = self.failure_of(&one.key)?;
            self.read_note(one)?;
        }
        Ok(all)
    }

    /// Whoever begins from here on, in any process, isn't given what was there before.
    pub fn forget(&self, key: &RecordKey) -> Result<bool, Error> {
        let forgotten = self.held.forget(key)?;
        self.watch.forget(key.id(), self.callers.stamp(key));
        Ok(forgotten)
    }

    /// Refuses new begins, and wakes all who wait. Leads still settle.
    pub fn close(&self) {
        if self.forked() {
            return;
        }
        self.callers.groups.close();
        self.watch.close();
        let pending = self.pending.lock().take().into_iter().flatten();
        pending.filter_map(|(_, caller)| caller.upgrade()).for_each(PendingCaller::close);
        self.book.close();
        self.tidy.close();
        self.pool.close();
        if self.book.count() == 0 {
            self.close_file();
        }
    }

    /// Closes, and abandons what is still led.
    pub fn abolish(self: &Arc<Self>) {
        if self.forked() {
            // The parent's locks, threads and connections: nothing may look at them again.
            std::mem::forget(Arc::clone(self));
            return;
        }
        self.close();
        // All of them in the time that one has: what isn't told ends with its lease. A store that is back by then gets the
        // responses that it hasn't taken.
        let deadline = self.last_deadline();
        loop {
            self.book.numbers().into_iter().for_each(|number| self.clear_up(number, deadline));
            if self.book.count() == 0 || Instant::now() + PAUSE > deadline {
                break;
            }
            std::thread::sleep(PAUSE); // nothing tells when a server is back
        }
        self.book.lock().abolished = true;
        self.book.numbers().into_iter().for_each(|number| self.clear_up(number, deadline));
        self.callers.groups.abolish();
        self.tidy.finish(deadline);
        self.close_file();
    }

    /// Before the call returns that ends the table's use of it: then a child may open it, and no log is left beside it.
    fn close_file(&self) {
        if self.file.lock().is_some() {
            self.pool.see_off(from_now(self.last_patience()));
            let _closed = self.file.lock().take(); // once the lock is let go
        }
    }

    pub fn stats(&self) -> Stats {
        if self.forked() {
            return Stats::default();
        }
        let local = self.callers.groups.stats();
        let read = |counter: &AtomicU64| counter.load(Ordering::Relaxed);
        Stats {
            leads: read(&self.tally.leads),
            shared: read(&self.tally.shared),
            replayed: read(&self.tally.replayed),
            bypassed: read(&self.tally.bypassed),
            timeouts: read(&self.tally.timeouts),
            cancels: read(&self.tally.cancels),
            promotions: read(&self.tally.promotions),
            takeovers: read(&self.tally.takeovers),
            stale: read(&self.tally.stale),
            in_flight: self.book.count() as u64,
            waiting: local.waiting,
            ..Stats::default()
        }
    }
}
