//! Releases a claim or a lead that has no owner.

use std::time::Duration;

use super::registry::ActiveLead;
use super::state::Phase;
use crate::error::Error;
use crate::idempotency::calls::{Call, is_in_batch};
use crate::store::{Held, Record, RecordKey, Release, Settled, Token};

#[derive(Clone, Copy)]
pub(crate) enum Cleanup {
    /// Neither this attempt nor an earlier one had any effect. The store keeps the cancelled record
    /// for the given duration.
    Cancel(Token, Duration),
    /// This attempt had no effect, but an earlier one may have.
    Withdraw(Token),
    /// The lead's epoch is known, so one request ends it.
    Release(Held, Release),
    /// The record is deleted regardless of its token. This is only used for notes.
    Evict,
}

impl Cleanup {
    pub fn for_lead(lead: &ActiveLead) -> Self {
        match lead.state.phase {
            Phase::Cancelled if lead.taken_over => Self::Withdraw(lead.held.token),
            Phase::Cancelled => Self::Release(lead.held, cancellation(lead.retention)),
            _ => Self::Release(lead.held, Release::Abandon),
        }
    }

    /// Returns the cleanup of the same claim, once the store has granted it with this epoch.
    pub fn with_epoch(self, epoch: u64) -> Self {
        match self {
            Self::Cancel(token, keep) => Self::Release(Held { token, epoch }, cancellation(keep)),
            _ => self,
        }
    }

    /// Returns whether the attempt may have taken effect.
    pub fn abandons(self) -> bool {
        matches!(self, Self::Release(_, Release::Abandon))
    }

    pub async fn send(self, call: &Call<'_>, key: &RecordKey) -> Result<(), Error> {
        match self {
            Self::Release(held, release) => call.release(key, held, release).await.map(drop),
            Self::Evict => call.evict(key).await.map(drop),
            Self::Cancel(token, keep) => {
                if cancel(call, key, token, keep, |_| true).await? == Settled::Done {
                    return Ok(());
                }
                // The claim's transaction might still be committing. A withdrawal with any token
                // waits for that commit, after which the cancellation is repeated. The withdrawal
                // uses a new token so that it changes nothing. With the claim's own token, it would
                // mark the record as abandoned unless the claim was the key's first attempt.
                call.withdraw(key, Token::draw()?).await?;
                cancel(call, key, token, keep, |_| true).await.map(drop)
            }
            Self::Withdraw(token) => {
                // Withdrawals can't share a round trip. A cancellation can, and it has the same
                // effect on a first attempt.
                let is_first = |record: &Record| record.attempt == 1;
                if is_in_batch()
                    && cancel(call, key, token, Duration::ZERO, is_first).await? == Settled::Done
                {
                    return Ok(());
                }
                call.withdraw(key, token).await
            }
        }
    }
}

/// Cancels a claim whose result was lost, if its record satisfies `condition`. Only the record has
/// the claim's epoch.
async fn cancel(
    call: &Call<'_>,
    key: &RecordKey,
    token: Token,
    keep: Duration,
    condition: impl FnOnce(&Record) -> bool,
) -> Result<Settled, Error> {
    let epoch = call.read(key).await?.filter(condition).map(|record| record.epoch);
    let Some(epoch) = epoch else { return Ok(Settled::Stale) };
    call.release(key, Held { token, epoch }, cancellation(keep)).await
}

fn cancellation(keep: Duration) -> Release {
    Release::Cancel { successor: false, keep }
}
