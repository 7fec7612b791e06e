//! The weakest correct executor: waking a task that is already scheduled orders no memory.

use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::Ordering::{AcqRel, Acquire};
use std::task::{Context, Poll, Wake, Waker};

use loom::sync::atomic::AtomicBool;

use crate::harness::{join, spawn};

/// A future that the model polls step by step.
pub struct Task<T> {
    future: Pin<Box<dyn Future<Output = T> + Send>>,
    waker: Arc<TaskWaker>,
    output: Option<T>,
}

struct TaskWaker {
    is_scheduled: AtomicBool,
}

impl Wake for TaskWaker {
    fn wake(self: Arc<Self>) {
        if !self.is_scheduled.load(Acquire) {
            self.is_scheduled.swap(true, AcqRel);
        }
    }
}

impl<T> Task<T> {
    /// Creates a task, and polls it once.
    pub fn start(future: impl Future<Output = T> + Send + 'static) -> Self {
        let waker = Arc::new(TaskWaker { is_scheduled: AtomicBool::new(true) });
        let mut task = Self { future: Box::pin(future), waker, output: None };
        task.step();
        task
    }

    /// Schedules the task for an unrelated reason, as another branch of a `select!` does.
    pub fn schedule(&self) {
        self.waker.wake_by_ref();
    }

    /// Polls the task if it is scheduled, and returns whether it was.
    pub fn step(&mut self) -> bool {
        if self.output.is_some() || !self.waker.is_scheduled.swap(false, AcqRel) {
            return false;
        }
        let waker = Waker::from(Arc::clone(&self.waker));
        if let Poll::Ready(output) = self.future.as_mut().poll(&mut Context::from_waker(&waker)) {
            self.output = Some(output);
        }
        true
    }

    /// Makes one step while another thread runs `event`, and returns the event's result.
    pub fn race<R: Send + 'static>(&mut self, event: impl FnOnce() -> R + Send + 'static) -> R {
        let other = spawn(event);
        self.step();
        join(other)
    }

    /// Polls the task for as long as it is scheduled. It must have finished by then.
    pub fn output(mut self) -> T {
        while self.step() {}
        self.output.expect("a wake-up was lost")
    }
}
