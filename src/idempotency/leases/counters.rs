//! The statistics of a store-backed table.

use std::sync::atomic::{AtomicU64, Ordering};

use crate::error::{Error, ErrorKind};
use crate::store::Response;
use crate::table::internal::BeginOutcome;

/// The counters behind [`Stats`](crate::Stats).
#[derive(Default)]
pub(crate) struct Counters {
    pub leads: AtomicU64,
    pub shared: AtomicU64,
    pub replayed: AtomicU64,
    pub bypassed: AtomicU64,
    pub timeouts: AtomicU64,
    pub cancels: AtomicU64,
    pub promotions: AtomicU64,
    pub takeovers: AtomicU64,
    pub stale: AtomicU64,
}

impl Counters {
    /// Counts the outcome of a `begin`. Leads are counted when they are granted.
    pub fn count_outcome<L>(&self, outcome: &Result<BeginOutcome<Response, L>, Error>) {
        match outcome {
            Ok(BeginOutcome::Shared(_)) => increment(&self.shared),
            Ok(BeginOutcome::Replayed(_)) => increment(&self.replayed),
            Ok(BeginOutcome::Bypass) => increment(&self.bypassed),
            Err(error) if error.kind() == ErrorKind::Timeout => increment(&self.timeouts),
            Ok(BeginOutcome::Lead(_)) | Err(_) => {}
        }
    }

    pub fn count_replay(&self) {
        increment(&self.replayed);
    }

    pub fn count_lead(&self, attempt: u32, taken_over: bool) {
        increment(&self.leads);
        if taken_over {
            increment(&self.takeovers);
            log::warn!(
                target: "onceflight",
                "a caller took over from a leader that was lost, or failed; this is attempt {attempt}, and an earlier one may have taken effect"
            );
        } else if attempt > 1 {
            increment(&self.promotions);
        }
    }
}

pub(super) fn increment(counter: &AtomicU64) {
    counter.fetch_add(1, Ordering::Relaxed);
}
