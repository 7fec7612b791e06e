//! What the store's answer to a claim means for an HTTP request. A unique key may lead to another record.

use std::time::Instant;

use super::ClaimAttempt;
use crate::error::Error;
use crate::idempotency::callers::Asking;
use crate::idempotency::claim::unique::{Reviewed, give_back};
use crate::idempotency::duties::LeadDuties;
use crate::store::{Claim, Claimed};

pub(super) enum Review {
    Stands(Claimed, LeadDuties),
    Again,
    /// The caller asks for another record.
    Moves {
        to: Box<Asking>,
        left: Option<Box<Asking>>,
    },
}

impl ClaimAttempt {
    /// For a plain key, the answer stands as it is.
    pub(super) fn review(
        &self,
        claim: &Claim<'_>,
        claimed: Claimed,
        limit: Instant,
    ) -> Result<Review, Error> {
        let (asking, mut place) = (&self.asking, (&*self.shared.store, limit));
        // The earlier release has given the request up. It is executed under the name that all callers find.
        if let (Some(left), Claimed::Lead(grant)) = (&self.left, &claimed)
            && left.can_lead_instead(asking, grant)
        {
            give_back(&mut place, asking, claim, grant)?;
            return Ok(Review::Moves { to: left.clone(), left: None });
        }
        let moves = |name, left| {
            let mut to = Box::new(asking.clone());
            to.go_to(name);
            Review::Moves { to, left }
        };
        Ok(match self.shared.review(&mut place, asking, (claim, claimed), limit)? {
            Reviewed::Claimed(claimed, duties) => Review::Stands(claimed, duties),
            Reviewed::Again => Review::Again,
            Reviewed::Elsewhere(name) => moves(name, None),
            Reviewed::Earlier(name) => moves(name, Some(Box::new(asking.clone()))),
        })
    }
}
