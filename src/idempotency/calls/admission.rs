//! Decides whether a caller's claim may be sent.
//!
//! Each lead needs heartbeats, so a server that is slow to renew the running leads must get no new
//! ones. A heartbeat is *late* if it has waited in this process for more than a sixteenth of its
//! lease. New claims for its server then wait, until a heartbeat is in time or none is due. The
//! number of leads thus levels off where a round of heartbeats takes about a third of the lease.
//!
//! A closed table sends no claim at all, because the program may exit before it could release one.
//!
//! Both rules also stop the claims that already wait in the queue of one of our stores.
//!
//! Lock order: the lock is a leaf. A connection pool takes it under its own.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use crate::error::{Error, ErrorKind};
use crate::platform::clock::from_now;
use crate::platform::sync::{Condvar, Mutex};
use crate::store::api::call_context::{self, Precondition};

/// A heartbeat is late after this fraction of its lease.
const LATE_DIVISOR: u32 = 16;

#[derive(Default)]
pub(super) struct Admission {
    state: Mutex<State>,
    /// Wakes the claims that wait.
    changed: Condvar,
}

#[derive(Default)]
struct State {
    /// The servers that have due heartbeats.
    servers: HashMap<u64, Heartbeats>,
    is_closed: bool,
}

#[derive(Default)]
struct Heartbeats {
    due: usize,
    /// Whether the heartbeat that has ended last was late.
    are_late: bool,
}

/// A heartbeat, or a batch of them, that is queued or in flight.
pub(in crate::idempotency) struct DueHeartbeat {
    admission: Arc<Admission>,
    server: u64,
}

/// The precondition of one claim. Only the table's closing affects a claim without a `server`.
struct Ticket {
    admission: Arc<Admission>,
    server: Option<u64>,
}

impl Admission {
    /// Waits until a claim for `server` is admitted, and returns the result of sending it. An error
    /// means that the claim was not admitted by `deadline`.
    pub fn admit<T>(
        self: &Arc<Self>,
        server: Option<u64>,
        deadline: Instant,
        claim: impl Fn() -> Result<T, Error>,
    ) -> Result<Result<T, Error>, Error> {
        let ticket = Arc::new(Ticket { admission: Arc::clone(self), server });
        loop {
            ticket.wait(deadline)?;
            match call_context::with_precondition(Arc::clone(&ticket) as _, &claim) {
                Err(error) if error == call_context::stopped() => {}
                result => return Ok(result),
            }
        }
    }

    pub fn close(&self) {
        self.state.lock().is_closed = true;
        self.changed.notify_all();
    }

    pub fn heartbeat_due(self: &Arc<Self>, server: u64) -> DueHeartbeat {
        self.state.lock().servers.entry(server).or_default().due += 1;
        DueHeartbeat { admission: Arc::clone(self), server }
    }

    /// Records that a heartbeat was sent `delay` after it was due.
    pub fn record_delay(&self, server: u64, delay: Duration, lease: Duration) {
        let is_late = delay > lease / LATE_DIVISOR;
        let mut state = self.state.lock();
        let Some(heartbeats) = state.servers.get_mut(&server) else { return };
        let has_caught_up = heartbeats.are_late && !is_late;
        heartbeats.are_late = is_late;
        drop(state);
        if has_caught_up {
            self.changed.notify_all();
        }
    }
}

impl State {
    fn admits(&self, server: Option<u64>) -> bool {
        let heartbeats = server.and_then(|server| self.servers.get(&server));
        !self.is_closed && heartbeats.is_none_or(|heartbeats| !heartbeats.are_late)
    }
}

impl Ticket {
    fn wait(&self, deadline: Instant) -> Result<(), Error> {
        let mut state = self.admission.state.lock();
        while !state.admits(self.server) {
            if state.is_closed {
                return Err(ErrorKind::Closed.into());
            }
            let time_left = deadline.saturating_duration_since(Instant::now());
            if time_left.is_zero() {
                return Err(Error::busy(
                    "the store is too slow to renew the leases of more running work; try again later, or raise the lease",
                ));
            }
            state = self.admission.changed.wait(state, from_now(time_left));
        }
        Ok(())
    }
}

impl Precondition for Ticket {
    fn holds(&self) -> bool {
        self.admission.state.lock().admits(self.server)
    }
}

impl Drop for DueHeartbeat {
    fn drop(&mut self) {
        let mut state = self.admission.state.lock();
        let Some(heartbeats) = state.servers.get_mut(&self.server) else { return };
        heartbeats.due -= 1;
        if heartbeats.due == 0 && state.servers.remove(&self.server).is_some_and(|it| it.are_late) {
            drop(state);
            self.admission.changed.notify_all();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const LEASE: Duration = Duration::from_secs(16);
    const LATE: Duration = Duration::from_secs(2);

    fn admit_now(admission: &Arc<Admission>, server: Option<u64>) -> Result<(), Error> {
        admission.admit(server, Instant::now(), || Ok(()))?
    }

    #[test]
    fn late_heartbeats_stop_only_new_claims_for_their_server() {
        let admission = Arc::<Admission>::default();
        let _due = admission.heartbeat_due(1);
        assert_eq!(admit_now(&admission, Some(1)), Ok(()));
        admission.record_delay(1, LATE, LEASE);
        assert!(admit_now(&admission, Some(1)).unwrap_err().is_busy());
        assert_eq!(admit_now(&admission, Some(2)), Ok(()));
        assert_eq!(admit_now(&admission, None), Ok(()));
    }

    #[test]
    fn claims_resume_once_a_heartbeat_is_in_time_or_none_is_due() {
        let admission = Arc::<Admission>::default();
        let due = [admission.heartbeat_due(1), admission.heartbeat_due(1)];
        admission.record_delay(1, LATE, LEASE);
        admission.record_delay(1, LEASE / LATE_DIVISOR, LEASE);
        assert_eq!(admit_now(&admission, Some(1)), Ok(()));

        admission.record_delay(1, LATE, LEASE);
        let [first, second] = due;
        drop(first);
        assert!(admit_now(&admission, Some(1)).is_err());
        drop(second);
        assert_eq!(admit_now(&admission, Some(1)), Ok(()));
    }

    #[test]
    fn closed_table_admits_no_claim() {
        let admission = Arc::<Admission>::default();
        admission.close();
        assert_eq!(admit_now(&admission, None).unwrap_err().kind(), ErrorKind::Closed);
    }
}
