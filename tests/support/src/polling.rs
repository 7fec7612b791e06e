//! Waits for conditions, with a timeout that turns a hang into a failure.

use std::sync::mpsc::{self, RecvTimeoutError};
use std::time::{Duration, Instant};
use std::{panic, thread};

/// The time after which a wait counts as a hang, even on a slow machine.
pub const MAX_WAIT: Duration = Duration::from_secs(120);

/// Polls until `poll` returns a value. Use it only for conditions that no event signals.
#[track_caller]
pub fn eventually<T>(what: &str, mut poll: impl FnMut() -> Option<T>) -> T {
    let start = Instant::now();
    loop {
        if let Some(value) = poll() {
            return value;
        }
        assert!(start.elapsed() < MAX_WAIT, "timed out waiting for {what}");
        thread::sleep(Duration::from_millis(1));
    }
}

/// Polls until `poll` returns `true`.
#[track_caller]
pub fn wait_until(what: &str, mut poll: impl FnMut() -> bool) {
    eventually(what, || poll().then_some(()));
}

/// Waits until a lease or TTL that began before this call has expired.
pub fn pass(duration: Duration) {
    thread::sleep(duration + Duration::from_millis(1));
}

/// Calls `work` on a new thread, and fails if it hangs.
pub fn within<T: Send + 'static>(time: Duration, work: impl FnOnce() -> T + Send + 'static) -> T {
    let (done, end) = mpsc::channel::<()>();
    let thread = thread::spawn(move || {
        let _done = done; // A panic drops the sender too.
        work()
    });
    assert_ne!(end.recv_timeout(time), Err(RecvTimeoutError::Timeout), "the work has hung");
    thread.join().unwrap_or_else(|failure| panic::resume_unwind(failure))
}
