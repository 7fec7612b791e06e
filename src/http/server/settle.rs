//! Settles a lead by the response of its request. `../answer` decides how.

use std::time::Duration;

use http::{Response, StatusCode};

use super::{Idempotency, Keyed};
use crate::error::{Error, ErrorKind};
use crate::http::headers::fields;
use crate::http::outcome::settlement::{Settlement, Settles};
use crate::http::outcome::{AppResponse, Content};
use crate::http::rules::Keep;
use crate::idempotency::Lead;
use crate::response::Response as Kept;

impl Idempotency {
    /// Settles the lead by the response: see the table of the [module](crate::http).
    ///
    /// # Errors
    /// If the store can't be reached, the client can have the response anyway, and the next attempt learns that there was one.
    /// [`Invalid`](ErrorKind::Invalid): the header `Onceflight-Keep` can't be read, and was ignored.
    pub fn settle_for(
        &self,
        keyed: &Keyed,
        lead: Lead<'_>,
        response: &Response<Vec<u8>>,
    ) -> Result<(), Error> {
        self.conclude(Some(keyed), lead, response, whole(response)).1
    }

    /// Does what [`settle_for`](Self::settle_for) does, without knowing the request. So a redirect counts by its status
    /// alone, and a replay has no `Set-Cookie`.
    ///
    /// # Errors
    /// Those of [`settle_for`](Self::settle_for).
    pub fn settle(&self, lead: Lead<'_>, response: &Response<Vec<u8>>) -> Result<(), Error> {
        self.conclude(None, lead, response, whole(response)).1
    }

    /// Settles the lead for a response that is too large to keep. A retry learns its status.
    ///
    /// # Errors
    /// Those of [`settle_for`](Self::settle_for).
    pub fn settle_unkept(&self, lead: Lead<'_>, status: StatusCode) -> Result<(), Error> {
        let mut response = Response::new(());
        *response.status_mut() = status;
        self.settle_without_body(lead, &response)
    }

    /// Does what [`settle_unkept`](Self::settle_unkept) does, and also considers the response's headers.
    ///
    /// # Errors
    /// Those of [`settle_for`](Self::settle_for).
    pub fn settle_without_body<B>(
        &self,
        lead: Lead<'_>,
        response: &Response<B>,
    ) -> Result<(), Error> {
        self.conclude(None, lead, response, Content::TooLarge).1
    }

    /// What a response says about its request, by these rules: see the table of the [module](crate::http).
    pub fn keep_of(&self, keyed: &Keyed, response: &Response<impl AsRef<[u8]>>) -> Keep {
        self.read(Some(keyed), response, whole(response), |it| self.rules.verdict(it).keep)
    }

    /// Turns a response into the form that is kept, if you settle a lead yourself. A replay has no `Set-Cookie`.
    pub fn keep(&self, response: &Response<Vec<u8>>) -> Kept {
        let data = self.read(None, response, whole(response), |it| self.rules.record(it));
        Kept::new(response.status().as_u16().into(), &data.unwrap_or_default())
    }

    /// Returns how the lead was to be settled, and how that went.
    pub(super) fn conclude<B>(
        &self,
        keyed: Option<&Keyed>,
        lead: Lead<'_>,
        response: &Response<B>,
        content: Content<'_>,
    ) -> (Settlement, Result<(), Error>) {
        self.read(keyed, response, content, |answer| {
            let settlement = self.rules.settlement(answer);
            let settled = settlement.carry_out(&mut Some(lead)).and_then(|()| answer.check());
            (settlement, settled)
        })
    }

    /// Calls `with` with a response as the rules know it.
    pub(super) fn read<B, T>(
        &self,
        keyed: Option<&Keyed>,
        response: &Response<B>,
        content: Content<'_>,
        with: impl FnOnce(&AppResponse<'_>) -> T,
    ) -> T {
        let (request, headers) = (keyed.map(|it| &it.request), fields(response.headers()));
        let mut answer = AppResponse::new(request, response.status(), &headers, content);
        answer.on_doubt.at_most_once = self.rules.at_most_once;
        with(&answer)
    }
}

pub(super) fn whole(response: &Response<impl AsRef<[u8]>>) -> Content<'_> {
    Content::Whole { body: response.body().as_ref(), trailers: &[] }
}

/// `None` once the lead is over.
impl Settles for Option<Lead<'_>> {
    fn complete(&mut self, status: i32, data: &[u8], ttl: Option<Duration>) -> Result<(), Error> {
        let (lead, kept) = (self.take().ok_or(ErrorKind::Stale)?, Kept::new(status, data));
        let completed = match ttl {
            Some(ttl) => lead.complete_for(kept, ttl),
            None => lead.complete(kept),
        };
        completed.map_err(|refused| {
            *self = refused.lead;
            refused.error
        })
    }

    fn free(&mut self, status: i32, shared: Option<&[u8]>) -> Result<(), Error> {
        let lead = self.take().ok_or(ErrorKind::Stale)?;
        match shared {
            Some(data) => lead.reject_with(Kept::new(status, data)),
            None => lead.cancel(),
        }
    }

    fn abandon(&mut self, status: i32, shared: Option<&[u8]>) -> Result<(), Error> {
        let lead = self.take().ok_or(ErrorKind::Stale)?;
        match shared {
            Some(data) => lead.abandon_with(Kept::new(status, data)),
            None => lead.abandon(),
        }
    }

    fn explain(&mut self, text: &str) {
        let _ = self.as_ref().map(|lead| lead.explain_failure(text));
    }

    fn set_checkpoint(&mut self, checkpoint: &[u8]) -> bool {
        self.as_ref().is_some_and(|lead| lead.set_checkpoint(checkpoint).is_ok())
    }
}
