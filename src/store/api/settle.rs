//! The ways to release a lead, and the result of every call that a leader makes.

use std::time::Duration;

/// How a lead ends without a response.
///
/// ```
/// # use onceflight::Response;
/// # use onceflight::store::*;
/// # use std::time::{Duration, Instant};
/// # let minute = Duration::from_secs(60);
/// # let store = MemoryStore::new();
/// # let key = RecordKey::new("shop", "order 7")?;
/// # let soon = Instant::now() + minute;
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
    /// The work had no effect.
    ///
    /// The record is normally deleted. It is retained for the duration `keep` in three cases: it
    /// has a checkpoint, a caller in another process is waiting, or `successor` is set. A retained
    /// record keeps its fingerprint, attempt number and checkpoint. A later claim must match that
    /// fingerprint only if the record has a checkpoint.
    Cancel {
        /// Whether a caller in this process is waiting, and is about to claim the key for the next
        /// attempt.
        successor: bool,
        /// How long the released record is retained.
        keep: Duration,
    },
    /// The work may have taken effect. Other callers see an expired lease. The record's token
    /// becomes [`Token::NOBODY`](crate::store::Token::NOBODY), so the former leader can no longer
    /// change the record.
    Abandon,
}

impl Release {
    /// Returns the `Release` that undoes a claim whose reply was lost. `attempt` is the attempt
    /// number of that claim. A store that cannot decrement attempt numbers can use this release to
    /// implement [`Store::withdraw`](crate::store::Store::withdraw).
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
/// # let store = MemoryStore::new();
/// # let key = RecordKey::new("shop", "order 7")?;
/// # let soon = Instant::now() + minute;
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
