//! The failed settlements that the table finishes while their leaders still have the lead's ID.
//!
//! Such a leader may repeat its call, and must then get success instead of `Stale`. A C program
//! never says that it has discarded an ID, so only the most recent handovers are remembered.
//!
//! Lock order: the driver locks the handovers before the registry.

use std::collections::VecDeque;
use std::sync::Arc;

use super::cleanup::Cleanup;
use crate::idempotency::IdMap;
use crate::store::RecordKey;

/// Maximum number of remembered handovers. The table still finishes an older settlement, but its
/// leader gets `Stale`.
const CAPACITY: usize = 16_384;

#[derive(Clone)]
pub(super) enum Handover {
    /// The lead is over, and the housekeeper sends this release or has sent it.
    Cancellation { key: Arc<RecordKey>, epoch: u64, cleanup: Cleanup },
    /// The table writes the lead's response. The lead stays registered until the store has accepted
    /// or rejected it.
    Completion { is_stored: bool },
}

#[derive(Default)]
pub(super) struct Handovers {
    by_lead: IdMap<Handover>,
    /// The IDs in insertion order, including those of removed handovers.
    order: VecDeque<u64>,
}

impl Handovers {
    pub fn insert(&mut self, id: u64, handover: Handover) {
        if self.order.len() == CAPACITY
            && let Some(oldest) = self.order.pop_front()
        {
            self.by_lead.remove(&oldest);
        }
        self.order.push_back(id);
        self.by_lead.insert(id, handover);
    }

    pub fn get(&self, id: u64) -> Option<Handover> {
        self.by_lead.get(&id).cloned()
    }

    pub fn mark_stored(&mut self, id: u64) {
        if let Some(Handover::Completion { is_stored }) = self.by_lead.get_mut(&id) {
            *is_stored = true;
        }
    }

    pub fn remove(&mut self, id: u64) {
        self.by_lead.remove(&id);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn oldest_handover_is_forgotten_at_capacity() {
        let mut handovers = Handovers::default();
        for id in 0..=CAPACITY as u64 {
            handovers.insert(id, Handover::Completion { is_stored: true });
        }
        assert!(handovers.get(0).is_none());
        assert!(handovers.get(1).is_some());
        assert_eq!((CAPACITY, CAPACITY), (handovers.by_lead.len(), handovers.order.len()));
    }
}
