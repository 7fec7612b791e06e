//! Who may lead after a leader that didn't complete.

use crate::platform::clock::Span;

/// What happens to the followers when a leader cancels.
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
    /// The first follower leads.
    #[default]
    Promote,
    /// All followers get [`Cancelled`](crate::ErrorKind::Cancelled).
    FailAll,
}

/// What happens after a leader was lost: it abandoned its key, or its lease has ended.
///
/// ```
/// use onceflight::{Begin, DedupTable, ErrorKind, OnLeaseExpired};
///
/// let table = DedupTable::<String, u64>::builder().on_lease_expired(OnLeaseExpired::Hold).build();
/// drop(table.begin("order 7")?); // the leader is lost
/// assert_eq!(table.begin("order 7").unwrap_err().kind(), ErrorKind::Unknown);
/// // After you have checked what the lost leader did:
/// let Begin::Lead(lead) = table.request("order 7").recover().begin()? else { panic!("it may lead") };
/// lead.complete(42)?;
/// # Ok::<(), onceflight::Error>(())
/// ```
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum OnLeaseExpired {
    /// The first follower, or else the next caller, leads. The work may run twice. Other systems can distinguish the two by the
    /// fence.
    #[default]
    TakeOver,
    /// Nobody leads, and callers get [`Unknown`](crate::ErrorKind::Unknown), until the old leader completes, a request with
    /// `recover` leads and completes, or the key is forgotten. If the request with `recover` cancels, that says nothing about the
    /// lost attempt: to free the key, forget it.
    Hold,
}

/// Why a lead is free.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Reason {
    /// The last leader cancelled: nothing happened.
    Cancelled,
    /// The last leader was lost: its work may have taken effect.
    Lost,
}

/// How a table is set up, as far as it decides who leads.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Policy {
    pub on_cancel: OnCancel,
    pub on_lease_expired: OnLeaseExpired,
    /// How long a lead is on offer to a follower that no thread blocks for.
    pub offer: Span,
}

impl Policy {
    /// Whether a caller may lead where the last leader was lost.
    pub(super) fn takes_over(self, recovers: bool) -> bool {
        recovers || self.on_lease_expired == OnLeaseExpired::TakeOver
    }

    /// Whether the next follower leads after a cancel.
    pub(super) fn promotes(self) -> bool {
        self.on_cancel == OnCancel::Promote
    }

    pub(super) fn may_lead(self, reason: Reason, recovers: bool) -> bool {
        reason == Reason::Cancelled || self.takes_over(recovers)
    }
}
