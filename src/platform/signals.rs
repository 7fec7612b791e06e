//! Helpers for the library's background threads.
//!
//! These threads block all signals, so that a program's handlers run only on its own threads. They
//! also catch panics from foreign code.

use std::panic::{AssertUnwindSafe, catch_unwind};

/// Calls foreign code such as a driver, waker or destructor. Returns `None` if it panics, so that
/// the calling thread keeps running.
pub(crate) fn catch_panic<T>(call: impl FnOnce() -> T) -> Option<T> {
    catch_unwind(AssertUnwindSafe(call)).ok()
}

/// Calls `start` with every signal blocked. A thread that `start` spawns inherits the mask.
#[cfg(unix)]
#[allow(unsafe_code)] // the standard library has no signal masks
pub(crate) fn with_all_blocked<T>(start: impl FnOnce() -> T) -> T {
    use std::mem::MaybeUninit;

    let mut all = MaybeUninit::<libc::sigset_t>::uninit();
    let mut before = MaybeUninit::<libc::sigset_t>::uninit();
    // SAFETY: `sigfillset` initializes `all`, and `pthread_sigmask` writes only the previous mask
    // to `before`.
    let masked = unsafe {
        libc::sigfillset(all.as_mut_ptr()) == 0
            && libc::pthread_sigmask(libc::SIG_SETMASK, all.as_ptr(), before.as_mut_ptr()) == 0
    };
    let started = start();
    if masked {
        // SAFETY: The call above succeeded, so `before` is initialized.
        unsafe {
            libc::pthread_sigmask(libc::SIG_SETMASK, before.as_ptr(), std::ptr::null_mut());
        }
    }
    started
}

#[cfg(not(unix))]
pub(crate) fn with_all_blocked<T>(start: impl FnOnce() -> T) -> T {
    start()
}

/// Starts a detached background thread.
pub(crate) fn spawn(name: &str, work: impl FnOnce() + Send + 'static) -> std::io::Result<()> {
    #[cfg(test)]
    spawn_failure::check(name)?;
    crate::platform::thread::scheduling::spawn(name, work)
}

/// Simulates failures to start a thread, for tests.
#[cfg(test)]
pub(crate) mod spawn_failure {
    use std::cell::Cell;
    use std::io::{Error, ErrorKind};

    thread_local! {
        static NAME: Cell<Option<&'static str>> = const { Cell::new(None) };
    }

    /// Makes `spawn` fail when the calling thread tries to start a thread with this name.
    pub(crate) fn set(name: Option<&'static str>) {
        NAME.set(name);
    }

    pub(crate) fn check(name: &str) -> Result<(), Error> {
        if NAME.get() == Some(name) { Err(ErrorKind::WouldBlock.into()) } else { Ok(()) }
    }
}
