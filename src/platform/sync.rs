//! The crate's locks, condition variables and synchronizing atomics. Counters, and atomics that a
//! lock already protects, use `std` directly.
//!
//! | Type | Implementation | Use |
//! |-|-|-|
//! | [`ByteMutex`] | `parking_lot`'s one-byte mutex | Shards |
//! | [`Mutex`], [`Condvar`] | `std`'s, one futex word each | Blocking followers |
//! | [`StaticMutex`] | One [`Mutex`] per fork generation | Process-wide state |
//!
//! Followers avoid `parking_lot`'s condvar for two reasons. Its `notify_all` passes the waiters
//! through their mutex one at a time, so 512 followers take 3 to 7 times as long to wake. Also, the
//! child of a fork inherits `parking_lot`'s table of parked threads, and the outdated entries crash
//! the child.
//!
//! Under `--cfg onceflight_shuttle`, these types wrap those of the model checker, so the checker
//! explores the production code. A timed wait then ends when the virtual clock passes its deadline
//! (see `clock`).

#[cfg(not(onceflight_shuttle))]
mod real {
    pub(crate) use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize};
    pub(crate) use std::thread::yield_now;
    pub(crate) use std::thread_local;
    use std::time::Duration;

    use crate::platform::fork;

    pub(crate) type ByteGuard<'a, T> = parking_lot::MutexGuard<'a, T>;

    /// A one-byte mutex that is safe to use after a fork.
    ///
    /// `parking_lot` keeps all parked threads in one table. A child inherits entries for threads
    /// that it does not have, so a thread that parks there may never wake. A child therefore spins
    /// and sleeps instead of parking.
    #[derive(Debug, Default)]
    pub(crate) struct ByteMutex<T>(parking_lot::Mutex<T>);

    impl<T> ByteMutex<T> {
        pub(crate) const fn new(value: T) -> Self {
            Self(parking_lot::Mutex::new(value))
        }

        #[inline(always)]
        pub(crate) fn lock(&self) -> ByteGuard<'_, T> {
            if fork::generation() == 0 { self.0.lock() } else { self.lock_in_child() }
        }

        #[cold]
        fn lock_in_child(&self) -> ByteGuard<'_, T> {
            for tries in 0.. {
                if let Some(guard) = self.0.try_lock() {
                    return guard;
                }
                if tries < 100 {
                    yield_now();
                } else {
                    // Yielding alone would not let a lower-priority lock holder run.
                    std::thread::sleep(Duration::from_micros(50));
                }
            }
            unreachable!("the loop has no end")
        }
    }

    pub(crate) use super::blocking::{Condvar, Mutex, MutexGuard};

    /// A mutex for statics, with one instance per fork generation, so that a child never uses a
    /// lock that a thread of its parent held. Eight instances cover any realistic chain of forks
    /// without an exec.
    pub(crate) struct StaticMutex<T>(pub(crate) [Mutex<T>; 8]);

    impl<T> StaticMutex<T> {
        pub(crate) fn lock(&self) -> MutexGuard<'_, T> {
            self.0[usize::try_from(fork::generation() % 8).unwrap_or(0)].lock()
        }
    }

    /// Creates a [`StaticMutex`] from a constant expression.
    macro_rules! static_mutex {
        ($value:expr) => {
            $crate::platform::sync::StaticMutex(
                [const { $crate::platform::sync::Mutex::new($value) }; 8],
            )
        };
    }
    pub(crate) use static_mutex;
}

#[cfg(not(any(onceflight_shuttle, onceflight_tsan)))]
mod blocking {
    use std::sync::{PoisonError, TryLockError};

    pub(crate) use std::sync::MutexGuard;

    use crate::platform::clock::{self, NEVER, Timestamp};

    /// The standard mutex, which has no global state and so works in the child of a fork.
    #[derive(Debug, Default)]
    pub(crate) struct Mutex<T>(std::sync::Mutex<T>);

    impl<T> Mutex<T> {
        pub(crate) const fn new(value: T) -> Self {
            Self(std::sync::Mutex::new(value))
        }

        /// Ignores poisoning: no user code runs under a lock, so a panic leaves the data
        /// consistent.
        pub(crate) fn lock(&self) -> MutexGuard<'_, T> {
            self.0.lock().unwrap_or_else(PoisonError::into_inner)
        }

        pub(crate) fn try_lock(&self) -> Option<MutexGuard<'_, T>> {
            match self.0.try_lock() {
                Ok(guard) => Some(guard),
                Err(TryLockError::Poisoned(guard)) => Some(guard.into_inner()),
                Err(TryLockError::WouldBlock) => None,
            }
        }
    }

    #[derive(Debug, Default)]
    pub(crate) struct Condvar(std::sync::Condvar);

    impl Condvar {
        pub(crate) const fn new() -> Self {
            Self(std::sync::Condvar::new())
        }

        pub(crate) fn notify_one(&self) {
            self.0.notify_one();
        }

        pub(crate) fn notify_all(&self) {
            self.0.notify_all();
        }

        /// Waits until notified or until `deadline`. May wake spuriously.
        pub(crate) fn wait<'a, T>(
            &self,
            guard: MutexGuard<'a, T>,
            deadline: Timestamp,
        ) -> MutexGuard<'a, T> {
            if deadline == NEVER {
                return self.0.wait(guard).unwrap_or_else(PoisonError::into_inner);
            }
            // A condvar's timeout does not advance while the machine is suspended. Each wait
            // therefore lasts at most a minute, so that a passed deadline is noticed soon after the
            // machine resumes.
            let left = clock::left_until(deadline).min(std::time::Duration::from_secs(60));
            self.0.wait_timeout(guard, left).unwrap_or_else(PoisonError::into_inner).0
        }
    }
}

/// ThreadSanitizer builds use `parking_lot`, because `std` is not instrumented. The sanitizer would
/// not see the locks of `std`, and would report false races on the data that they protect.
#[cfg(all(onceflight_tsan, not(onceflight_shuttle)))]
mod blocking {
    pub(crate) use parking_lot::MutexGuard;

    use crate::platform::clock::{self, NEVER, Timestamp};

    #[derive(Debug, Default)]
    pub(crate) struct Mutex<T>(parking_lot::Mutex<T>);

    impl<T> Mutex<T> {
        pub(crate) const fn new(value: T) -> Self {
            Self(parking_lot::Mutex::new(value))
        }

        pub(crate) fn lock(&self) -> MutexGuard<'_, T> {
            self.0.lock()
        }

        pub(crate) fn try_lock(&self) -> Option<MutexGuard<'_, T>> {
            self.0.try_lock()
        }
    }

    #[derive(Debug, Default)]
    pub(crate) struct Condvar(parking_lot::Condvar);

    impl Condvar {
        pub(crate) const fn new() -> Self {
            Self(parking_lot::Condvar::new())
        }

        pub(crate) fn notify_one(&self) {
            self.0.notify_one();
        }

        pub(crate) fn notify_all(&self) {
            self.0.notify_all();
        }

        pub(crate) fn wait<'a, T>(
            &self,
            mut guard: MutexGuard<'a, T>,
            deadline: Timestamp,
        ) -> MutexGuard<'a, T> {
            if deadline == NEVER {
                self.0.wait(&mut guard);
            } else {
                self.0.wait_for(&mut guard, clock::left_until(deadline));
            }
            guard
        }
    }
}

#[cfg(onceflight_shuttle)]
mod model {
    use std::sync::{Arc, PoisonError};

    pub(crate) use shuttle::sync::MutexGuard;
    pub(crate) use shuttle::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize};
    pub(crate) use shuttle::thread::yield_now;
    pub(crate) use shuttle::thread_local;

    use crate::platform::clock::model::Sleeper;
    use crate::platform::clock::{NEVER, Timestamp, now};

    pub(crate) type ByteMutex<T> = Mutex<T>;
    pub(crate) type ByteGuard<'a, T> = MutexGuard<'a, T>;

    /// Statics outlive one execution of a model, so they use a real mutex. Code that holds this
    /// mutex must not yield to the model checker.
    #[derive(Debug)]
    pub(crate) struct StaticMutex<T>(pub(crate) std::sync::Mutex<T>);

    impl<T> StaticMutex<T> {
        pub(crate) fn lock(&self) -> std::sync::MutexGuard<'_, T> {
            self.0.lock().unwrap_or_else(PoisonError::into_inner)
        }
    }

    macro_rules! static_mutex {
        ($value:expr) => {
            $crate::platform::sync::StaticMutex(std::sync::Mutex::new($value))
        };
    }
    pub(crate) use static_mutex;

    #[derive(Debug, Default)]
    pub(crate) struct Mutex<T>(shuttle::sync::Mutex<T>);

    impl<T> Mutex<T> {
        pub(crate) fn new(value: T) -> Self {
            Self(shuttle::sync::Mutex::new(value))
        }

        pub(crate) fn lock(&self) -> MutexGuard<'_, T> {
            self.0.lock().unwrap_or_else(PoisonError::into_inner)
        }

        pub(crate) fn try_lock(&self) -> Option<MutexGuard<'_, T>> {
            self.0.try_lock().ok()
        }
    }

    #[derive(Debug, Default)]
    pub(crate) struct Condvar(Arc<shuttle::sync::Condvar>);

    impl Condvar {
        pub(crate) fn notify_one(&self) {
            self.0.notify_one();
        }

        pub(crate) fn notify_all(&self) {
            self.0.notify_all();
        }

        pub(crate) fn wait<'a, T>(
            &self,
            guard: MutexGuard<'a, T>,
            deadline: Timestamp,
        ) -> MutexGuard<'a, T> {
            if now() >= deadline {
                return guard;
            }
            let _sleeper = (deadline != NEVER).then(|| Sleeper::new(deadline, Arc::clone(&self.0)));
            self.0.wait(guard).unwrap_or_else(PoisonError::into_inner)
        }
    }
}

#[cfg(onceflight_shuttle)]
pub(crate) use model::*;
#[cfg(not(onceflight_shuttle))]
pub(crate) use real::*;

/// Makes a fence-based ordering, such as that of `Arc`, visible to `ThreadSanitizer`, which does
/// not support fences. It does nothing in other builds.
#[derive(Default)]
pub(crate) struct Order(#[cfg(onceflight_tsan)] std::sync::atomic::AtomicUsize);

#[cfg_attr(not(onceflight_tsan), allow(clippy::unused_self))]
impl Order {
    /// Orders this thread's earlier accesses before those of threads that later call `acquire`.
    #[inline(always)]
    pub(crate) fn release(&self) {
        #[cfg(onceflight_tsan)]
        self.0.fetch_add(1, std::sync::atomic::Ordering::Release);
    }

    #[inline(always)]
    pub(crate) fn acquire(&self) {
        #[cfg(onceflight_tsan)]
        self.0.load(std::sync::atomic::Ordering::Acquire);
    }
}

#[cfg(all(test, target_os = "linux", not(any(onceflight_shuttle, onceflight_tsan))))]
mod tests {
    use super::ByteMutex;
    use crate::platform::fork;
    use std::path::Path;
    use std::sync::mpsc;
    use std::time::Duration;
    use std::{fs, thread};

    /// A child's threads must not park in the table of parked threads inherited from the parent.
    #[test]
    fn contended_lock_works_after_fork() {
        fork::register();
        // The child's threads reuse the stacks of the parent's threads.
        let rounds = || (0..10).for_each(|_| while_threads_wait(16, || ()));
        while_threads_wait(64, || fork::run_in_child(rounds));
    }

    /// Returns whether a thread is parked or is polling a lock. A polling thread is almost always
    /// runnable on an overloaded machine, so its context switches are counted instead.
    fn is_waiting(thread: &Path) -> bool {
        /// This is well above the number of times that `parking_lot` yields before it parks.
        const POLLING_SWITCHES: u64 = 25;
        let status = fs::read_to_string(thread.join("status")).unwrap();
        let field = |name| status.lines().find_map(|line| line.strip_prefix(name)).unwrap().trim();
        let count = |name| field(name).parse::<u64>().unwrap();
        let switches = count("voluntary_ctxt_switches:") + count("nonvoluntary_ctxt_switches:");
        field("State:").starts_with('S') || switches >= POLLING_SWITCHES
    }

    /// Runs `work` while `count` threads are each waiting for a lock.
    fn while_threads_wait<T>(count: usize, work: impl FnOnce() -> T) -> T {
        let locks: Vec<_> = (0..count).map(|_| ByteMutex::new(())).collect();
        let (sender, receiver) = mpsc::channel();
        thread::scope(|scope| {
            let guards: Vec<_> = locks.iter().map(ByteMutex::lock).collect();
            for lock in &locks {
                let sender = sender.clone();
                scope.spawn(move || {
                    sender.send(fs::read_link("/proc/thread-self").unwrap()).unwrap();
                    drop(lock.lock());
                });
            }
            for waiting in receiver.iter().take(count) {
                while !is_waiting(&Path::new("/proc").join(&waiting)) {
                    thread::sleep(Duration::from_millis(1)); // Parking raises no event.
                }
            }
            let done = work();
            drop(guards);
            done
        })
    }
}
