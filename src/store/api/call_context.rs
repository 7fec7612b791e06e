//! What a table and a connection pool tell each other about one store call.
//!
//! The methods of [`Store`](crate::store::Store) have no parameter for this, and a user's store may
//! wrap one of ours. A call stays on its thread, so the values are kept in thread-locals.

use std::cell::Cell;
use std::time::Duration;

use crate::platform::clock::{Nanos, Timestamp};

/// How long a call on a reused connection waits for data, unless its store allows more. A request
/// that fails sooner has lost its connection.
pub(in crate::store) const REUSED_READ_TIMEOUT: Duration = Duration::from_secs(1);

thread_local! {
    static PRIORITY: Cell<Priority> = const { Cell::new(Priority::Ordinary) };
    static TRACE: Cell<Trace> = const { Cell::new(Trace::EMPTY) };
}

/// What a connection pool has observed during a store call.
#[derive(Clone, Copy)]
pub(crate) struct Trace {
    /// How long the call waited for its first connection. It sent nothing during that time.
    pub queued_for: Option<Nanos>,
    /// Whether the pool stopped waiting for the reply to a request. A slow server may have applied
    /// that request.
    pub has_timed_out: bool,
}

impl Trace {
    const EMPTY: Self = Self { queued_for: None, has_timed_out: false };
}

/// Returns the result of `call`, and what the connection pools have observed during it.
pub(crate) fn traced<T>(call: impl FnOnce() -> T) -> (T, Trace) {
    TRACE.set(Trace::EMPTY);
    let result = call();
    (result, TRACE.get())
}

pub(in crate::store) fn record_queue_time(time: Nanos) {
    let trace = TRACE.get();
    TRACE.set(Trace { queued_for: trace.queued_for.or(Some(time)), ..trace });
}

pub(in crate::store) fn record_timeout() {
    TRACE.set(Trace { has_timed_out: true, ..TRACE.get() });
}

/// Whether a call may overtake others that wait for a connection, because a lease runs meanwhile.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Priority {
    Ordinary,
    /// The call ends a lead, and is ordinary until the time `due`.
    Settlement {
        due: Timestamp,
    },
    Renewal,
}

pub(crate) fn with_priority<T>(priority: Priority, call: impl FnOnce() -> T) -> T {
    /// Restores the previous priority, even if the store panics.
    struct Restore(Priority);

    impl Drop for Restore {
        fn drop(&mut self) {
            PRIORITY.set(self.0);
        }
    }

    let _restore = Restore(PRIORITY.replace(priority));
    call()
}

pub(in crate::store) fn priority() -> Priority {
    PRIORITY.get()
}
