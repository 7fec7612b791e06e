//! The blocking `begin` functions.

use std::time::Duration;

use super::backend::BeginState;
use super::code::{
    CallFailure, ONCEFLIGHT_BYPASS, ONCEFLIGHT_LEAD, ONCEFLIGHT_REPLAYED, ONCEFLIGHT_SHARED, entry,
};
use super::queue_event::onceflight_event;
use super::request::{ONCEFLIGHT_SAME_THREAD, key_bytes, onceflight_request, parse, timeout};
use super::response::{into_handle, onceflight_response};
use super::table::{onceflight_lead, onceflight_table, table_ref};
use crate::platform::thread;
use crate::response::Response;
use crate::table::internal::{BeginOutcome, Granted};

/// Begins a request. One caller per key becomes the leader, and the others wait for its response.
///
/// `timeout_ms` limits the wait, and may be 0 or ONCEFLIGHT_FOREVER.
///
/// @retval ONCEFLIGHT_LEAD Do the work, then settle `*lead`. Until you do, the followers wait.
/// @retval ONCEFLIGHT_SHARED `*response` is the leader's response. Free it.
/// @retval ONCEFLIGHT_REPLAYED `*response` is a cached response. Free it.
/// @retval ONCEFLIGHT_BYPASS The leader declined to share. Do the work, and settle nothing.
/// @retval ONCEFLIGHT_E_TIMEOUT The leader is still working.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn onceflight_begin(
    table: *const onceflight_table,
    key: *const u8,
    key_len: usize,
    timeout_ms: u64,
    lead: *mut onceflight_lead,
    response: *mut *mut onceflight_response,
) -> i32 {
    entry(|| {
        // SAFETY: the caller's pointers are valid. The header requires the caller to keep the table
        // alive until this call returns or blocks in `wait`, and `wait` does not access the table.
        let (outs, table) = unsafe { (BeginOutParams::reset(lead, response)?, table_ref(table)?) };
        // SAFETY: the caller's key is readable during this call.
        let key = unsafe { key_bytes(table.lengths(), key, key_len, "key") }?;
        let hash = match table.begin_fast(key, 0) {
            Ok(begun) => return Ok(outs.put(begun)),
            Err(hash) => hash,
        };
        let timeout = timeout(timeout_ms);
        Ok(outs.put(table.begin_slow(key, hash, timeout)?.wait(timeout)?))
    })
}

/// Like onceflight_begin with a timeout of 0. It writes only the `lead` and `response` of `*event`.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn onceflight_begin_event(
    table: *const onceflight_table,
    key: *const u8,
    key_len: usize,
    event: *mut onceflight_event,
) -> i32 {
    if event.is_null() {
        return CallFailure::null("event").report();
    }
    // SAFETY: the caller's pointers, including those in the event, are valid during this call.
    unsafe {
        let lead = &raw mut (*event).lead;
        let response = &raw mut (*event).response;
        onceflight_begin(table, key, key_len, 0, lead, response)
    }
}

/// Like onceflight_begin, with a fingerprint, a lease, a TTL or flags.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn onceflight_begin_request(
    table: *const onceflight_table,
    request: *const onceflight_request,
    lead: *mut onceflight_lead,
    response: *mut *mut onceflight_response,
) -> i32 {
    entry(|| {
        // SAFETY: the caller's pointers are valid during this call.
        let outs = unsafe { BeginOutParams::reset(lead, response) }?;
        // SAFETY: as above.
        if let Some(plain) = unsafe { onceflight_request::read_if_default_options(request) } {
            // SAFETY: as above.
            let table = unsafe { table_ref(table) }?;
            // SAFETY: as above.
            let key = unsafe { key_bytes(table.lengths(), plain.key, plain.key_len, "key") }?;
            let same_thread = plain.flags & ONCEFLIGHT_SAME_THREAD != 0;
            if let Ok(begun) = table.begin_fast(key, if same_thread { thread::serial() } else { 0 })
            {
                return Ok(outs.put(begun));
            }
        }
        // SAFETY: the header requires the caller to keep the table alive until this call returns or
        // blocks in `wait`, and `wait` does not access the table.
        let (next, timeout) = unsafe { start(table, request) }?;
        // `next` does not borrow the table, which may be freed from here on.
        Ok(outs.put(next.wait(timeout)?))
    })
}

/// Performs the part of a begin that needs the table's handle.
///
/// # Safety
/// As for `table_ref` and `parse`.
#[inline(never)]
unsafe fn start(
    table: *const onceflight_table,
    request: *const onceflight_request,
) -> Result<(BeginState, Duration), CallFailure> {
    // SAFETY: the caller upholds this function's safety contract.
    let table = unsafe { table_ref(table) }?;
    table.check_fork()?;
    // SAFETY: the caller upholds this function's safety contract.
    let parsed = unsafe { parse(request, table.lengths()) }?;
    Ok((table.backend().begin(&parsed)?, parsed.timeout))
}

/// Returns the code of an outcome, and its lead or its response.
pub(super) fn outcome(
    begun: BeginOutcome<Response>,
) -> (i32, onceflight_lead, *mut onceflight_response) {
    let none = std::ptr::null_mut();
    match begun {
        BeginOutcome::Lead(Granted { id, .. }) => (ONCEFLIGHT_LEAD, id.get(), none),
        BeginOutcome::Shared(response) => (ONCEFLIGHT_SHARED, 0, into_handle(response)),
        BeginOutcome::Replayed(response) => (ONCEFLIGHT_REPLAYED, 0, into_handle(response)),
        BeginOutcome::Bypass => (ONCEFLIGHT_BYPASS, 0, none),
    }
}

/// The out-parameters of a begin.
#[derive(Clone, Copy)]
pub(super) struct BeginOutParams {
    lead: *mut onceflight_lead,
    response: *mut *mut onceflight_response,
}

impl BeginOutParams {
    /// Zeroes each out-parameter that is not NULL, and then fails if either of them is NULL.
    ///
    /// # Safety
    /// Each pointer is NULL or writable until the call returns.
    #[inline(always)]
    pub unsafe fn reset(
        lead: *mut onceflight_lead,
        response: *mut *mut onceflight_response,
    ) -> Result<Self, CallFailure> {
        // SAFETY: each pointer is checked for NULL, and the caller guarantees that it is writable.
        unsafe {
            if !lead.is_null() {
                lead.write(0);
            }
            if !response.is_null() {
                response.write(std::ptr::null_mut());
            }
        }
        if lead.is_null() {
            return Err(CallFailure::null("lead"));
        }
        if response.is_null() {
            return Err(CallFailure::null("response"));
        }
        Ok(Self { lead, response })
    }

    #[inline(always)]
    pub fn put(self, begun: BeginOutcome<Response>) -> i32 {
        let (code, lead, response) = outcome(begun);
        // SAFETY: `reset` has checked both pointers, which stay writable until the call returns.
        unsafe {
            self.lead.write(lead);
            self.response.write(response);
        }
        code
    }
}
