//! Holds tell a store's connection pools that a lead is running.
//!
//! A hold is only a reference count. It can therefore be dropped under any lock, and in the child
//! of a fork.

use std::sync::Arc;

/// A guard from [`Store::hold_connection`](crate::store::Store::hold_connection). The store keeps a
/// connection open until the guard and all of its clones have been dropped.
#[derive(Clone, Debug)]
#[must_use = "the store may close the connection as soon as the hold is dropped"]
pub struct ConnectionHold {
    _count: Arc<()>,
}

/// Counts the holds on a store. All pools of the store share one count, because a lead can write
/// to several servers, and a failover can move its record to another one.
#[derive(Default)]
pub(crate) struct HoldCount(Arc<()>);

impl HoldCount {
    pub(crate) fn hold(&self) -> ConnectionHold {
        ConnectionHold { _count: Arc::clone(&self.0) }
    }

    pub(crate) fn is_held(&self) -> bool {
        Arc::strong_count(&self.0) > 1
    }
}
