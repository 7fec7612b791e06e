//! Builds the first response, replays and rejections for clients. `../reply` decides their content.

use http::{HeaderMap, HeaderValue, Method, Response};

use super::{Idempotency, Keyed};
use crate::error::{Error, ErrorKind};
use crate::http::headers::KEEP;
use crate::http::problem::Problem;
use crate::http::request::{Recipient, RequestSummary};
use crate::response::Response as StoredResponse;

impl Idempotency {
    /// Like [`first_to`](Self::first_to), for a POST.
    pub fn first(&self, response: Response<Vec<u8>>) -> Response<Vec<u8>> {
        self.first_to(&Method::POST, response)
    }

    /// Prepares the handler's response for the first caller, after the lead is settled. It removes
    /// `Onceflight-Keep`, and applies [`created_then_ok`](super::Builder::created_then_ok) if that
    /// is set.
    pub fn first_to<B>(&self, method: &Method, response: Response<B>) -> Response<B> {
        self.first_with(None, method, response)
    }

    /// Like [`first_to`](Self::first_to), but sets `Onceflight-Keep` to `for_proxy`.
    pub(crate) fn first_with<B>(
        &self,
        for_proxy: Option<HeaderValue>,
        method: &Method,
        mut response: Response<B>,
    ) -> Response<B> {
        match for_proxy {
            Some(for_proxy) => response.headers_mut().insert(KEEP, for_proxy),
            None => response.headers_mut().remove(KEEP),
        };
        *response.status_mut() = self.rules.first_status(method, response.status());
        response
    }

    /// Returns the stored response for a retry, with `Idempotent-Replayed: true`. It has
    /// `Set-Cookie` only if the retry has the cookies of the first request. A retry with a short
    /// key also needs a session or a token of its own to receive a new cookie.
    ///
    /// A retry without a principal gets [`CarriedOut`](Problem::CarriedOut) instead if its cookies
    /// or credential headers differ from those of the first request.
    pub fn replay_for(
        &self,
        keyed: &Keyed,
        method: &Method,
        stored: &StoredResponse,
    ) -> Response<Vec<u8>> {
        let RequestSummary { recipient, client, credentials, .. } = &keyed.request;
        let reply = self.rules.replay(
            recipient,
            *client,
            keyed.guessable.as_ref(),
            credentials.as_ref(),
            method,
            (stored.status(), stored.data()),
        );
        let is_unknown = reply.problem == Some(Problem::OutcomeUnknown);
        let mut response = reply.into_response();
        if is_unknown {
            response.extensions_mut().insert(Error::from(ErrorKind::Unknown));
        }
        response
    }

    /// Decodes a stored response for `onceflight inspect`. An operator can read the whole store, so
    /// this doesn't check who may read the response. Never send the result to a client.
    #[doc(hidden)]
    pub fn inspect(&self, stored: &StoredResponse) -> Response<Vec<u8>> {
        let record = (stored.status(), stored.data());
        self.rules
            .replay(&Recipient::default(), None, None, None, &Method::POST, record)
            .into_response()
    }

    /// Like [`refusal_to`](Self::refusal_to), but without the request. The result is always a
    /// problem document.
    pub fn refusal(&self, problem: &Problem) -> Response<Vec<u8>> {
        self.refuse(&Recipient::default(), problem)
    }

    /// Returns the response for a problem: a problem document, a page if the request's `Accept`
    /// prefers HTML, or a gRPC status for a gRPC call. The response's extensions also contain the
    /// problem.
    pub fn refusal_to(&self, request: &HeaderMap, problem: &Problem) -> Response<Vec<u8>> {
        self.refuse(&Recipient::of(request), problem)
    }

    pub(crate) fn refuse(&self, to: &Recipient, problem: &Problem) -> Response<Vec<u8>> {
        self.rules.refusal(to, problem).into_response()
    }

    /// Returns a rejection with `error` in its extensions, for the server's log.
    pub(crate) fn refuse_with_error(
        &self,
        to: &Recipient,
        problem: &Problem,
        error: Error,
    ) -> Response<Vec<u8>> {
        let mut response = self.refuse(to, problem);
        response.extensions_mut().insert(error);
        response
    }
}
