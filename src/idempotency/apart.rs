//! Work for a lead that may block, done on a thread of the table while a task awaits it.

use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::thread;

use super::table::StoreTable;
use crate::platform::oneshot;
use crate::platform::sync::Mutex;

/// The result of work that may block.
pub(crate) struct Apart<T>(oneshot::Receiver<thread::Result<T>>);

/// Does the work for a lead on a thread of the table, after what was left to one for that lead before; here, if the store is in
/// memory, or if there is no other thread.
pub(crate) fn apart<T: Send + 'static>(
    shared: &Arc<StoreTable>,
    lead: u64,
    work: impl FnOnce() -> T + Send + 'static,
) -> Apart<T> {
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
        if shared.run_apart(lead, once.clone()).is_err() {
            once();
        }
    }
    Apart(receiver)
}

impl<T> Future for Apart<T> {
    type Output = T;

    /// A panic of the store's is this task's, as it would be the calling thread's.
    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<T> {
        Pin::new(&mut self.0).poll(cx).map(|done| match done.expect("it is done in any case") {
            Ok(value) => value,
            Err(panic) => resume_unwind(panic),
        })
    }
}
