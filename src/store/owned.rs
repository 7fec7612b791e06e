//! What belongs to the process that made it. The child of a fork may not use it, and doesn't drop it: a connection is still the parent's,
//! and another thread may have held a lock.

use std::mem;
use std::ops::{Deref, DerefMut};

use crate::error::{Error, ErrorKind};
use crate::platform::fork;

pub(super) struct Owned<T> {
    /// `None` only while it is dropped.
    value: Option<T>,
    pub generation: u64,
}

impl<T> Owned<T> {
    pub fn new(value: T) -> Self {
        Self { value: Some(value), generation: fork::enrol() }
    }

    /// # Errors
    /// [`Forked`](ErrorKind::Forked): a parent process made this.
    pub fn check_fork(&self) -> Result<(), Error> {
        if self.is_forked() { Err(ErrorKind::Forked.into()) } else { Ok(()) }
    }

    pub fn is_forked(&self) -> bool {
        fork::generation() != self.generation
    }
}

impl<T> Deref for Owned<T> {
    type Target = T;

    fn deref(&self) -> &T {
        self.value.as_ref().expect("it is taken away only by drop")
    }
}

impl<T> DerefMut for Owned<T> {
    fn deref_mut(&mut self) -> &mut T {
        self.value.as_mut().expect("it is taken away only by drop")
    }
}

impl<T> Drop for Owned<T> {
    fn drop(&mut self) {
        if self.is_forked() {
            mem::forget(self.value.take());
        }
    }
}
