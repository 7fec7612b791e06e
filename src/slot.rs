//! One value, from the code that makes it to the future that awaits it.

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};

use crate::signals::survive;
use crate::sync::Mutex;

type Shared<T> = Arc<Mutex<State<T>>>;

enum State<T> {
    Awaited(Option<Waker>),
    Given(Option<T>),
}

/// Gives the value. Dropped without it, it says that there won't be one.
pub(crate) struct Giver<T>(Shared<T>);

/// The value, or `None` if there won't be one.
pub(crate) struct Taker<T>(Shared<T>);

pub(crate) fn slot<T>() -> (Giver<T>, Taker<T>) {
    let shared = Arc::new(Mutex::new(State::Awaited(None)));
    (Giver(Arc::clone(&shared)), Taker(shared))
}

impl<T> Giver<T> {
    pub fn give(self, value: T) {
        self.end(Some(value));
    }

    fn end(&self, value: Option<T>) {
        let before = {
            let mut state = self.0.lock();
            if matches!(*state, State::Given(_)) {
                return;
            }
            std::mem::replace(&mut *state, State::Given(value))
        };
        if let State::Awaited(Some(waker)) = before {
            let _ = survive(|| waker.wake_by_ref()); // its runtime may panic
        }
    }
}

impl<T> Drop for Giver<T> {
    fn drop(&mut self) {
        self.end(None);
    }
}

impl<T> Future for Taker<T> {
    type Output = Option<T>;

    fn poll(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<T>> {
        // Cloned and dropped with nothing locked, since wakers are code of a runtime.
        let new = cx.waker().clone();
        let before = match &mut *self.0.lock() {
            State::Given(value) => return Poll::Ready(value.take()),
            State::Awaited(waker) => waker.replace(new),
        };
        drop(before);
        Poll::Pending
    }
}
