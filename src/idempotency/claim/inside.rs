//! A claim inside the caller's transaction. The copy of a unique key's record commits with it.

use std::time::Duration;

use super::place::ClaimPlace;
use super::turn::ClaimTurn;
use super::unique::Reviewed;
use crate::error::{Error, ErrorKind};
use crate::idempotency::callers::Asking;
use crate::idempotency::duties::LeadDuties;
use crate::idempotency::table::StoreTable;
use crate::platform::clock;
use crate::store::{Claim, Claimed, Held, RecordKey, Release, Settled, Transaction};

/// A transaction, and the store of its database.
type Inside<'a, T> = (&'a mut T, &'a <T as Transaction>::Store);

/// How long the store may take to read a record beside the transaction, which may have locked what it needs.
const A_READ: Duration = Duration::from_millis(250);

struct InTransaction<'a, T: Transaction> {
    inside: Inside<'a, T>,
    /// It has a lead that it can't give back, so it mustn't commit.
    is_stuck: bool,
}

impl<T: Transaction> ClaimPlace for InTransaction<'_, T> {
    fn claim(&mut self, key: &RecordKey, claim: &Claim<'_>) -> Result<Claimed, Error> {
        self.inside.0.claim(self.inside.1, key, claim)
    }

    fn release(&mut self, key: &RecordKey, held: Held, how: Release) -> Result<Settled, Error> {
        match self.inside.0.release(self.inside.1, key, held, how) {
            Err(error) if error.kind() == ErrorKind::Invalid => {
                self.is_stuck = true;
                Ok(Settled::Done)
            }
            released => released,
        }
    }
}

impl StoreTable {
    /// Claims the record under whichever name and fingerprint it has. `asking` has these afterwards.
    pub(crate) fn claim_inside<T: Transaction>(
        &self,
        inside: Inside<'_, T>,
        asking: &mut Asking,
        turn: &ClaimTurn,
    ) -> Result<(Claimed, LeadDuties), Error> {
        let mut place = InTransaction { inside, is_stuck: false };
        loop {
            let claim = turn.claim(asking, false);
            let claimed = place.claim(&asking.key, &claim)?;
            // From now: the claim may have waited for another transaction.
            let deadline = clock::instant_after(if asking.unique.is_some() {
                self.config.store_timeout
            } else {
                A_READ
            });
            match self.review(&mut place, asking, (&claim, claimed), deadline)? {
                Reviewed::Elsewhere(name) | Reviewed::Earlier(name) => asking.go_to(name),
                Reviewed::Again => {}
                Reviewed::Claimed(Claimed::Mismatch, _)
                    if self.find_former_fingerprint(asking, deadline)? => {}
                Reviewed::Claimed(Claimed::Lead(_), _) if place.is_stuck => {
                    let why = "an earlier release has begun this request; repeat it outside of a transaction";
                    return Err(Error::new(ErrorKind::Unknown, why));
                }
                Reviewed::Claimed(claimed, duties) => return Ok((claimed, duties)),
            }
        }
    }
}
