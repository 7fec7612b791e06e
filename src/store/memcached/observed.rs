//! Tracks how long the leads of other processes have gone without a heartbeat.
//!
//! Memcached has no usable clock for leases, and the clocks of other processes cannot be compared
//! with ours. A lease is therefore considered expired when its record has been unchanged for the
//! length of the lease, as measured by this process's monotonic clock. Every renewal changes the
//! record's heartbeat counter.
//!
//! The interval starts when the response to one read arrives, and ends when a later read is sent.
//! If both reads return the same version, the server must have had that version for the whole
//! interval.
//!
//! At most [`MAX_ENTRIES`] records are tracked. If an entry is dropped, its measurement restarts,
//! which delays a takeover of that record by up to one lease.

use std::collections::HashMap;

use crate::platform::clock::{self, Nanos, Timestamp};
use crate::platform::sync::Mutex;
use crate::store::RecordId;

const MAX_ENTRIES: usize = 16_384;

#[derive(Debug, Default)]
pub(super) struct Observations(Mutex<HashMap<RecordId, Observation>>);

#[derive(Clone, Copy, Debug)]
struct Observation {
    version: Version,
    since: Timestamp,
}

/// The fields that identify a version of a record, to detect heartbeats.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Version {
    pub epoch: u64,
    pub heartbeats: u32,
    /// The two flags that other clients can set: that a caller is waiting, and that the key was
    /// forgotten.
    pub flags: [bool; 2],
    /// The CAS value. If the server is out of memory, a heartbeat changes only this value.
    pub cas: u64,
}

impl Version {
    /// Returns whether the leader has sent no heartbeat since `earlier`. Setting a flag also
    /// changes the CAS value, so a new CAS value counts as a heartbeat only if the flags are
    /// unchanged. Each flag is set at most once per lead.
    fn has_no_heartbeat_since(&self, earlier: &Self) -> bool {
        let flagged = self.flags != earlier.flags;
        (self.epoch, self.heartbeats) == (earlier.epoch, earlier.heartbeats)
            && (self.cas == earlier.cas || flagged)
    }
}

impl Observations {
    /// Records an observation, and returns how long the record has been unchanged. `requested_at`
    /// is when the read was sent. Call this method after the response has arrived.
    pub fn record(&self, id: RecordId, version: Version, requested_at: Timestamp) -> Nanos {
        let mut observed = self.0.lock();
        let observation = observed.get_mut(&id);
        if let Some(observation) =
            observation.filter(|observation| version.has_no_heartbeat_since(&observation.version))
        {
            observation.version = version;
            return requested_at.saturating_sub(observation.since);
        }
        if observed.len() >= MAX_ENTRIES
            && !observed.contains_key(&id)
            && let Some(any) = observed.keys().next().copied()
        {
            observed.remove(&any);
        }
        observed.insert(id, Observation { version, since: clock::now() });
        0
    }

    /// Stops tracking a record.
    pub fn forget(&self, id: RecordId) {
        self.0.lock().remove(&id);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const ONE: Version = Version { epoch: 1, heartbeats: 1, flags: [false; 2], cas: 1 };

    fn id(number: u64) -> RecordId {
        RecordId(u128::from(number).to_be_bytes())
    }

    #[test]
    fn measures_from_response_to_next_request() {
        let observed = Observations::default();
        let first = clock::now();
        assert_eq!(observed.record(id(1), ONE, first), 0);
        // A request sent before the first response arrived proves no elapsed time.
        assert_eq!(observed.record(id(1), ONE, first), 0);
        let later = clock::now() + 1000;
        let unchanged = observed.record(id(1), ONE, later);
        assert!((1000..=later - first).contains(&unchanged));
    }

    #[test]
    fn any_change_restarts_measurement() {
        let observed = Observations::default();
        let later = || clock::now() + 1000;
        let next = Version { epoch: 2, heartbeats: 2, ..ONE };
        for version in [ONE, Version { heartbeats: 2, ..ONE }, next, Version { cas: 2, ..next }] {
            assert_eq!(observed.record(id(1), version, later()), 0);
            assert!(observed.record(id(1), version, later()) > 0);
        }
        observed.forget(id(1));
        assert_eq!(observed.record(id(1), ONE, later()), 0);
    }

    #[test]
    fn flags_are_not_heartbeats() {
        let observed = Observations::default();
        let later = || clock::now() + 1000;
        observed.record(id(1), ONE, later());
        let flagged = Version { flags: [true, false], cas: 2, ..ONE };
        assert!(observed.record(id(1), flagged, later()) > 0);
        assert_eq!(observed.record(id(1), Version { cas: 3, ..flagged }, later()), 0);
    }

    #[test]
    fn is_bounded() {
        let observed = Observations::default();
        for number in 0..2 * MAX_ENTRIES as u64 {
            observed.record(id(number), ONE, 0);
        }
        assert_eq!(observed.0.lock().len(), MAX_ENTRIES);
    }
}
