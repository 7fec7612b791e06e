//! Notifications that a record was settled, and the trait for receiving them.

use std::time::Instant;

use crate::error::Error;
use crate::store::RecordId;

/// A listener for a store's notifications.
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
/// let mut listener = store.listen(soon)?;
/// assert!(matches!(store.claim(&key, &claim, soon)?, Claimed::Lead(_)));
/// let other = Claim { token: Token::draw()?, watch: true, ..claim };
/// assert!(matches!(store.claim(&key, &other, soon)?, Claimed::InProgress { .. }));
///
/// store.evict(&key, soon)?;
/// let mut received = Vec::new();
/// listener.wait(soon, &mut |heard| received.push(heard))?;
/// assert_eq!(received, [Heard::Record(key.id())]);
/// # Ok::<(), onceflight::Error>(())
/// ```
pub trait News: Send {
    /// Waits until `until` at the latest, and calls `notify` for the records that were settled. A
    /// store may omit a record unless a claim has set [`watch`](crate::store::Claim::watch) for it.
    ///
    /// # Errors
    /// After an error, notifications may have been lost. Recheck all watched records and listen
    /// again.
    fn wait(&mut self, until: Instant, notify: &mut dyn FnMut(Heard)) -> Result<(), Error>;
}

/// A notification that a record was settled.
///
/// ```
/// use onceflight::store::{Heard, RecordKey};
///
/// let watched = RecordKey::new("shop", "order 7")?.id();
/// let is_relevant = |heard| matches!(heard, Heard::Any) || heard == Heard::Record(watched);
/// assert!(is_relevant(Heard::Any));
/// # Ok::<(), onceflight::Error>(())
/// ```
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Heard {
    /// This record was settled.
    Record(RecordId),
    /// Any record may have been settled, so all watched records must be rechecked.
    Any,
}
