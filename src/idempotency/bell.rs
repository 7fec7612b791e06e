//! Wakes one thread that waits. A ring before the wait isn't lost.

use std::mem;

use crate::platform::clock::{self, Moment};
use crate::platform::sync::{Condvar, Mutex};
use crate::table::internal::Waker;

#[derive(Default)]
pub(super) struct Bell {
    has_rung: Mutex<bool>,
    rung: Condvar,
}

impl Bell {
    /// Whether it has rung since the last look or wait.
    pub fn take_ring(&self) -> bool {
        mem::take(&mut self.has_rung.lock())
    }

    /// Blocks until it has rung, or `until`.
    pub fn wait(&self, until: Moment) {
        let mut has_rung = self.has_rung.lock();
        while !mem::take(&mut *has_rung) && !clock::passed(until) {
            has_rung = self.rung.wait(has_rung, until);
        }
    }
}

impl Waker for Bell {
    fn wake(&self) {
        *self.has_rung.lock() = true;
        self.rung.notify_one();
    }
}
