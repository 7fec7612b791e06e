//! Repeats a write that has timed out because the store kept serving other writers. The store
//! timeout is meant to detect an outage, so such a store gets more time.

use super::LeadDriver;
use crate::error::Error;
use crate::platform::clock::{self, Timestamp};

/// The time for which a contended write is repeated, as a multiple of the store timeout.
const MAX_STORE_TIMEOUTS: u32 = 12;

impl LeadDriver {
    /// Returns whether a contended write that was first sent at `since` may be sent again.
    pub(in crate::idempotency) fn may_retry_contended(&self, since: Timestamp) -> bool {
        let limit = self.config.store_timeout.saturating_mul(MAX_STORE_TIMEOUTS);
        !clock::passed(since.saturating_add(clock::span(limit)))
    }

    /// Repeats `write` while its error [is contended](Error::is_contended), up to the limit.
    pub(super) fn retry_contended<T>(
        &self,
        mut write: impl FnMut() -> Result<T, Error>,
    ) -> Result<T, Error> {
        let since = clock::now();
        loop {
            match write() {
                Err(error) if error.is_contended() && self.may_retry_contended(since) => {}
                result => return result,
            }
        }
    }
}
