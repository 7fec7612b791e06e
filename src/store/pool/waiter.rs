//! One call in the pool's queue, and the three ways in which its wait can end.
//!
//! | From | Event | To |
//! |-|-|-|
//! | Queued | Another call hands it a slot | [`Turn::Slot`] |
//! | Queued | Its time runs out | [`Turn::Left`] |
//! | Queued | A call that has a slot takes it into a [`Batch`] | In a batch |
//! | In a batch | The batch ends, for any reason | [`Turn::Batch`] |
//!
//! A call never leaves a batch, because its request may be on its way to the server. A caller that
//! undid its claim at that time could be overtaken by the claim itself.
//!
//! Every transition happens under the pool's lock, and a waiter is in the queue exactly while its
//! status is `Queued`. This file depends only on `platform`, so that a model can check it.
//!
//! Lock order: the pool's lock is taken before a waiter's.

use std::collections::VecDeque;
use std::sync::Arc;

use crate::platform::clock::{self, NEVER, Timestamp};
use crate::platform::sync::{Condvar, Mutex, MutexGuard};

pub(super) type Queue<T> = VecDeque<Arc<Waiter<T>>>;

pub(super) struct Waiter<T> {
    pub call: T,
    status: Mutex<Status>,
    /// Waits with the pool's lock.
    changed: Condvar,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Status {
    Queued,
    InBatch,
    Ended(Turn),
}

/// How a wait has ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Turn {
    /// The call has a slot.
    Slot,
    /// The call was a member of a batch, which has ended.
    Batch,
    /// The call has left the queue, and nothing was sent for it.
    Left,
}

impl<T> Waiter<T> {
    /// Creates a waiter, which the caller must add to the queue.
    pub fn new(call: T) -> Arc<Self> {
        Arc::new(Self { call, status: Mutex::new(Status::Queued), changed: Condvar::default() })
    }

    /// Waits until the call is served, or is still queued at the time that `leave_at` returns.
    pub fn wait<'a, P: AsMut<Queue<T>>>(
        self: &Arc<Self>,
        mut pool: MutexGuard<'a, P>,
        leave_at: impl Fn(&P) -> Timestamp,
    ) -> (MutexGuard<'a, P>, Turn) {
        loop {
            let until = match self.status() {
                Status::Queued => leave_at(&pool),
                Status::InBatch => NEVER,
                Status::Ended(turn) => return (pool, turn),
            };
            if clock::passed(until) {
                pool.as_mut().retain(|other| !Arc::ptr_eq(other, self));
                return (pool, Turn::Left);
            }
            pool = self.changed.wait(pool, until);
        }
    }

    /// Hands a slot to a waiter that was just removed from the queue.
    pub fn give_slot(&self) {
        self.set_status(Status::Ended(Turn::Slot));
        self.wake();
    }

    /// Makes the waiter check its status and its time again.
    pub fn wake(&self) {
        self.changed.notify_one();
    }

    fn status(&self) -> Status {
        *self.status.lock()
    }

    fn set_status(&self, status: Status) {
        *self.status.lock() = status;
    }
}

/// The waiters whose requests another call sends. Dropping the batch ends their waits, so they
/// also continue if that call panics. The pool must not be locked at that time.
pub(super) struct Batch<'a, P, T> {
    pool: &'a Mutex<P>,
    members: Vec<Arc<Waiter<T>>>,
}

impl<'a, P, T> Batch<'a, P, T> {
    /// Removes `members` from the queue of `pool`, which must have stayed locked since they were
    /// chosen.
    pub fn close(pool: &'a Mutex<P>, queue: &mut Queue<T>, members: Vec<Arc<Waiter<T>>>) -> Self {
        for member in &members {
            member.set_status(Status::InBatch);
        }
        queue.retain(|waiter| waiter.status() == Status::Queued);
        Self { pool, members }
    }
}

impl<P, T> Drop for Batch<'_, P, T> {
    fn drop(&mut self) {
        // The lock keeps a member from missing its wake-up between a check and its wait.
        let pool = self.pool.lock();
        for member in &self.members {
            member.set_status(Status::Ended(Turn::Batch));
        }
        drop(pool);
        for member in &self.members {
            member.wake();
        }
    }
}
