//! Notifications about records that other processes settle.
//!
//! A caller that waits for another process holds a [`Subscription`] to the record. One listener
//! thread receives the store's notifications, and wakes the subscribers.
//!
//! | listener | a new subscriber | until |
//! |-|-|-|
//! | `Off` | starts the thread | there is a subscriber |
//! | `Starting` | is woken once the listener has connected or failed | the store responds |
//! | `Listening` | is woken immediately, and misses nothing after its next read | the connection fails, or the table closes |
//! | `Disconnected` | is woken immediately, and polls with backoff | the listener reconnects, which it tries while there are subscribers |
//!
//! Tables that share a store also share its listener, which stops when the last of those tables
//! closes. The listener closes its connection to the store after a minute without subscribers.
//!
//! A notification may be late or spurious, so it only causes another read of the record. A caller
//! therefore subscribes, reads again, and only then waits.
//!
//! Lock order: the listener's state, then a subscriber. Wakers are called with neither lock held.

use std::collections::HashMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;

use crate::error::{Error, ErrorKind};
use crate::idempotency::calls::{Calls, Purpose, block};
use crate::idempotency::workers::notify::Notify;
use crate::idempotency::workers::pool::WorkerPool;
use crate::platform::clock::{self, Timestamp};
use crate::platform::signals::catch_panic;
use crate::platform::sync::{Condvar, Mutex};
use crate::store::{Heard, News, RecordId, Store};
use crate::table::internal::Waker;

/// How often a subscriber polls even while the listener is connected, in case the server has
/// restarted unnoticed.
const SAFETY_POLL_INTERVAL: Duration = Duration::from_secs(1);
/// The first delay between polls or reconnection attempts. It doubles each time.
const MIN_BACKOFF: Duration = Duration::from_millis(5);
/// Upper bound on the delay between polls while the listener is disconnected.
const MAX_POLL_INTERVAL: Duration = Duration::from_millis(200);

/// How long the store connection is kept without subscribers.
const IDLE_TIMEOUT: Duration = Duration::from_secs(60);

/// One table's handle to a listener. The flag says whether that table is closed.
pub(crate) struct Listener(Arc<Shared>, Arc<AtomicBool>);

/// A listener that another table may join.
#[derive(Clone)]
pub(crate) struct WeakListener(Weak<Shared>);

struct Shared {
    state: Mutex<State>,
    /// Wakes the listener thread for a new subscriber, or because the last table has closed.
    changed: Condvar,
    calls: Calls,
    /// How long the thread blocks in the store before it checks whether it is still needed.
    wait_slice: Duration,
    /// [`IDLE_TIMEOUT`], except in tests.
    idle_timeout: Duration,
    pool: WorkerPool,
}

#[derive(Default)]
struct State {
    subscribers: HashMap<RecordId, Vec<Weak<Subscriber>>>,
    phase: ListenerPhase,
    /// The number of open tables, less one.
    other_tables: usize,
    /// Whether all tables are closed.
    closed: bool,
}

#[derive(Clone, Copy, Default, PartialEq, Eq)]
enum ListenerPhase {
    #[default]
    Off,
    Starting,
    Listening,
    Disconnected,
}

/// The part of a subscription that the listener thread wakes.
struct Subscriber {
    /// Whether the subscriber's table is closed.
    closed: Arc<AtomicBool>,
    notify: Notify,
    waker: Option<Arc<dyn Waker>>,
}

impl Waker for Subscriber {
    fn wake(&self) {
        self.notify.wake();
        if let Some(waker) = &self.waker {
            waker.wake();
        }
    }
}

/// A subscription to one record. Dropping it unsubscribes.
pub(crate) struct Subscription {
    shared: Arc<Shared>,
    id: RecordId,
    subscriber: Arc<Subscriber>,
    /// The delay until the next poll while the listener is disconnected.
    poll_interval: Duration,
}

impl Listener {
    pub fn new(
        store: Arc<dyn Store>,
        store_timeout: Duration,
        wait_slice: Duration,
        pool: WorkerPool,
    ) -> Self {
        let state = Mutex::default();
        let changed = Condvar::default();
        let shared = Shared {
            state,
            changed,
            calls: Calls::new(store, store_timeout, pool.clone()),
            wait_slice,
            idle_timeout: IDLE_TIMEOUT,
            pool,
        };
        Self(Arc::new(shared), Arc::default())
    }

    pub fn store(&self) -> Arc<dyn Store> {
        Arc::clone(self.0.calls.store())
    }

    pub fn downgrade(&self) -> WeakListener {
        WeakListener(Arc::downgrade(&self.0))
    }

    /// Subscribes to a record. The subscription is woken once it is active, after which it can't
    /// miss a notification.
    pub fn subscribe(
        &self,
        id: RecordId,
        waker: Option<Arc<dyn Waker>>,
    ) -> Result<Subscription, Error> {
        let shared = &self.0;
        let mut state = shared.state.lock();
        if self.1.load(Ordering::Relaxed) {
            return Err(ErrorKind::Closed.into());
        }
        if state.phase == ListenerPhase::Off {
            let thread = Arc::clone(shared);
            shared.pool.spawn("onceflight-listener", move || thread.listen()).map_err(|error| {
                let detail = format!("the table can't start a thread for the store's notifications: {error}; try again later");
                Error::new(ErrorKind::Overloaded, detail)
            })?;
            state.phase = ListenerPhase::Starting;
        }
        let notify = Notify::default();
        let subscriber = Arc::new(Subscriber { closed: Arc::clone(&self.1), notify, waker });
        if state.phase != ListenerPhase::Starting {
            subscriber.notify.wake();
        }
        state.subscribers.entry(id).or_default().push(Arc::downgrade(&subscriber));
        drop(state);
        shared.changed.notify_one();
        Ok(Subscription { shared: Arc::clone(shared), id, subscriber, poll_interval: MIN_BACKOFF })
    }

    /// Wakes all subscribers. The last table to close also stops the listener.
    pub fn close(&self) {
        let mut state = self.0.state.lock();
        if self.1.swap(true, Ordering::Relaxed) {
            return;
        }
        state.closed = state.other_tables == 0;
        state.other_tables = state.other_tables.saturating_sub(1);
        drop(state);
        self.0.changed.notify_one();
        self.0.wake_all();
    }
}

impl WeakListener {
    pub fn is_alive(&self) -> bool {
        self.0.strong_count() > 0
    }

    pub fn store(&self) -> Option<Arc<dyn Store>> {
        Some(Arc::clone(self.0.upgrade()?.calls.store()))
    }

    /// Returns a handle for another table, or `None` if all tables have closed.
    pub fn join(&self) -> Option<Listener> {
        let shared = self.0.upgrade()?;
        let mut state = shared.state.lock();
        if state.closed {
            return None;
        }
        state.other_tables += 1;
        drop(state);
        Some(Listener(shared, Arc::default()))
    }
}

impl Subscription {
    /// Consumes a pending notification, and returns whether there was one.
    pub fn take_notification(&self) -> bool {
        self.subscriber.notify.take()
    }

    /// Returns when to read the record even without a notification, given the remaining time of the
    /// leader's lease.
    pub fn next_poll(&mut self, lease_left: Option<Duration>) -> Timestamp {
        let poll_interval = if self.shared.state.lock().phase == ListenerPhase::Disconnected {
            let now = self.poll_interval;
            self.poll_interval = (now * 2).min(MAX_POLL_INTERVAL);
            now
        } else {
            SAFETY_POLL_INTERVAL
        };
        // At the exact end of the lease, the store doesn't consider it expired yet.
        let lease_left = lease_left.map(|left| left.saturating_add(Duration::from_millis(1)));
        clock::from_now(lease_left.map_or(poll_interval, |left| left.min(poll_interval)))
    }

    /// Returns a waker that has the same effect as a notification.
    pub fn waker(&self) -> Arc<dyn Waker> {
        Arc::<Subscriber>::clone(&self.subscriber)
    }

    /// Blocks until a notification arrives or `until` has passed.
    pub fn wait(&self, until: Timestamp) {
        self.subscriber.notify.wait(until);
    }

    /// Returns whether the table has closed.
    pub fn is_closed(&self) -> bool {
        self.subscriber.closed.load(Ordering::Relaxed)
    }
}

impl Drop for Subscription {
    fn drop(&mut self) {
        let mut state = self.shared.state.lock();
        if let Some(subscribers) = state.subscribers.get_mut(&self.id) {
            subscribers.retain(|subscriber| {
                !std::ptr::eq(subscriber.as_ptr(), Arc::as_ptr(&self.subscriber))
            });
            if subscribers.is_empty() {
                state.subscribers.remove(&self.id);
            }
        }
    }
}

impl Shared {
    /// Runs the listener thread.
    fn listen(&self) {
        let mut connection: Option<Box<dyn News>> = None;
        let mut backoff = MIN_BACKOFF;
        while self.wait_for_subscribers(&mut connection) {
            if let Some(listening) = &mut connection {
                let receive = || {
                    listening.wait(clock::instant_after(self.wait_slice), &mut |notification| {
                        match notification {
                            Heard::Record(id) => self.wake_record(id),
                            Heard::Any => self.wake_all(),
                        }
                    })
                };
                if matches!(catch_panic(receive), Some(Ok(()))) {
                    backoff = MIN_BACKOFF;
                    continue;
                }
                connection = None;
            } else {
                let listen = || block(self.calls.start(Purpose::OPTIONAL).listen());
                connection = catch_panic(listen).and_then(Result::ok);
                if connection.is_some() {
                    self.set_phase(ListenerPhase::Listening);
                    continue;
                }
            }
            // The error isn't logged, because the subscribers' own reads will report it.
            self.set_phase(ListenerPhase::Disconnected);
            self.sleep(backoff);
            backoff = (backoff * 2).min(SAFETY_POLL_INTERVAL);
        }
    }

    /// Blocks until there is a subscriber, and closes an idle connection meanwhile. Returns `false`
    /// once all tables have closed.
    fn wait_for_subscribers(&self, connection: &mut Option<Box<dyn News>>) -> bool {
        let until = clock::from_now(self.idle_timeout);
        let mut state = self.state.lock();
        while state.subscribers.is_empty() && !state.closed {
            if connection.is_some() && clock::passed(until) {
                state.phase = ListenerPhase::Starting;
                drop(state);
                catch_panic(|| *connection = None);
                state = self.state.lock();
            } else {
                let until = if connection.is_some() { until } else { clock::NEVER };
                state = self.changed.wait(state, until);
            }
        }
        !state.closed
    }

    fn sleep(&self, backoff: Duration) {
        let until = clock::from_now(backoff);
        let mut state = self.state.lock();
        while !state.closed && !clock::passed(until) {
            state = self.changed.wait(state, until);
        }
    }

    /// Changes the phase, and wakes all subscribers, because notifications may be missed around the
    /// change.
    fn set_phase(&self, phase: ListenerPhase) {
        let before = std::mem::replace(&mut self.state.lock().phase, phase);
        if before != phase {
            self.wake_all();
        }
    }

    fn wake_record(&self, id: RecordId) {
        self.subscribers_of(id).iter().for_each(|subscriber| subscriber.wake());
    }

    fn subscribers_of(&self, id: RecordId) -> Vec<Arc<Subscriber>> {
        let state = self.state.lock();
        state.subscribers.get(&id).into_iter().flatten().filter_map(Weak::upgrade).collect()
    }

    fn wake_all(&self) {
        let subscribers: Vec<Weak<Subscriber>> =
            self.state.lock().subscribers.values().flatten().cloned().collect();
        subscribers.iter().filter_map(Weak::upgrade).for_each(|subscriber| subscriber.wake());
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::store::{MemoryStore, RecordKey};

    #[test]
    fn idle_listener_disconnects_until_the_next_subscriber() {
        let timeout = Duration::from_secs(60);
        let late = clock::from_now(timeout);
        let mut listener = Listener::new(
            Arc::new(MemoryStore::new()),
            timeout,
            MIN_BACKOFF,
            WorkerPool::default(),
        );
        Arc::get_mut(&mut listener.0).expect("no listener yet").idle_timeout = Duration::ZERO;
        let id = RecordKey::new("s", "k").unwrap().id();
        for _ in 0..2 {
            let subscription = listener.subscribe(id, None).unwrap();
            subscription.wait(clock::NEVER);
            drop(subscription);
            while listener.0.state.lock().phase != ListenerPhase::Starting {
                assert!(!clock::passed(late), "it is still subscribed");
                std::thread::yield_now();
            }
        }
        listener.close();
    }

    /// Subscribes to a listener that stays in `phase`, because it has no thread.
    fn subscribe_in(phase: ListenerPhase) -> Subscription {
        let store = Arc::new(MemoryStore::new());
        let listener = Listener::new(store, Duration::MAX, MIN_BACKOFF, WorkerPool::default());
        listener.0.state.lock().phase = phase;
        listener.subscribe(RecordKey::new("s", "k").unwrap().id(), None).unwrap()
    }

    /// The leader may have settled between the caller's claim and its subscription.
    #[test]
    fn new_subscriber_is_woken_unless_the_listener_is_starting() {
        assert!(subscribe_in(ListenerPhase::Listening).take_notification());
        assert!(subscribe_in(ListenerPhase::Disconnected).take_notification());
        assert!(!subscribe_in(ListenerPhase::Starting).take_notification());
    }

    #[test]
    fn subscriber_polls_often_only_while_the_listener_is_disconnected() {
        let safety_poll = clock::from_now(SAFETY_POLL_INTERVAL);
        assert!(subscribe_in(ListenerPhase::Listening).next_poll(None) >= safety_poll);
        let poll = subscribe_in(ListenerPhase::Disconnected).next_poll(None);
        assert!(poll <= clock::from_now(MIN_BACKOFF));
    }
}
