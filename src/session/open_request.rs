//! The request in progress between `begin` and `record`. A table has at most one.
//!
//! `apply` performs both steps in one call, so it stores an [`OpenRequest`] only if the execution
//! panics.

use super::builder::Limits;
use super::client::Session;
use super::lru::ClientSlot;
use super::reply::{SessionReply, too_large};
use super::request::SessionRequest;
use crate::error::Error;
use crate::fingerprint::Fingerprint;
use crate::response::Response;

/// A request that has begun and whose response has not been recorded yet.
pub(super) struct OpenRequest {
    pub slot: ClientSlot,
    pub incarnation: u64,
    pub seq: u64,
    pub digest: Option<Fingerprint>,
    /// A reply that this request has acknowledged. The reply's allocation can be reused.
    pub spare: Option<SessionReply>,
    /// Whether the execution ended with an error. See `SessionTable::fail`.
    pub failed: bool,
}

/// The result of looking up a request in its session.
pub(super) enum RequestLookup<'a> {
    Lead(VacantReply<'a>),
    Replayed(Response),
}

/// The parts of the session and the table that are needed to record a new request's response.
pub(super) struct VacantReply<'a> {
    pub slot: ClientSlot,
    pub session: &'a mut Session,
    pub limits: &'a Limits,
    /// Total size of all cached responses in the table.
    pub bytes: u64,
    pub spare: Option<SessionReply>,
    pub open: &'a mut Option<OpenRequest>,
}

impl<'a> VacantReply<'a> {
    /// Marks the request as in progress until its response is recorded.
    #[inline(always)]
    pub fn open(&mut self, request: &SessionRequest<'_>) {
        let SessionRequest { incarnation, seq, digest, .. } = *request;
        let spare = self.spare.take();
        *self.open =
            Some(OpenRequest { slot: self.slot, incarnation, seq, digest, spare, failed: false });
    }

    /// Returns a guard that marks the request as in progress if its execution panics. The caller
    /// must `forget` the guard on success.
    #[inline(always)]
    pub fn open_on_panic<'e, 'r>(
        &'e mut self,
        request: &'e SessionRequest<'r>,
    ) -> OpenOnPanic<'e, 'a, 'r> {
        OpenOnPanic(self, request)
    }

    /// Caches the response. If it exceeds a limit, stores a tombstone and returns `TooLarge`.
    #[inline(always)]
    pub fn record(
        self,
        seq: u64,
        digest: Option<&Fingerprint>,
        status: i32,
        data: &[u8],
    ) -> Result<Response, Error> {
        let Self { session, limits, bytes, spare, .. } = self;
        let len = data.len() as u64;
        if len > limits.max_response_len
            || len > limits.max_session_bytes.saturating_sub(session.bytes())
            || limits.refuse_when_full && len > limits.remaining_capacity(bytes)
        {
            session.put(seq, SessionReply::tombstone(status, digest));
            return Err(too_large());
        }
        let (reply, response) = SessionReply::reusing(spare, status, data, digest);
        session.put(seq, reply);
        Ok(response)
    }
}

/// See [`VacantReply::open_on_panic`].
pub(super) struct OpenOnPanic<'e, 'a, 'r>(&'e mut VacantReply<'a>, &'e SessionRequest<'r>);

impl Drop for OpenOnPanic<'_, '_, '_> {
    #[cold]
    fn drop(&mut self) {
        self.0.open(self.1);
    }
}
