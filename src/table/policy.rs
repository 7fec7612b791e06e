//! Policies that decide which caller leads after a leader fails to complete.

use crate::platform::clock::Nanos;

/// The policy for followers whose leader cancels.
///
/// ```
/// use onceflight::{DedupTable, OnCancel};
///
/// let table = DedupTable::<String, u64>::builder().on_cancel(OnCancel::FailAll).build();
/// # table.run("answer", || 42)?;
/// # Ok::<(), onceflight::Error>(())
/// ```
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum OnCancel {
    /// The first follower becomes the leader.
    #[default]
    Promote,
    /// All followers get [`Cancelled`](crate::ErrorKind::Cancelled).
    FailAll,
}

/// The policy for a key whose leader is lost. A leader is lost if it abandons the work or lets its
/// lease expire.
///
/// ```
/// use onceflight::{Begin, DedupTable, ErrorKind, OnLeaseExpired};
/// use std::time::Duration;
///
/// let table = DedupTable::<String, u64>::builder()
///     .on_lease_expired(OnLeaseExpired::Hold)
///     .completed_ttl(Duration::from_secs(3600))
///     .build();
/// drop(table.begin("order 7")?); // the leader is lost
/// assert_eq!(table.begin("order 7").unwrap_err().kind(), ErrorKind::Unknown);
/// // After you have checked what the lost leader did:
/// let Begin::Lead(lead) = table.request("order 7").recover().begin()? else { panic!("it may lead") };
/// lead.complete(42)?;
/// # Ok::<(), onceflight::Error>(())
/// ```
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum OnLeaseExpired {
    /// [A follower](crate::Lead::abandon), or else the next caller, becomes the leader. The work
    /// may run twice; external systems can tell the attempts apart by their
    /// [fence](crate::Lead::fence).
    #[default]
    TakeOver,
    /// The key is blocked. Callers get [`Unknown`](crate::ErrorKind::Unknown) until the old leader
    /// completes, a request with `recover` completes, or the key is forgotten. Cancelling the
    /// recovering request does not unblock the key, because the outcome of the lost attempt is
    /// still unknown.
    Hold,
}

/// The reason why a flight needs a new leader.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Reason {
    /// The previous leader cancelled, so its work had no effect.
    Cancelled,
    /// The previous leader was lost, so its work may have taken effect.
    Lost,
}

/// The options that determine which caller leads.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Policy {
    pub on_cancel: OnCancel,
    pub on_lease_expired: OnLeaseExpired,
    /// How long a non-blocking follower has to accept the lead.
    pub offer: Nanos,
}

impl Policy {
    /// Returns whether a caller may replace a lost leader.
    pub(super) fn takes_over(self, recovers: bool) -> bool {
        recovers || self.on_lease_expired == OnLeaseExpired::TakeOver
    }

    /// Returns whether the next follower leads after a cancellation.
    pub(super) fn promotes(self) -> bool {
        self.on_cancel == OnCancel::Promote
    }

    pub(super) fn may_lead(self, reason: Reason, recovers: bool) -> bool {
        reason == Reason::Cancelled || self.takes_over(recovers)
    }
}
