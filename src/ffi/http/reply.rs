//! Builds replays and rejections for requests with an `Idempotency-Key`.

use std::ffi::c_char;

use http::StatusCode;

use super::request::{HttpRequest, onceflight_http_request};
use super::{http_ref, method, onceflight_http, parse_method, with_reply};
use crate::error::ErrorKind;
use crate::ffi::code::{
    CallFailure, ONCEFLIGHT_BYPASS, ONCEFLIGHT_E_CANCELLED, ONCEFLIGHT_E_MISMATCH,
    ONCEFLIGHT_E_NOT_KEPT, ONCEFLIGHT_E_OVERLOADED, ONCEFLIGHT_E_TIMEOUT, ONCEFLIGHT_E_TOO_LARGE,
    ONCEFLIGHT_E_UNKNOWN, ONCEFLIGHT_E_WOULD_DEADLOCK, ONCEFLIGHT_OK, entry,
};
use crate::ffi::key::bytes;
use crate::ffi::response::{borrow, onceflight_response};
use crate::http::Problem;
use crate::http::reply::Reply;
use crate::http::request::{Recipient, cookies, key};
use crate::http::rules::Rules;

/// A reason for a rejection: the request body was truncated.
pub const ONCEFLIGHT_HTTP_INCOMPLETE: i32 = 400;
/// A reason for a rejection: a request with this key was executed, possibly for another caller.
pub const ONCEFLIGHT_HTTP_CARRIED_OUT: i32 = 409;
/// A reason for a rejection: the length of the body is unknown.
pub const ONCEFLIGHT_HTTP_LENGTH_REQUIRED: i32 = 411;
/// A reason for a rejection: the execution failed without a response, and had no effect.
pub const ONCEFLIGHT_HTTP_NOT_EXECUTED: i32 = 503;
/// A reason for a rejection: the execution failed without a response, and may have taken effect.
pub const ONCEFLIGHT_HTTP_NO_RESPONSE: i32 = 500;
/// A reason for a rejection: the handler has rejected the request that the client is polling for.
/// Add the handler's status, which must be a 4xx, to this value.
pub const ONCEFLIGHT_HTTP_NOT_ACCEPTED: i32 = 1000;

/// Builds the reply for a duplicate request from `kept`, the response that the begin call returned.
/// The reply is the original response, marked as a replay. If the original response was not stored,
/// the reply is a rejection. Free `*response`.
///
/// Set-Cookie is replayed only if the client has the same cookies as the client that sent the
/// original request. A request without a principal is rejected with 409 if its cookies or
/// credential headers differ from those of the original. A request whose key has fewer than 20
/// characters receives a new cookie only if it has a session or a token of its own.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn onceflight_http_replay_for(
    http: *const onceflight_http,
    request: *const onceflight_http_request,
    kept: *const onceflight_response,
    response: *mut *mut onceflight_response,
) -> i32 {
    // SAFETY: the caller's pointers are valid during this call.
    unsafe {
        with_reply(http, response, |http, out| {
            let request = HttpRequest::read(request)?;
            let kept = borrow(kept).ok_or_else(|| CallFailure::null("kept"))?;
            let reply = replay(&http.rules, &request, (kept.status(), kept.data()));
            Ok(out.put_reply(&reply, ONCEFLIGHT_OK))
        })
    }
}

/// Like onceflight_http_replay_for, with a status and bytes from the program's own database.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn onceflight_http_replay_stored(
    http: *const onceflight_http,
    request: *const onceflight_http_request,
    status: i32,
    data: *const u8,
    len: usize,
    response: *mut *mut onceflight_response,
) -> i32 {
    // SAFETY: the caller's pointers are valid during this call.
    unsafe {
        with_reply(http, response, |http, out| {
            let request = HttpRequest::read(request)?;
            let reply = replay(&http.rules, &request, (status, bytes(data, len, "data")?));
            Ok(out.put_reply(&reply, ONCEFLIGHT_OK))
        })
    }
}

fn replay<'k>(rules: &Rules, request: &HttpRequest<'_>, kept: (i32, &'k [u8])) -> Reply<'k> {
    let received = &request.received;
    let client = cookies::client(&rules.secret, &received.cookies);
    let key = key::read(request.key.unwrap_or_default(), rules.strict).unwrap_or_default();
    let guessable = rules.guessable(&key, received);
    let credentials = rules.credentials(received);
    rules.replay(
        &received.recipient,
        client,
        guessable.as_ref(),
        credentials.as_ref(),
        &parse_method(received.method),
        kept,
    )
}

/// Builds the reply for a request that was not executed. Free `*response`.
///
/// `reason` is the error that the begin call returned, ONCEFLIGHT_BYPASS, or one of the reasons
/// above.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn onceflight_http_refuse(
    http: *const onceflight_http,
    reason: i32,
    response: *mut *mut onceflight_response,
) -> i32 {
    // SAFETY: the caller's pointers are valid during this call.
    unsafe {
        with_reply(http, response, |http, out| {
            let reply = http.rules.refusal(&Recipient::default(), &problem(reason)?);
            Ok(out.put_reply(&reply, ONCEFLIGHT_OK))
        })
    }
}

/// Like onceflight_http_refuse, with the request. A client that prefers HTML receives an HTML page,
/// and a gRPC client receives a gRPC status.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn onceflight_http_refuse_for(
    http: *const onceflight_http,
    request: *const onceflight_http_request,
    reason: i32,
    response: *mut *mut onceflight_response,
) -> i32 {
    // SAFETY: the caller's pointers are valid during this call.
    unsafe {
        with_reply(http, response, |http, out| {
            let to = HttpRequest::read(request)?.received.recipient;
            Ok(out.put_reply(&http.rules.refusal(&to, &problem(reason)?), ONCEFLIGHT_OK))
        })
    }
}

fn problem(reason: i32) -> Result<Problem, CallFailure> {
    if let Ok(code) = u16::try_from(reason.saturating_sub(ONCEFLIGHT_HTTP_NOT_ACCEPTED))
        && let Ok(status) = StatusCode::from_u16(code)
        && status.is_client_error()
    {
        return Ok(Problem::NotAccepted(status));
    }
    let of = |kind: ErrorKind| Problem::of(&kind.into());
    Ok(match reason {
        ONCEFLIGHT_HTTP_INCOMPLETE => Problem::RequestIncomplete,
        ONCEFLIGHT_HTTP_CARRIED_OUT => Problem::CarriedOut,
        ONCEFLIGHT_HTTP_LENGTH_REQUIRED => Problem::LengthRequired,
        ONCEFLIGHT_HTTP_NOT_EXECUTED => Problem::NothingHappened,
        ONCEFLIGHT_HTTP_NO_RESPONSE => Problem::NoResponse(StatusCode::INTERNAL_SERVER_ERROR),
        // A leader that declined to share leaves no response to replay.
        ONCEFLIGHT_BYPASS | ONCEFLIGHT_E_TIMEOUT => of(ErrorKind::Timeout),
        ONCEFLIGHT_E_CANCELLED => of(ErrorKind::Cancelled),
        ONCEFLIGHT_E_WOULD_DEADLOCK => of(ErrorKind::WouldDeadlock),
        ONCEFLIGHT_E_MISMATCH => of(ErrorKind::Mismatch),
        ONCEFLIGHT_E_UNKNOWN => of(ErrorKind::Unknown),
        ONCEFLIGHT_E_NOT_KEPT => of(ErrorKind::NotKept),
        ONCEFLIGHT_E_OVERLOADED => of(ErrorKind::Overloaded),
        ONCEFLIGHT_E_TOO_LARGE => of(ErrorKind::TooLarge),
        ..0 => of(ErrorKind::Store),
        _ => {
            return Err(CallFailure::invalid(format!(
                "{reason} isn't a reason to reject a request; pass an error of onceflight_begin"
            )));
        }
    })
}

/// Returns the status to send when a request is executed. It differs from `status` only if the
/// option `first_status` is set.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn onceflight_http_first_status(
    http: *const onceflight_http,
    method: *const c_char,
    status: i32,
) -> i32 {
    entry(|| {
        // SAFETY: the caller's pointers are valid during this call.
        let (rules, method) = unsafe { (&http_ref(http)?.rules, self::method(method)?) };
        Ok(rules.first_status(&parse_method(method), super::status(status)?).as_u16().into())
    })
}
