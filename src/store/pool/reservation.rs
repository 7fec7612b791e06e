//! A slot that a thread has taken before it knows what it will send.
//!
//! A store's operations get their connections from [`Pool::get`], and are the same with and without
//! a reservation. The reservation is therefore kept in a thread-local, for the thread's next `get`.

use std::cell::Cell;
use std::ptr;

use super::permits::PermitId;
use super::{Pool, Poolable};

thread_local! {
    static RESERVED: Cell<Option<ReservedSlot>> = const { Cell::new(None) };
}

#[derive(Clone, Copy)]
pub(super) struct ReservedSlot {
    pool_address: usize,
    pub permit: Option<PermitId>,
}

/// Returns the slot when it is dropped, unless the slot has been used. The pool must not be locked
/// at that time.
pub(super) struct Reservation<'a, C: Poolable>(&'a Pool<C>);

impl<C: Poolable> Pool<C> {
    /// Reserves a slot that this thread has just taken.
    pub(super) fn reserve(&self, permit: Option<PermitId>) -> Reservation<'_, C> {
        RESERVED.set(Some(ReservedSlot { pool_address: ptr::from_ref(self).addr(), permit }));
        Reservation(self)
    }

    pub(super) fn has_reservation(&self) -> bool {
        RESERVED.get().is_some_and(|slot| slot.pool_address == ptr::from_ref(self).addr())
    }

    /// Ends this thread's reservation, if it has one. The caller then owns the slot.
    pub(super) fn take_reservation(&self) -> Option<ReservedSlot> {
        if self.has_reservation() { RESERVED.take() } else { None }
    }
}

impl<C: Poolable> Drop for Reservation<'_, C> {
    fn drop(&mut self) {
        if self.0.take_reservation().is_some() {
            let mut state = self.0.state.lock();
            let must_connect = state.idle.is_empty();
            state.pass_on_slot(must_connect);
        }
    }
}
