//! The ways to release a lead, and the result of every call that a leader makes.

use std::time::Duration;

/// How a lead ends without a response.
///
/// ```
/// # use onceflight::Response;
/// # use onceflight::store::*;
/// # use std::time::{Duration, Instant};
/// # let minute = Duration::from_secs(60);
/// # let (store, key, soon) = (MemoryStore::new(), RecordKey::new("shop", "order 7")?, Instant::now() + minute);
/// # let claim = Claim {
/// #     token: Token::draw()?, fingerprint: None, lease: Some(minute), keep: Some(minute), take_over: true, watch: false, following: None,
/// # };
/// let Claimed::Lead(grant) = store.claim(&key, &claim, soon)? else { panic!("the key is new") };
/// let held = Held { token: claim.token, epoch: grant.epoch };
/// let cancel = Release::Cancel { successor: false, keep: minute };
/// assert_eq!(store.release(&key, held, cancel, soon)?, Settled::Done);
/// assert!(store.read(&key, soon)?.is_none());
/// # Ok::<(), onceflight::Error>(())
/// ```
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Release {
    /// The work had no effect. The record is deleted, unless it has a checkpoint or a caller waits,
    /// either in another process or locally (`successor`). In that case its fingerprint, attempt
    /// and checkpoint are retained for `keep`. The fingerprint is enforced only if there is a
    /// checkpoint.
    Cancel {
        /// Whether the next attempt of the same flight is about to be claimed.
        successor: bool,
        /// How long the released record is retained.
        keep: Duration,
    },
    /// The work may have taken effect. Other callers see an expired lease, and the lead itself is
    /// superseded immediately: the record's token becomes
    /// [`Token::NOBODY`](super::Token::NOBODY).
    Abandon,
}

impl Release {
    /// Returns how to withdraw a claim whose reply was lost, for a store that cannot decrement the
    /// attempt number.
    pub const fn of_withdrawn(attempt: u32) -> Self {
        if attempt > 1 {
            Self::Abandon
        } else {
            Self::Cancel { successor: false, keep: Duration::ZERO }
        }
    }
}

/// The result of a completion, renewal, checkpoint or release.
///
/// ```
/// # use onceflight::Response;
/// # use onceflight::store::*;
/// # use std::time::{Duration, Instant};
/// # let minute = Duration::from_secs(60);
/// # let (store, key, soon) = (MemoryStore::new(), RecordKey::new("shop", "order 7")?, Instant::now() + minute);
/// # let claim = Claim {
/// #     token: Token::draw()?, fingerprint: None, lease: Some(minute), keep: Some(minute), take_over: true, watch: false, following: None,
/// # };
/// let Claimed::Lead(grant) = store.claim(&key, &claim, soon)? else { panic!("the key is new") };
/// let held = Held { token: claim.token, epoch: grant.epoch };
/// assert_eq!(store.renew(&key, held, Some(minute), soon)?, Settled::Done);
/// store.evict(&key, soon)?;
/// assert_eq!(store.renew(&key, held, Some(minute), soon)?, Settled::Stale);
/// # Ok::<(), onceflight::Error>(())
/// ```
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[must_use = "a stale lead has changed nothing"]
pub enum Settled {
    /// The change was applied, by this call or by an earlier one with the same token.
    Done,
    /// The lead was superseded or its record no longer exists. Nothing was changed.
    Stale,
}
