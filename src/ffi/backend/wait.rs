//! Waiting for an outcome: on a thread that blocks, or on a queue.

use std::sync::Arc;
use std::time::Duration;

use crate::error::Error;
use crate::idempotency::internal::{Begun, ClaimAttempt, PendingBegin, StoreTable};
use crate::platform::clock;
use crate::platform::signals::survive;
use crate::platform::sync::Mutex;
use crate::response::Response;
use crate::table::internal::{Arrived, BytesKey, Granted, Waiter, Waker, lead_id};

/// The outcome of a begin, or a place in a queue. It needs nothing of the table's handle, which may be freed meanwhile.
pub enum Next {
    Have(Arrived<Response>),
    Wait(Waiter<BytesKey, Response>),
    Attempt(Box<ClaimAttempt>),
}

impl Next {
    /// Blocks until there is an outcome.
    pub fn wait(self, timeout: Duration) -> Result<Arrived<Response>, Error> {
        match self {
            Self::Have(arrived) => Ok(arrived),
            Self::Wait(mut waiter) => waiter.wait(clock::after(clock::span(timeout)), true),
            Self::Attempt(attempt) => attempt.run().map(arrived),
        }
    }
}

/// A begin whose outcome arrives on a queue.
pub enum EventFollower {
    Memory(Waiter<BytesKey, Response>),
    Store(PendingBegin),
    /// A lead that is being settled.
    Settling(PendingSettle),
}

impl EventFollower {
    /// Whether there may be an outcome.
    pub fn is_ready(&self) -> bool {
        match self {
            Self::Memory(waiter) => waiter.is_told(),
            Self::Store(pending) => pending.is_told(),
            Self::Settling(settling) => settling.is_told(),
        }
    }

    /// Returns the outcome, if it is there. That of a lead that was settled is `None`.
    pub fn poll(&mut self) -> Option<Result<Option<Arrived<Response>>, Error>> {
        match self {
            Self::Memory(waiter) => waiter.poll().map(|arrived| arrived.map(Some)),
            Self::Store(pending) => {
                pending.poll().map(|begun| begun.map(|begun| Some(arrived(begun))))
            }
            Self::Settling(settling) => settling.poll().map(|settled| settled.map(|()| None)),
        }
    }
}

/// Converts an outcome over a store into one in memory.
pub fn arrived(begun: Begun) -> Arrived<Response> {
    begun.map_lead(|led| Granted { id: lead_id(led.number), attempt: led.attempt })
}

/// A settle that a thread of the table makes, after what was left to it for that lead before. Dropping this doesn't stop it.
pub struct PendingSettle(Arc<Mutex<Option<Result<(), Error>>>>);

impl PendingSettle {
    /// Has `settle` called, and `bell` rung when there is a result.
    pub fn start(
        shared: &Arc<StoreTable>,
        lead: u64,
        bell: Arc<dyn Waker>,
        settle: impl FnOnce(&Arc<StoreTable>) -> Result<(), Error> + Send + 'static,
    ) -> Result<Self, Error> {
        let settling = Self(Arc::default());
        let (told, me) = (Arc::clone(&settling.0), Arc::clone(shared));
        shared.run_apart(lead, move || {
            let settled = survive(|| settle(&me));
            let settled = settled.unwrap_or_else(|| Err(Error::store("the store panicked")));
            *told.lock() = Some(settled);
            bell.wake();
        })?;
        Ok(settling)
    }

    /// Whether there is a result to read.
    pub fn is_told(&self) -> bool {
        self.0.lock().is_some()
    }

    /// The result, once.
    pub fn poll(&self) -> Option<Result<(), Error>> {
        self.0.lock().take()
    }
}
