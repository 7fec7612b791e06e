//! Decides the outcome of a claim from the current item.

use super::item::{Item, span};
use super::update::{Decision, Observed};
use super::wall;
use crate::store::common::rules::{ClaimDecision, RecordSummary, decide_claim};
use crate::store::{Claim, Claimed, Grant, Held, RecordKey, RecordState};

pub(super) fn decide(
    key: &RecordKey,
    claim: &Claim<'_>,
    current: Option<Observed<'_>>,
) -> Decision<Claimed> {
    let Some(current) = current else { return grant(key, claim, 0, None) };
    let is_expired = current.is_expired();
    let Observed { item, unchanged, .. } = current;
    let Some(state) = item.state else { return grant(key, claim, item.held.epoch, None) };
    let summary = RecordSummary {
        state,
        held: item.held,
        fingerprint: item.fingerprint,
        has_checkpoint: item.checkpoint.is_some(),
        is_expired,
        is_live: item.is_live(unchanged),
    };
    match decide_claim(claim, &summary) {
        ClaimDecision::AlreadyLeads => {
            Decision::Return(Claimed::Lead(granted(&item, item.attempt > 1)))
        }
        ClaimDecision::Completed => Decision::Return(Claimed::Completed(
            item.response().expect("a completed item has a response"),
        )),
        ClaimDecision::InProgress => {
            let epoch = item.followed_epoch();
            let lease_left = item.lease_left(unchanged);
            let claimed = Claimed::InProgress { epoch, lease_left };
            if claim.watch && !item.watched {
                Decision::write(&Item { watched: true, ..item }, claimed)
            } else {
                Decision::Return(claimed)
            }
        }
        ClaimDecision::Mismatch => Decision::Return(Claimed::Mismatch),
        ClaimDecision::Unknown => Decision::Return(Claimed::Unknown),
        ClaimDecision::Leads { succeeds } => {
            grant(key, claim, item.held.epoch, succeeds.then_some(&item))
        }
    }
}

/// Creates the write that grants a lead. If `before` is set, it is the item of the previous
/// attempt, from which the new lead inherits the attempt number and the checkpoint.
fn grant(
    key: &RecordKey,
    claim: &Claim<'_>,
    last_epoch: u64,
    before: Option<&Item<'_>>,
) -> Decision<Claimed> {
    let epoch = last_epoch.saturating_add(1).max(wall::now());
    let item = Item {
        state: Some(RecordState::InProgress),
        held: Held { token: claim.token, epoch },
        attempt: before.map_or(1, |item| item.attempt.saturating_add(1)),
        lease: span(claim.lease),
        keep: span(claim.keep),
        expires: wall::NEVER,
        status: 0,
        heartbeats: 0,
        watched: false,
        scope: key.scope(),
        key: key.key(),
        fingerprint: claim.fingerprint,
        checkpoint: before.and_then(|item| item.checkpoint),
        body: None,
    };
    let lost = before.is_some_and(|item| item.state == Some(RecordState::InProgress));
    Decision::write(&item, Claimed::Lead(granted(&item, lost)))
}

fn granted(item: &Item<'_>, taken_over: bool) -> Grant {
    Grant {
        epoch: item.held.epoch,
        attempt: item.attempt,
        checkpoint: item.checkpoint.map(Into::into),
        taken_over,
    }
}
