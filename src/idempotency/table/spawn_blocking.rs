//! Runs a blocking store call on the table's worker threads while a task awaits it.

use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::thread;

use super::StoreTable;
use crate::platform::oneshot;
use crate::platform::sync::Mutex;

/// A future for the result of a blocking call. Dropping it doesn't cancel the call.
pub(crate) struct BlockingTask<T>(oneshot::Receiver<thread::Result<T>>);

/// Runs `work` on a worker thread. Calls for the same lead run in order. The call runs inline if
/// the store is in memory, or if no thread can be started.
pub(crate) fn spawn_blocking<T: Send + 'static>(
    shared: &Arc<StoreTable>,
    lead: u64,
    work: impl FnOnce() -> T + Send + 'static,
) -> BlockingTask<T> {
    let (sender, receiver) = oneshot::channel();
    let work = move || sender.send(catch_unwind(AssertUnwindSafe(work)));
    if shared.is_in_memory() {
        work();
    } else {
        let work = Arc::new(Mutex::new(Some(work)));
        let once = move || {
            let work = work.lock().take();
            if let Some(work) = work {
                work();
            }
        };
        if shared.run_on_worker(lead, once.clone()).is_err() {
            once();
        }
    }
    BlockingTask(receiver)
}

impl<T> Future for BlockingTask<T> {
    type Output = T;

    /// Resumes a panic of the store in the awaiting task, as a blocking call would.
    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<T> {
        Pin::new(&mut self.0).poll(cx).map(|done| {
            match done.expect("the call always sends a result") {
                Ok(value) => value,
                Err(panic) => resume_unwind(panic),
            }
        })
    }
}
