//! The outcome that a leader shares with its followers: a response, a stream or an error.

use std::io::{Cursor, Read};
use std::sync::Arc;

use ureq::http::Response;
use ureq::http::header::CONTENT_LENGTH;
use ureq::http::response::Parts;
use ureq::{Body, BodyReader};

use super::parts::{BodyError, ResponseHead, SharedFailure};
use super::policy;
use super::reader::Reader;
use super::settings::CallSettings;
use super::stream::SharedStream;
use crate::header_fields::CacheControl;

/// The value stored in the table.
pub(super) struct TableEntry {
    /// The write generation that the request observed.
    pub generation: u64,
    /// The leader's [`reader`](super::call::Call::reader).
    pub reader: Option<Reader>,
    pub outcome: SharedOutcome,
}

/// The result of a request, in a form that many callers can receive.
pub(super) enum SharedOutcome {
    Response {
        head: ResponseHead,
        body: Vec<u8>,
        /// The error that truncated the body, if any. Readers encounter it at the end of the body,
        /// as they would without the middleware.
        body_error: Option<BodyError>,
    },
    Stream(Arc<SharedStream>),
    Failure(SharedFailure),
}

/// A response classified by how it can be shared.
pub(super) enum ReceivedResponse {
    Buffered(SharedOutcome),
    /// The leader gets the original error and followers get a copy.
    Failed(SharedOutcome, ureq::Error),
    /// Too large to share. The leader gets the bytes already read, followed by the rest.
    TooLong(Response<Body>),
    /// The leader reads the body incrementally, and followers wait for all of it.
    Incremental(ResponseHead, BodyReader<'static>),
    /// The leader and its followers all read the body incrementally.
    Stream(ResponseHead, BodyReader<'static>),
}

/// The consumer of a response.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum ResponseConsumer {
    /// An [`Operation`](super::Operation), which may have to retry the request.
    Operation,
    /// All callers with an identical request.
    Followers { is_get: bool },
}

/// Buffers a response if it is small or only useful as a whole. Otherwise the leader reads it
/// incrementally.
pub(super) fn receive(
    result: Result<Response<Body>, ureq::Error>,
    max_len: usize,
    purpose: ResponseConsumer,
) -> ReceivedResponse {
    let response = match result {
        Ok(response) => response,
        Err(error) => {
            return ReceivedResponse::Failed(
                SharedOutcome::Failure(SharedFailure::of(&error)),
                error,
            );
        }
    };
    let (parts, body) = response.into_parts();
    let is_events = body.mime_type() == Some("text/event-stream");
    let is_lines = matches!(body.mime_type(), Some("application/x-ndjson" | "application/jsonl"));
    // The stream that a GET returns may be a session or a feed that each caller needs separately.
    // It is therefore shared only if it has `Cache-Control: public`.
    let is_public = CacheControl::of(&parts.headers).public;
    let is_shareable =
        matches!(purpose, ResponseConsumer::Followers { is_get } if !is_get || is_public);
    let is_stream = (is_events || is_lines) && is_shareable && parts.status.is_success();
    let is_long = body.content_length().is_some_and(|len| len > max_len as u64);
    if !is_stream && (is_long || is_events) {
        return ReceivedResponse::TooLong(Response::from_parts(parts, body));
    }
    let should_buffer =
        purpose == ResponseConsumer::Operation || should_buffer(&parts, body.mime_type());
    let head = ResponseHead::of(parts, &body);
    let mut reader = body.into_reader();
    if is_stream || !should_buffer {
        let variant =
            if is_stream { ReceivedResponse::Stream } else { ReceivedResponse::Incremental };
        return variant(head, reader);
    }
    let mut body = Vec::new();
    let read = reader.by_ref().take((max_len as u64).saturating_add(1)).read_to_end(&mut body);
    let body_error = read.err().map(|error| BodyError::with_original(error.into()));
    if body.len() > max_len {
        return ReceivedResponse::TooLong(head.respond(Cursor::new(body).chain(reader)));
    }
    ReceivedResponse::Buffered(SharedOutcome::Response { head, body, body_error })
}

/// Returns `true` if buffering costs the caller nothing: the response is small, empty, an error, or
/// JSON, which is unusable until it is complete.
fn should_buffer(parts: &Parts, mime: Option<&str>) -> bool {
    const MAX_SMALL_BODY: u64 = 1 << 20;
    let length = parts.headers.get(CONTENT_LENGTH).and_then(|it| it.to_str().ok()?.parse().ok());
    let has_no_body = matches!(parts.status.as_u16(), 204 | 304);
    has_no_body
        || !parts.status.is_success()
        || length.is_some_and(|length: u64| length <= MAX_SMALL_BODY)
        || mime.is_some_and(|mime| mime == "application/json" || mime.ends_with("+json"))
}

impl SharedOutcome {
    /// The error for followers if the leader timed out and the server may have executed the
    /// request.
    pub fn unknown() -> Self {
        let message = "an identical request timed out, and may have been executed; check whether it took effect, or send an Idempotency-Key";
        Self::Failure(SharedFailure::Other(message.into()))
    }

    /// Returns the response's head, or `None` if no response arrived.
    pub fn head(&self) -> Option<&Parts> {
        match self {
            Self::Response { head, .. } => Some(&head.parts),
            Self::Stream(stream) => Some(&stream.head.parts),
            Self::Failure(_) => None,
        }
    }

    pub fn is_failure(&self) -> bool {
        match self {
            Self::Response { head, .. } => head.parts.status.is_server_error(),
            Self::Stream(_) => false,
            Self::Failure(_) => true,
        }
    }

    /// Returns `true` if the leader's own timeout ended the request.
    pub fn is_timeout(&self) -> bool {
        let (Self::Response { body_error: Some(BodyError { failure, .. }), .. }
        | Self::Failure(failure)) = self
        else {
            return false;
        };
        matches!(failure, SharedFailure::Timeout(_))
    }

    /// Returns `true` for a failure or rejection that may be temporary and must not be cached.
    pub fn is_transient(&self) -> bool {
        let Self::Response { head, body_error, .. } = self else { return true };
        let status = head.parts.status.as_u16();
        body_error.as_ref().is_some_and(|it| !it.is_abandoned)
            || self.is_failure()
            || policy::is_retryable(status)
            || matches!(status, 401 | 403 | 409)
    }

    /// Returns `true` for a 409 that a retry cannot resolve.
    pub fn is_conflict(&self) -> bool {
        let Self::Response { head, body, .. } = self else { return false };
        head.parts.status == 409 && !policy::is_in_progress(&head.parts.headers, body)
    }

    /// Returns `true` if the response has `Cache-Control: no-store`.
    pub fn is_no_store(&self) -> bool {
        matches!(self, Self::Response { head, .. } if CacheControl::of(&head.parts.headers).no_store)
    }

    /// Returns the approximate size in bytes.
    pub fn len(&self) -> usize {
        match self {
            Self::Response { head, body, .. } => {
                let headers = head.parts.headers.iter();
                body.len() + headers.map(|(name, it)| name.as_str().len() + it.len()).sum::<usize>()
            }
            Self::Stream(_) | Self::Failure(_) => 0,
        }
    }

    /// Like `to_response`, but returns the error immediately if the body is truncated.
    pub fn to_complete_response(
        &self,
        settings: &CallSettings,
    ) -> Result<Response<Body>, ureq::Error> {
        match self {
            Self::Response { body_error: Some(body_error), .. } => Err(body_error.take()),
            _ => self.to_response(settings),
        }
    }

    /// Returns a copy of the outcome, converted according to the caller's settings.
    pub fn to_response(&self, settings: &CallSettings) -> Result<Response<Body>, ureq::Error> {
        match self {
            Self::Response { head, body, body_error } => {
                settings.apply(head.clone().respond_with(body.clone(), body_error.as_ref()))
            }
            Self::Stream(stream) => settings.apply(stream.respond()),
            Self::Failure(failure) => Err(failure.to_error()),
        }
    }
}
