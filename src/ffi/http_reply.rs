//! Replays and refusals of requests with an `Idempotency-Key`.
//!
//! C gets a response as its status and one block of bytes: the header lines, an empty line, and the body, as HTTP/1.1 sends them.

use std::ffi::c_char;

use http::{Method, StatusCode};

use super::code::{
    CallFailure, ONCEFLIGHT_BYPASS, ONCEFLIGHT_E_CANCELLED, ONCEFLIGHT_E_MISMATCH,
    ONCEFLIGHT_E_NOT_KEPT, ONCEFLIGHT_E_OVERLOADED, ONCEFLIGHT_E_TIMEOUT, ONCEFLIGHT_E_TOO_LARGE,
    ONCEFLIGHT_E_UNKNOWN, ONCEFLIGHT_E_WOULD_DEADLOCK, ONCEFLIGHT_OK, entry,
};
use super::http::{http_ref, message, method, onceflight_http};
use super::http_request::{HttpRequest, onceflight_http_request};
use super::key::bytes;
use super::out::Out;
use super::response::{borrow, onceflight_response};
use crate::error::{Error, ErrorKind};
use crate::http::internal::Rules;
use crate::http::reply::Recipient;
use crate::http::{Problem, cookies};

/// For onceflight_http_refuse: the body ended too early.
pub const ONCEFLIGHT_HTTP_INCOMPLETE: i32 = 400;
/// For onceflight_http_refuse: a request with this unique key was executed, perhaps for another caller.
pub const ONCEFLIGHT_HTTP_CARRIED_OUT: i32 = 409;
/// For onceflight_http_refuse: the server doesn't know where the body ends.
pub const ONCEFLIGHT_HTTP_LENGTH_REQUIRED: i32 = 411;
/// For onceflight_http_refuse: the execution has failed without a response, and nothing happened.
pub const ONCEFLIGHT_HTTP_NOT_EXECUTED: i32 = 503;
/// For onceflight_http_refuse: the execution has failed without a response, and may have had an effect.
pub const ONCEFLIGHT_HTTP_NO_RESPONSE: i32 = 500;

/// Makes the answer for a request whose begin returned the response kept. It is what the first client got,
/// marked as a replay; or a refusal, if that wasn't kept. *response has the status. Its bytes are the header
/// lines, an empty line and the body, as HTTP/1.1 sends them. Add Content-Length yourself.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn onceflight_http_replay(
    http: *const onceflight_http,
    method: *const c_char,
    kept: *const onceflight_response,
    response: *mut *mut onceflight_response,
) -> i32 {
    // SAFETY: the caller's pointers, for this call.
    unsafe {
        answering(http, response, |rules| {
            let method = self::method(method)?;
            let kept = borrow(kept).ok_or_else(|| CallFailure::null("kept"))?;
            let kept = (kept.status(), kept.data());
            Ok(message(&rules.replay(&Recipient::default(), None, &parsed(method), kept)))
        })
    }
}

/// onceflight_http_replay for a server that still has the request: the answer has a Set-Cookie only if the
/// client has the cookies of the first one.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn onceflight_http_replay_for(
    http: *const onceflight_http,
    request: *const onceflight_http_request,
    kept: *const onceflight_response,
    response: *mut *mut onceflight_response,
) -> i32 {
    // SAFETY: the caller's pointers, for this call.
    unsafe {
        answering(http, response, |rules| {
            let request = HttpRequest::read(request)?;
            let kept = borrow(kept).ok_or_else(|| CallFailure::null("kept"))?;
            Ok(replayed_for(rules, &request, (kept.status(), kept.data())))
        })
    }
}

/// onceflight_http_replay_for with a status and bytes that the program has read from its database.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn onceflight_http_replay_stored(
    http: *const onceflight_http,
    request: *const onceflight_http_request,
    status: i32,
    data: *const u8,
    len: usize,
    response: *mut *mut onceflight_response,
) -> i32 {
    // SAFETY: the caller's pointers, for this call.
    unsafe {
        answering(http, response, |rules| {
            let request = HttpRequest::read(request)?;
            Ok(replayed_for(rules, &request, (status, bytes(data, len, "data")?)))
        })
    }
}

fn replayed_for(
    rules: &Rules,
    request: &HttpRequest<'_>,
    kept: (i32, &[u8]),
) -> *mut onceflight_response {
    let received = &request.received;
    let client = cookies::client(&rules.secret, &received.cookies);
    message(&rules.replay(&received.recipient, client, &parsed(received.method), kept))
}

fn parsed(method: &str) -> Method {
    // Invalid text is treated like GET.
    Method::from_bytes(method.as_bytes()).unwrap_or(Method::GET)
}

/// Makes the answer for a request that wasn't executed, in the form that onceflight_http_replay describes.
/// reason is the negative result of the begin, ONCEFLIGHT_BYPASS, or one of ONCEFLIGHT_HTTP_INCOMPLETE, _LENGTH_REQUIRED,
/// _CARRIED_OUT, _NOT_EXECUTED and _NO_RESPONSE.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn onceflight_http_refuse(
    http: *const onceflight_http,
    reason: i32,
    response: *mut *mut onceflight_response,
) -> i32 {
    // SAFETY: the caller's pointers, for this call.
    unsafe {
        answering(http, response, |rules| {
            Ok(message(&rules.refusal(&Recipient::default(), &problem(reason)?)))
        })
    }
}

/// onceflight_http_refuse for a server that has the request: where its accept prefers HTML, as browsers do, the answer is a
/// page for people. A call of gRPC is refused by its own status.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn onceflight_http_refuse_for(
    http: *const onceflight_http,
    request: *const onceflight_http_request,
    reason: i32,
    response: *mut *mut onceflight_response,
) -> i32 {
    // SAFETY: the caller's pointers, for this call.
    unsafe {
        answering(http, response, |rules| {
            Ok(message(
                &rules.refusal(&HttpRequest::read(request)?.received.recipient, &problem(reason)?),
            ))
        })
    }
}

fn problem(reason: i32) -> Result<Problem, CallFailure> {
    let kind = match reason {
        ONCEFLIGHT_HTTP_INCOMPLETE => return Ok(Problem::RequestIncomplete),
        ONCEFLIGHT_HTTP_CARRIED_OUT => return Ok(Problem::CarriedOut),
        ONCEFLIGHT_HTTP_LENGTH_REQUIRED => return Ok(Problem::LengthRequired),
        ONCEFLIGHT_HTTP_NOT_EXECUTED => return Ok(Problem::NothingHappened),
        ONCEFLIGHT_HTTP_NO_RESPONSE => {
            return Ok(Problem::NoResponse(StatusCode::INTERNAL_SERVER_ERROR));
        }
        // Another user of the table has declined to share its response, so there is none.
        ONCEFLIGHT_BYPASS | ONCEFLIGHT_E_TIMEOUT => ErrorKind::Timeout,
        ONCEFLIGHT_E_CANCELLED => ErrorKind::Cancelled,
        ONCEFLIGHT_E_WOULD_DEADLOCK => ErrorKind::WouldDeadlock,
        ONCEFLIGHT_E_MISMATCH => ErrorKind::Mismatch,
        ONCEFLIGHT_E_UNKNOWN => ErrorKind::Unknown,
        ONCEFLIGHT_E_NOT_KEPT => ErrorKind::NotKept,
        ONCEFLIGHT_E_OVERLOADED => ErrorKind::Overloaded,
        ONCEFLIGHT_E_TOO_LARGE => ErrorKind::TooLarge,
        ..0 => ErrorKind::Store,
        _ => {
            return Err(CallFailure::invalid(format!(
                "{reason} isn't a reason to refuse a request; pass an error of onceflight_begin"
            )));
        }
    };
    Ok(Problem::of(&Error::from(kind)))
}

/// Returns the status that the first client gets. It differs from the given one only if the options have a
/// first_status.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn onceflight_http_first_status(
    http: *const onceflight_http,
    method: *const c_char,
    status: i32,
) -> i32 {
    entry(|| {
        // SAFETY: the caller's pointers, for this call.
        let (rules, method) = unsafe { (&http_ref(http)?.rules, self::method(method)?) };
        Ok(rules.first(&parsed(method), super::http::status(status)?).as_u16().into())
    })
}

/// Runs a call that makes a response.
///
/// # Safety
/// As for `http_ref`; `response` is NULL or the caller's to write.
unsafe fn answering(
    http: *const onceflight_http,
    response: *mut *mut onceflight_response,
    call: impl FnOnce(&Rules) -> Result<*mut onceflight_response, CallFailure>,
) -> i32 {
    entry(|| {
        // SAFETY: the caller's promise.
        let (out, http) =
            unsafe { (Out::reset(response, std::ptr::null_mut(), "response")?, http_ref(http)?) };
        out.put(call(&http.rules)?);
        Ok(ONCEFLIGHT_OK)
    })
}
