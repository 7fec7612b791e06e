//! Stale-while-revalidate: callers receive an expired response while one of them refreshes it.

use super::code::{CallFailure, ONCEFLIGHT_OK, entry};
use super::options::{onceflight_options, set};
use super::out::Out;
use super::request::{onceflight_request, parse};
use super::response::{into_handle, onceflight_response};
use super::settle::limited_bytes;
use super::table::{onceflight_lead, onceflight_table, table_ref};
use crate::response::Response;

/// Sets how long an expired response is still served while it is being refreshed.
///
/// The first caller that finds the response stale becomes the leader. All others receive the stale
/// response immediately, as ONCEFLIGHT_REPLAYED. If the refresh fails, the stale response remains.
/// A response with a TTL of 0 is never cached. This option cannot be combined with `at_most_once`.
/// Default: 0.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn onceflight_options_set_stale_for_ms(
    options: *mut onceflight_options,
    value: u64,
) -> i32 {
    // SAFETY: `options` is NULL or live, and no other thread uses it.
    unsafe { set(options, "stale_for_ms", value) }
}

/// Makes a response stale this many milliseconds before its TTL ends, so that it is refreshed
/// early. See onceflight_options_set_stale_for_ms. Default: 0.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn onceflight_options_set_renew_before_ms(
    options: *mut onceflight_options,
    value: u64,
) -> i32 {
    // SAFETY: `options` is NULL or live, and no other thread uses it.
    unsafe { set(options, "renew_before_ms", value) }
}

/// Returns the stale response that a lead is refreshing, or NULL. Free the response.
///
/// The leader can reply with the stale response immediately and leave the refresh to another
/// thread. This call never blocks.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn onceflight_stale(
    table: *const onceflight_table,
    lead: onceflight_lead,
    response: *mut *mut onceflight_response,
) -> i32 {
    entry(|| {
        // SAFETY: the caller's pointers are valid during this call.
        let (out, table) =
            unsafe { (Out::reset(response, std::ptr::null_mut(), "response")?, table_ref(table)?) };
        table.check_fork()?;
        if let Some(stale) = table.backend().stale(lead) {
            out.put(into_handle(stale));
        }
        Ok(ONCEFLIGHT_OK)
    })
}

/// Replaces the key's cached response. The new response has the request's TTL, `stale_for_ms`,
/// `renew_before_ms` and fingerprint.
///
/// If the call succeeds, the key is never free during the replacement, so no other caller starts
/// the work. With a store, a call that fails after it has claimed the key can lose the old response.
///
/// If the key is in flight, an in-memory table behaves as in onceflight_insert. With a store, this
/// call waits for the current leader, for up to `timeout_ms`.
///
/// `guard` is 0, or a lead that you obtained with ONCEFLIGHT_GUARD before you computed the
/// response. If the key has been forgotten since then, the response may be outdated, and this call
/// does not store it. Any response from before the guard is then gone too, unless the table
/// runs work at most once. You must still settle the guard's lead.
///
/// @retval ONCEFLIGHT_E_STALE The guard has ended, and the response was not stored.
/// @retval ONCEFLIGHT_E_TOO_LARGE The response exceeds a limit of the table or of the store.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn onceflight_replace(
    table: *const onceflight_table,
    request: *const onceflight_request,
    guard: onceflight_lead,
    status: i32,
    data: *const u8,
    len: usize,
) -> i32 {
    entry(|| {
        // SAFETY: the caller's pointers are valid during this call.
        let table = unsafe { table_ref(table) }?;
        // SAFETY: as above.
        let (request, data) =
            unsafe { (parse(request, table.lengths())?, limited_bytes(table, data, len, "data")?) };
        if request.is_guard || request.http.is_some() {
            return Err(CallFailure::invalid(
                "a guard or an HTTP request cannot be replaced; clear ONCEFLIGHT_GUARD and http_name",
            ));
        }
        table.check_fork()?;
        if let Some(memory) = table.memory() {
            memory.table.check_weight(request.key.len() + data.len())?;
        }
        let guard = (guard != 0).then_some(guard);
        table.backend().replace(&request, guard, Response::new(status, data))?;
        Ok(ONCEFLIGHT_OK)
    })
}
