//! A slot that a call has taken before it knows what it will send.
//!
//! A store's operations get their connections from [`Pool::get`], and are the same with and without
//! a reservation. The reservation is therefore kept in the call's context, for its next `get`.

use std::ptr;

use super::{Pool, Poolable};
use crate::store::api::call_context::{CallContext, PermitId, ReservedSlot};

/// Returns the slot when it is dropped, unless the slot has been used. The pool must not be locked
/// at that time.
pub(super) struct Reservation<'a, C: Poolable> {
    pool: &'a Pool<C>,
    context: &'a CallContext,
}

impl<C: Poolable> Pool<C> {
    /// Reserves a slot that the call has just taken.
    pub(super) fn reserve<'a>(
        &'a self,
        context: &'a CallContext,
        permit: Option<PermitId>,
    ) -> Reservation<'a, C> {
        let pool_address = ptr::from_ref(self).addr();
        context.reserved_slot.set(Some(ReservedSlot { pool_address, permit }));
        Reservation { pool: self, context }
    }

    /// Ends the call's reservation, if it has one in this pool. The caller then owns the slot.
    pub(super) fn take_reservation(&self, context: &CallContext) -> Option<ReservedSlot> {
        let slot = context.reserved_slot.get()?;
        (slot.pool_address == ptr::from_ref(self).addr()).then(|| context.reserved_slot.take())?
    }
}

impl<C: Poolable> Drop for Reservation<'_, C> {
    fn drop(&mut self) {
        if self.pool.take_reservation(self.context).is_some() {
            let mut state = self.pool.state.lock();
            let must_connect = state.idle.is_empty();
            state.pass_on_slot(must_connect);
        }
    }
}
