//! A slot that a thread has taken before it knows what it will send.
//!
//! A store's operations get their connections from [`Pool::get`], and are the same with and without
//! a reservation. The reservation is therefore kept in a thread-local, for the thread's next `get`.

use std::cell::Cell;
use std::ptr;

use super::{Pool, Poolable};

thread_local! {
    /// The address of the pool in which this thread has a reserved slot.
    static RESERVED_IN: Cell<Option<usize>> = const { Cell::new(None) };
}

/// Returns the slot when it is dropped, unless the slot has been used. The pool must not be locked
/// at that time.
pub(super) struct Reservation<'a, C: Poolable>(&'a Pool<C>);

impl<C: Poolable> Pool<C> {
    /// Reserves a slot that this thread has just taken.
    pub(super) fn reserve(&self) -> Reservation<'_, C> {
        RESERVED_IN.set(Some(ptr::from_ref(self).addr()));
        Reservation(self)
    }

    pub(super) fn has_reservation(&self) -> bool {
        RESERVED_IN.get() == Some(ptr::from_ref(self).addr())
    }

    /// Ends this thread's reservation, and returns whether it had one. The caller then owns the slot.
    pub(super) fn take_reservation(&self) -> bool {
        let is_reserved = self.has_reservation();
        if is_reserved {
            RESERVED_IN.set(None);
        }
        is_reserved
    }
}

impl<C: Poolable> Drop for Reservation<'_, C> {
    fn drop(&mut self) {
        if self.0.take_reservation() {
            let mut state = self.0.state.lock();
            let must_connect = state.idle.is_empty();
            state.pass_on_slot(must_connect);
        }
    }
}
