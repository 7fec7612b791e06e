//! Replaces a stored response. If the replacement succeeds, the key is never vacant in between.
//!
//! The new response is computed outside the key's lead, so that other callers keep getting the old
//! one. Storing the new response takes two steps: a claim atomically turns the completed record
//! into a lead, and that lead then completes. Callers that arrive between these steps wait for the
//! completion.
//!
//! That claim discards the old response. If a later step fails, the key can therefore be left
//! without any response.
//!
//! A `forget` during the computation must win, because the new response may be based on outdated
//! data. The caller therefore leads the key's *guard*, an auxiliary record, while it computes.
//! `forget` evicts the guard before it changes the key's own record, and the guard is checked after
//! the claim. A concurrent `forget` thus either makes that check fail, or comes late enough to
//! invalidate the new lead or its response.

use std::sync::Arc;

use super::aux_keys::AuxRecord;
use super::claim::ClaimAttempt;
use super::request::{Begun, ClaimRequest};
use super::table::StoreTable;
use crate::error::{Error, ErrorKind};
use crate::store::Response;
use crate::table::internal::Refresh;

impl ClaimRequest {
    /// Converts this into a request for its key's guard. A key has one guard, whatever the
    /// fingerprint.
    pub fn into_guard(self) -> Self {
        let key = Arc::new(AuxRecord::Guard.key_of(&self.key));
        Self { key, fingerprint: None, renewal: None, at_most_once: false, ..self }
    }
}

impl StoreTable {
    /// Stores a response with the request's options, after waiting for any running work. Returns
    /// `Stale` if the lead with the ID `guard` has ended.
    pub fn replace(
        self: &Arc<Self>,
        request: ClaimRequest,
        guard: Option<u64>,
        response: &Response,
    ) -> Result<(), Error> {
        let driver = &self.driver;
        let check_guard = || guard.map_or(Ok(()), |guard| driver.renew(guard, None));
        // The claim discards the old response, so every check that is possible at this point runs
        // before the claim.
        driver.check_response_len(response)?;
        check_guard()?;
        let request = ClaimRequest { replaces: true, refresh: Refresh::Always, ..request };
        let Begun::Lead(lead) = ClaimAttempt::new(self, request, None).run()? else {
            return Err(Error::store("the store hasn't accepted the previous response yet"));
        };
        check_guard().inspect_err(|_| driver.release_unused(lead.id))?;
        driver.complete(lead.id, response, None).inspect_err(|error| match error.kind() {
            ErrorKind::TooLarge => driver.release_unused(lead.id),
            _ => driver.drop_lead(lead.id, driver.cleanup_deadline()),
        })
    }
}
