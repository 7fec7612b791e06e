//! Checking for and removing a key's record.

use super::backend::{MemoryBackend, Table};
use super::code::{CallFailure, ONCEFLIGHT_E_UNSUPPORTED, ONCEFLIGHT_OK, entry};
use super::request::key_bytes;
use super::response::{borrow, onceflight_response};
use super::settle::limited_bytes;
use super::table::{onceflight_table, table_ref};
use crate::response::Response;

/// Returns 1 if the store has a record of the key in any state, and otherwise 0. This is cheaper
/// than a begin. An in-memory table returns 0.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn onceflight_stored(
    table: *const onceflight_table,
    key: *const u8,
    key_len: usize,
) -> i32 {
    entry(|| {
        // SAFETY: the caller's table is valid during this call.
        let table = unsafe { table_ref(table) }?;
        table.check_fork()?;
        // SAFETY: the caller's key is readable during this call.
        let key = unsafe { key_bytes(table.lengths(), key, key_len, "key") }?;
        Ok(table.backend().has_record(key)?.into())
    })
}

/// Removes a key's cached response. The call also succeeds if there is none.
///
/// If the key is in flight, its followers still receive the response, but that response is not
/// cached. In memory, the next caller becomes a leader immediately. With a store, the next caller
/// first waits for the current leader to finish. If any process has a local tier for the scope, this
/// call takes a tenth of a second; see onceflight_options_set_local_bytes.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn onceflight_forget(
    table: *const onceflight_table,
    key: *const u8,
    key_len: usize,
) -> i32 {
    entry(|| {
        // SAFETY: the caller's table is valid during this call.
        let table = unsafe { table_ref(table) }?;
        // SAFETY: the caller's key is readable during this call.
        let key = unsafe { key_bytes(table.lengths(), key, key_len, "key") }?;
        table.backend().forget(key)?;
        Ok(ONCEFLIGHT_OK)
    })
}

/// Like onceflight_forget, but only if `response` is still the key's cached response.
///
/// If two callers reject the same response, the second call therefore has no effect. It neither
/// removes a newer response nor forgets a flight that a third caller has started in the meantime.
///
/// @retval ONCEFLIGHT_E_UNSUPPORTED The table has a store.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn onceflight_forget_response(
    table: *const onceflight_table,
    key: *const u8,
    key_len: usize,
    response: *const onceflight_response,
) -> i32 {
    entry(|| {
        // SAFETY: the caller's pointers are valid during this call.
        let (table, response) = unsafe { (table_ref(table)?, borrow(response)) };
        let response = response.ok_or_else(|| CallFailure::null("response"))?;
        // SAFETY: the caller's key is readable during this call.
        let key = unsafe { key_bytes(table.lengths(), key, key_len, "key") }?;
        let memory = memory_for_one_response(table)?;
        // Two live responses never have their bytes at the same address.
        let is_same = |it: &Response| std::ptr::eq(it.data().as_ptr(), response.data().as_ptr());
        memory.table.forget_if(memory.query(key), is_same)?;
        Ok(ONCEFLIGHT_OK)
    })
}

/// Like onceflight_forget_response, but identifies the response by its status and bytes, so the
/// caller need not have requested it. A stale response is removed too.
///
/// Returns 1 if the response was removed, and 0 if the key has another response or none.
///
/// @retval ONCEFLIGHT_E_UNSUPPORTED The table has a store.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn onceflight_forget_if(
    table: *const onceflight_table,
    key: *const u8,
    key_len: usize,
    status: i32,
    data: *const u8,
    len: usize,
) -> i32 {
    entry(|| {
        // SAFETY: the caller's pointers are valid during this call.
        let table = unsafe { table_ref(table) }?;
        // SAFETY: as above.
        let key = unsafe { key_bytes(table.lengths(), key, key_len, "key") }?;
        // SAFETY: as above.
        let data = unsafe { limited_bytes(table, data, len, "data") }?;
        let memory = memory_for_one_response(table)?;
        let is_equal = |cached: &Response| cached.status() == status && cached.data() == data;
        Ok(memory.table.forget_if(memory.query(key), is_equal)?.into())
    })
}

fn memory_for_one_response(table: &Table) -> Result<&MemoryBackend, CallFailure> {
    table.memory().ok_or_else(|| {
        let detail =
            "a store-backed table can't remove one specific response; call onceflight_forget";
        CallFailure::new(ONCEFLIGHT_E_UNSUPPORTED, detail)
    })
}
