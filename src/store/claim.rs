//! The argument and the result of [`Store::claim`](super::Store::claim).

use std::time::Duration;

use super::{Response, Token};

/// A claim to lead a key.
///
/// ```
/// # use onceflight::Response;
/// # use onceflight::store::*;
/// # use std::time::{Duration, Instant};
/// # let minute = Duration::from_secs(60);
/// # let (store, key, soon) = (MemoryStore::new(), RecordKey::new("shop", "order 7")?, Instant::now() + minute);
/// let claim = Claim {
///     token: Token::draw()?,
///     fingerprint: Some(b"3 teas"),
///     lease: Some(minute),
///     keep: Some(minute),
///     take_over: true,
///     watch: false,
///     following: None,
/// };
/// assert!(matches!(store.claim(&key, &claim, soon)?, Claimed::Lead(_)));
///
/// let other = Claim { token: Token::draw()?, fingerprint: Some(b"4 teas"), ..claim };
/// assert!(matches!(store.claim(&key, &other, soon)?, Claimed::Mismatch));
/// # Ok::<(), onceflight::Error>(())
/// ```
#[derive(Clone, Copy, Debug)]
pub struct Claim<'a> {
    /// 16 random bytes that identify this claim, even if it is sent several times.
    pub token: Token,
    /// Bytes that identify the payload. `None` matches only `None`.
    pub fingerprint: Option<&'a [u8]>,
    /// How long the leader is protected from a takeover. `None` protects it until it settles.
    pub lease: Option<Duration>,
    /// How long a lost lead is retained after its lease. `None` retains it until it is settled,
    /// forgotten or evicted.
    pub keep: Option<Duration>,
    /// Whether this claim may take over from a lost lead.
    pub take_over: bool,
    /// Whether the caller waits if the key is in progress, and so needs a notification when it is
    /// settled.
    pub watch: bool,
    /// The epoch of the lead that this caller already waits for. The caller gets that response, or
    /// a later one, even if it has expired.
    pub following: Option<u64>,
}

impl Claim<'_> {
    /// A value of `following` that no epoch reaches. The built-in stores let such a claim lead in
    /// place of a completed record, whatever its fingerprint.
    pub(crate) const REPLACING: u64 = u64::MAX;
}

#[cfg(test)]
impl Claim<'_> {
    /// Returns a claim that may take over, with a lease that outlasts any test.
    pub(super) fn for_test() -> Self {
        let (token, hour) = (Token::draw().unwrap(), Some(Duration::from_secs(3600)));
        let (fingerprint, following) = (None, None);
        Self {
            token,
            fingerprint,
            lease: hour,
            keep: hour,
            take_over: true,
            watch: false,
            following,
        }
    }
}

/// The outcome of a claim.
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
/// let action = match store.claim(&key, &claim, soon)? {
///     Claimed::Lead(_) => "do the work",
///     Claimed::Completed(_) => "return the response",
///     Claimed::InProgress { .. } => "wait",
///     Claimed::Mismatch | Claimed::Unknown => "reject",
/// };
/// assert_eq!(action, "do the work");
/// # Ok::<(), onceflight::Error>(())
/// ```
#[derive(Clone, Debug)]
pub enum Claimed {
    /// The caller leads.
    Lead(Grant),
    /// The key has a stored response.
    Completed(Response),
    /// Another caller leads.
    InProgress {
        /// The epoch to pass as [`Claim::following`].
        epoch: u64,
        /// The remaining lease, or `None` if the lead has none.
        lease_left: Option<Duration>,
    },
    /// The key is in use with another fingerprint.
    Mismatch,
    /// An earlier leader was lost, and this claim may not take over.
    Unknown,
}

/// A lead that the store has granted.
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
/// let Claimed::Lead(first) = store.claim(&key, &claim, soon)? else { panic!("the key is new") };
/// let held = Held { token: claim.token, epoch: first.epoch };
/// assert_eq!(store.release(&key, held, Release::Abandon, soon)?, Settled::Done);
///
/// let next = Claim { token: Token::draw()?, ..claim };
/// let Claimed::Lead(next) = store.claim(&key, &next, soon)? else { panic!("the lead was abandoned") };
/// assert!(next.taken_over && next.attempt == 2 && next.epoch > first.epoch);
/// # Ok::<(), onceflight::Error>(())
/// ```
#[derive(Clone, Debug)]
pub struct Grant {
    /// The fence, which increases with every leader of the key.
    pub epoch: u64,
    /// 1 for the first leader, and one more for each successor.
    pub attempt: u32,
    /// The checkpoint that an earlier leader stored.
    pub checkpoint: Option<Box<[u8]>>,
    /// Whether an earlier leader was lost.
    pub taken_over: bool,
}

impl Grant {
    /// Creates the grant for a retried claim. Not every store records whether the claim took over
    /// from a lost lead, so every successor is reported as a takeover. A false alarm is safer than
    /// hiding an attempt that may have taken effect.
    pub(crate) fn retried(epoch: u64, attempt: u32, checkpoint: Option<Box<[u8]>>) -> Self {
        Self { epoch, attempt, checkpoint, taken_over: attempt > 1 }
    }
}
