//! Settling a lead, on a thread that may block.

use std::time::Duration;

use super::backend::{BackendRef, Table};
use super::code::{CallFailure, ONCEFLIGHT_OK, entry};
use super::key::bytes;
use super::options::{ONCEFLIGHT_DEFAULT, duration};
use super::out::Out;
use super::queue_event::onceflight_event;
use super::table::{onceflight_lead, onceflight_table, table_ref, with_backend};
use crate::response::Response;
use crate::table::internal::Settle;

/// Settles a lead with a response. All followers get it, and it is kept for the ttl of the request or the
/// table. The bytes are copied.
///
/// ONCEFLIGHT_E_TOO_LARGE: the lead isn't settled. Complete it with fewer bytes, or call
/// onceflight_complete_unkept. Over a store the latter happens by itself if you abandon or decline the lead,
/// or don't settle it within a minute. ONCEFLIGHT_E_STORE: the lead isn't settled. Complete it again, or
/// abandon it: then this process goes on storing the response.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn onceflight_complete(
    table: *const onceflight_table,
    lead: onceflight_lead,
    status: i32,
    data: *const u8,
    len: usize,
) -> i32 {
    // SAFETY: the same contract.
    unsafe { onceflight_complete_for(table, lead, status, data, len, ONCEFLIGHT_DEFAULT) }
}

/// onceflight_complete with a ttl of its own. 0: only the followers get the response.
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
        // SAFETY: the same contract.
        unsafe { complete(table, lead, status, data, len, ttl) }?;
        Ok(ONCEFLIGHT_OK)
    })
}

/// onceflight_complete that also returns how many callers of this process got the response. Over a store,
/// *followers may lack callers that join during this call.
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
        // SAFETY: the same contract.
        let (out, reached) = unsafe {
            (
                Out::reset(followers, 0, "followers")?,
                complete(table, lead, status, data, len, None)?,
            )
        };
        out.put(reached as u64);
        Ok(ONCEFLIGHT_OK)
    })
}

/// Settles the lead of an event with a response that names it: its status is INT32_MIN, and its 8 bytes are the lead as this
/// machine writes it. For languages that keep the result themselves, in which each argument takes time.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn onceflight_complete_event(
    table: *const onceflight_table,
    event: *const onceflight_event,
) -> i32 {
    // SAFETY: NULL, or the caller's event, for this call.
    let Some(event) = (unsafe { event.as_ref() }) else {
        return CallFailure::null("event").report();
    };
    let name = event.lead.to_ne_bytes();
    // SAFETY: the same contract.
    unsafe { onceflight_complete(table, event.lead, i32::MIN, name.as_ptr(), name.len()) }
}

/// Settles a lead whose response is too large, or can't be written as bytes. All other callers get
/// ONCEFLIGHT_E_NOT_KEPT for as long as a response would be kept, so nobody does the work again.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn onceflight_complete_unkept(
    table: *const onceflight_table,
    lead: onceflight_lead,
    status: i32,
) -> i32 {
    // SAFETY: the caller's table, for this call.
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

/// Settles a lead whose work had no effect. The first follower in line leads, or all followers get
/// ONCEFLIGHT_E_CANCELLED, by the table's on_cancel.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn onceflight_cancel(
    table: *const onceflight_table,
    lead: onceflight_lead,
) -> i32 {
    // SAFETY: the caller's table, for this call.
    unsafe { with_backend(table, |backend| backend.settle(lead, Settle::Cancel)) }
}

/// Settles a lead whose work may have had an effect. The first follower in line leads, or else the next
/// caller; or nobody does, by the table's on_lease_expired. ONCEFLIGHT_E_STORE: the lead is over, and this
/// process tells the store later.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn onceflight_abandon(
    table: *const onceflight_table,
    lead: onceflight_lead,
) -> i32 {
    // SAFETY: the caller's table, for this call.
    unsafe { with_backend(table, |backend| backend.settle(lead, Settle::Abandon)) }
}

/// Settles a lead whose work had no effect, with a response for the callers that wait in this process. The
/// response isn't kept. Over a store, a caller that waits in another process leads. The bytes are copied.
/// ONCEFLIGHT_E_TOO_LARGE: the lead isn't settled.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn onceflight_cancel_with(
    table: *const onceflight_table,
    lead: onceflight_lead,
    status: i32,
    data: *const u8,
    len: usize,
) -> i32 {
    // SAFETY: the same contract.
    unsafe { settle_with(table, lead, Settle::CancelWith, status, data, len) }
}

/// Settles a lead whose work may have had an effect, with a response for the callers that wait in this
/// process. The response isn't kept. The next caller leads, also one that waits in another process; or nobody
/// does, by the table's on_lease_expired. The bytes are copied. ONCEFLIGHT_E_TOO_LARGE: the lead isn't
/// settled. ONCEFLIGHT_E_STORE: as with onceflight_abandon.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn onceflight_abandon_with(
    table: *const onceflight_table,
    lead: onceflight_lead,
    status: i32,
    data: *const u8,
    len: usize,
) -> i32 {
    // SAFETY: the same contract.
    unsafe { settle_with(table, lead, Settle::AbandonWith, status, data, len) }
}

/// Settles a lead whose work has failed, and gives the followers in this process a response that
/// describes the failure. The bytes are copied, and the response is not cached.
///
/// An in-memory table then forgets the key, so that a retry may have another fingerprint. If the
/// table has a store or `at_most_once`, the key has a checkpoint, or an earlier leader was lost,
/// this is the same as onceflight_abandon_with.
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

/// Settles a lead whose response isn't for others. All followers get ONCEFLIGHT_BYPASS.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn onceflight_decline(
    table: *const onceflight_table,
    lead: onceflight_lead,
) -> i32 {
    // SAFETY: the caller's table, for this call.
    unsafe { with_backend(table, |backend| backend.settle(lead, Settle::Decline)) }
}

/// Returns how many followers the response reached.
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
    // SAFETY: the caller's promise.
    let table = unsafe { table_ref(table) }?;
    // SAFETY: the caller's promise.
    let data = unsafe { response_bytes(table, lead, status, data, len, ttl) }?;
    Ok(table.backend().complete(lead, status, Some(data), ttl)?)
}

/// Returns the bytes of a completion. If they are too many, the table remembers that the work was executed.
///
/// # Safety
/// As for `bytes`.
#[inline(always)]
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
    // SAFETY: the caller's promise.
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
        // SAFETY: the caller's table, for this call.
        let table = unsafe { table_ref(table) }?;
        // SAFETY: the caller's bytes, for this call.
        let data = unsafe { limited_bytes(table, data, len, "data") }?;
        table.backend().settle(lead, how(Response::new(status, data)))?;
        Ok(ONCEFLIGHT_OK)
    })
}

/// Returns the caller's bytes, unless they are more than a response may have.
///
/// # Safety
/// As for `bytes`.
pub(super) unsafe fn limited_bytes<'a>(
    table: &Table,
    data: *const u8,
    len: usize,
    what: &'static str,
) -> Result<&'a [u8], CallFailure> {
    table.check_response_len(len)?;
    // SAFETY: the caller's promise.
    unsafe { bytes(data, len, what) }
}
