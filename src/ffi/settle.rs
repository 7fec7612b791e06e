//! The blocking functions that settle a lead.

use std::ptr::NonNull;
use std::time::Duration;

use super::backend::{Backend, BackendRef, Table};
use super::code::{CallFailure, ONCEFLIGHT_OK, cleanup_entry, entry};
use super::key::bytes;
use super::options::{ONCEFLIGHT_DEFAULT, duration};
use super::out::DeferredOut;
use super::queue_event::onceflight_event;
use super::table::{onceflight_lead, onceflight_table, table_ref, with_backend};
use crate::response::Response;
use crate::table::internal::Settle;

/// The status of a *failure*: a response whose bytes describe why the work has failed. It is the
/// same in every language. To cache a failure, pass this status and a TTL to
/// onceflight_complete_for.
///
/// Callers receive a failure like any response, so they must check its status. It neither becomes
/// nor replaces the stale response, and a caller that accepts a stale response receives that one
/// instead. The leader can get it from onceflight_stale before it completes. In memory, a failed
/// refresh delays only the callers that have ONCEFLIGHT_BACK_OFF.
pub const ONCEFLIGHT_STATUS_FAILED: i32 = 0x6661_696c;
const _: () = assert!(ONCEFLIGHT_STATUS_FAILED == Response::FAILED);

/// Settles a lead with a response. The followers receive it, and it is cached for the TTL.
///
/// The bytes are copied. The meaning of `status` is up to the program.
///
/// In memory, a response that is cached or shared takes one allocation, and so does a key of more
/// than 39 bytes. A replay allocates nothing.
///
/// @retval ONCEFLIGHT_E_STALE Another leader has taken over, so the response was not shared.
/// @retval ONCEFLIGHT_E_TOO_LARGE The lead is still unsettled. Complete it with fewer bytes, or
/// call onceflight_complete_oversized. If you instead abandon the lead, decline it, or leave it
/// unsettled for a minute, a store-backed table records that the work was done, but stores no
/// response.
/// @retval ONCEFLIGHT_E_STORE The lead is still unsettled. Do not repeat the work. Complete the
/// lead again, or call onceflight_abandon to make the library store the response in the background.
/// After a minute without either call, the library does that by itself. Completing again then still
/// succeeds, but cannot change the response.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn onceflight_complete(
    table: *const onceflight_table,
    lead: onceflight_lead,
    status: i32,
    data: *const u8,
    len: usize,
) -> i32 {
    entry(|| {
        // SAFETY: the caller's pointers are valid during this call.
        unsafe { complete(table, lead, status, data, len, None) }?;
        Ok(ONCEFLIGHT_OK)
    })
}

/// Like onceflight_complete, with a TTL for this response. With a TTL of 0, the followers receive
/// the response, but it is not cached. To cache a failure, see ONCEFLIGHT_STATUS_FAILED.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn onceflight_complete_for(
    table: *const onceflight_table,
    lead: onceflight_lead,
    status: i32,
    data: *const u8,
    len: usize,
    ttl_ms: u64,
) -> i32 {
    entry(|| {
        let ttl = (ttl_ms != ONCEFLIGHT_DEFAULT).then(|| duration(ttl_ms));
        // SAFETY: the caller follows the header's rules for pointers.
        unsafe { complete(table, lead, status, data, len, ttl) }?;
        Ok(ONCEFLIGHT_OK)
    })
}

/// Like onceflight_complete, and sets `*followers` to the number of callers in this process that
/// received the response. With a store, callers that join during the call may not be counted.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn onceflight_complete_counted(
    table: *const onceflight_table,
    lead: onceflight_lead,
    status: i32,
    data: *const u8,
    len: usize,
    followers: *mut u64,
) -> i32 {
    entry(|| {
        // SAFETY: the caller follows the header's rules for pointers.
        let (out, reached) = unsafe {
            (
                DeferredOut::new(followers, "followers")?,
                complete(table, lead, status, data, len, None)?,
            )
        };
        out.put(reached as u64);
        Ok(ONCEFLIGHT_OK)
    })
}

/// Completes the lead in `*event` with a response that contains only the lead's ID. A language
/// binding can keep the real result itself, and look it up by that ID. The status is INT32_MIN, and
/// the body is the 8 bytes of the lead in native byte order.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn onceflight_complete_event(
    table: *const onceflight_table,
    event: *const onceflight_event,
) -> i32 {
    // SAFETY: the event is NULL or valid during this call.
    let Some(event) = (unsafe { event.as_ref() }) else {
        return CallFailure::null("event").report();
    };
    let name = event.lead.to_ne_bytes();
    // SAFETY: the caller follows the header's rules for pointers.
    unsafe { onceflight_complete(table, event.lead, i32::MIN, name.as_ptr(), name.len()) }
}

/// Settles a lead whose work was done, but whose response is too large or cannot be serialized.
/// Until the TTL expires, other callers receive ONCEFLIGHT_E_NOT_KEPT, so that the work is not
/// repeated.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn onceflight_complete_unkept(
    table: *const onceflight_table,
    lead: onceflight_lead,
    status: i32,
) -> i32 {
    // SAFETY: the caller's table is valid during this call.
    unsafe { with_backend(table, |backend| backend.complete(lead, status, None, None).map(drop)) }
}

/// Settles a lead after its completion has failed with ONCEFLIGHT_E_TOO_LARGE.
///
/// If the table has a store or `at_most_once`, this calls onceflight_complete_unkept, so that the
/// work is not repeated. Otherwise it calls onceflight_decline, so that each follower does the work
/// itself.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn onceflight_complete_oversized(
    table: *const onceflight_table,
    lead: onceflight_lead,
    status: i32,
) -> i32 {
    // SAFETY: the caller's table is valid during this call.
    unsafe {
        with_backend(table, |backend| match backend {
            BackendRef::Memory(memory) if !memory.table.is_at_most_once() => {
                backend.settle(lead, Settle::Decline)
            }
            _ => backend.complete(lead, status, None, None).map(drop),
        })
    }
}

/// Settles a lead whose work failed without any effect.
///
/// The first follower becomes the leader, unless the table's `on_cancel` is ONCEFLIGHT_FAIL_ALL.
///
/// If your deadline has ended the work, call onceflight_abandon or onceflight_fail_with instead,
/// because the first follower may have no time left either.
///
/// @retval ONCEFLIGHT_E_STORE The lead is over, and the library releases the key later. You need
/// not repeat the call, but it succeeds once the store is back.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn onceflight_cancel(
    table: *const onceflight_table,
    lead: onceflight_lead,
) -> i32 {
    // SAFETY: the caller's table is valid during this call.
    unsafe { with_backend(table, |backend| backend.settle(lead, Settle::Cancel)) }
}

/// Settles a lead whose work failed, but may have taken effect.
///
/// The first follower, or else the next caller, becomes the leader. However, every second
/// consecutive abandonment passes the lead to the newest follower, which has the most time left if
/// all callers have the same timeout. With `at_most_once`, the key is blocked instead.
///
/// @retval ONCEFLIGHT_E_STORE The lead has ended, and the library updates the store later.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn onceflight_abandon(
    table: *const onceflight_table,
    lead: onceflight_lead,
) -> i32 {
    cleanup_entry(|| {
        // SAFETY: the caller's table is valid during this call.
        unsafe { table_ref(table) }?.backend().settle(lead, Settle::Abandon)?;
        Ok(ONCEFLIGHT_OK)
    })
}

/// Like onceflight_cancel, but gives the followers in this process a response, such as an error
/// page, instead of making them retry one after another.
///
/// The bytes are copied, and the response is not cached. A caller that waits in another process
/// becomes the leader.
///
/// @retval ONCEFLIGHT_E_TOO_LARGE The lead is still unsettled.
/// @retval ONCEFLIGHT_E_STORE As for onceflight_cancel.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn onceflight_cancel_with(
    table: *const onceflight_table,
    lead: onceflight_lead,
    status: i32,
    data: *const u8,
    len: usize,
) -> i32 {
    // SAFETY: the caller follows the header's rules for pointers.
    unsafe { settle_with(table, lead, Settle::CancelWith, status, data, len) }
}

/// Like onceflight_abandon, but gives the followers in this process a response.
///
/// The bytes are copied, and the response is not cached. The next caller, or one that waits in
/// another process, becomes the leader. With `at_most_once`, the key is blocked instead.
///
/// @retval ONCEFLIGHT_E_TOO_LARGE The lead is still unsettled.
/// @retval ONCEFLIGHT_E_STORE The lead has ended, and the library updates the store later.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn onceflight_abandon_with(
    table: *const onceflight_table,
    lead: onceflight_lead,
    status: i32,
    data: *const u8,
    len: usize,
) -> i32 {
    // SAFETY: the caller follows the header's rules for pointers.
    unsafe { settle_with(table, lead, Settle::AbandonWith, status, data, len) }
}

/// Settles a lead whose work has failed, and gives the followers in this process a response that
/// describes the failure. The bytes are copied, and the response is not cached.
///
/// An in-memory table then forgets the key, so a retry may have a different fingerprint. However,
/// if the table has a store or `at_most_once`, if the key has a checkpoint, or if an earlier leader
/// was lost, this function behaves like onceflight_abandon_with.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn onceflight_fail_with(
    table: *const onceflight_table,
    lead: onceflight_lead,
    status: i32,
    data: *const u8,
    len: usize,
) -> i32 {
    entry(|| {
        // SAFETY: the caller's pointers are valid during this call.
        let table = unsafe { table_ref(table) }?;
        // SAFETY: as above.
        let response = Response::new(status, unsafe { limited_bytes(table, data, len, "data") }?);
        table.backend().fail(lead, response)?;
        Ok(ONCEFLIGHT_OK)
    })
}

/// Settles a lead whose response must not be shared. The followers receive ONCEFLIGHT_BYPASS.
///
/// @retval ONCEFLIGHT_E_STORE As for onceflight_cancel.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn onceflight_decline(
    table: *const onceflight_table,
    lead: onceflight_lead,
) -> i32 {
    // SAFETY: the caller's table is valid during this call.
    unsafe { with_backend(table, |backend| backend.settle(lead, Settle::Decline)) }
}

/// Completes a lead with bytes, and returns the number of followers that received the response.
///
/// # Safety
/// As for `table_ref`, and for `bytes`.
#[inline(always)]
unsafe fn complete(
    table: *const onceflight_table,
    lead: onceflight_lead,
    status: i32,
    data: *const u8,
    len: usize,
    ttl: Option<Duration>,
) -> Result<usize, CallFailure> {
    // SAFETY: the caller upholds this function's safety contract.
    let table = unsafe { table_ref(table) }?;
    if let Some(memory) = table.memory()
        && !data.is_null()
        && len <= table.lengths().response
    {
        // SAFETY: the pointer is not NULL, the limit is below `isize::MAX`, and the caller promises
        // that the bytes are readable.
        let data = unsafe { std::slice::from_raw_parts(data, len) };
        return Ok(memory.complete(lead, status, Some(data), ttl)?);
    }
    // SAFETY: the caller upholds this function's safety contract.
    unsafe { complete_slow(table.into(), lead, status, data, len, ttl) }
}

/// Handles the cases that `complete` leaves out: a store, and an empty or invalid response.
///
/// # Safety
/// As for `complete`. The table is a pointer because it may be freed while this call is blocked.
#[inline(never)]
unsafe fn complete_slow(
    table: NonNull<Table>,
    lead: onceflight_lead,
    status: i32,
    data: *const u8,
    len: usize,
    ttl: Option<Duration>,
) -> Result<usize, CallFailure> {
    // SAFETY: the caller upholds this function's safety contract.
    let table = unsafe { table.as_ref() };
    // SAFETY: the caller upholds this function's safety contract.
    let data = unsafe { response_bytes(table, lead, status, data, len, ttl) }?;
    Ok(table.backend().complete(lead, status, Some(data), ttl)?)
}

/// Borrows the bytes of a completion. If they exceed the limit, the call fails, and a store-backed
/// table records that the work was executed.
///
/// # Safety
/// As for `bytes`.
pub(super) unsafe fn response_bytes<'a>(
    table: &Table,
    lead: onceflight_lead,
    status: i32,
    data: *const u8,
    len: usize,
    ttl: Option<Duration>,
) -> Result<&'a [u8], CallFailure> {
    table
        .check_response_len(len)
        .inspect_err(|_| table.backend().note_oversized(lead, status, ttl))?;
    // SAFETY: the caller upholds this function's safety contract.
    unsafe { bytes(data, len, "data") }
}

/// # Safety
/// As for `table_ref` and `bytes`.
unsafe fn settle_with(
    table: *const onceflight_table,
    lead: onceflight_lead,
    how: impl FnOnce(Response) -> Settle<Response>,
    status: i32,
    data: *const u8,
    len: usize,
) -> i32 {
    entry(|| {
        // SAFETY: the caller's table is valid during this call.
        let table = unsafe { table_ref(table) }?;
        // SAFETY: the caller's bytes are readable during this call.
        let data = unsafe { limited_bytes(table, data, len, "data") }?;
        table.backend().settle(lead, how(Response::new(status, data)))?;
        Ok(ONCEFLIGHT_OK)
    })
}

/// Borrows bytes that must not exceed `max_response_len`.
///
/// # Safety
/// As for `bytes`.
pub(super) unsafe fn limited_bytes<'a>(
    table: &Table,
    data: *const u8,
    len: usize,
    argument: &'static str,
) -> Result<&'a [u8], CallFailure> {
    table.check_response_len(len)?;
    // SAFETY: the caller upholds this function's safety contract.
    unsafe { bytes(data, len, argument) }
}
