//! A store with injected faults: calls fail, lose their replies, or wait at a gate.
//!
//! It also counts calls. A call has *begun* once the table has made it, and has *ended* once it
//! returns. Tests wait for these counts instead of sleeping.

use std::cell::Cell;
use std::collections::{HashMap, VecDeque};
use std::sync::Arc;
use std::thread;
use std::time::{Duration, Instant};

use onceflight::store::{
    Claim, Claimed, Heard, Held, MemoryStore, News, Record, RecordId, RecordKey, Release, Response,
    Settled, Store, Token,
};
use onceflight::{Error, ErrorKind};
use parking_lot::{Condvar, Mutex, MutexGuard}; // ThreadSanitizer doesn't instrument std's locks.

/// The limit on every wait for a call. Several test crates include this file, so it has its own.
const MAX_WAIT: Duration = Duration::from_secs(120);

/// A method of [`Store`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Operation {
    Claim,
    Renew,
    Checkpoint,
    Complete,
    Release,
    Withdraw,
    Forget,
    Read,
    List,
    Evict,
    Purge,
    Listen,
}

/// A fault for one call.
#[derive(Clone, Debug)]
pub enum Fault {
    /// The call fails without reaching the store.
    Fail,
    /// The store applies the call, but the caller gets an error.
    LoseReply,
    /// The store applies the call, but the caller gets this error.
    #[allow(dead_code, reason = "for tests/store")]
    ReplaceReply(Error),
    /// The call reaches the store when the gate opens, unless its deadline passes first.
    DelayRequest(Arc<Gate>),
    /// The store applies the call, and the reply waits at the gate.
    DelayReply(Arc<Gate>),
    /// The call succeeds after its deadline, as in a busy pool.
    SucceedLate,
    /// The call times out, because another connection's transaction has locked the record.
    Locked,
    /// The call panics.
    Panic,
}

/// The behaviour of the store's listeners.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum ListenerMode {
    #[default]
    Normal,
    /// Notifications are dropped without an error.
    DropsNotifications,
    /// Listeners fail, and can't reconnect.
    Disconnected,
    /// Listeners can connect, but fail immediately.
    Flapping,
}

/// One process's connection to a store.
#[derive(Debug)]
pub struct Flaky {
    store: Arc<dyn Store>,
    state: Mutex<State>,
    changed: Condvar,
    mode: Arc<Mutex<ListenerMode>>,
    /// Renewals of keys with this prefix hang.
    hung: Mutex<Option<&'static str>>,
    commit: Mutex<Commit>,
}

/// How the next claim commits.
#[derive(Debug, Default)]
enum Commit {
    #[default]
    Immediate,
    /// It is sent twice, as after a lost connection.
    Twice,
    /// It times out while it is still being committed.
    Late,
    /// It is still being committed, and a withdrawal waits for it.
    Pending(RecordKey, Claim<'static>),
}

#[derive(Debug, Default)]
struct State {
    begun: HashMap<Operation, usize>,
    ended: HashMap<Operation, usize>,
    deadlines: HashMap<Operation, Vec<Instant>>,
    /// The records of all claims and reads so far.
    records: HashMap<Operation, Vec<RecordId>>,
    /// The faults for the next calls, one each.
    next: HashMap<Operation, VecDeque<Fault>>,
    /// The fault for all later calls.
    every: HashMap<Operation, Fault>,
    /// The gates for the replies to evictions, by key.
    evictions: HashMap<Vec<u8>, Arc<Gate>>,
}

thread_local! {
    static CALLS_OF_THREAD: Cell<usize> = const { Cell::new(0) };
}

impl Flaky {
    pub fn over(store: &MemoryStore) -> Arc<Self> {
        Self::wrap(Arc::new(store.clone()))
    }

    /// Wraps any store.
    pub fn wrap(store: Arc<dyn Store>) -> Arc<Self> {
        let (state, changed, mode) = (Mutex::default(), Condvar::new(), Arc::default());
        let (hung, commit) = Default::default();
        Arc::new(Self { store, state, changed, mode, hung, commit })
    }

    /// Returns the number of calls that have begun.
    pub fn begun(&self, operation: Operation) -> usize {
        self.state().begun.get(&operation).copied().unwrap_or(0)
    }

    /// Returns the number of calls that have ended.
    pub fn ended(&self, operation: Operation) -> usize {
        self.state().ended.get(&operation).copied().unwrap_or(0)
    }

    /// Returns the deadlines of all calls so far.
    pub fn deadlines(&self, operation: Operation) -> Vec<Instant> {
        self.state().deadlines.get(&operation).cloned().unwrap_or_default()
    }

    /// Returns the records of all claims so far, or of all reads.
    #[allow(dead_code, reason = "for tests/layers")]
    pub fn records(&self, operation: Operation) -> Vec<RecordId> {
        self.state().records.get(&operation).cloned().unwrap_or_default()
    }

    /// Returns the number of calls that this thread has made to any `Flaky` store.
    #[allow(dead_code, reason = "only the HTTP tests use this")]
    pub fn calls_of_this_thread() -> usize {
        CALLS_OF_THREAD.get()
    }

    /// Returns the number of calls of all operations except `Listen` and `Purge`.
    pub fn all_begun(&self) -> usize {
        let own =
            |operation: &Operation| !matches!(operation, Operation::Listen | Operation::Purge);
        self.state()
            .begun
            .iter()
            .filter(|(operation, _)| own(operation))
            .map(|(_, calls)| calls)
            .sum()
    }

    /// Waits until `count` calls have ended.
    #[track_caller]
    pub fn wait_ended(&self, operation: Operation, count: usize) {
        self.wait_for(
            |state| state.ended.get(&operation).copied().unwrap_or(0) >= count,
            operation,
        );
    }

    #[track_caller]
    fn wait_for(&self, condition: impl Fn(&State) -> bool, operation: Operation) {
        let mut state = self.state();
        let late = self
            .changed
            .wait_while_for(&mut state, |state| !condition(state), MAX_WAIT)
            .timed_out();
        // The lock is released before the assertion, because unwinding calls the store.
        drop(state);
        assert!(!late, "{operation:?}: timed out");
    }

    /// Queues a fault for one call.
    pub fn next(&self, operation: Operation, fault: Fault) {
        self.state().next.entry(operation).or_default().push_back(fault);
    }

    /// Sets the fault for all later calls.
    pub fn every(&self, operation: Operation, fault: Fault) {
        self.state().every.insert(operation, fault);
    }

    /// Removes all faults.
    pub fn clear_faults(&self) {
        let mut state = self.state();
        state.next.clear();
        state.every.clear();
        state.evictions.clear();
    }

    /// Delays the next call until the returned gate opens.
    pub fn hold_next(&self, operation: Operation) -> Arc<Gate> {
        let gate = Arc::new(Gate::default());
        self.next(operation, Fault::DelayRequest(Arc::clone(&gate)));
        gate
    }

    /// Delays the reply to the next call until the returned gate opens.
    pub fn hold_next_reply(&self, operation: Operation) -> Arc<Gate> {
        let gate = Arc::new(Gate::default());
        self.next(operation, Fault::DelayReply(Arc::clone(&gate)));
        gate
    }

    /// Delays the replies to all evictions of one key until the returned gate opens. No other fault
    /// applies to those calls.
    pub fn hold_eviction_replies(&self, key: &str) -> Arc<Gate> {
        let gate = Arc::new(Gate::default());
        self.state().evictions.insert(key.into(), Arc::clone(&gate));
        gate
    }

    /// Delays all later calls until the returned gate opens, like a frozen server.
    pub fn freeze(&self) -> Arc<Gate> {
        use Operation::{Checkpoint, Claim, Complete, Listen, Read, Release, Renew, Withdraw};
        let gate = Arc::new(Gate::default());
        for operation in [Claim, Renew, Checkpoint, Complete, Release, Withdraw, Read, Listen] {
            self.every(operation, Fault::DelayRequest(Arc::clone(&gate)));
        }
        gate
    }

    /// Makes renewals of keys with this prefix hang, as if their server did.
    pub fn hang(&self, prefix: &'static str) {
        *self.hung.lock() = Some(prefix);
    }

    /// Makes the next claim time out and commit later. It must have no fingerprint.
    pub fn commit_late(&self) {
        *self.commit.lock() = Commit::Late;
    }

    /// Sends the next claim twice.
    pub fn claim_twice(&self) {
        *self.commit.lock() = Commit::Twice;
    }

    pub fn set_listener_mode(&self, mode: ListenerMode) {
        *self.mode.lock() = mode;
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock()
    }

    fn call<T>(
        &self,
        operation: Operation,
        deadline: Instant,
        act: impl FnOnce(&dyn Store) -> Result<T, Error>,
    ) -> Result<T, Error> {
        let reply = match self.begin(operation, deadline) {
            None => act(&*self.store),
            Some(Fault::Fail) => Err(Error::store("injected failure")),
            Some(Fault::Locked) => Err(ErrorKind::Timeout.into()),
            Some(Fault::Panic) => panic!("injected panic"),
            Some(Fault::LoseReply) => {
                act(&*self.store).and(Err(Error::store("injected loss of the reply")))
            }
            Some(Fault::ReplaceReply(error)) => act(&*self.store).and(Err(error)),
            Some(Fault::DelayRequest(gate)) if gate.pass(deadline) => act(&*self.store),
            Some(Fault::SucceedLate) => {
                let reply = act(&*self.store);
                thread::sleep(deadline.saturating_duration_since(Instant::now()));
                reply
            }
            Some(Fault::DelayReply(gate)) => {
                let reply = act(&*self.store);
                if gate.pass(deadline) { reply } else { Err(Error::store("injected timeout")) }
            }
            Some(Fault::DelayRequest(_)) => Err(Error::store("injected timeout")),
        };
        *self.state().ended.entry(operation).or_default() += 1;
        self.changed.notify_all();
        reply
    }

    fn begin(&self, operation: Operation, deadline: Instant) -> Option<Fault> {
        CALLS_OF_THREAD.set(CALLS_OF_THREAD.get() + 1);
        let mut state = self.state();
        *state.begun.entry(operation).or_default() += 1;
        state.deadlines.entry(operation).or_default().push(deadline);
        self.changed.notify_all();
        let next = state.next.get_mut(&operation).and_then(VecDeque::pop_front);
        next.or_else(|| state.every.get(&operation).cloned())
    }
}

/// A point at which calls wait until the test releases them.
#[derive(Debug, Default)]
pub struct Gate {
    state: Mutex<GateState>,
    changed: Condvar,
}

#[derive(Debug, Default)]
struct GateState {
    arrived: usize,
    /// The number of calls that have left the gate.
    departed: usize,
    /// `None` while the gate is closed.
    open: Option<Opening>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Opening {
    Proceed,
    Fail,
}

impl Gate {
    /// Lets all waiting and later calls proceed.
    pub fn open(&self) {
        self.release(Opening::Proceed);
    }

    /// Fails all waiting and later calls.
    pub fn fail_all(&self) {
        self.release(Opening::Fail);
    }

    fn release(&self, how: Opening) {
        self.state.lock().open = Some(how);
        self.changed.notify_all();
    }

    /// Returns the number of calls that are at the gate.
    #[allow(dead_code, reason = "for tests/store")]
    pub fn waiting(&self) -> usize {
        let state = self.state.lock();
        state.arrived - state.departed
    }

    /// Waits until `count` calls have reached the gate.
    #[track_caller]
    pub fn wait_arrived(&self, count: usize) {
        self.wait_while(|pass| pass.arrived < count);
    }

    /// Waits until `count` calls are at the gate at the same time.
    #[track_caller]
    pub fn wait_together(&self, count: usize) {
        self.wait_while(|pass| pass.arrived - pass.departed < count);
    }

    #[track_caller]
    fn wait_while(&self, is_waiting: impl Fn(&GateState) -> bool) {
        let mut state = self.state.lock();
        let waited = self.changed.wait_while_for(&mut state, |pass| is_waiting(pass), MAX_WAIT);
        assert!(!waited.timed_out(), "no call reached the gate");
    }

    /// Waits at the gate. Returns `false` if the call was failed or has timed out.
    fn pass(&self, deadline: Instant) -> bool {
        let mut state = self.state.lock();
        state.arrived += 1;
        self.changed.notify_all();
        let left = deadline.saturating_duration_since(Instant::now());
        self.changed.wait_while_for(&mut state, |state| state.open.is_none(), left);
        state.departed += 1;
        state.open == Some(Opening::Proceed)
    }
}

/// A store's listener that follows the current [`ListenerMode`].
struct FlakyListener {
    inner: Box<dyn News>,
    mode: Arc<Mutex<ListenerMode>>,
}

impl News for FlakyListener {
    fn wait(&mut self, until: Instant, notify: &mut dyn FnMut(Heard)) -> Result<(), Error> {
        let mode = || *self.mode.lock();
        if matches!(mode(), ListenerMode::Disconnected | ListenerMode::Flapping) {
            return Err(Error::store("injected disconnect"));
        }
        self.inner.wait(until, &mut |notification| {
            if mode() == ListenerMode::Normal {
                notify(notification);
            }
        })
    }
}

impl Store for Flaky {
    fn claim(&self, key: &RecordKey, claim: &Claim<'_>, at: Instant) -> Result<Claimed, Error> {
        self.state().records.entry(Operation::Claim).or_default().push(key.id());
        self.call(Operation::Claim, at, |store| {
            if matches!(*self.commit.lock(), Commit::Twice) {
                *self.commit.lock() = Commit::Immediate;
                store.claim(key, claim, at)?;
            }
            if !matches!(*self.commit.lock(), Commit::Late) {
                return store.claim(key, claim, at);
            }
            let Claim { token, lease, keep, take_over, watch, following, .. } = *claim;
            let fingerprint = None;
            let claim = Claim { token, fingerprint, lease, keep, take_over, watch, following };
            *self.commit.lock() = Commit::Pending(key.clone(), claim);
            Err(Error::store("injected late commit"))
        })
    }

    fn renew(
        &self,
        key: &RecordKey,
        held: Held,
        lease: Option<Duration>,
        at: Instant,
    ) -> Result<Settled, Error> {
        if self.hung.lock().is_some_and(|prefix| key.key().starts_with(prefix.as_bytes())) {
            std::thread::sleep(at.saturating_duration_since(Instant::now()));
            return Err(Error::store("injected hang"));
        }
        self.call(Operation::Renew, at, |store| store.renew(key, held, lease, at))
    }

    fn checkpoint(
        &self,
        key: &RecordKey,
        held: Held,
        data: &[u8],
        at: Instant,
    ) -> Result<Settled, Error> {
        self.call(Operation::Checkpoint, at, |store| store.checkpoint(key, held, data, at))
    }

    fn complete(
        &self,
        key: &RecordKey,
        held: Held,
        response: &Response,
        ttl: Duration,
        at: Instant,
    ) -> Result<Settled, Error> {
        self.call(Operation::Complete, at, |store| store.complete(key, held, response, ttl, at))
    }

    fn release(
        &self,
        key: &RecordKey,
        held: Held,
        release: Release,
        at: Instant,
    ) -> Result<Settled, Error> {
        self.call(Operation::Release, at, |store| store.release(key, held, release, at))
    }

    fn withdraw(&self, key: &RecordKey, token: Token, at: Instant) -> Result<(), Error> {
        self.call(Operation::Withdraw, at, |store| {
            if let Commit::Pending(key, claim) = std::mem::take(&mut *self.commit.lock()) {
                store.claim(&key, &claim, at)?;
            }
            store.withdraw(key, token, at)
        })
    }

    fn forget(&self, key: &RecordKey, at: Instant) -> Result<bool, Error> {
        self.call(Operation::Forget, at, |store| store.forget(key, at))
    }

    fn read(&self, key: &RecordKey, at: Instant) -> Result<Option<Record>, Error> {
        self.state().records.entry(Operation::Read).or_default().push(key.id());
        self.call(Operation::Read, at, |store| store.read(key, at))
    }

    fn list(
        &self,
        scope: &[u8],
        after: Option<RecordId>,
        max: usize,
        at: Instant,
    ) -> Result<Vec<Record>, Error> {
        self.call(Operation::List, at, |store| store.list(scope, after, max, at))
    }

    fn is_empty(&self, at: Instant) -> Result<bool, Error> {
        self.store.is_empty(at)
    }

    fn evict(&self, key: &RecordKey, at: Instant) -> Result<bool, Error> {
        let gate = self.state().evictions.get(key.key()).cloned();
        if let Some(gate) = gate {
            let reply = self.store.evict(key, at);
            return if gate.pass(at) { reply } else { Err(Error::store("injected timeout")) };
        }
        self.call(Operation::Evict, at, |store| store.evict(key, at))
    }

    fn purge(&self, max: usize, at: Instant) -> Result<usize, Error> {
        self.call(Operation::Purge, at, |store| store.purge(max, at))
    }

    fn server_of(&self, key: &RecordKey) -> u64 {
        key.key().first().copied().unwrap_or_default().into()
    }

    fn listen(&self, at: Instant) -> Result<Box<dyn News>, Error> {
        let mode = Arc::clone(&self.mode);
        self.call(Operation::Listen, at, |store| {
            if *mode.lock() == ListenerMode::Disconnected {
                return Err(Error::store("injected disconnect"));
            }
            Ok(Box::new(FlakyListener { inner: store.listen(at)?, mode }) as Box<dyn News>)
        })
    }
}
