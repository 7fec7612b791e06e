//! How followers sleep and wake.
//!
//! All followers of a flight share one [`Waiters`]: the outcome, which is set once, and a condvar. So a leader that completes
//! wakes them all with one system call. A lead is offered to one follower, so that one alone is called; what it is called for
//! is written in the flight, under the lock of its shard.
//!
//! A condvar can't wake a particular thread. `notify_one` wakes the one that has slept longest, which is nearly always the
//! first follower, and the first follower is nearly always the one that is called. A thread that wakes although another one
//! is called wakes all others, once per call, so that a call is never lost.
//!
//! A follower that no thread blocks for has a [`Waker`] in its [`FollowerState`] instead.
//!
//! Lock order: both locks are taken with nothing else of the table locked, and nothing is locked under them.

use std::any::Any;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU32, AtomicU64, Ordering};

use once_cell::sync::OnceCell;

use super::flight::LeadId;
use super::work::SharedWork;
use crate::error::ErrorKind;
use crate::platform::clock::{self, Moment};
use crate::platform::sync::{Condvar, Mutex};

/// How a flight ended for its followers.
pub(crate) enum FollowerOutcome<K, R> {
    Shared(R),
    /// Do your own work.
    Bypass,
    Failed(ErrorKind),
    /// Begin again, with this key and this fingerprint.
    Again(K, Option<Box<[u8]>>),
    /// The work returned an error. A follower that expects another error type begins again with
    /// the key and the fingerprint, which are filled in when the flight answers its followers.
    WorkError(WorkError, Option<Box<Retry<K>>>),
}

/// The error of fallible work, whose type only its callers know.
pub(crate) type WorkError = Arc<dyn Any + Send + Sync>;

/// A key and its fingerprint.
type Retry<K> = (K, Option<Box<[u8]>>);

/// What the followers of a flight share.
pub(crate) struct Waiters<K, R> {
    /// Set under the lock of the shard, as the flight ends for its followers.
    pub(super) outcome: OnceCell<FollowerOutcome<K, R>>,
    /// The mark of the leader's thread, or 0: see `deadlock.rs`. It changes under the lock of the shard, and is read
    /// without it. (A `std` atomic in models, too: it is read under the lock of the edges, where the model can't switch threads.)
    pub(super) leader: Arc<AtomicU32>,
    sleepers: Mutex<Sleepers>,
    wakeup: Condvar,
    /// Made for the first caller of `run_async`.
    work: OnceCell<Arc<SharedWork>>,
}

#[derive(Default)]
struct Sleepers {
    /// The outcome is there.
    over: bool,
    /// How many threads sleep.
    count: usize,
    /// How many followers are called and haven't heard it.
    called: usize,
    /// All others were woken since the last call.
    repeated: bool,
}

impl<K, R> Default for Waiters<K, R> {
    fn default() -> Self {
        Self {
            outcome: OnceCell::new(),
            leader: Arc::default(),
            sleepers: Mutex::default(),
            wakeup: Condvar::default(),
            work: OnceCell::new(),
        }
    }
}

impl<K, R> Waiters<K, R> {
    pub(super) fn work(&self) -> &Arc<SharedWork> {
        self.work.get_or_init(Arc::default)
    }

    /// Wakes all who sleep: the outcome is there.
    pub(super) fn wake_all(&self) {
        let sleeping = {
            let mut sleepers = self.sleepers.lock();
            sleepers.over = true;
            sleepers.count
        };
        if sleeping > 0 {
            self.wakeup.notify_all();
        }
    }

    /// Has one follower look at its flight.
    pub(super) fn call(&self, state: &FollowerState) {
        let asleep = {
            let mut sleepers = self.sleepers.lock();
            sleepers.called += usize::from(!state.called.swap(true, Ordering::Relaxed));
            sleepers.repeated = false;
            state.asleep.load(Ordering::Relaxed)
        };
        if asleep {
            self.wakeup.notify_one();
        }
        state.wake();
    }

    /// Sleeps until the outcome is there, the follower is called, or the deadline has come.
    pub(super) fn sleep(&self, state: &FollowerState, deadline: Moment) {
        let mut sleepers = self.sleepers.lock();
        while !sleepers.over && !state.called.load(Ordering::Relaxed) && !clock::passed(deadline) {
            sleepers.count += 1;
            state.asleep.store(true, Ordering::Relaxed);
            sleepers = self.wakeup.wait(sleepers, deadline);
            state.asleep.store(false, Ordering::Relaxed);
            sleepers.count -= 1;
            let for_another = sleepers.called > 0 && !state.called.load(Ordering::Relaxed);
            if for_another && !sleepers.over && !sleepers.repeated {
                sleepers.repeated = true;
                self.wakeup.notify_all();
            }
        }
    }

    /// Whether the follower was called since it was last asked.
    pub(super) fn take_call(&self, state: &FollowerState) -> bool {
        let mut sleepers = self.sleepers.lock();
        let called = state.called.swap(false, Ordering::Relaxed);
        sleepers.called -= usize::from(called);
        called
    }

    /// Whether the follower has something to look at.
    pub(super) fn is_told(&self, state: &FollowerState) -> bool {
        self.outcome.get().is_some() || {
            let _sleepers = self.sleepers.lock();
            state.called.load(Ordering::Relaxed)
        }
    }

    /// Has `waker` woken for a follower from now on; at once, if there is something to look at.
    pub(super) fn watch(&self, state: &FollowerState, waker: &Arc<dyn Waker>) {
        *state.waker.lock() = Some(Arc::clone(waker));
        if self.is_told(state) {
            waker.wake();
        }
    }
}

/// Rung when a follower that doesn't block has something to look at. Called with nothing locked.
pub(crate) trait Waker: Send + Sync {
    fn wake(&self);
}

/// What one follower has of its own.
pub(crate) struct FollowerState {
    /// Its number in the queue. It changes only under the lock of the shard, and only for a follower that doesn't block.
    id: Arc<AtomicU64>,
    /// Its thread went to sleep as soon as it had joined, so it can't miss an offer.
    blocks: bool,
    /// Its time was up, and it has left the queue. That is final, whatever becomes of the flight. Written under the lock of the
    /// shard.
    timed_out: AtomicBool,
    /// It is called and hasn't heard it. Read and written under the lock of the [`Waiters`], as the next.
    called: AtomicBool,
    /// A thread sleeps for it.
    asleep: AtomicBool,
    waker: Mutex<Option<Arc<dyn Waker>>>,
}

impl FollowerState {
    pub(super) fn new(id: LeadId, blocks: bool, waker: Option<Arc<dyn Waker>>) -> Self {
        Self {
            id: Arc::new(AtomicU64::new(id.get())),
            blocks,
            timed_out: AtomicBool::new(false),
            called: AtomicBool::new(false),
            asleep: AtomicBool::new(false),
            waker: Mutex::new(waker),
        }
    }

    pub(super) fn id(&self) -> LeadId {
        LeadId::new(self.id.load(Ordering::Relaxed)).expect("made of one")
    }

    pub(super) fn shared_id(&self) -> Arc<AtomicU64> {
        Arc::clone(&self.id)
    }

    pub(super) fn renumber(&self, id: LeadId) {
        self.id.store(id.get(), Ordering::Relaxed);
    }

    pub(super) fn time_out(&self) {
        self.timed_out.store(true, Ordering::Release);
    }

    pub(super) fn has_timed_out(&self) -> bool {
        self.timed_out.load(Ordering::Acquire)
    }

    pub(super) fn blocks(&self) -> bool {
        self.blocks
    }

    /// Wakes the one that looks after a follower without a thread.
    pub(super) fn wake(&self) {
        let waker = self.waker.lock().clone();
        if let Some(waker) = waker {
            waker.wake();
        }
    }
}
