//! Futures that a test polls manually, and work whose completion the test controls.

use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::SeqCst};
use std::task::{Context, Poll, Wake, Waker};

use parking_lot::Mutex; // ThreadSanitizer does not instrument `std`'s mutex.

/// A future that is polled only after it has been woken, as in a runtime.
pub struct Task<'a, T> {
    future: Pin<Box<dyn Future<Output = T> + Send + 'a>>,
    woken: Arc<Woken>,
}

struct Woken(AtomicBool);

impl Wake for Woken {
    fn wake(self: Arc<Self>) {
        self.0.store(true, SeqCst);
    }
}

impl<'a, T> Task<'a, T> {
    pub fn new(future: impl Future<Output = T> + Send + 'a) -> Self {
        Self { future: Box::pin(future), woken: Arc::new(Woken(AtomicBool::new(true))) }
    }

    /// Creates a task, polls it once and asserts that it is pending.
    #[track_caller]
    pub fn waiting(future: impl Future<Output = T> + Send + 'a) -> Self {
        let mut task = Self::new(future);
        assert!(task.step().is_none(), "the task must be pending");
        task
    }

    /// Polls the future if it has been woken.
    pub fn step(&mut self) -> Option<T> {
        self.woken.0.swap(false, SeqCst).then_some(())?;
        let waker = Waker::from(Arc::clone(&self.woken));
        match self.future.as_mut().poll(&mut Context::from_waker(&waker)) {
            Poll::Ready(output) => Some(output),
            Poll::Pending => None,
        }
    }
}

/// The handle through which a test completes or wakes a future from [`work`].
pub struct Remote<T>(Arc<Mutex<State<T>>>);

struct State<T> {
    output: Option<T>,
    waker: Option<Waker>,
    polls: usize,
}

pub fn work<T: Send + 'static>() -> (Remote<T>, impl Future<Output = T> + Send + 'static) {
    let state = Arc::new(Mutex::new(State { output: None, waker: None, polls: 0 }));
    let remote = Remote(Arc::clone(&state));
    let future = std::future::poll_fn(move |cx| {
        let mut state = state.lock();
        state.polls += 1;
        state.waker = Some(cx.waker().clone());
        state.output.take().map_or(Poll::Pending, Poll::Ready)
    });
    (remote, future)
}

impl<T> Remote<T> {
    pub fn end(&self, output: T) {
        self.0.lock().output = Some(output);
        self.wake();
    }

    pub fn wake(&self) {
        let waker = self.0.lock().waker.take();
        waker.into_iter().for_each(Waker::wake);
    }

    pub fn polls(&self) -> usize {
        self.0.lock().polls
    }

    pub fn is_dropped(&self) -> bool {
        Arc::strong_count(&self.0) == 1
    }
}

/// Returns work that panics if it is polled.
pub fn unused<T>() -> impl Future<Output = T> + Send {
    std::future::poll_fn(|_| panic!("another caller does the work"))
}
