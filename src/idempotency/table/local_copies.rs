//! Serves hits from the local tier, and makes every invalidation reach the tiers of all processes.

use std::time::Duration;

use super::StoreTable;
use crate::error::{Error, ErrorKind};
use crate::idempotency::calls::{Batch, Purpose, block};
use crate::idempotency::claim_request::{Begun, ClaimRequest};
use crate::idempotency::local_tier::{self, LocalTier, version};
use crate::store::{RecordKey, Response};

/// The timeout for ending a version after the store has failed the change itself. The change may
/// have been applied, but its caller should not wait for a second store timeout.
const TIMEOUT_AFTER_FAILURE: Duration = Duration::from_millis(250);

impl StoreTable {
    /// Returns the outcome of a request that needs no store call, and counts it.
    pub fn replay_locally(&self, request: &ClaimRequest) -> Option<Begun> {
        self.tier_for(request)?;
        self.local_copy(request.key.key(), request.fingerprint.as_deref()).map(Begun::Replayed)
    }

    /// Like [`replay_locally`](Self::replay_locally), for a request with the table's own options.
    pub fn local_copy(&self, key: &[u8], fingerprint: Option<&[u8]>) -> Option<Response> {
        let response = self.tier.as_ref()?.get(key, fingerprint, local_tier::now())?;
        self.driver.counters.count_replay();
        Some(response)
    }

    pub(in crate::idempotency) fn tier_for(&self, request: &ClaimRequest) -> Option<&LocalTier> {
        self.tier.as_ref().filter(|tier| tier.serves(request))
    }

    /// Invalidates a key's response for all callers that begin after this returns, in any process.
    pub fn forget(&self, key: &RecordKey) -> Result<bool, Error> {
        self.end_copies_after([key.scope()], block(self.driver.forget(key)))
    }

    /// Like [`forget`](Self::forget), with one wait for all keys. A key that fails doesn't stop the
    /// others.
    pub fn forget_many(&self, keys: &[RecordKey]) -> Result<Vec<bool>, Error> {
        self.check_fork()?;
        let mut results = vec![Ok(false); keys.len()];
        let operations = keys.iter().zip(&mut results).map(|(key, result)| async {
            *result = self.driver.forget(key).await;
        });
        Batch::new(&self.calls).finish(operations);
        let mut scopes: Vec<_> = keys.iter().map(RecordKey::scope).collect();
        scopes.sort_unstable();
        scopes.dedup();
        self.end_copies_after(scopes, results.into_iter().collect())
    }

    /// Deletes a record in any state.
    pub fn evict(&self, key: &RecordKey) -> Result<bool, Error> {
        self.end_copies_after([key.scope()], block(self.driver.evict(key)))
    }

    /// Returns the result of a change once no process serves a copy that it read before the change.
    ///
    /// A change that has found nothing ends the copies too. They may have outlasted their record, or
    /// an earlier caller may have died before this step.
    pub fn end_copies_after<'s, T>(
        &self,
        scopes: impl IntoIterator<Item = &'s [u8]>,
        change: Result<T, Error>,
    ) -> Result<T, Error> {
        self.check_fork()?;
        let has_store_failed = change
            .as_ref()
            .is_err_and(|error| matches!(error.kind(), ErrorKind::Store | ErrorKind::Timeout));
        let purpose = if has_store_failed {
            Purpose::Optional { limit: TIMEOUT_AFTER_FAILURE }
        } else {
            Purpose::OPERATION
        };
        let call = self.calls.start(purpose);
        let mut must_wait = false;
        for scope in scopes {
            match block(version::end(&call, scope)) {
                // A table with a tier waits even if the store has lost the version.
                Ok(had_version) => must_wait |= had_version || self.has_tier_in(scope),
                Err(_) if has_store_failed => break,
                Err(error) => return Err(error),
            }
        }
        if must_wait && !has_store_failed {
            version::wait_for_leases();
        }
        change
    }

    fn has_tier_in(&self, scope: &[u8]) -> bool {
        self.tier.is_some() && *self.config.scope == *scope
    }
}
