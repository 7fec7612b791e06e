//! Fork detection.
//!
//! A child inherits every table's memory but none of the other threads, so a held lock stays locked
//! and a leader never settles. The *generation* of a process is the number of forks that led to it.
//! Each table and queue records the generation when it is created, and returns `Forked` if the
//! generation has changed. A `pthread_atfork` handler increments the generation, so a check costs
//! only one load, whereas `getpid` would need a system call.

use std::sync::atomic::{AtomicU64, Ordering};

/// This is a `std` atomic even under the model checker, because no model forks.
static GENERATION: AtomicU64 = AtomicU64::new(0);

/// Returns the number of forks between the process that loaded the library and this one.
pub(crate) fn generation() -> u64 {
    GENERATION.load(Ordering::Relaxed)
}

/// Installs the fork handler if necessary, and returns the generation for a new object.
pub(crate) fn register() -> u64 {
    #[cfg(unix)]
    watch::install();
    generation()
}

/// Runs `work` in a forked child, and fails the test if the child panics, crashes or hangs. `work`
/// must not use a lock that another test's thread may hold.
#[cfg(all(test, unix, not(miri)))]
#[allow(dead_code, reason = "some builds have no test that forks")]
#[allow(unsafe_code)] // The standard library can't fork.
pub(crate) fn run_in_child(work: impl FnOnce()) {
    use std::os::unix::process::ExitStatusExt;
    use std::panic::{AssertUnwindSafe, catch_unwind};
    use std::time::{Duration, Instant};

    const HANG_TIMEOUT: Duration = Duration::from_secs(60);
    const POLL_INTERVAL: Duration = Duration::from_millis(5);

    let start = Instant::now();
    let mut status = 0;
    // SAFETY: The C library supports allocation after a fork, and the child exits without returning
    // to the test harness. `status` is valid for writes.
    unsafe {
        let child = libc::fork();
        if child == 0 {
            libc::_exit(i32::from(catch_unwind(AssertUnwindSafe(work)).is_err()));
        }
        assert!(child > 0, "the fork failed");
        // The parent enforces the timeout, because a child can hang while it blocks all signals.
        loop {
            let reaped = libc::waitpid(child, &raw mut status, libc::WNOHANG);
            if reaped != 0 {
                assert_eq!(child, reaped);
                break;
            }
            if start.elapsed() >= HANG_TIMEOUT {
                libc::kill(child, libc::SIGKILL);
            }
            std::thread::sleep(POLL_INTERVAL);
        }
    }
    let status = std::process::ExitStatus::from_raw(status);
    assert!(status.success(), "the child failed: {status}");
}

#[cfg(unix)]
#[allow(unsafe_code)] // The standard library has no fork handlers.
mod watch {
    use super::{GENERATION, Ordering};
    use std::sync::atomic::AtomicBool;

    static INSTALLED: AtomicBool = AtomicBool::new(false);

    extern "C" fn in_child() {
        GENERATION.fetch_add(1, Ordering::Relaxed);
    }

    pub(super) fn install() {
        // A once-cell would hang a child that was forked during its initialization. Two threads may
        // both install the handler, which harmlessly counts each fork twice.
        if !INSTALLED.load(Ordering::Acquire) {
            // SAFETY: The handler lives as long as the library and performs one atomic addition. It
            // is therefore async-signal-safe, which is required in the child of a threaded process.
            // If registration runs out of memory, forks go undetected.
            unsafe { libc::pthread_atfork(None, None, Some(in_child)) };
            INSTALLED.store(true, Ordering::Release);
        }
    }
}
