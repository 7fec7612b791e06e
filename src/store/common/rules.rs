//! The rules that decide claims and settlements in every store.
//!
//! Redis is the only store that does not call them: `redis/lua/claim.lua` decides on the server,
//! and checks the cases in the same order as [`decide_claim`].

use crate::store::{Claim, Held, Record, RecordState, Settled, Token};

/// The fields of a record that decide a claim.
pub(in crate::store) struct RecordSummary<'a> {
    pub state: RecordState,
    pub held: Held,
    pub fingerprint: Option<&'a [u8]>,
    pub has_checkpoint: bool,
    pub is_expired: bool,
    /// Whether the record is in progress with an unexpired lease.
    pub is_live: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::store) enum ClaimDecision {
    /// This claim already leads, and is a retry after a lost reply.
    AlreadyLeads,
    Completed,
    InProgress,
    Mismatch,
    Unknown,
    /// The claim leads. If `succeeds` is set, the claim is the successor of the record's last
    /// leader: it gets the next attempt number and inherits the checkpoint.
    Leads {
        succeeds: bool,
    },
}

/// Decides the outcome of a claim for a key that has a record.
pub(in crate::store) fn decide_claim(
    claim: &Claim<'_>,
    found: &RecordSummary<'_>,
) -> ClaimDecision {
    let RecordSummary { state, held, is_expired, .. } = *found;
    if state == RecordState::InProgress && held.token == claim.token {
        return ClaimDecision::AlreadyLeads;
    }
    let replaces = state == RecordState::Completed && claim.following == Some(Claim::REPLACING);
    let is_expired = is_expired || replaces;
    let same = found.fingerprint == claim.fingerprint;
    let follows = claim.following.is_some_and(|epoch| held.epoch >= epoch);
    if state == RecordState::Completed && same && (follows || !is_expired) {
        return ClaimDecision::Completed;
    }
    if is_expired {
        return ClaimDecision::Leads { succeeds: false };
    }
    // A released record rejects a different fingerprint only if the record has a checkpoint.
    if !same && (state != RecordState::Released || found.has_checkpoint) {
        return ClaimDecision::Mismatch;
    }
    if found.is_live {
        return ClaimDecision::InProgress;
    }
    if state == RecordState::InProgress && !claim.take_over {
        return ClaimDecision::Unknown;
    }
    ClaimDecision::Leads { succeeds: same }
}

/// Decides whether `lead` may move its record to the `goal` state. Returns `None` if the record is
/// in progress and still belongs to the lead, in which case the caller should apply the change.
/// Returns `Done` if an earlier call has already reached the goal, and `Stale` otherwise.
pub(in crate::store) fn decide_settle(
    lead: Held,
    goal: RecordState,
    found: Option<(Held, RecordState)>,
) -> Option<Settled> {
    let releases = goal == RecordState::Released;
    let is_done = match found {
        None => releases,
        Some((held, RecordState::InProgress)) if held == lead => return None,
        Some((held, state)) if held == lead => state == goal,
        Some((held, _)) => releases && held == Held { token: Token::NOBODY, ..lead },
    };
    Some(if is_done { Settled::Done } else { Settled::Stale })
}

impl Record {
    /// Returns whether a claim with another fingerprint is a mismatch. For a released record, that
    /// is the case only if the record has a checkpoint.
    pub(crate) fn binds_key(&self) -> bool {
        self.state != RecordState::Released || self.checkpoint.is_some()
    }
}
