//! Registering, renewing and ending a client's session.

use super::{client_name, lock_for_change, onceflight_sessions};
use crate::ffi::code::{ONCEFLIGHT_OK, entry};
use crate::ffi::key::bytes;
use crate::ffi::out::{DeferredOut, Out};

/// Creates a session for a client, and returns its unique incarnation.
///
/// The client generates a random nonce each time it starts. Repeating the same nonce returns the
/// same incarnation. Another nonce starts a new incarnation, and requests of the previous one then
/// fail with ONCEFLIGHT_E_FENCED. Only the latest nonce is remembered, so a delayed duplicate of an
/// older registration also starts a new incarnation.
///
/// @retval ONCEFLIGHT_E_TOO_LARGE `client` or `nonce` is too long.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn onceflight_sessions_register(
    sessions: *mut onceflight_sessions,
    client: *const u8,
    client_len: usize,
    nonce: *const u8,
    nonce_len: usize,
    now_ms: u64,
    incarnation: *mut u64,
) -> i32 {
    entry(|| {
        // SAFETY: the caller's pointers are valid during this call.
        let (out, mut table, client, nonce) = unsafe {
            let out = DeferredOut::new(incarnation, "incarnation")?;
            let client = bytes(client, client_len, "client");
            (out, lock_for_change(sessions)?, client?, bytes(nonce, nonce_len, "nonce")?)
        };
        out.put(table.register(client, nonce, now_ms)?);
        Ok(ONCEFLIGHT_OK)
    })
}

/// Restarts a session's idle timeout.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn onceflight_sessions_keep_alive(
    sessions: *mut onceflight_sessions,
    client: *const u8,
    client_len: usize,
    incarnation: u64,
    now_ms: u64,
) -> i32 {
    entry(|| {
        // SAFETY: the caller's pointers are valid during this call.
        let (mut table, client) =
            unsafe { (lock_for_change(sessions)?, client_name(client, client_len)?) };
        table.keep_alive(client, incarnation, now_ms)?;
        Ok(ONCEFLIGHT_OK)
    })
}

/// Ends the session of one incarnation. A delayed duplicate of the log entry has no effect.
///
/// A client that never registered cannot end its session, because a delayed duplicate of its first
/// request would then be executed again. Its session has to expire.
///
/// @retval ONCEFLIGHT_E_EXPIRED The session has already ended.
/// @retval ONCEFLIGHT_E_FENCED A newer incarnation has replaced the session.
/// @retval ONCEFLIGHT_E_MALFORMED `incarnation` is 0 or ONCEFLIGHT_SEQUENTIAL.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn onceflight_sessions_unregister_incarnation(
    sessions: *mut onceflight_sessions,
    client: *const u8,
    client_len: usize,
    incarnation: u64,
) -> i32 {
    entry(|| {
        // SAFETY: the caller's pointers are valid during this call.
        let (mut table, client) =
            unsafe { (lock_for_change(sessions)?, client_name(client, client_len)?) };
        table.unregister_incarnation(client, incarnation)?;
        Ok(ONCEFLIGHT_OK)
    })
}

/// Ends a client's session, whatever its incarnation.
///
/// A delayed duplicate of the log entry also ends the client's next session, so prefer
/// onceflight_sessions_unregister_incarnation.
///
/// @retval ONCEFLIGHT_E_EXPIRED There is no session.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn onceflight_sessions_unregister(
    sessions: *mut onceflight_sessions,
    client: *const u8,
    client_len: usize,
) -> i32 {
    entry(|| {
        // SAFETY: the caller's pointers are valid during this call.
        let (mut table, client) =
            unsafe { (lock_for_change(sessions)?, client_name(client, client_len)?) };
        table.unregister(client)?;
        Ok(ONCEFLIGHT_OK)
    })
}

/// Removes the sessions that have timed out at `now_ms`, and sets `*expired` to their number. Every
/// other function that changes the table and takes a `now_ms` also removes such sessions, so this
/// call is needed only while the log is idle.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn onceflight_sessions_expire(
    sessions: *mut onceflight_sessions,
    now_ms: u64,
    expired: *mut u64,
) -> i32 {
    entry(|| {
        // SAFETY: the caller's pointers are valid during this call.
        let (out, mut table) =
            unsafe { (Out::reset(expired, 0, "expired")?, lock_for_change(sessions)?) };
        out.put(table.expire(now_ms)?);
        Ok(ONCEFLIGHT_OK)
    })
}
