//! A brief spin before a thread sleeps.
//!
//! If the wait is very short, a spin saves a wake-up. Otherwise it only takes time from other
//! threads, so a thread whose recent spins have all failed seldom spins.
//!
//! The thread never yields. On a busy core, it would then have to wait for other threads' time
//! slices, whereas the scheduler runs a woken thread promptly.

use std::cell::Cell;

/// The number of checks in one spin. Depending on the check, a spin takes up to about as long as
/// one wake-up. In a model, each further check would only multiply the schedules.
const CHECKS: usize = if cfg!(onceflight_shuttle) { 1 } else { 100 };

/// A thread stops spinning after this many consecutive failures.
const MAX_FAILURES: u32 = 8;

/// A thread that has stopped still spins once in this many waits, to notice that they are short.
const RETRY_INTERVAL: u32 = 32;

thread_local! {
    /// The number of consecutive calls of [`spin_until`] that have returned `false`.
    static FAILURES: Cell<u32> = const { Cell::new(0) };
}

/// Calls `is_ready` at least once, and repeats the call briefly until it returns `true`. Returns
/// the last result.
pub(crate) fn spin_until(mut is_ready: impl FnMut() -> bool) -> bool {
    let failures = FAILURES.get();
    let should_spin = failures < MAX_FAILURES || failures.is_multiple_of(RETRY_INTERVAL);
    let checks = if should_spin { CHECKS } else { 1 };
    let succeeded = (0..checks).any(|_| {
        std::hint::spin_loop();
        is_ready()
    });
    FAILURES.set(if succeeded { 0 } else { failures.wrapping_add(1) });
    succeeded
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns whether a spin outlasts a wait that ends at the given check.
    fn outlasts(last_check: usize) -> bool {
        let mut checks = 0;
        spin_until(|| {
            checks += 1;
            checks == last_check
        })
    }

    #[test]
    fn thread_stops_spinning_for_long_waits_and_resumes_for_short_ones() {
        assert!(outlasts(1));
        for _ in 0..MAX_FAILURES {
            assert!(!outlasts(CHECKS + 1));
        }
        assert!(!outlasts(2), "the thread has stopped spinning");
        assert!((0..RETRY_INTERVAL).any(|_| outlasts(2)), "the thread tries again");
        assert!(!outlasts(CHECKS + 1));
        assert!(outlasts(CHECKS), "one long wait does not stop the thread");
    }
}
