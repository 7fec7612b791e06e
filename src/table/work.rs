//! Asynchronous work that belongs to all who wait for it.
//!
//! The leader of `run_async` leaves its future here, with the lead inside. Each caller of `run_async` for that key has a [`Share`]. When the
//! future is woken, all of them are, and the first one polls it. So no caller is needed more than another, and no thread of ours
//! runs anything. The last share to go drops the future.
//!
//! The flight knows nothing of this: it has one leader, who settles.
//!
//! Lock order: each lock here is a leaf. Futures, wakers and errors are code of users, and are used and dropped with nothing locked.

use std::any::Any;
use std::cell::Cell;
use std::collections::{BTreeMap, BTreeSet};
use std::future::poll_fn;
use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::pin::Pin;
use std::sync::atomic::Ordering;
use std::sync::{Arc, Weak};
use std::task::{Context, Poll, Wake, Waker};
use std::time::Duration;
use std::{mem, thread};

use crate::error::{Error, ErrorKind};
use crate::platform::clock::FOREVER;
use crate::platform::signals::survive;
use crate::platform::sync::{AtomicBool, Mutex, StaticMutex, static_mutex};

/// The work for one key, and its callers. Without callers it is empty.
#[derive(Default)]
pub(crate) struct SharedWork(Mutex<State>);

#[derive(Default)]
struct State {
    /// That of the latest leader. One that was overtaken polls its own task alone.
    task: Option<Arc<Task>>,
    callers: BTreeMap<u64, Caller>,
    last_number: u64,
}

#[derive(Default)]
struct Caller {
    waker: Option<Waker>,
    failure: Option<Arc<dyn Any + Send + Sync>>,
}

impl SharedWork {
    /// Gives the work's error to the current callers of a store-backed table. Call this before
    /// settling the lead, or one of them repeats the work. In memory, the flight delivers the error.
    pub fn fail<E: Send + Sync + 'static>(&self, error: &Arc<E>) {
        let give = |caller: &mut Caller| caller.failure.replace(Arc::clone(error) as _);
        let earlier: Vec<_> = self.0.lock().callers.values_mut().filter_map(give).collect();
        self.wake_all();
        drop(earlier);
    }

    pub(super) fn wake_all(&self) {
        let take = |caller: &mut Caller| caller.waker.take();
        let wakers: Vec<_> = self.0.lock().callers.values_mut().filter_map(take).collect();
        for waker in wakers {
            survive(|| waker.wake());
        }
    }

    fn address(&self) -> usize {
        std::ptr::from_ref(self).addr()
    }
}

/// One caller's interest in the work.
pub(crate) struct Share {
    work: Arc<SharedWork>,
    number: u64,
    /// The other work that this caller is a part of, if that has to wait as long as this takes.
    within: Option<usize>,
}

/// What a caller's wait has ended with. The error: the work has failed. The wait may have ended meanwhile, even with a lead.
type Followed<T, E> = Result<T, (Arc<E>, Option<T>)>;

impl Share {
    /// `timeout`: how long the caller would follow.
    ///
    /// # Errors
    /// `WouldDeadlock`: the caller is a part of this work, or of work that this one waits for.
    pub fn new(work: Arc<SharedWork>, timeout: Duration) -> Result<Self, Error> {
        let polled = POLLED.with(Cell::get);
        let number = {
            let mut state = work.0.lock();
            state.last_number += 1;
            let number = state.last_number;
            state.callers.insert(number, Caller::default());
            number
        };
        let share = Self { work, number, within: polled.filter(|_| timeout == FOREVER) };
        let address = share.work.address();
        let is_ring = match share.within {
            Some(outer) => closes_ring((outer, address, number)),
            None => polled == Some(address) && !timeout.is_zero(),
        };
        if is_ring {
            let why = "this wait would never end: the work would wait for itself, directly or through other keys; don't run a key within its own work";
            return Err(Error::new(ErrorKind::WouldDeadlock, why));
        }
        Ok(share)
    }

    pub fn work(&self) -> &Arc<SharedWork> {
        &self.work
    }

    /// Makes `future` the work of all callers, and returns its output. Its panic continues here, whichever caller polled it.
    pub async fn lead<T: Send + 'static>(
        &self,
        future: impl Future<Output = T> + Send + 'static,
    ) -> T {
        self.join(self.start(future)).await
    }

    /// Makes `future` the work of all callers, without polling it.
    pub(super) fn start<T: Send + 'static>(
        &self,
        future: impl Future<Output = T> + Send + 'static,
    ) -> Arc<Task> {
        let future = Box::pin(async move { Box::new(future.await) as Output });
        let bell = Bell { has_rung: AtomicBool::new(true), work: Arc::downgrade(&self.work) };
        let task = Arc::new(Task { stage: Mutex::new(Stage::Idle(future)), bell: Arc::new(bell) });
        let overtaken = self.work.0.lock().task.replace(Arc::clone(&task));
        drop(overtaken);
        task
    }

    /// Polls a task that [`Self::start`] has returned, and returns its output.
    pub(super) async fn join<T: 'static>(&self, task: Arc<Task>) -> T {
        let ended = poll_fn(|cx| {
            let is_latest = self.watch(cx).is_some_and(|latest| Arc::ptr_eq(&latest, &task));
            task.poll(&self.work, is_latest);
            task.take_end().map_or(Poll::Pending, Poll::Ready)
        });
        match ended.await {
            Ok(output) => *output.downcast().expect("it was made of a `T`"),
            Err(panic) => resume_unwind(panic),
        }
    }

    /// Polls the shared work, and registers this caller to be woken with it.
    pub fn poll_work(&self, cx: &Context<'_>) {
        if let Some(task) = self.watch(cx) {
            task.poll(&self.work, true);
        }
    }

    /// Polls the work, and then the caller's own wait for the leader.
    pub fn follow<E: Send + Sync + 'static, F: Future>(
        &self,
        wait: Pin<&mut F>,
        cx: &mut Context<'_>,
    ) -> Poll<Followed<F::Output, E>> {
        self.poll_work(cx);
        if let Some(error) = self.take_failure() {
            return Poll::Ready(Err((error, None)));
        }
        // Another thread may fail the work and settle its lead between the two.
        wait.poll(cx).map(|ended| match self.take_failure() {
            Some(error) => Err((error, Some(ended))),
            None => Ok(ended),
        })
    }

    /// Has this caller woken along with the work. Returns the task.
    fn watch(&self, cx: &Context<'_>) -> Option<Arc<Task>> {
        let waker = cx.waker().clone();
        let mut state = self.work.0.lock();
        let earlier = state.callers.entry(self.number).or_default().waker.replace(waker);
        let task = state.task.clone();
        drop(state);
        drop(earlier);
        task
    }

    /// An error of another type isn't for this caller: it goes on waiting, and may lead.
    pub fn take_failure<E: Send + Sync + 'static>(&self) -> Option<Arc<E>> {
        let failure = self.work.0.lock().callers.get_mut(&self.number)?.failure.take();
        failure?.downcast().ok()
    }
}

impl Drop for Share {
    fn drop(&mut self) {
        if let Some(outer) = self.within {
            WAITS.lock().remove(&(outer, self.work.address(), self.number));
        }
        let mut state = self.work.0.lock();
        let caller = state.callers.remove(&self.number);
        let unwanted = if state.callers.is_empty() { state.task.take() } else { None };
        drop(state);
        drop((caller, unwanted));
    }
}

type Output = Box<dyn Any + Send>;

/// The future of one leader.
pub(super) struct Task {
    stage: Mutex<Stage>,
    bell: Arc<Bell>,
}

enum Stage {
    Idle(Pin<Box<dyn Future<Output = Output> + Send>>),
    /// A caller polls the future, or the leader has taken its end.
    Taken,
    Ended(thread::Result<Output>),
}

impl Task {
    /// Polls the future, unless it hasn't been woken or another caller is polling it.
    fn poll(&self, work: &SharedWork, is_latest: bool) {
        let mut future = {
            let mut stage = self.stage.lock();
            match mem::replace(&mut *stage, Stage::Taken) {
                Stage::Idle(future) if self.bell.has_rung.swap(false, Ordering::AcqRel) => future,
                other => return *stage = other,
            }
        };
        let waker = Waker::from(Arc::clone(&self.bell));
        let outer = POLLED.with(|polled| polled.replace(is_latest.then(|| work.address())));
        let poll = || future.as_mut().poll(&mut Context::from_waker(&waker));
        let polled = catch_unwind(AssertUnwindSafe(poll));
        POLLED.with(|polled| polled.set(outer));
        let stage = match polled {
            Ok(Poll::Pending) => Stage::Idle(future),
            Ok(Poll::Ready(output)) => Stage::Ended(Ok(output)),
            Err(panic) => Stage::Ended(Err(panic)),
        };
        let has_ended = matches!(stage, Stage::Ended(_));
        *self.stage.lock() = stage;
        // The callers that a bell has woken meanwhile may have found the future taken, and this one may not come back.
        if has_ended || self.bell.has_rung.load(Ordering::Acquire) {
            work.wake_all();
        }
    }

    fn take_end(&self) -> Option<thread::Result<Output>> {
        let mut stage = self.stage.lock();
        match mem::replace(&mut *stage, Stage::Taken) {
            Stage::Ended(end) => Some(end),
            other => {
                *stage = other;
                None
            }
        }
    }
}

/// The waker of a task. It doesn't hold the future, which holds it.
struct Bell {
    has_rung: AtomicBool,
    work: Weak<SharedWork>,
}

impl Wake for Bell {
    fn wake(self: Arc<Self>) {
        if !self.has_rung.swap(true, Ordering::AcqRel)
            && let Some(work) = self.work.upgrade()
        {
            work.wake_all();
        }
    }
}

crate::platform::sync::thread_local! {
    /// The work that this thread is polling.
    static POLLED: Cell<Option<usize>> = const { Cell::new(None) };
}

/// Work, the work that it waits for, and the number of its share there.
type Wait = (usize, usize, u64);

static WAITS: StaticMutex<BTreeSet<Wait>> = static_mutex!(BTreeSet::new());

/// Enters a wait, unless it closes a ring. In a ring each work would keep the next one alive, also after all other callers have gone.
fn closes_ring(wait: Wait) -> bool {
    let (outer, inner, _) = wait;
    let mut waits = WAITS.lock();
    let (mut seen, mut next) = (BTreeSet::new(), vec![inner]);
    while let Some(work) = next.pop() {
        if work == outer {
            return true;
        }
        if seen.insert(work) {
            let awaited = waits.range((work, 0, 0)..=(work, usize::MAX, u64::MAX));
            next.extend(awaited.map(|(_, awaited, _)| awaited));
        }
    }
    waits.insert(wait);
    false
}
