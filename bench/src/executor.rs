//! Polls futures directly, because a runtime would add its own cost to every contestant.

use std::cell::Cell;
use std::future::poll_fn;
use std::mem;
use std::pin::pin;
use std::sync::Arc;
use std::task::{Context, Poll, Wake, Waker};

thread_local! {
    /// The waker of the pending [`wait_once`], which a runtime's I/O driver would hold.
    static WAITING: Cell<Option<Waker>> = const { Cell::new(None) };
}

/// Polls a future that waits for nothing.
pub fn poll_until_ready<T>(future: impl Future<Output = T>) -> T {
    let mut future = pin!(future);
    loop {
        if let Poll::Ready(output) = future.as_mut().poll(&mut Context::from_waker(Waker::noop())) {
            return output;
        }
    }
}

/// Suspends once, as I/O does. Only an [`Executor`] wakes it.
pub async fn wait_once() {
    let mut has_waited = false;
    poll_fn(|context| {
        if mem::replace(&mut has_waited, true) {
            return Poll::Ready(());
        }
        WAITING.set(Some(context.waker().clone()));
        Poll::Pending
    })
    .await;
}

/// Polls futures that call [`wait_once`]. Its waker has a reference count, like a runtime's.
pub struct Executor {
    waker: Waker,
}

impl Executor {
    pub fn new() -> Self {
        Self { waker: Waker::from(Arc::new(Task)) }
    }

    pub fn block_on<T>(&self, future: impl Future<Output = T>) -> T {
        let mut future = pin!(future);
        let mut context = Context::from_waker(&self.waker);
        loop {
            if let Poll::Ready(output) = future.as_mut().poll(&mut context) {
                return output;
            }
            if let Some(waker) = WAITING.take() {
                waker.wake();
            }
        }
    }
}

/// Waking has nothing to schedule, because the executor polls again anyway.
struct Task;

#[expect(clippy::manual_noop_waker, reason = "a runtime's waker has a reference count")]
impl Wake for Task {
    fn wake(self: Arc<Self>) {}
}
