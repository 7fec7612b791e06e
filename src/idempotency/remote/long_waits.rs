//! Remembers since when this process has waited for the leads of other processes, so that a lead
//! that hangs is logged even if every caller gives up early. See `table/long_waits.rs`.
//!
//! A lead is identified by its record and its epoch. The store reveals no epoch while a transaction
//! has locked the record, so such waits count as one unless `log_wait_after` passes between them.
//!
//! Lock order: the lock is a leaf.

use std::sync::Arc;
use std::time::Duration;

use super::recent_records::Generations;
use crate::platform::clock::{self, Nanos, Timestamp};
use crate::platform::sync::Mutex;
use crate::store::RecordId;
use crate::table::internal::RemoteLead;

pub(crate) struct RemoteLeads {
    log_wait_after: Nanos,
    sightings: Mutex<Generations<Sighting>>,
}

struct Sighting {
    lead: Arc<RemoteLead>,
    epoch: Option<u64>,
    last_seen: Timestamp,
}

impl RemoteLeads {
    pub fn new(log_wait_after: Duration) -> Self {
        Self { log_wait_after: clock::span(log_wait_after), sightings: Mutex::default() }
    }

    /// Records that a caller waits for the lead with this epoch, or for a locked record if `epoch`
    /// is `None`. Returns the same value for as long as the lead stays the same.
    pub fn observe(&self, record: RecordId, epoch: Option<u64>) -> Arc<RemoteLead> {
        let now = clock::now();
        let is_same_lead = |earlier: &Sighting| {
            let is_recent = now.saturating_sub(earlier.last_seen) < self.log_wait_after;
            earlier.epoch == epoch && (epoch.is_some() || is_recent)
        };
        let mut sightings = self.sightings.lock();
        let lead = match sightings.remove(record).filter(is_same_lead) {
            Some(earlier) => earlier.lead,
            None => {
                Arc::new(RemoteLead::new(now.saturating_add(self.log_wait_after), epoch.is_some()))
            }
        };
        sightings.insert(record, Sighting { lead: Arc::clone(&lead), epoch, last_seen: now });
        lead
    }

    /// Forgets the lead of a record after it has ended, so that healthy keys don't displace the
    /// ones that hang.
    pub fn remove(&self, record: RecordId) {
        self.sightings.lock().remove(record);
    }
}
