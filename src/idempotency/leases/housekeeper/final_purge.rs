//! The purge of a table that is freed before its first regular purge. Without it, the store of a
//! program that opens a table for each job would grow without bound.

use std::time::Duration;

use super::{Housekeeper, PURGE_BATCH};
use crate::idempotency::calls::{Purpose, block};
use crate::store::Token;

/// The average number of leads per final purge. The choice is random, because the tables of such a
/// program share no counter.
const LEADS_PER_PURGE: u8 = 32;
/// How many records are purged for each lead. The number exceeds what one lead writes, so that a
/// backlog shrinks.
const RECORDS_PER_LEAD: usize = 8;
const TIMEOUT: Duration = Duration::from_millis(100);

impl Housekeeper {
    /// Purges on the calling thread with a probability of `leads` / [`LEADS_PER_PURGE`], unless the
    /// table has already purged or its store is failing.
    pub fn purge_if_short_lived(&self, leads: u64) {
        // A custom store's calls stay predictable, and the other stores expire records themselves.
        if !self.calls.capabilities().needs_purges || self.calls.is_failing() {
            return;
        }
        let has_purged = std::mem::replace(&mut self.state.lock().has_purged, true);
        if has_purged || !Token::draw().is_ok_and(|random| is_chosen(leads, random.0[0])) {
            return;
        }
        // A closed table has released the store's file. The guard closes that file again, because a
        // forked child could otherwise not open it.
        let _attachment = self.calls.store().attach_table();
        let _ =
            block(self.calls.start(Purpose::Optional { limit: TIMEOUT }).purge(batch_size(leads)));
    }
}

fn is_chosen(leads: u64, random: u8) -> bool {
    u64::from(random % LEADS_PER_PURGE) < leads
}

fn batch_size(leads: u64) -> usize {
    let leads = usize::try_from(leads).unwrap_or(usize::MAX).max(LEADS_PER_PURGE.into());
    leads.saturating_mul(RECORDS_PER_LEAD).min(PURGE_BATCH)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn expected_purge_is_proportional_to_the_leads() {
        for leads in [0, 1, 7, 32, 500] {
            let chosen = (0..=u8::MAX).filter(|random| is_chosen(leads, *random)).count();
            let expected = chosen * batch_size(leads) / 256;
            assert_eq!(expected as u64, leads * RECORDS_PER_LEAD as u64);
        }
        assert_eq!(batch_size(u64::MAX), PURGE_BATCH);
    }
}
