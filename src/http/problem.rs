//! The reasons for a rejection, as problem details (RFC 9457).

use http::StatusCode;

use super::headers::{status, valid_status};
use crate::error::{Error, ErrorKind};

/// The reason why a request was rejected.
///
/// | problem | status | its type's last part |
/// |-|-|-|
/// | `KeyMissing` | 400 | `key-missing` |
/// | `KeyInvalid` | 400 | `key-invalid` |
/// | `RequestIncomplete` | 400 | `request-incomplete` |
/// | `LengthRequired` | 411 | `length-required` |
/// | `KeyReused` | 422 | `key-reused` |
/// | `InProgress` | 409, `Retry-After` | `in-progress` |
/// | `OutcomeUnknown` | 409 | `outcome-unknown` |
/// | `ResponseNotKept` | 409 | `response-not-kept` |
/// | `CarriedOut` | 409 | `carried-out` |
/// | `RequestTooLarge` | 413 | `request-too-large` |
/// | `NotAccepted` | a 4xx | `not-accepted` |
/// | `Unavailable` | 503, `Retry-After` | `unavailable` |
/// | `Overloaded` | 503, `Retry-After` | `overloaded` |
/// | `CommitFailed` | 503, `Retry-After` | `commit-failed` |
/// | `NothingHappened` | 503, `Retry-After` | `nothing-happened` |
/// | `RecordCorrupt` | 500 | `record-corrupt` |
/// | `NoResponse` | 500 or 502 | `no-response` |
///
/// ```
/// use http::Request;
/// use onceflight::IdempotencyTable;
/// use onceflight::http::{Idempotency, Problem};
/// use onceflight::store::MemoryStore;
/// use std::sync::Arc;
///
/// let idempotency = Idempotency::new(IdempotencyTable::over(Arc::new(MemoryStore::new()))?);
/// let request = Request::post("/payments").body("100 cents").unwrap(); // without a key
/// let problem = idempotency.identify(&request).unwrap_err();
/// assert_eq!(problem, Problem::KeyMissing);
/// assert_eq!(idempotency.refusal(&problem).status(), 400);
/// # Ok::<(), onceflight::Error>(())
/// ```
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Problem {
    /// The request needs a key, and has none.
    KeyMissing,
    /// The key is invalid, for this reason.
    KeyInvalid(&'static str),
    /// The key was used with another payload.
    KeyReused,
    /// An earlier request with the key is still in progress.
    InProgress,
    /// An earlier request with the key may have been executed.
    OutcomeUnknown,
    /// The request was executed, but its response isn't stored: the response was too large or
    /// truncated, or an operator settled the request or dropped the response.
    ResponseNotKept(StatusCode),
    /// The body exceeds the limit for requests with a key.
    RequestTooLarge {
        /// The body's length in bytes.
        len: usize,
        /// The limit in bytes.
        most: usize,
    },
    /// The body ended prematurely. This is for servers that read requests themselves.
    RequestIncomplete,
    /// The body is chunked, which this server doesn't support. This is for servers that read
    /// requests themselves.
    LengthRequired,
    /// The store can't be reached, and this request wasn't executed.
    Unavailable,
    /// Too many requests are in progress, and this one wasn't executed.
    Overloaded,
    /// The transaction's commit failed, or its acknowledgement was lost.
    CommitFailed,
    /// The handler failed, and reported that nothing happened. This is for servers whose handlers
    /// can make such a report without returning a response.
    NothingHappened,
    /// The stored response can't be read.
    RecordCorrupt,
    /// The request was accepted, but its execution ended without a complete response. The client
    /// gets this status.
    NoResponse(StatusCode),
    /// A request with this key was executed, but the server can't confirm that the current
    /// caller sent it. The response is therefore withheld.
    CarriedOut,
    /// The handler has rejected the request that the client is polling for, with this status. The
    /// handler's own response isn't stored.
    NotAccepted(StatusCode),
}

// gRPC clients don't read problem documents, so rejections use these status codes.
const UNKNOWN: u8 = 2;
/// Nothing was executed, and the request must not be repeated unchanged.
const INVALID_ARGUMENT: u8 = 3;
/// The caller must check the outcome before it continues.
const FAILED_PRECONDITION: u8 = 9;
/// The client should retry with the same key.
const ABORTED: u8 = 10;
/// Clients retry automatically.
const UNAVAILABLE: u8 = 14;
const DATA_LOSS: u8 = 15;

impl Problem {
    /// Converts an error from the table into the problem that the client gets. The problem omits
    /// the error's message, which is meant for the operator.
    pub fn of(error: &Error) -> Self {
        match error.kind() {
            ErrorKind::Mismatch => Self::KeyReused,
            ErrorKind::Timeout | ErrorKind::Cancelled | ErrorKind::WouldDeadlock => {
                Self::InProgress
            }
            ErrorKind::Unknown => Self::OutcomeUnknown,
            // This error occurs only if code other than this module wrote the record. When a
            // response is too large, this module stores `NOT_KEPT` as its data instead.
            ErrorKind::NotKept => {
                Self::ResponseNotKept(error.status().and_then(valid_status).unwrap_or_default())
            }
            ErrorKind::Overloaded => Self::Overloaded,
            ErrorKind::TooLarge => Self::KeyInvalid("The key is longer than this server accepts"),
            _ => Self::Unavailable,
        }
    }

    /// Returns the HTTP status for this problem.
    pub fn status(&self) -> StatusCode {
        status(self.codes().1)
    }

    /// Returns the last part of the problem's type, which never changes.
    pub fn name(&self) -> &'static str {
        self.codes().0
    }

    pub(super) fn grpc_status(&self) -> u8 {
        self.codes().2
    }

    /// Returns whether the same request may succeed later.
    pub(super) fn is_temporary(&self) -> bool {
        matches!(self.grpc_status(), ABORTED | UNAVAILABLE)
    }

    /// Returns the problem's name, HTTP status and gRPC status.
    fn codes(&self) -> (&'static str, u16, u8) {
        match self {
            Self::KeyMissing => ("key-missing", 400, INVALID_ARGUMENT),
            Self::KeyInvalid(_) => ("key-invalid", 400, INVALID_ARGUMENT),
            Self::RequestIncomplete => ("request-incomplete", 400, INVALID_ARGUMENT),
            Self::LengthRequired => ("length-required", 411, INVALID_ARGUMENT),
            Self::RequestTooLarge { .. } => ("request-too-large", 413, INVALID_ARGUMENT),
            Self::KeyReused => ("key-reused", 422, FAILED_PRECONDITION),
            Self::OutcomeUnknown => ("outcome-unknown", 409, FAILED_PRECONDITION),
            Self::ResponseNotKept(_) => ("response-not-kept", 409, FAILED_PRECONDITION),
            Self::CarriedOut => ("carried-out", 409, FAILED_PRECONDITION),
            Self::NotAccepted(status) => ("not-accepted", status.as_u16(), FAILED_PRECONDITION),
            Self::InProgress => ("in-progress", 409, ABORTED),
            Self::Unavailable => ("unavailable", 503, UNAVAILABLE),
            Self::Overloaded => ("overloaded", 503, UNAVAILABLE),
            Self::CommitFailed => ("commit-failed", 503, UNAVAILABLE),
            Self::NothingHappened => ("nothing-happened", 503, UNAVAILABLE),
            Self::RecordCorrupt => ("record-corrupt", 500, DATA_LOSS),
            Self::NoResponse(status) => ("no-response", status.as_u16(), UNKNOWN),
        }
    }

    pub(super) fn title(&self) -> &'static str {
        match self {
            Self::KeyMissing => "An Idempotency-Key is required",
            Self::KeyInvalid(_) => "The Idempotency-Key is invalid",
            Self::KeyReused => "The Idempotency-Key was used with another payload",
            Self::InProgress => "A request with this Idempotency-Key is in progress",
            Self::OutcomeUnknown => "It is unknown whether the request was executed",
            Self::ResponseNotKept(_) => "The request was executed, but its response wasn't kept",
            Self::CarriedOut => "A request with this key was carried out",
            Self::NotAccepted(_) => "The request was not accepted",
            Self::RequestTooLarge { .. } => "The request is too large",
            Self::RequestIncomplete => "The request is incomplete",
            Self::LengthRequired => "The request needs a Content-Length",
            Self::Unavailable => "The server can't check the Idempotency-Key",
            Self::Overloaded => "Too many requests are in progress",
            Self::CommitFailed => "It isn't known yet whether the request was executed",
            Self::NothingHappened => "The request wasn't executed",
            Self::RecordCorrupt => "The stored response can't be read",
            Self::NoResponse(_) => "There is no response to the request",
        }
    }

    /// Returns the problem's `detail`: its cause, and how the client can proceed without a second
    /// execution.
    pub(crate) fn detail(&self) -> String {
        let text = match self {
            Self::KeyMissing => {
                "Nothing was executed. Send the header Idempotency-Key with a value that is unique to this operation, such \
                 as a UUID. When you repeat the request, send the same value."
            }
            Self::KeyInvalid(why) => {
                return format!("{why}. Nothing was executed. Correct the key, and send it again.");
            }
            Self::KeyReused => {
                "An earlier request with this key and a different payload was, or may have been, \
                 executed. This request was not. To get the earlier result, send the earlier \
                 payload again with this key, or look it up in the API. Use a new key only if \
                 this is a different operation."
            }
            Self::InProgress => {
                "The server is still executing an earlier request with this key. To get its response, send the request \
                 again later, with the same key."
            }
            Self::OutcomeUnknown => {
                "An earlier request with this key may have been executed, so the server won't \
                 execute it again. Check whether it took effect. Only if it didn't, send the \
                 request with a new key."
            }
            Self::ResponseNotKept(status) => {
                let status = status.as_u16();
                return format!(
                    "The request was executed, with the status {status}, but the server doesn't have its response. Look \
                     up the result, and don't send the request again."
                );
            }
            Self::CarriedOut => {
                "A request with this key was carried out. Its response is available only to the \
                 credentials that sent it. If you don't find it among your orders, send it again \
                 with a new key."
            }
            Self::NotAccepted(_) => {
                "The application has rejected the request, and its response isn't stored. Check \
                 the request, and send it again."
            }
            Self::RequestTooLarge { most: max_len, .. } => {
                return format!(
                    "Nothing was executed. The body of a request with a key is limited to {max_len} \
                     bytes. Send a smaller one."
                );
            }
            Self::LengthRequired => {
                "This request wasn't executed, because the server can't read a chunked body. Send \
                 it again with a Content-Length, and with the same key."
            }
            Self::RequestIncomplete => {
                "This request wasn't executed, because its body was truncated. Send the whole \
                 request again, with the same key."
            }
            Self::Unavailable => {
                "This request wasn't executed, because the server can't reach its key store. An \
                 earlier one with the key may have been. Send it again later, with the same key."
            }
            Self::Overloaded => {
                "This request wasn't executed, because the server is busy. An earlier one with the key may have been. Send \
                 it again later, with the same key."
            }
            Self::CommitFailed => {
                "The server doesn't know whether the request was committed. Send it again with the same key to find out. If it \
                 had no key, check its effect before you send it again."
            }
            Self::NothingHappened => {
                "This request wasn't executed, because a preliminary step failed. An earlier one \
                 with the key may have been. Send it again later, with the same key."
            }
            Self::RecordCorrupt => {
                "The request was executed before, so the server doesn't execute it again. Look up the result, and don't send \
                 the request with another key."
            }
            Self::NoResponse(_) => {
                "The request may have been executed. Send it again with the same key to find out."
            }
        };
        text.into()
    }
}
