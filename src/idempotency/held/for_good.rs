//! With `at_most_once`, a response is kept for good, unless somebody has set a ttl.
//!
//! Earlier releases kept it for a day, so a program may use a key anew each day. The log says so once when an older key stops a call.
//! No store keeps the age of a record. So "for good" is a ttl that nobody sets, and what is left of it tells the age.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use super::HeldLeads;
use crate::error::Error;
use crate::idempotency::callers::{Asking, DAY, FOR_GOOD};
use crate::platform::clock::{self, NEVER};
use crate::store::Claimed;

/// A look at a record's age is a round trip more. A table looks once a second, and up to 16 times in a row.
const LOOK_EVERY: Duration = Duration::from_secs(1);
const IN_A_ROW: u32 = 16;

/// The moment up to which a table has used its looks. [`NEVER`]: the log has been written.
#[derive(Default)]
pub(super) struct AgeLooks(AtomicU64);

impl HeldLeads {
    /// The ttl of a request that has none of its own.
    pub(crate) fn ttl(&self, at_most_once: bool) -> Duration {
        if at_most_once && !self.config.is_ttl_set { FOR_GOOD } else { self.config.ttl }
    }

    /// Called with the store's answer to a claim.
    pub(crate) fn log_old_key(&self, asking: &Asking, claimed: &Result<Claimed, Error>) {
        let len = match claimed {
            _ if asking.ttl != FOR_GOOD => return,
            Ok(Claimed::Completed(response)) => response.data().len(),
            Ok(Claimed::Mismatch) => 0,
            _ => return,
        };
        // The look transfers the response again, so a large one counts as many.
        let cost = clock::span(LOOK_EVERY).saturating_mul(1 + (len as u64 >> 12));
        let (now, used) = (clock::now(), &self.age_looks.0);
        let take = |used: u64| {
            (used < now + clock::span(LOOK_EVERY * IN_A_ROW)).then(|| used.max(now) + cost)
        };
        if used.fetch_update(Ordering::Relaxed, Ordering::Relaxed, take).is_err() {
            return;
        }
        let record = self.store.read(&asking.key, self.last_deadline()).ok().flatten();
        let left = record.and_then(|record| record.expires_in);
        if left.is_some_and(|left| (FOR_GOOD / 2..FOR_GOOD.saturating_sub(DAY)).contains(&left))
            && used.swap(NEVER, Ordering::Relaxed) != NEVER
        {
            log::warn!(
                target: "onceflight",
                "a call wasn't executed, because its key was used more than a day ago, and at_most_once keeps keys for good. If keys are meant \
                 to come again, put the date into them, or set completed_ttl (in Rust ttl, in the proxy --ttl) and forget the old ones"
            );
        }
    }
}
