//! A blocking receive that does not stall a tokio runtime.
//!
//! The channels are `std`'s, because crossbeam's receiver yields before it sleeps, which delays it
//! by milliseconds on a busy core.

use std::cell::RefCell;
use std::sync::mpsc::{Receiver, RecvTimeoutError};

use crate::platform::clock::{self, Timestamp};
use crate::platform::runtime;
use crate::platform::spin::spin_until;

/// Waits for a message until `deadline`. A tokio worker first hands its other tasks to another
/// thread, because one of them may be the sender.
pub(super) fn receive<T>(
    channel: &Receiver<T>,
    deadline: Timestamp,
) -> Result<T, RecvTimeoutError> {
    let received = RefCell::new(Err(RecvTimeoutError::Timeout));
    let is_pending = || matches!(*received.borrow(), Err(RecvTimeoutError::Timeout));
    let sleep = |until| {
        // `block` may call this again after a message has arrived, which must not be overwritten.
        if is_pending() {
            *received.borrow_mut() = channel.recv_timeout(clock::left_until(until));
        }
    };
    // A message that arrives at once needs no hand-off.
    spin_until(|| {
        sleep(0);
        !is_pending()
    });
    while is_pending() && !clock::passed(deadline) {
        runtime::block(deadline, || None, sleep);
    }
    received.into_inner()
}
