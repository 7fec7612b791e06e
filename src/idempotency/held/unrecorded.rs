//! Responses that the store didn't take, because its disk is full or it is away, and whose leaders have gone.
//!
//! The process keeps such a response, renews its lease, and sends it again: after a quarter of a second, then in growing pauses of up to
//! 8 s, and before it claims the key for anybody. While the lease certainly lasts, by this process's clock and counted from before the last renewal was
//! sent, nobody else can lead, and callers here get the response from memory. From then on another process may have taken
//! the key over, so callers here get the response once the store has confirmed it, and the store's error until then.

use std::time::Instant;

use super::HeldLeads;
use super::book::HeldLead;
use crate::error::{Error, ErrorKind};
use crate::idempotency::callers::{Asking, GroupAnswer, NOT_FROM_STORE, Stamp};
use crate::platform::clock;
use crate::store::{Response, Settled};

impl HeldLeads {
    /// Called before the store is asked for a key. `None`: go on and ask. Otherwise this process has a response that the
    /// store still doesn't take, and this is the answer for who follows that epoch, or none; and the question that it answers.
    pub(crate) fn unrecorded_answer(
        &self,
        asking: &Asking,
        following: Option<u64>,
        deadline: Instant,
    ) -> Option<(Stamp, GroupAnswer)> {
        let (number, lead) = self.book.unrecorded(&asking.key)?;
        let Err(error) = self.record_result(&lead, deadline) else {
            self.drop_lead(number);
            self.end_note_later(&lead);
            return None;
        };
        // The store may have taken long. The answer is for all who have come meanwhile, since it is looked up only now: what
        // was forgotten isn't there.
        let stamp = self.callers.stamp(&asking.key);
        // It may have been renewed meanwhile, or recorded.
        let lead = self.book.get(number)?;
        let result = lead.phase.result()?.clone();
        let follows = following.is_some_and(|epoch| lead.held.epoch >= epoch);
        Some(if clock::passed(lead.lease_until) {
            (NOT_FROM_STORE, GroupAnswer::Failed(error))
        } else if lead.fingerprint != asking.fingerprint {
            (stamp, GroupAnswer::Failed(ErrorKind::Mismatch.into()))
        } else if follows {
            (stamp, GroupAnswer::Shared(result.response))
        } else if !clock::passed(result.until) && lead.forgotten.is_none() {
            (stamp, GroupAnswer::Replayed(result.response))
        } else {
            (NOT_FROM_STORE, GroupAnswer::Failed(error))
        })
    }

    /// Tells the store what the work of a lead came to.
    pub(crate) fn record_result(
        &self,
        lead: &HeldLead,
        deadline: Instant,
    ) -> Result<Settled, Error> {
        let Some(result) = lead.phase.result() else { return Ok(Settled::Stale) };
        let ttl = result.ttl_left();
        let complete = |response| {
            lead.duties.complete(&*self.store, (&lead.key, lead.held), response, ttl, deadline)
        };
        match complete(&result.response) {
            Err(error) if error.kind() == ErrorKind::TooLarge => {
                complete(&Response::unkept(result.response.status()))
            }
            settled => settled,
        }
    }
}
