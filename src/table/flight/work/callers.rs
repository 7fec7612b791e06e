//! Decides which callers a wake-up of shared work wakes.
//!
//! Waking every caller costs a poll of each for every chunk of a download. Waking only one is not
//! enough, because that caller may never be polled again. Callers that are tasks of a multi-thread
//! tokio runtime therefore go on *standby*. A wake-up wakes just one of those, and spawns a
//! [`Check`] on their runtime. The check wakes the rest if the work has not been polled by then.
//!
//! Invariant: whenever a caller on standby could run, a check can run too. All other callers are
//! *active*, and receive every wake-up, so they do not depend on a runtime that may be blocked or
//! shut down.
//!
//! A runtime's context does not show that a caller is one of its tasks, because `block_on`, a
//! `LocalSet` and `Handle::enter` have that context too. A check is known to be such a task, so it
//! puts a caller on standby if both were polled on the same thread with the same kind of waker.
//! That thread has then returned from the caller to the runtime's scheduler.

use std::collections::BTreeMap;
use std::future::poll_fn;
use std::mem;
use std::ops::RangeInclusive;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::task::{Poll, Waker};

use super::{SharedWork, TaskWaker};
use crate::platform::signals::catch_panic;
use crate::platform::thread;
use crate::table::engine::refresh::Runtime;

/// Polling this many callers costs no more than a check.
const FEW_CALLERS: usize = 8;

/// The woken callers spread over the runtime's workers. Each batch of this size is followed by its
/// own check, which is then likely to run on the same worker.
const CALLERS_PER_CHECK: usize = 32;

/// The callers of one key's work.
#[derive(Default)]
pub(super) struct Callers {
    by_number: BTreeMap<u64, Caller>,
    /// The number of callers on standby.
    on_standby: usize,
    /// The runtime of the checks. It is set once, when there are more than a few callers.
    runtime: Option<Runtime>,
    /// The number of wake-ups since a caller last went on standby.
    wakeups_since_standby: u64,
}

#[derive(Default)]
pub(super) struct Caller {
    /// This is `None` if the caller has not been polled since it was woken.
    waker: Option<Waker>,
    /// The serial number of the thread that last polled the caller, or `None` if that poll rules
    /// out standby.
    thread: Option<u32>,
    /// If this is set, `waker` belongs to a task of the checks' runtime.
    is_on_standby: bool,
}

impl Callers {
    pub fn insert(&mut self, number: u64) {
        self.by_number.insert(number, Caller::default());
        if self.by_number.len() > FEW_CALLERS && self.runtime.is_none() {
            // A current-thread runtime may become idle before it has run a check.
            self.runtime = Runtime::current().filter(|runtime| !runtime.is_current_thread());
        }
    }

    pub fn remove(&mut self, number: u64) -> Option<Caller> {
        let caller = self.by_number.remove(&number)?;
        self.on_standby -= usize::from(caller.is_on_standby);
        Some(caller)
    }

    pub fn is_empty(&self) -> bool {
        self.by_number.is_empty()
    }

    /// Replaces a caller's waker, and returns the previous one. The caller becomes active, because
    /// it may have moved to another executor.
    pub fn register(&mut self, number: u64, waker: Waker) -> Option<Waker> {
        let caller = self.by_number.get_mut(&number).expect("a share is registered");
        self.on_standby -= usize::from(mem::take(&mut caller.is_on_standby));
        // A worker can drive a current-thread runtime in `block_in_place`. The tasks of that
        // runtime then have the same thread and the same kind of waker as the worker's own.
        let is_eligible = self.runtime.is_some()
            && Runtime::current().is_none_or(|runtime| !runtime.is_current_thread());
        caller.thread = is_eligible.then(thread::serial);
        caller.waker.replace(waker)
    }

    pub fn take_all_wakers(&mut self) -> Vec<Waker> {
        self.on_standby = 0;
        self.by_number.values_mut().filter_map(|caller| mem::take(caller).waker).collect()
    }

    /// Counts a wake-up, and returns the runtime for its checks if it needs any. Checks back off
    /// exponentially while they put no caller on standby.
    fn runtime_for_checks(&mut self) -> Option<Runtime> {
        let runtime = self.runtime.as_ref()?;
        self.wakeups_since_standby += 1;
        let is_due = self.on_standby > 0 || self.wakeups_since_standby.is_power_of_two();
        is_due.then(|| runtime.clone())
    }

    /// Takes the wakers of the active callers, and of the newest caller on standby, oldest first.
    fn take_next_wakers(&mut self) -> Vec<(u64, Waker)> {
        if self.on_standby > 0
            && let Some(newest) = self.by_number.values_mut().rfind(|caller| caller.is_on_standby)
        {
            newest.is_on_standby = false;
            self.on_standby -= 1;
        }
        // Active callers are usually the newest, so a search from the back ends early.
        let active_count = self.by_number.len() - self.on_standby;
        let active = self.by_number.iter_mut().rev().filter(|(_, caller)| !caller.is_on_standby);
        let mut wakers = Vec::with_capacity(active_count);
        for (number, caller) in active.take(active_count) {
            wakers.extend(caller.waker.take().map(|waker| (*number, waker)));
        }
        wakers.reverse();
        wakers
    }

    /// Puts those of the callers on standby that are tasks of the runtime. `check_waker` is the
    /// waker of the check that this thread is running.
    fn put_on_standby(&mut self, numbers: RangeInclusive<u64>, check_waker: &Waker) {
        let worker = thread::serial();
        if worker == 0 {
            return; // The serial numbers are exhausted, so threads cannot be told apart.
        }
        for (_, caller) in self.by_number.range_mut(numbers) {
            if !caller.is_on_standby
                && caller.thread == Some(worker)
                && caller.waker.as_ref().map(Waker::vtable) == Some(check_waker.vtable())
            {
                caller.is_on_standby = true;
                self.on_standby += 1;
                self.wakeups_since_standby = 0;
            }
        }
    }
}

/// Wakes enough callers for the task of `task_waker` to be polled.
pub(super) fn wake(work: &SharedWork, task_waker: &Arc<TaskWaker>) {
    let mut state = work.0.lock();
    let Some(runtime) = state.callers.runtime_for_checks() else {
        drop(state);
        return work.wake_all();
    };
    let mut wakers = state.callers.take_next_wakers().into_iter();
    drop(state);
    let polls = task_waker.polls.load(Ordering::Relaxed);
    while let Some(&(first, _)) = wakers.as_slice().first() {
        let mut last = first;
        for (number, waker) in wakers.by_ref().take(CALLERS_PER_CHECK) {
            last = number;
            catch_panic(|| waker.wake());
        }
        let check = Check { task_waker: Arc::clone(task_waker), polls, batch: first..=last };
        runtime.spawn(poll_fn(move |cx| {
            check.run(cx.waker());
            Poll::Ready(())
        }));
    }
    // The last check would otherwise run before the woken callers, or not at all if the current
    // task blocks.
    flush_lifo_slot(&runtime);
}

/// Wakes all callers after a task has ended.
pub(super) fn wake_at_end(work: &SharedWork) {
    let mut state = work.0.lock();
    let wakers = state.callers.take_all_wakers();
    let runtime = state.callers.runtime.clone();
    drop(state);
    for waker in wakers {
        catch_panic(|| waker.wake());
    }
    // The current task has woken the callers on standby. The last of them would otherwise wait
    // while that task processes its own result.
    if let Some(runtime) = runtime {
        flush_lifo_slot(&runtime);
    }
}

/// Lets other workers run the task that this thread has scheduled last. A tokio worker keeps that
/// task in a LIFO slot, which other workers cannot steal from, until a newer task displaces it.
fn flush_lifo_slot(runtime: &Runtime) {
    runtime.spawn(async {});
}

/// A task that is queued behind a batch of woken callers. A runtime that shuts down may drop it
/// without harm, because it drops the callers on standby too.
struct Check {
    task_waker: Arc<TaskWaker>,
    /// The number of polls of the work before the callers were woken.
    polls: usize,
    /// The numbers of the woken callers.
    batch: RangeInclusive<u64>,
}

impl Check {
    fn run(&self, own_waker: &Waker) {
        let Some(work) = self.task_waker.work.upgrade() else { return };
        let mut state = work.0.lock();
        let needs_poll = self.task_waker.is_woken.load(Ordering::Acquire)
            && self.task_waker.polls.load(Ordering::Relaxed) == self.polls;
        if needs_poll && state.callers.on_standby > 0 {
            drop(state);
            work.wake_all();
        } else {
            state.callers.put_on_standby(self.batch.clone(), own_waker);
        }
    }
}
