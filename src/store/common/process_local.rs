//! A wrapper for values that belong to the process that created them.
//!
//! The child of a fork must not use such a value, and leaks the value instead of dropping it. A
//! destructor could close a connection that the parent still uses, or wait for a lock that another
//! thread held at the time of the fork.

use std::mem;
use std::ops::{Deref, DerefMut};

use crate::error::{Error, ErrorKind};
use crate::platform::fork;

/// A value that may be used or dropped only in the process that created it.
pub(in crate::store) struct ProcessLocal<T> {
    /// `None` only during `drop`.
    value: Option<T>,
    /// The fork generation of the process that created the value. It differs in a forked child.
    pub generation: u64,
}

impl<T> ProcessLocal<T> {
    pub fn new(value: T) -> Self {
        Self { value: Some(value), generation: fork::register() }
    }

    /// # Errors
    /// [`Forked`](ErrorKind::Forked) if the value was created by a parent process.
    pub fn check_fork(&self) -> Result<(), Error> {
        if self.is_forked() { Err(ErrorKind::Forked.into()) } else { Ok(()) }
    }

    pub fn is_forked(&self) -> bool {
        fork::generation() != self.generation
    }
}

impl<T> Deref for ProcessLocal<T> {
    type Target = T;

    fn deref(&self) -> &T {
        self.value.as_ref().expect("the value is only taken in drop")
    }
}

impl<T> DerefMut for ProcessLocal<T> {
    fn deref_mut(&mut self) -> &mut T {
        self.value.as_mut().expect("the value is only taken in drop")
    }
}

impl<T> Drop for ProcessLocal<T> {
    fn drop(&mut self) {
        if self.is_forked() {
            mem::forget(self.value.take());
        }
    }
}
