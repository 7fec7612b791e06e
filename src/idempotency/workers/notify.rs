//! An auto-reset event for one waiting thread. A notification before the wait isn't lost.

use std::mem;

use crate::platform::clock::{self, Timestamp};
use crate::platform::sync::{Condvar, Mutex};
use crate::table::internal::Waker;

#[derive(Default)]
pub(in crate::idempotency) struct Notify {
    is_notified: Mutex<bool>,
    condvar: Condvar,
}

impl Notify {
    /// Consumes a pending notification, and returns whether there was one.
    pub fn take(&self) -> bool {
        mem::take(&mut self.is_notified.lock())
    }

    /// Blocks until a notification arrives or `until` has passed.
    pub fn wait(&self, until: Timestamp) {
        let mut is_notified = self.is_notified.lock();
        while !mem::take(&mut *is_notified) && !clock::passed(until) {
            is_notified = self.condvar.wait(is_notified, until);
        }
    }
}

impl Waker for Notify {
    fn wake(&self) {
        *self.is_notified.lock() = true;
        self.condvar.notify_one();
    }
}
