//! Who leads, and what a settle comes to: the rules that all stores keep.
//!
//! Every store calls them, except Redis: `redis/lua/claim.lua` decides on the server, in the order of [`judge_claim`].

use super::{Claim, Held, Record, RecordState, Settled, Token};

/// A record, as far as a claim is judged by it.
pub(super) struct Standing<'a> {
    pub state: RecordState,
    pub held: Held,
    pub fingerprint: Option<&'a [u8]>,
    pub has_checkpoint: bool,
    pub is_expired: bool,
    /// It is in progress, and its lease lasts.
    pub is_live: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ClaimVerdict {
    /// This claim leads already: its first answer was lost.
    LeadsAlready,
    Completed,
    InProgress,
    Mismatch,
    Unknown,
    /// It leads. `succeeds`: with the next attempt, and the checkpoint.
    Leads {
        succeeds: bool,
    },
}

pub(super) fn judge_claim(claim: &Claim<'_>, found: &Standing<'_>) -> ClaimVerdict {
    let Standing { state, held, is_expired, .. } = *found;
    if state == RecordState::InProgress && held.token == claim.token {
        return ClaimVerdict::LeadsAlready;
    }
    let same = found.fingerprint == claim.fingerprint;
    let follows = claim.following.is_some_and(|epoch| held.epoch >= epoch);
    if state == RecordState::Completed && same && (follows || !is_expired) {
        return ClaimVerdict::Completed;
    }
    if is_expired {
        return ClaimVerdict::Leads { succeeds: false };
    }
    // What a cancelled lead has left binds nobody, unless there is a checkpoint.
    if !same && (state != RecordState::Released || found.has_checkpoint) {
        return ClaimVerdict::Mismatch;
    }
    if found.is_live {
        return ClaimVerdict::InProgress;
    }
    if state == RecordState::InProgress && !claim.take_over {
        return ClaimVerdict::Unknown;
    }
    ClaimVerdict::Leads { succeeds: same }
}

/// What becomes of a lead that wants its record to reach `goal`. `None`: the record is still the lead's, and in progress, so it changes.
/// What has reached its goal by an earlier call is done.
pub(super) fn judge_settle(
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
    /// Returns whether a claim with another fingerprint is a mismatch. The remains of a cancelled
    /// attempt bind the key only if they have a checkpoint.
    pub(crate) fn binds_key(&self) -> bool {
        self.state != RecordState::Released || self.checkpoint.is_some()
    }
}
