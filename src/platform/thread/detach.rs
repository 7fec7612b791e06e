//! Starts a thread that cannot exit while its creator still uses its handle.
//!
//! Dropping a `JoinHandle` calls `pthread_detach`. glibc reads the thread's descriptor after it has
//! marked the thread as detached. A thread that exits in between frees that descriptor, and its
//! creator can then crash.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::{Builder, JoinHandle, park};

/// Starts a thread, and passes its handle to `detach`. The work begins after that call has returned.
pub(crate) fn spawn(
    builder: Builder,
    work: impl FnOnce() + Send + 'static,
    detach: impl FnOnce(JoinHandle<()>),
) -> io::Result<()> {
    let detached = Arc::new(AtomicBool::new(false));
    let is_detached = Arc::clone(&detached);
    let handle = builder.spawn(move || {
        while !is_detached.load(Ordering::Acquire) {
            park();
        }
        work();
    })?;
    let thread = handle.thread().clone();
    detach(handle);
    detached.store(true, Ordering::Release);
    thread.unpark();
    Ok(())
}

#[cfg(all(test, not(onceflight_shuttle)))]
mod tests {
    use std::sync::mpsc::{self, RecvTimeoutError};
    use std::time::Duration;

    use super::*;

    /// The time in which a thread that doesn't wait would reveal itself.
    const HEAD_START: Duration = Duration::from_millis(100);

    #[test]
    fn work_begins_after_the_thread_is_detached() {
        let (sender, begun) = mpsc::channel();
        let work = move || sender.send(()).unwrap();
        let detach = |_| assert_eq!(begun.recv_timeout(HEAD_START), Err(RecvTimeoutError::Timeout));
        spawn(Builder::new(), work, detach).unwrap();
        begun.recv().unwrap();
    }
}
