//! Joins the library's threads at exit, if a C program runs under Valgrind and has freed its
//! tables.
//!
//! Freeing the last table tells the threads to stop, but cannot wait for them: the caller may hold
//! a lock that a destructor on one of those threads needs. If `main` returned before the threads
//! had stopped, Valgrind would report their thread-local storage as leaked. Programs that do not
//! run under Valgrind skip the wait, because a store's listener may take a quarter of a second to
//! stop.

#[cfg(all(feature = "capi-core", target_os = "linux", not(miri)))]
#[allow(unsafe_code)] // The standard library cannot join with a timeout.
mod system {
    use std::env;
    use std::ffi::{c_int, c_void};
    use std::os::unix::thread::JoinHandleExt;
    use std::ptr::null_mut;
    use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
    use std::thread::JoinHandle;

    use once_cell::race::OnceBool;

    use crate::platform::sync::{StaticMutex, static_mutex};
    use crate::platform::{exit, fork};

    unsafe extern "C" {
        fn pthread_tryjoin_np(thread: usize, result: *mut *mut c_void) -> c_int;
        fn pthread_timedjoin_np(
            thread: usize,
            result: *mut *mut c_void,
            deadline: *const libc::timespec,
        ) -> c_int;
    }

    /// Limits how long a blocked thread, such as one in a DNS lookup, can delay the exit.
    const TIMEOUT_SECONDS: u8 = 10;

    /// The threads that have not been joined, each with the fork generation that started it.
    static THREADS: StaticMutex<Vec<(u64, usize)>> = static_mutex!(Vec::new());
    static TABLES: AtomicUsize = AtomicUsize::new(0);
    /// Whether threads are joined instead of detached. Creating a C table under Valgrind sets this
    /// flag.
    static ENABLED: AtomicBool = AtomicBool::new(false);
    static EXITING: AtomicBool = AtomicBool::new(false);

    /// A guard that counts one C table. The table may need the library's threads until the guard is
    /// dropped.
    pub(crate) struct InUse(());

    impl InUse {
        pub(crate) fn new() -> Self {
            TABLES.fetch_add(1, Ordering::SeqCst);
            if is_under_valgrind() && !ENABLED.swap(true, Ordering::Relaxed) {
                exit::register(at_exit);
            }
            Self(())
        }
    }

    impl Drop for InUse {
        fn drop(&mut self) {
            // The destructor of a static object may free the last table after `at_exit` has run.
            if TABLES.fetch_sub(1, Ordering::SeqCst) == 1 && EXITING.load(Ordering::SeqCst) {
                join_all();
            }
        }
    }

    /// Valgrind preloads a library of its own into every program.
    fn is_under_valgrind() -> bool {
        static DETECTED: OnceBool = OnceBool::new();
        DETECTED.get_or_init(|| env::var("LD_PRELOAD").is_ok_and(|it| it.contains("vgpreload_")))
    }

    extern "C" fn at_exit() {
        EXITING.store(true, Ordering::SeqCst);
        if TABLES.load(Ordering::SeqCst) == 0 { join_all() } else { join_finished() }
    }

    /// Takes ownership of a new thread.
    pub(crate) fn register(thread: JoinHandle<()>) {
        if ENABLED.load(Ordering::Relaxed) {
            #[allow(clippy::cast_possible_truncation)] // A `pthread_t` has the size of a pointer.
            THREADS.lock().push((fork::generation(), thread.into_pthread_t() as usize));
        }
    }

    /// Releases the stacks of the threads that have exited. Each thread calls this before it exits
    /// itself, so that unjoined threads do not accumulate.
    pub(crate) fn join_finished() {
        if ENABLED.load(Ordering::Relaxed) {
            THREADS.lock().retain(|&(generation, thread)| {
                // SAFETY: the thread belongs to this process, and has not been joined or detached.
                generation == fork::generation()
                    && unsafe { pthread_tryjoin_np(thread, null_mut()) } != 0
            });
        }
    }

    fn join_all() {
        // SAFETY: a `timespec` consists of integers, and the call writes only to it.
        let mut deadline = unsafe {
            let mut now: libc::timespec = std::mem::zeroed();
            libc::clock_gettime(libc::CLOCK_REALTIME, &raw mut now);
            now
        };
        deadline.tv_sec = deadline.tv_sec.saturating_add(TIMEOUT_SECONDS.into());
        // The lock is not held during a join, because the exiting thread needs it.
        let next = || THREADS.lock().pop();
        while let Some((generation, thread)) = next() {
            if generation == fork::generation() {
                // SAFETY: as in `join_finished`.
                unsafe { pthread_timedjoin_np(thread, null_mut(), &raw const deadline) };
            }
        }
    }
}

#[cfg(not(all(feature = "capi-core", target_os = "linux", not(miri))))]
mod system {
    pub(crate) struct InUse(());

    impl InUse {
        pub(crate) fn new() -> Self {
            Self(())
        }
    }

    pub(crate) fn register(_: std::thread::JoinHandle<()>) {}

    pub(crate) fn join_finished() {}
}

pub(crate) use system::*;
