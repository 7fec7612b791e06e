//! Implements [`Transaction`] for a caller's `rusqlite` transaction.

use std::time::Duration;

use rusqlite::DropBehavior;

use super::SqliteStore;
use crate::error::Error;
use crate::store::{Claim, Claimed, Held, RecordKey, Release, Response, Settled, Transaction};

impl Transaction for rusqlite::Transaction<'_> {
    type Store = SqliteStore;

    fn claim(
        &mut self,
        store: &SqliteStore,
        key: &RecordKey,
        claim: &Claim<'_>,
    ) -> Result<Claimed, Error> {
        // Dropping the transaction must undo the claim, even if it was set to commit on drop.
        self.set_drop_behavior(DropBehavior::Rollback);
        store.claim_in(self, key, claim)
    }

    crate::store::api::transaction::impl_settle_methods!();

    fn mark_writes(&mut self) -> Result<u64, Error> {
        Ok(self.total_changes())
    }

    fn has_written_since(&mut self, mark: u64) -> Result<bool, Error> {
        Ok(self.total_changes() != mark)
    }

    fn commit(self) -> Result<(), Error> {
        rusqlite::Transaction::commit(self).map_err(|error| {
            Error::store(format!("the commit failed: {error}; begin again with the same key"))
                .with_source(error)
        })
    }
}
