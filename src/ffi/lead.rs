//! Calls that a leader makes before it settles: details, renewals, checkpoints and failure
//! messages.

use super::backend::LeadDetails;
use super::code::{CallFailure, ONCEFLIGHT_OK, entry};
use super::key::bytes;
use super::options::{ONCEFLIGHT_DEFAULT, duration};
use super::out::Out;
use super::request::{OutFields, Versioned};
use super::response::{into_handle, onceflight_response};
use super::settle::limited_bytes;
use super::table::{onceflight_lead, onceflight_table, table_ref, with_backend};
use crate::response::Response;

/// The result of onceflight_lead_details. Initialize it with ONCEFLIGHT_LEAD_INFO_INIT.
#[repr(C)]
#[derive(Clone, Copy)]
pub struct onceflight_lead_info {
    /// The size of this struct, which the initializer sets.
    pub struct_size: usize,
    /// A fencing token. It increases with every leader of a key, so another system can reject a
    /// superseded leader. Read the token before the work starts. In an in-memory table, if a leader
    /// is superseded before it has read its token, it receives 1, the lowest token.
    pub fence: u64,
    /// 1 for the first leader of a flight, and one more for each successor.
    pub attempt: u32,
    /// What a previous leader saved with onceflight_checkpoint, or NULL. Free it.
    pub checkpoint: *mut onceflight_response,
}

// SAFETY: the struct is `repr(C)`, begins with its size, and has only integers and pointers.
unsafe impl Versioned for onceflight_lead_info {}

/// Returns the fence, the attempt number and the checkpoint of an unsettled lead.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn onceflight_lead_details(
    table: *const onceflight_table,
    lead: onceflight_lead,
    info: *mut onceflight_lead_info,
) -> i32 {
    entry(|| {
        // SAFETY: the caller's pointers are valid during this call.
        let (out, table) = unsafe { (OutFields::reset(info, "info")?, table_ref(table)?) };
        let LeadDetails { fence, attempt, checkpoint } = table.backend().details(lead)?;
        let checkpoint =
            checkpoint.map_or(std::ptr::null_mut(), |data| into_handle(Response::new(0, &data)));
        out.put(&onceflight_lead_info { struct_size: 0, fence, attempt, checkpoint });
        Ok(ONCEFLIGHT_OK)
    })
}

/// Returns the number of callers in this process that wait for a lead. Returns 0 if the lead has
/// ended or `table` is NULL.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn onceflight_followers(
    table: *const onceflight_table,
    lead: onceflight_lead,
) -> u64 {
    let mut followers = 0;
    entry(|| {
        // SAFETY: the table is NULL or valid during this call.
        if let Ok(table) = unsafe { table_ref(table) } {
            followers = table.backend().followers(lead) as u64;
        }
        Ok(ONCEFLIGHT_OK)
    });
    followers
}

/// Extends a lease so that it expires in `lease_ms` milliseconds. ONCEFLIGHT_DEFAULT selects the
/// lease's original length.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn onceflight_renew(
    table: *const onceflight_table,
    lead: onceflight_lead,
    lease_ms: u64,
) -> i32 {
    if lease_ms == 0 {
        return CallFailure::invalid("a lease of 0 ms would expire immediately").report();
    }
    let lease = (lease_ms != ONCEFLIGHT_DEFAULT).then(|| duration(lease_ms));
    // SAFETY: the caller's table is valid during this call.
    unsafe { with_backend(table, |backend| backend.renew(lead, lease)) }
}

/// Saves progress for the next leader, in case the current leader is lost. The bytes are copied,
/// and replace any previous checkpoint.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn onceflight_checkpoint(
    table: *const onceflight_table,
    lead: onceflight_lead,
    data: *const u8,
    len: usize,
) -> i32 {
    entry(|| {
        // SAFETY: the caller's table is valid during this call.
        let table = unsafe { table_ref(table) }?;
        // SAFETY: the caller's bytes are readable during this call.
        let data = unsafe { limited_bytes(table, data, len, "data") }?;
        table.backend().checkpoint(lead, data)?;
        Ok(ONCEFLIGHT_OK)
    })
}

/// Sets a UTF-8 failure message. The message is stored when the lead is settled.
///
/// The next attempt reads the message with onceflight_last_failure, and operators read it with
/// `onceflight inspect`. The message is truncated to 4096 bytes. An in-memory table retains it only
/// if the lead is abandoned.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn onceflight_set_failure(
    table: *const onceflight_table,
    lead: onceflight_lead,
    text: *const u8,
    len: usize,
) -> i32 {
    entry(|| {
        // SAFETY: the caller's table is valid during this call.
        let table = unsafe { table_ref(table) }?;
        // SAFETY: the caller's bytes are readable during this call.
        let text = unsafe { bytes(text, len, "text") }?;
        table.backend().set_failure(lead, &String::from_utf8_lossy(text))?;
        Ok(ONCEFLIGHT_OK)
    })
}

/// Returns the failure message of the previous attempt as the body of `*text`, which you must free.
/// `*text` is NULL if there is no message. If the table has a store, this call queries the store.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn onceflight_last_failure(
    table: *const onceflight_table,
    lead: onceflight_lead,
    text: *mut *mut onceflight_response,
) -> i32 {
    entry(|| {
        // SAFETY: the caller's pointers are valid during this call.
        let (out, table) =
            unsafe { (Out::reset(text, std::ptr::null_mut(), "text")?, table_ref(table)?) };
        if let Some(failure) = table.backend().last_failure(lead)? {
            out.put(into_handle(Response::new(0, failure.as_bytes())));
        }
        Ok(ONCEFLIGHT_OK)
    })
}

/// Returns the response to use instead of an error after a lead's work has failed, or NULL. Free
/// the response.
///
/// There is such a response if the lead is an early refresh, with `renew_before_ms` and no
/// `stale_for_ms`, and the TTL of the old response has not ended. Call this function after the
/// failure and before you settle the lead. It never blocks.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn onceflight_fallback(
    table: *const onceflight_table,
    lead: onceflight_lead,
    response: *mut *mut onceflight_response,
) -> i32 {
    entry(|| {
        // SAFETY: the caller's pointers are valid during this call.
        let (out, table) =
            unsafe { (Out::reset(response, std::ptr::null_mut(), "response")?, table_ref(table)?) };
        table.check_fork()?;
        if let Some(old) = table.backend().fallback(lead) {
            out.put(into_handle(old));
        }
        Ok(ONCEFLIGHT_OK)
    })
}
