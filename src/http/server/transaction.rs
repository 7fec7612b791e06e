//! Runs a handler and stores its response in one transaction.

use std::time::Duration;

use http::{Request, Response};

use super::settle::whole_content;
use super::{Execution, Idempotency, Keyed};
use crate::error::{Error, ErrorKind};
use crate::http::headers::{KEEP, NO};
use crate::http::outcome::OnDoubt;
use crate::http::outcome::settlement::SettleLead;
use crate::http::problem::Problem;
use crate::http::record::NOT_KEPT;
use crate::http::request::{Recipient, remove_keep_header};
use crate::http::rules::Keep;
use crate::idempotency::{BeginIn, LeadIn, RefusedIn, Uncommitted};
use crate::response::Response as StoredResponse;
use crate::store::Transaction;

impl Idempotency {
    /// Like [`handle`](Self::handle), but inside a transaction on the database that has the
    /// records. The handler's rows and the request's record commit atomically.
    ///
    /// | the handler's response | the transaction | the key |
    /// |-|-|-|
    /// | is stored: [`Keep::Response`](crate::http::Keep::Response) | commits | replays it |
    /// | is 402, 409, 422 or a redirect to a login | commits | is released |
    /// | is another 3xx or 4xx, such as 307 or 400 | commits | replays it if the handler has written, and is otherwise released |
    /// | is a 200 for a GraphQL or JSON-RPC call that failed during execution | commits | is blocked for its TTL, or released with `at_most_once(false)` |
    /// | is 401, 403, 404, 405, 408, 412, 421, 425, 428, 429 or a 5xx, or the handler panics | is rolled back | is unchanged; the next waiting request is executed |
    ///
    /// With `Onceflight-Keep: yes`, any response is stored. With `Retry-After`, any 4xx rolls the
    /// transaction back. A write that changes no row or is undone may count too. On MySQL, detecting
    /// writes costs each execution a round trip.
    ///
    /// A handler therefore reports a failure by its status. If the record's write or the commit
    /// fails, the client gets [`CommitFailed`](Problem::CommitFailed), and the next request with the
    /// key finds out whether the transaction was committed.
    ///
    /// Begin the transaction just for this call, because the transaction keeps its locks while the
    /// request waits for an earlier request with the same key. A request that has no key and needs
    /// none also runs in the transaction.
    ///
    /// A rollback leaves no effect, so a request is executed again after a 500 or a crash. A
    /// verified user's new UUID takes two more writes than with `handle`.
    ///
    /// **Don't serve one route with both methods.** If two users send the same UUID, concurrent
    /// duplicates of the second user's request could then both be executed.
    pub fn handle_in<B: AsRef<[u8]>, T: Transaction>(
        &self,
        request: Request<B>,
        mut tx: T,
        handler: impl FnOnce(Request<B>, &mut T) -> Response<Vec<u8>>,
    ) -> Response<Vec<u8>> {
        let to = Recipient::of(request.headers());
        let keyed = match self.identify(&request) {
            Ok(Some(keyed)) => keyed,
            Ok(None) => {
                let mut response = self.unkeyed(request, |request| handler(request, &mut tx));
                let commits =
                    self.with_app_response(None, &response, whole_content(&response), |it| {
                        self.rules.commits(it)
                    });
                remove_keep_header(to.is_proxy, response.headers_mut());
                if commits && let Err(error) = tx.check().and_then(|()| tx.commit()) {
                    return self.refuse_with_error(&to, &Problem::CommitFailed, error);
                }
                return response;
            }
            Err(problem) => return self.refuse(&to, &problem),
        };
        // A lost transaction is rolled back, so its request is safe to repeat.
        match self.request(&keyed).blocks_by_default(false).same_thread().claim_in(&mut tx) {
            Ok(BeginIn::Lead(lead)) => self.lead_in(&keyed, lead, request, tx, handler),
            Ok(BeginIn::Shared(stored) | BeginIn::Replayed(stored)) => {
                self.replay_for(&keyed, request.method(), &stored)
            }
            // Another program that uses the same keys has declined to share its result: see
            // `handle`.
            Ok(BeginIn::Bypass) => self.refuse(&to, &Problem::InProgress),
            Err(error) => self.refuse_with_error(&to, &Problem::of(&error), error),
        }
    }

    fn lead_in<B, T: Transaction>(
        &self,
        keyed: &Keyed,
        lead: LeadIn<'_>,
        mut request: Request<B>,
        mut tx: T,
        handler: impl FnOnce(Request<B>, &mut T) -> Response<Vec<u8>>,
    ) -> Response<Vec<u8>> {
        request.extensions_mut().insert(Execution::in_transaction(&keyed.key, &lead));
        let method = request.method().clone();
        let to = &keyed.request.recipient;
        let mark = match tx.mark_writes() {
            Ok(mark) => mark,
            Err(error) => {
                drop(tx);
                return self.refuse_with_error(to, &Problem::of(&error), error);
            }
        };
        let response = handler(request, &mut tx);
        let content = whole_content(&response);
        let settlement = self.with_app_response(Some(keyed), &response, content, |app_response| {
            if !self.rules.commits(app_response) {
                return None;
            }
            // After an error, writing the record fails too, unless the transaction can still commit.
            if self.rules.may_follow_payment(app_response)
                && tx.has_written_since(mark).unwrap_or(true)
            {
                app_response.known = Some(Keep::Response);
            }
            Some(self.rules.settlement(app_response))
        });
        let Some(settlement) = settlement else {
            // The transaction must be rolled back before the lead is dropped, because dropping the
            // lead lets the next follower claim the key.
            drop(tx);
            return self.first_with(to.is_proxy.then_some(NO), &method, response);
        };
        let is_at_most_once = self.on_doubt() == OnDoubt::AtMostOnce;
        let unknown = is_at_most_once.then(|| self.rules.unknown_record());
        let mut tx_lead = TransactionLead { lead: Some(lead), tx: &mut tx, written: None, unknown };
        let carried_out = settlement.apply(&mut tx_lead);
        let written = carried_out.and_then(|()| tx_lead.written.ok_or(ErrorKind::Stale.into()));
        match written.and_then(|written| written.commit(tx)) {
            Ok(()) => self.first_with(settlement.for_proxy, &method, response),
            // The handler has run, so no error may tell the client that nothing was executed.
            Err(error) => {
                let mut refusal = self.refuse_with_error(to, &Problem::CommitFailed, error);
                if to.is_proxy {
                    // The proxy may safely forward a retry, because this server finds out from the
                    // retry's key whether the commit succeeded.
                    refusal.headers_mut().insert(KEEP, NO);
                }
                refusal
            }
        }
    }
}

/// A lead that ends with its transaction's commit.
struct TransactionLead<'t, 'x, T> {
    lead: Option<LeadIn<'t>>,
    tx: &'x mut T,
    written: Option<Uncommitted<'t>>,
    /// With `at_most_once`, the record that rejects all retries.
    unknown: Option<Vec<u8>>,
}

impl<'t, T: Transaction> TransactionLead<'t, '_, T> {
    fn write(
        &mut self,
        write: impl FnOnce(LeadIn<'t>, &mut T) -> Result<Uncommitted<'t>, RefusedIn<'t>>,
    ) -> Result<(), Error> {
        let written = write(self.lead.take().ok_or(ErrorKind::Stale)?, self.tx);
        self.written = Some(written.map_err(|refused| {
            self.lead = refused.lead;
            refused.error
        })?);
        Ok(())
    }
}

impl<T: Transaction> SettleLead for TransactionLead<'_, '_, T> {
    fn complete(&mut self, status: i32, data: &[u8], ttl: Option<Duration>) -> Result<(), Error> {
        self.write(|mut lead, tx| {
            if let Some(ttl) = ttl {
                lead.keep_for(ttl);
            }
            lead.complete_in(tx, StoredResponse::new(status, data))
        })
    }

    fn free(&mut self, status: i32, shared: Option<&[u8]>) -> Result<(), Error> {
        let data = shared.unwrap_or(NOT_KEPT);
        match self.write(|lead, tx| lead.cancel_in(tx, StoredResponse::new(status, data))) {
            // If the transaction doesn't support releasing the key, the response is stored instead.
            Err(error) if error.kind() == ErrorKind::Invalid && self.lead.is_some() => {
                self.complete(status, data, None).or_else(|error| match error.kind() {
                    ErrorKind::TooLarge => self.complete(status, NOT_KEPT, None),
                    _ => Err(error),
                })
            }
            written => written,
        }
    }

    /// A lead in a transaction can't be abandoned. If `at_most_once` is set, this method stores an
    /// `outcome-unknown` rejection. Otherwise it releases the key.
    fn abandon(&mut self, status: i32, shared: Option<&[u8]>) -> Result<(), Error> {
        match self.unknown.take() {
            Some(unknown) => {
                self.complete(Problem::OutcomeUnknown.status().as_u16().into(), &unknown, None)
            }
            None => self.free(status, shared),
        }
    }
}
