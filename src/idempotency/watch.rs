//! News of what other processes have settled. A caller that waits for another process has a *watcher* of that record. One thread, the
//! *listener*, hears from the store, and wakes the watchers.
//!
//! | the listener is | a new watcher | until |
//! |-|-|-|
//! | off | starts it | there is a watcher |
//! | starting | is woken once the listener listens, or can't | the store has answered |
//! | listening | is woken at once: it looks, and misses nothing from then on | it fails, or the table is closed |
//! | deaf | is woken at once, and looks by itself now and then | it listens again. It tries while there are watchers |
//!
//! Tables that share a store share its listener, too. It ends with the last of them.
//!
//! A minute after the last watcher has gone, the subscription ends.
//!
//! Who is woken looks at the record again. News may be late, or about another record, and are never the answer itself. So a caller
//! subscribes, looks again, and only then waits.
//!
//! Lock order: the book of watchers → an ear, which is what a watcher shares with the listener. A waker is called with neither held.

use std::collections::HashMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;

use super::bell::Bell;
use super::callers::Stamp;
use super::pool::WorkPool;
use crate::error::{Error, ErrorKind};
use crate::platform::clock::{self, Moment};
use crate::platform::signals::survive;
use crate::platform::sync::{Condvar, Mutex};
use crate::store::{Heard, News, RecordId, Store};
use crate::table::internal::Waker;

/// How often a watcher looks by itself though it would be told: what tells may have been restarted.
const SELDOM: Duration = Duration::from_secs(1);
/// And when nothing tells: the first time, and at most.
const SOON: Duration = Duration::from_millis(5);
const OFTEN: Duration = Duration::from_millis(200);

/// How long a subscription is kept that nobody needs: it may take up a connection.
const IDLE: Duration = Duration::from_secs(60);

/// One table's part in a listener, and whether that table is closed.
pub(crate) struct RecordWatch(Arc<WatchBook>, Arc<AtomicBool>);

/// A listener that another table may join.
#[derive(Clone)]
pub(crate) struct WeakWatch(Weak<WatchBook>);

struct WatchBook {
    state: Mutex<WatchState>,
    /// For the listener: there are ears, or it may go.
    wanted: Condvar,
    store: Arc<dyn Store>,
    store_timeout: Duration,
    /// How long the listener stays inside the store before it looks whether it is still wanted.
    slice: Duration,
    /// How long a subscription is kept without ears.
    idle: Duration,
    pool: WorkPool,
}

#[derive(Default)]
struct WatchState {
    ears: HashMap<RecordId, Vec<Weak<WatchEar>>>,
    phase: ListenerPhase,
    /// How many tables have joined the first one, less those that are closed.
    others: usize,
    /// Whether all tables are.
    closed: bool,
}

#[derive(Clone, Copy, Default, PartialEq, Eq)]
enum ListenerPhase {
    #[default]
    Off,
    Starting,
    Listening,
    Deaf,
}

/// What a watcher shares with the listener.
struct WatchEar {
    /// That of its table's [`RecordWatch`].
    closed: Arc<AtomicBool>,
    /// When this process has forgotten the key.
    forgotten: Mutex<Option<Stamp>>,
    bell: Bell,
    waker: Option<Arc<dyn Waker>>,
}

impl WatchEar {
    fn hear(&self) {
        self.bell.wake();
        if let Some(waker) = &self.waker {
            waker.wake();
        }
    }
}

/// Watches a record, until it is dropped.
pub(crate) struct RecordWatcher {
    book: Arc<WatchBook>,
    id: RecordId,
    ear: Arc<WatchEar>,
    /// How long until it looks by itself, where nothing tells.
    patience: Duration,
}

impl RecordWatch {
    pub fn new(
        store: Arc<dyn Store>,
        store_timeout: Duration,
        slice: Duration,
        pool: WorkPool,
    ) -> Self {
        let (state, wanted) = (Mutex::default(), Condvar::default());
        let book = WatchBook { state, wanted, store, store_timeout, slice, idle: IDLE, pool };
        Self(Arc::new(book), Arc::default())
    }

    pub fn store(&self) -> Arc<dyn Store> {
        Arc::clone(&self.0.store)
    }

    pub fn downgrade(&self) -> WeakWatch {
        WeakWatch(Arc::downgrade(&self.0))
    }

    /// Begins to watch a record. The watcher hears as soon as nothing can be missed any more.
    pub fn watch(
        &self,
        id: RecordId,
        waker: Option<Arc<dyn Waker>>,
    ) -> Result<RecordWatcher, Error> {
        let book = &self.0;
        let mut state = book.state.lock();
        if self.1.load(Ordering::Relaxed) {
            return Err(ErrorKind::Closed.into());
        }
        if state.phase == ListenerPhase::Off {
            let listener = Arc::clone(book);
            book.pool.spawn("onceflight-news", move || listener.listen()).map_err(|error| {
                let detail = format!("the table can't start a thread for the store's notifications: {error}; try again later");
                Error::new(ErrorKind::Overloaded, detail)
            })?;
            state.phase = ListenerPhase::Starting;
        }
        let (forgotten, bell) = Default::default();
        let ear = Arc::new(WatchEar { closed: Arc::clone(&self.1), forgotten, bell, waker });
        if state.phase != ListenerPhase::Starting {
            ear.bell.wake();
        }
        state.ears.entry(id).or_default().push(Arc::downgrade(&ear));
        drop(state);
        book.wanted.notify_one();
        Ok(RecordWatcher { book: Arc::clone(book), id, ear, patience: SOON })
    }

    /// This process has forgotten the key of that record: callers that begin from now on don't get what was waited for before.
    pub fn forget(&self, id: RecordId, at: Stamp) {
        // Each table numbers its own questions.
        for ear in self.0.ears(id).iter().filter(|ear| Arc::ptr_eq(&ear.closed, &self.1)) {
            *ear.forgotten.lock() = Some(at);
        }
    }

    /// Has every watcher look. The last table ends the listener.
    pub fn close(&self) {
        let mut state = self.0.state.lock();
        if self.1.swap(true, Ordering::Relaxed) {
            return;
        }
        state.closed = state.others == 0;
        state.others = state.others.saturating_sub(1);
        drop(state);
        self.0.wanted.notify_one();
        self.0.tell_all();
    }
}

impl WeakWatch {
    pub fn is_alive(&self) -> bool {
        self.0.strong_count() > 0
    }

    pub fn store(&self) -> Option<Arc<dyn Store>> {
        Some(Arc::clone(&self.0.upgrade()?.store))
    }

    /// `None`: all its tables are closed.
    pub fn join(&self) -> Option<RecordWatch> {
        let book = self.0.upgrade()?;
        let mut state = book.state.lock();
        if state.closed {
            return None;
        }
        state.others += 1;
        drop(state);
        Some(RecordWatch(book, Arc::default()))
    }
}

impl RecordWatcher {
    /// When the key was forgotten in this process, since it has been watched.
    pub fn forgotten(&self) -> Option<Stamp> {
        *self.ear.forgotten.lock()
    }

    /// Whether there may be something to look at. Asking takes it as looked at.
    pub fn take_heard(&self) -> bool {
        self.ear.bell.take_ring()
    }

    /// When to look at the record though nothing was told, if its lease has that much left.
    pub fn look_at(&mut self, lease_left: Option<Duration>) -> Moment {
        let patience = if self.book.state.lock().phase == ListenerPhase::Deaf {
            let now = self.patience;
            self.patience = (now * 2).min(OFTEN);
            now
        } else {
            SELDOM
        };
        // A hair after the lease: at its very end it hasn't passed.
        let lease_left = lease_left.map(|left| left.saturating_add(Duration::from_millis(1)));
        clock::from_now(lease_left.map_or(patience, |left| left.min(patience)))
    }

    /// Blocks until there may be something to look at, or `until`.
    pub fn wait(&self, until: Moment) {
        self.ear.bell.wait(until);
    }

    /// Whether the table was closed.
    pub fn closed(&self) -> bool {
        self.ear.closed.load(Ordering::Relaxed)
    }
}

impl Drop for RecordWatcher {
    fn drop(&mut self) {
        let mut state = self.book.state.lock();
        if let Some(ears) = state.ears.get_mut(&self.id) {
            ears.retain(|ear| !std::ptr::eq(ear.as_ptr(), Arc::as_ptr(&self.ear)));
            if ears.is_empty() {
                state.ears.remove(&self.id);
            }
        }
    }
}

impl WatchBook {
    /// The listener's life.
    fn listen(&self) {
        let mut news: Option<Box<dyn News>> = None;
        let mut pause = SOON;
        while self.wanted(&mut news) {
            if let Some(listening) = &mut news {
                let hear = || {
                    listening.wait(clock::instant_after(self.slice), &mut |heard| match heard {
                        Heard::Record(id) => self.tell(id),
                        Heard::Any => self.tell_all(),
                    })
                };
                if matches!(survive(hear), Some(Ok(()))) {
                    pause = SOON;
                    continue;
                }
                news = None;
            } else {
                let listen = || self.store.listen(clock::instant_after(self.store_timeout));
                news = survive(listen).and_then(Result::ok);
                if news.is_some() {
                    self.enter(ListenerPhase::Listening);
                    continue;
                }
            }
            // The watchers' own looks will say what is wrong with the store.
            self.enter(ListenerPhase::Deaf);
            self.pause(pause);
            pause = (pause * 2).min(SELDOM);
        }
    }

    /// Blocks until there are ears; false at the table's end. Meanwhile it ends a subscription that is idle for too long.
    fn wanted(&self, news: &mut Option<Box<dyn News>>) -> bool {
        let until = clock::from_now(self.idle);
        let mut state = self.state.lock();
        while state.ears.is_empty() && !state.closed {
            if news.is_some() && clock::passed(until) {
                state.phase = ListenerPhase::Starting;
                drop(state);
                survive(|| *news = None);
                state = self.state.lock();
            } else {
                let until = if news.is_some() { until } else { clock::NEVER };
                state = self.wanted.wait(state, until);
            }
        }
        !state.closed
    }

    fn pause(&self, pause: Duration) {
        let until = clock::from_now(pause);
        let mut state = self.state.lock();
        while !state.closed && !clock::passed(until) {
            state = self.wanted.wait(state, until);
        }
    }

    /// What was told so far may have missed something, or from now on won't: all look.
    fn enter(&self, phase: ListenerPhase) {
        let before = std::mem::replace(&mut self.state.lock().phase, phase);
        if before != phase {
            self.tell_all();
        }
    }

    fn tell(&self, id: RecordId) {
        self.ears(id).iter().for_each(|ear| ear.hear());
    }

    fn ears(&self, id: RecordId) -> Vec<Arc<WatchEar>> {
        let state = self.state.lock();
        state.ears.get(&id).into_iter().flatten().filter_map(Weak::upgrade).collect()
    }

    fn tell_all(&self) {
        let ears: Vec<Weak<WatchEar>> =
            self.state.lock().ears.values().flatten().cloned().collect();
        ears.iter().filter_map(Weak::upgrade).for_each(|ear| ear.hear());
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::store::{MemoryStore, RecordKey};

    /// Catches an idle process that keeps a connection for the store's notifications.
    #[test]
    fn a_subscription_that_nobody_needs_ends_until_somebody_does() {
        let timeout = Duration::from_secs(60);
        let late = clock::from_now(timeout);
        let mut watch =
            RecordWatch::new(Arc::new(MemoryStore::new()), timeout, SOON, WorkPool::default());
        Arc::get_mut(&mut watch.0).expect("no listener yet").idle = Duration::ZERO;
        let id = RecordKey::new("s", "k").unwrap().id();
        for _ in 0..2 {
            let watcher = watch.watch(id, None).unwrap();
            watcher.wait(clock::NEVER);
            drop(watcher);
            while watch.0.state.lock().phase != ListenerPhase::Starting {
                assert!(!clock::passed(late), "it is still subscribed");
                std::thread::yield_now();
            }
        }
        watch.close();
    }
}
