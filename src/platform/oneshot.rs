//! A channel that delivers one value to a future, on any runtime.

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};

use crate::platform::signals::catch_panic;
use crate::platform::sync::Mutex;

type Shared<T> = Arc<Mutex<State<T>>>;

enum State<T> {
    Pending(Option<Waker>),
    Ready(Option<T>),
}

/// The sending half. Dropping it without sending resolves the receiver to `None`.
pub(crate) struct Sender<T>(Shared<T>);

/// A future that resolves to the value, or to `None` if the sender was dropped.
pub(crate) struct Receiver<T>(Shared<T>);

pub(crate) fn channel<T>() -> (Sender<T>, Receiver<T>) {
    let shared = Arc::new(Mutex::new(State::Pending(None)));
    (Sender(Arc::clone(&shared)), Receiver(shared))
}

impl<T> Sender<T> {
    pub fn send(self, value: T) {
        self.end(Some(value));
    }

    fn end(&self, value: Option<T>) {
        let before = {
            let mut state = self.0.lock();
            if matches!(*state, State::Ready(_)) {
                return;
            }
            std::mem::replace(&mut *state, State::Ready(value))
        };
        if let State::Pending(Some(waker)) = before {
            let _ = catch_panic(|| waker.wake_by_ref()); // A runtime's waker may panic.
        }
    }
}

impl<T> Drop for Sender<T> {
    fn drop(&mut self) {
        self.end(None);
    }
}

impl<T> Future for Receiver<T> {
    type Output = Option<T>;

    fn poll(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<T>> {
        // Wakers are cloned and dropped outside the lock, because they run a runtime's code.
        let new = cx.waker().clone();
        let before = match &mut *self.0.lock() {
            State::Ready(value) => return Poll::Ready(value.take()),
            State::Pending(waker) => waker.replace(new),
        };
        drop(before);
        Poll::Pending
    }
}
