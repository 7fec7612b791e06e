//! With `at_most_once`, a response is kept for good, unless somebody has set a ttl.
//!
//! Earlier releases kept it for a day, so a program may use a key anew each day. The log says so once when an older key stops a call.
//! No store keeps the age of a record. So "for good" is a ttl that nobody sets, and what is left of it tells the age.

use std::time::Duration;

use super::HeldLeads;
use crate::error::Error;
use crate::idempotency::callers::{Asking, FOR_GOOD};
use crate::store::Claimed;

impl HeldLeads {
    /// The ttl of a request that has none of its own.
    pub(crate) fn ttl(&self, at_most_once: bool) -> Duration {
        if at_most_once && !self.config.is_ttl_set { FOR_GOOD } else { self.config.ttl }
    }

    /// Called with the store's answer to a claim.
    pub(crate) fn log_old_key(&self, asking: &Asking, claimed: &Result<Claimed, Error>) {
        if let (Ok(claimed), FOR_GOOD) = (claimed, asking.ttl) {
            self.reused_keys.check(
                &*self.store,
                &asking.key,
                claimed,
                FOR_GOOD,
                self.last_deadline(),
            );
        }
    }
}
