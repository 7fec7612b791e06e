//! A wait on a thread that others need: a worker of tokio, or one of rayon.
//!
//! | the thread is | what is done | why |
//! |-|-|-|
//! | a worker of tokio | it hands its other tasks on before it blocks | the leader may be one of them |
//! | the last one that its runtime has | the wait is refused, if the leader is a task there | nothing can run that task any more |
//! | a worker of rayon | parallel work gets threads of its own, by `isolate` | rayon can't hand on what lies lower on a thread's stack |

use crate::platform::clock::Moment;

/// Blocks until `until` at the latest. `sleep` blocks until the moment that it gets, or until the thread is woken.
///
/// `leader` returns the thread that began the lead, if nothing but that lead can end the wait. `false`: the wait can't end.
#[cfg_attr(not(feature = "tokio"), allow(unused_variables))]
pub(crate) fn block(
    until: Moment,
    leader: impl Fn() -> Option<u32>,
    sleep: impl Fn(Moment),
) -> bool {
    #[cfg(feature = "tokio")]
    if compat::is_worker()
        && let Ok(runtime) = tokio::runtime::Handle::try_current()
    {
        return worker::block(&runtime, until, leader, sleep);
    }
    sleep(until);
    true
}

/// Calls `work` in a pool of rayon that runs nothing else, and blocks until it returns. Put it around work that is parallel itself,
/// if the callers of its key are jobs of rayon, too.
///
/// A thread of rayon that waits for a part of the work takes another job meanwhile. If that job needs the same key, it waits for
/// the work that its own thread has interrupted. In a pool of its own the work meets no such job.
///
/// Each call starts as many threads as the caller's pool has, and ends them, which is too much for tiny work. The work must not
/// ask for its own key: that wait isn't noticed.
///
/// ```
/// use onceflight::{DedupTable, isolate};
/// use rayon::prelude::*;
///
/// let textures: DedupTable<u32, u64> = DedupTable::new();
/// let make = || isolate(|| (0..1000).into_par_iter().sum());
/// (0..16).into_par_iter().try_for_each(|tile| textures.run(&(tile % 4), make).map(drop))?;
/// # Ok::<(), onceflight::Error>(())
/// ```
///
/// # Panics
/// If `work` does, or the system has no more threads to give.
#[cfg(feature = "rayon")]
pub fn isolate<T: Send>(work: impl FnOnce() -> T + Send) -> T {
    // Outside of a pool, the question would start the global one. 0 is rayon's default.
    let size = rayon_core::current_thread_index().map_or(0, |_| rayon_core::current_num_threads());
    let pool = rayon_core::ThreadPoolBuilder::new().num_threads(size).build();
    let pool = pool.expect("the system has no threads for the pool of `isolate`");
    // By a plain thread: a worker that calls `install` takes jobs of its own pool while it waits.
    let ended = std::thread::scope(|scope| scope.spawn(|| pool.install(work)).join());
    ended.unwrap_or_else(|panic| std::panic::resume_unwind(panic))
}

/// Uses tokio's newer functions where they exist, without requiring a version that has them.
///
/// Before 1.54, stable tokio cannot tell a worker from a thread that drives a `LocalSet`, where
/// `block_in_place` panics. With those versions no thread counts as a worker, so a wait blocks its
/// thread like any other blocking call.
#[cfg(feature = "tokio")]
#[allow(dead_code, unused_imports)] // Which fallbacks are used depends on tokio's version.
mod compat {
    use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};

    use tokio::runtime::Handle;

    /// The fallback for `tokio::runtime::worker_index`, which was added in 1.54.
    fn worker_index() -> Option<usize> {
        None
    }

    /// The fallback for `Handle::id`, which was added in 1.49. An inherent method takes precedence.
    trait FallbackId {
        fn id(&self) -> u64 {
            0
        }
    }

    impl FallbackId for Handle {}

    /// Returns whether the current thread is known to run the tasks of a tokio runtime.
    pub(super) fn is_worker() -> bool {
        #[allow(clippy::wildcard_imports)]
        // The glob shadows the fallback if tokio has the function.
        use tokio::runtime::*;
        worker_index().is_some()
    }

    /// Returns a number that identifies the runtime.
    pub(super) fn runtime_id(runtime: &Handle) -> u64 {
        BuildHasherDefault::<DefaultHasher>::default().hash_one(runtime.id())
    }
}

#[cfg(feature = "tokio")]
mod worker {
    //! A lead may have been sent to another thread, and nothing tells. So a wait is refused only if the thread that began the lead waits,
    //! too, and the runtime has stood still for a second.

    use std::cell::RefCell;
    use std::collections::BTreeMap;

    use tokio::runtime::{Handle, RuntimeFlavor};
    use tokio::task::{JoinHandle, block_in_place};

    use super::compat::runtime_id;
    use crate::platform::clock::{self, Moment, Span};
    use crate::platform::signals::survive;
    use crate::platform::sync::{StaticMutex, static_mutex};
    use crate::platform::thread;

    const PATIENCE: Span = 1_000_000_000;

    /// The workers that wait, by their serial numbers.
    static BLOCKED: StaticMutex<BTreeMap<u32, Blocked>> = static_mutex!(BTreeMap::new());

    struct Blocked {
        runtime: u64,
        /// The thread that began the lead, at the last look.
        leader: Option<u32>,
        is_refused: bool,
    }

    thread_local! {
        /// It outlasts a wait: once a runtime stands still, the tasks behind the first one needn't wait a second each.
        static PROBE: RefCell<Option<Probe>> = const { RefCell::new(None) };
    }

    /// What a runtime that goes on would have run by `due`.
    struct Probe {
        due: Moment,
        task: JoinHandle<()>,
        /// In a runtime that can start threads. One that is only busy still runs this.
        on_new_thread: Option<JoinHandle<()>>,
    }

    pub(super) fn block(
        runtime: &Handle,
        until: Moment,
        leader: impl Fn() -> Option<u32>,
        sleep: impl Fn(Moment),
    ) -> bool {
        let me = thread::serial();
        let has_threads = runtime.runtime_flavor() == RuntimeFlavor::MultiThread;
        let wait = || loop {
            if leader_waits(me, leader()) && stands_still(runtime, has_threads) {
                refuse_all(runtime_id(runtime));
            }
            if BLOCKED.lock().get(&me).is_some_and(|own| own.is_refused) {
                return false;
            }
            let next_look = until.min(clock::after(PATIENCE));
            sleep(next_look);
            if !clock::passed(next_look) {
                PROBE.take(); // another thread has woken this one, so things go on
                return true;
            }
            if next_look == until {
                return true;
            }
        };
        let blocked = Blocked { runtime: runtime_id(runtime), leader: None, is_refused: false };
        BLOCKED.lock().insert(me, blocked);
        // It panics if the system has no thread to give.
        let handed_on = has_threads.then(|| survive(|| block_in_place(wait))).flatten();
        let may_end = handed_on.unwrap_or_else(wait);
        BLOCKED.lock().remove(&me);
        may_end
    }

    /// Notes which thread a worker waits for. Returns whether that thread is a worker of the same runtime, and waits.
    fn leader_waits(worker: u32, leader: Option<u32>) -> bool {
        let mut blocked = BLOCKED.lock();
        blocked.entry(worker).and_modify(|own| own.leader = leader);
        is_stuck(&blocked, worker)
    }

    fn is_stuck(blocked: &BTreeMap<u32, Blocked>, worker: u32) -> bool {
        let Some(Blocked { runtime, leader: Some(leader), .. }) = blocked.get(&worker) else {
            return false;
        };
        blocked.get(leader).is_some_and(|leader| leader.runtime == *runtime)
    }

    /// All at once: the next task would take a single thread that came free, and the runtime would run one task a second.
    fn refuse_all(runtime: u64) {
        let mut blocked = BLOCKED.lock();
        let of_runtime = blocked.iter().filter(|(_, it)| it.runtime == runtime).map(|(at, _)| *at);
        let stuck: Vec<_> = of_runtime.filter(|worker| is_stuck(&blocked, *worker)).collect();
        for worker in stuck {
            blocked.entry(worker).and_modify(|it| it.is_refused = true);
        }
    }

    fn stands_still(runtime: &Handle, has_threads: bool) -> bool {
        PROBE.with_borrow_mut(|probe| {
            if let Some(Probe { due, task, on_new_thread }) = probe
                && !task.is_finished()
                && !on_new_thread.as_ref().is_some_and(JoinHandle::is_finished)
            {
                return clock::passed(*due);
            }
            *probe = survive(|| Probe {
                due: clock::after(PATIENCE),
                task: runtime.spawn(async {}),
                on_new_thread: has_threads.then(|| runtime.spawn_blocking(|| ())),
            });
            false
        })
    }
}
