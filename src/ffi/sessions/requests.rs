//! Executing, recording and replaying the requests in the log.

use super::{client_name, lock, lock_for_change, onceflight_sessions};
use crate::error::Error;
use crate::ffi::code::{ONCEFLIGHT_LEAD, ONCEFLIGHT_OK, ONCEFLIGHT_REPLAYED, entry};
use crate::ffi::key::bytes;
use crate::ffi::out::Out;
use crate::ffi::response::onceflight_response;
use crate::session::{SessionBegin, SessionRequest, SessionTable};

/// The incarnation of a client that sends one request at a time, with increasing sequence numbers
/// that may start anywhere.
///
/// A request whose number is above all previous numbers is executed. Any other request is a retry.
/// A retry receives the response to its own number or, if that response was discarded, the latest
/// response. A retry with a digest receives either its own response or ONCEFLIGHT_E_CONFLICT, so
/// pass a digest if the numbers come from a clock, which may go backwards. A session is created on
/// first use. A client that restarts from 1 must register first.
pub const ONCEFLIGHT_SEQUENTIAL: u64 = u64::MAX;

/// Decides whether to execute a request from the log. After an error, do not execute it.
///
/// - `incarnation` comes from onceflight_sessions_register, or is ONCEFLIGHT_SEQUENTIAL. A client
///   that does not register passes 0. Its request with sequence number 1 then creates the session,
///   and if the client sends no `ack`, the window advances with `seq`.
/// - `seq` is the client's sequence number, starting at 1. Requests may arrive in any order.
/// - `ack` is the lowest sequence number whose reply the client still wants, and is at most `seq`.
///   The responses to lower numbers are discarded. 0 acknowledges nothing.
/// - `digest` points to 16 bytes that identify the payload, for example from
///   onceflight_fingerprint. It may be NULL.
///
/// @retval ONCEFLIGHT_LEAD Execute the request, then call onceflight_sessions_record. Until then,
/// the table rejects snapshots and all other changes.
/// @retval ONCEFLIGHT_REPLAYED The request was executed, and `*response` is its response. Free it.
/// @retval ONCEFLIGHT_E_EXPIRED There is no session, so it is unknown which requests were executed.
/// @retval ONCEFLIGHT_E_FENCED A newer incarnation has registered.
/// @retval ONCEFLIGHT_E_SEQ_STALE The client has acknowledged the request.
/// @retval ONCEFLIGHT_E_WINDOW_FULL The client must acknowledge earlier requests first.
/// @retval ONCEFLIGHT_E_CONFLICT A request with this number but another digest was executed.
/// @retval ONCEFLIGHT_E_TOO_LARGE The request was executed, but its response was not stored.
/// @retval ONCEFLIGHT_E_MALFORMED `seq` is 0 or UINT64_MAX, `ack` is above `seq`, or `client` is
/// too long.
/// @retval ONCEFLIGHT_E_INVALID Another request is being executed.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn onceflight_sessions_begin(
    sessions: *mut onceflight_sessions,
    client: *const u8,
    client_len: usize,
    incarnation: u64,
    seq: u64,
    ack: u64,
    digest: *const u8,
    now_ms: u64,
    response: *mut *mut onceflight_response,
) -> i32 {
    entry(|| {
        // SAFETY: the caller's pointers are valid during this call. A digest is 16 unaligned bytes.
        let (out, mut table, client, digest) = unsafe {
            let out = Out::reset(response, std::ptr::null_mut(), "response")?;
            let digest = digest.cast::<[u8; 16]>().as_ref();
            (out, lock_for_change(sessions)?, bytes(client, client_len, "client")?, digest)
        };
        let mut request = SessionRequest::new(client, incarnation, seq).ack(ack);
        if let Some(digest) = digest {
            request = request.digest(*digest);
        }
        match table.begin(&request, now_ms)? {
            SessionBegin::Lead => Ok(ONCEFLIGHT_LEAD),
            SessionBegin::Replayed(found) => Ok(out.put_response(found, ONCEFLIGHT_REPLAYED)),
        }
    })
}

/// Records the response of the current request, so that its retries receive that response. The
/// bytes are copied.
///
/// @retval ONCEFLIGHT_E_TOO_LARGE The response exceeds a limit. The request has ended, and retries
/// receive this error. Any other error changes nothing.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn onceflight_sessions_record(
    sessions: *mut onceflight_sessions,
    client: *const u8,
    client_len: usize,
    incarnation: u64,
    seq: u64,
    status: i32,
    data: *const u8,
    len: usize,
) -> i32 {
    entry(|| {
        // SAFETY: the caller's pointers are valid during this call.
        let (mut table, client, data) = unsafe {
            let client = bytes(client, client_len, "client");
            (lock(sessions)?, client?, bytes(data, len, "data")?)
        };
        table.record(&SessionRequest::new(client, incarnation, seq), status, data)?;
        Ok(ONCEFLIGHT_OK)
    })
}

/// Ends the current request without recording a response, because it failed or its outcome is
/// unknown. The request is never executed again, and retries receive ONCEFLIGHT_E_TOO_LARGE.
///
/// @retval ONCEFLIGHT_E_INVALID This request is not being executed. Nothing was changed.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn onceflight_sessions_abandon(
    sessions: *mut onceflight_sessions,
    client: *const u8,
    client_len: usize,
    incarnation: u64,
    seq: u64,
) -> i32 {
    // SAFETY: the caller follows the header's rules for pointers.
    unsafe { end(sessions, (client, client_len), incarnation, seq, SessionTable::abandon) }
}

/// Marks the current request as failed.
///
/// The caller may still record or abandon the request. Otherwise the next change, save or snapshot
/// abandons the request, so that it does not block the requests of other clients.
///
/// @retval ONCEFLIGHT_E_INVALID This request is not being executed. Nothing was changed.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn onceflight_sessions_fail(
    sessions: *mut onceflight_sessions,
    client: *const u8,
    client_len: usize,
    incarnation: u64,
    seq: u64,
) -> i32 {
    // SAFETY: the caller follows the header's rules for pointers.
    unsafe { end(sessions, (client, client_len), incarnation, seq, SessionTable::fail) }
}

/// # Safety
/// The pointers follow the header's rules.
unsafe fn end(
    sessions: *const onceflight_sessions,
    (client, len): (*const u8, usize),
    incarnation: u64,
    seq: u64,
    how: fn(&mut SessionTable, &SessionRequest<'_>) -> Result<(), Error>,
) -> i32 {
    entry(|| {
        // SAFETY: the caller's pointers are valid during this call.
        let (mut table, client) = unsafe { (lock(sessions)?, bytes(client, len, "client")?) };
        how(&mut table, &SessionRequest::new(client, incarnation, seq))?;
        Ok(ONCEFLIGHT_OK)
    })
}

/// Returns the response of an executed request without changing the table, so that the leader can
/// reply to a retry without a log entry.
///
/// The errors are those of onceflight_sessions_begin. While this replica has unapplied entries,
/// ONCEFLIGHT_E_EXPIRED is not conclusive, so propose the request after that error too.
///
/// @retval ONCEFLIGHT_REPLAYED `*response` is the response. Free it.
/// @retval ONCEFLIGHT_OK This replica has not executed the request. Propose it to the log.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn onceflight_sessions_peek(
    sessions: *const onceflight_sessions,
    client: *const u8,
    client_len: usize,
    incarnation: u64,
    seq: u64,
    response: *mut *mut onceflight_response,
) -> i32 {
    entry(|| {
        // SAFETY: the caller's pointers are valid during this call.
        let (out, table, client) = unsafe {
            let out = Out::reset(response, std::ptr::null_mut(), "response")?;
            (out, lock(sessions)?, client_name(client, client_len)?)
        };
        Ok(match table.peek(client, incarnation, seq)? {
            Some(found) => out.put_response(found, ONCEFLIGHT_REPLAYED),
            None => ONCEFLIGHT_OK,
        })
    })
}

/// Like onceflight_sessions_peek, and compares `digest` as onceflight_sessions_begin does.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn onceflight_sessions_peek_request(
    sessions: *const onceflight_sessions,
    client: *const u8,
    client_len: usize,
    incarnation: u64,
    seq: u64,
    digest: *const u8,
    response: *mut *mut onceflight_response,
) -> i32 {
    entry(|| {
        // SAFETY: the caller's pointers are valid during this call. A digest is 16 unaligned bytes.
        let (out, table, client, digest) = unsafe {
            let out = Out::reset(response, std::ptr::null_mut(), "response")?;
            let digest = digest.cast::<[u8; 16]>().as_ref();
            (out, lock(sessions)?, client_name(client, client_len)?, digest)
        };
        let mut request = SessionRequest::new(client, incarnation, seq);
        if let Some(digest) = digest {
            request = request.digest(*digest);
        }
        Ok(match table.peek_request(&request)? {
            Some(found) => out.put_response(found, ONCEFLIGHT_REPLAYED),
            None => ONCEFLIGHT_OK,
        })
    })
}
