//! A process that has stood still gives the leader time.
//!
//! Leases go on while a machine sleeps or a container is paused. The leader may have stood still with this process, and its heartbeat
//! comes in a moment. So for that moment, a caller that finds a lease ended waits before it claims the key.

use std::thread;
use std::time::Duration;

use super::HeldLeads;
use crate::idempotency::callers::Asking;
use crate::idempotency::pool::WorkPool;
use crate::platform::clock::{self, Moment};
use crate::store::RecordState;

/// The leader gets half a lease, and no more than this. Its process needs up to a second to notice that the machine has slept.
const MOST: Duration = Duration::from_secs(3);

/// Between two looks at the record: nothing tells of a heartbeat.
const PAUSE: Duration = Duration::from_millis(50);

impl HeldLeads {
    /// Until when leaders with such a lease are given time. `None`: this process hasn't stood still for long, or not lately.
    pub(crate) fn spares_until(&self, lease: Option<Duration>) -> Option<Moment> {
        let lease = lease?;
        let woke = self.pool.stood_still_for(lease / 4)?;
        Some(woke + clock::span(MOST.min(lease / 2))).filter(|until| !clock::passed(*until))
    }

    /// Called before a claim. After a standstill, it blocks until the key's leader has renewed its lease, or has had its time.
    /// `follows`: the caller has seen a leader.
    pub(crate) fn give_leader_time(&self, asking: &Asking, follows: bool) {
        let Some(until) = self.spares_until(asking.lease) else { return };
        let deadline = clock::instant_after(clock::left_until(until));
        while !clock::passed(until) {
            match self.store.read(&asking.key, deadline) {
                Ok(Some(record))
                    if record.state != RecordState::InProgress
                        || record.lease_left != Some(Duration::ZERO) =>
                {
                    return;
                }
                Ok(None) if !follows => return,
                // The network may need a moment, too. And a lead with a short ttl counts as gone.
                _ => thread::sleep(PAUSE),
            }
        }
    }
}

/// A lead with a short ttl counts as expired after a sleep. A purge must not come before its heartbeat.
pub(super) fn wait_before_purge(pool: &WorkPool) {
    if let Some(woke) = pool.stood_still_for(MOST) {
        thread::sleep(MOST.saturating_sub(Duration::from_nanos(clock::now() - woke)));
    }
}
