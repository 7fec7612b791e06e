//! One transaction around what a handler writes and the record of its request.

use std::time::Duration;

use http::{Request, Response};

use super::settle::whole;
use super::{Execution, Idempotency, Keyed};
use crate::error::{Error, ErrorKind};
use crate::http::headers::{KEEP, NO};
use crate::http::outcome::settlement::Settles;
use crate::http::problem::Problem;
use crate::http::record::NOT_KEPT;
use crate::http::request::{Recipient, hide_keep};
use crate::idempotency::{BeginIn, LeadIn, RefusedIn, Uncommitted};
use crate::response::Response as Kept;
use crate::store::Transaction;

impl Idempotency {
    /// Does what [`handle`](Self::handle) does, inside a transaction on the database that has the records. The handler's rows
    /// and the record of the request commit together, or neither does.
    ///
    /// | the handler answers | the transaction | the key |
    /// |-|-|-|
    /// | with a response that is kept: [`Keep::Response`](crate::http::Keep::Response) | commits | replays it |
    /// | with another 3xx, or a 4xx such as 402, 409 or 422 | commits | is free |
    /// | with 200 and a call of GraphQL or JSON-RPC that failed on the way | commits | is free. With `at_most_once` it refuses for its ttl |
    /// | with 401, 403, 404, 405, 408, 412, 421, 425, 428, 429, or a 5xx; or it panics | is rolled back: nothing happened | is as before; the next caller that waits is executed |
    ///
    /// `Onceflight-Keep: yes` makes any response one that is kept. With `Retry-After`, any 4xx is rolled back.
    ///
    /// So a handler that fails says so by its status. If the commit fails, the client gets
    /// [`CommitFailed`](Problem::CommitFailed), and the next request with the key finds out whether it was committed.
    ///
    /// Begin the transaction for this call, because its locks stay while the request waits for another one with its key. A
    /// request without a key that needs none is handled in the transaction, too.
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
                    self.read(None, &response, whole(&response), |it| self.rules.commits(it));
                hide_keep(to.is_proxy, response.headers_mut());
                if commits && let Err(error) = tx.check().and_then(|()| tx.commit()) {
                    return self.refused(&to, &Problem::CommitFailed, error);
                }
                return response;
            }
            Err(problem) => return self.refuse(&to, &problem),
        };
        match self.request(&keyed).same_thread().claim_in(&mut tx) {
            Ok(BeginIn::Lead(lead)) => self.lead_in(&keyed, lead, request, tx, handler),
            Ok(BeginIn::Shared(kept) | BeginIn::Replayed(kept)) => {
                self.replay_for(&keyed, request.method(), &kept)
            }
            // As in `handle`.
            Ok(BeginIn::Bypass) => self.refuse(&to, &Problem::InProgress),
            Err(error) => self.refused(&to, &Problem::of(&error), error),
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
        request.extensions_mut().insert(Execution::inside(&keyed.key, &lead));
        let (method, to) = (request.method().clone(), &keyed.request.recipient);
        let response = handler(request, &mut tx);
        let (commits, settlement) = self.read(Some(keyed), &response, whole(&response), |it| {
            (self.rules.commits(it), self.rules.settlement(it))
        });
        if !commits {
            // Before the lead is, which gives the next in line its turn.
            drop(tx);
            return self.first_with(to.is_proxy.then_some(NO), &method, response);
        }
        let unknown = self.rules.at_most_once.then(|| self.rules.unknown_record());
        let mut inside = Inside { lead: Some(lead), tx: &mut tx, written: None, unknown };
        let carried_out = settlement.carry_out(&mut inside);
        let written = carried_out.and_then(|()| inside.written.ok_or(ErrorKind::Stale.into()));
        match written.map(|written| written.commit(tx)) {
            Ok(Ok(())) => self.first_with(settlement.for_proxy, &method, response),
            Ok(Err(error)) => {
                let mut refusal = self.refused(to, &Problem::CommitFailed, error);
                if to.is_proxy {
                    // With its key, the next request finds out.
                    refusal.headers_mut().insert(KEEP, NO);
                }
                refusal
            }
            Err(error) => self.refused(to, &Problem::of(&error), error),
        }
    }
}

/// A lead that ends with its transaction's commit.
struct Inside<'t, 'x, T> {
    lead: Option<LeadIn<'t>>,
    tx: &'x mut T,
    written: Option<Uncommitted<'t>>,
    /// The record that refuses all retries, if nothing may be repeated.
    unknown: Option<Vec<u8>>,
}

impl<'t, T: Transaction> Inside<'t, '_, T> {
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

impl<T: Transaction> Settles for Inside<'_, '_, T> {
    fn complete(&mut self, status: i32, data: &[u8], ttl: Option<Duration>) -> Result<(), Error> {
        self.write(|mut lead, tx| {
            if let Some(ttl) = ttl {
                lead.keep_for(ttl);
            }
            lead.complete_in(tx, Kept::new(status, data))
        })
    }

    fn free(&mut self, status: i32, shared: Option<&[u8]>) -> Result<(), Error> {
        let data = shared.unwrap_or(NOT_KEPT);
        match self.write(|lead, tx| lead.cancel_in(tx, Kept::new(status, data))) {
            // A transaction that can't give the key back keeps the response.
            Err(error) if error.kind() == ErrorKind::Invalid && self.lead.is_some() => {
                self.complete(status, data, None).or_else(|error| match error.kind() {
                    ErrorKind::TooLarge => self.complete(status, NOT_KEPT, None),
                    _ => Err(error),
                })
            }
            written => written,
        }
    }

    /// A transaction has no statement that abandons.
    fn abandon(&mut self, status: i32, shared: Option<&[u8]>) -> Result<(), Error> {
        match self.unknown.take() {
            Some(unknown) => {
                self.complete(Problem::OutcomeUnknown.status().as_u16().into(), &unknown, None)
            }
            None => self.free(status, shared),
        }
    }
}
