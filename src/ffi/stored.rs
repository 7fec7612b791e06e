//! What a table has for a key: whether there is a record, and dropping it.

use super::code::{CallFailure, ONCEFLIGHT_E_UNSUPPORTED, ONCEFLIGHT_OK, entry};
use super::request::key_bytes;
use super::response::{borrow, onceflight_response};
use super::table::{onceflight_table, table_ref};
use crate::response::Response;

/// Returns 1 if the table's store has a record of a key, in whatever state, and else 0. It takes less time
/// than a begin. 0 for a table in memory.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn onceflight_stored(
    table: *const onceflight_table,
    key: *const u8,
    key_len: usize,
) -> i32 {
    entry(|| {
        // SAFETY: the caller's table, for this call.
        let table = unsafe { table_ref(table) }?;
        table.check_fork()?;
        // SAFETY: the caller's key, for this call.
        let key = unsafe { key_bytes(table.lengths(), key, key_len, "key") }?;
        Ok(table.backend().has_record(key)?.into())
    })
}

/// Drops a response that is kept. If the key is in flight, its followers still get the outcome, but it isn't kept.
/// In memory the next caller leads at once; over a store it waits for the leader first. If there is nothing to drop,
/// the result is ONCEFLIGHT_OK too.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn onceflight_forget(
    table: *const onceflight_table,
    key: *const u8,
    key_len: usize,
) -> i32 {
    entry(|| {
        // SAFETY: the caller's table, for this call.
        let table = unsafe { table_ref(table) }?;
        // SAFETY: the caller's key, for this call.
        let key = unsafe { key_bytes(table.lengths(), key, key_len, "key") }?;
        table.backend().forget(key)?;
        Ok(ONCEFLIGHT_OK)
    })
}

/// onceflight_forget that drops only this response. If the key is in flight, or has a newer response, nothing
/// changes. So two callers that find the same response useless can't drop what a third one has begun.
/// ONCEFLIGHT_E_UNSUPPORTED: the table is over a store.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn onceflight_forget_response(
    table: *const onceflight_table,
    key: *const u8,
    key_len: usize,
    response: *const onceflight_response,
) -> i32 {
    entry(|| {
        // SAFETY: the caller's pointers, for this call.
        let (table, response) = unsafe { (table_ref(table)?, borrow(response)) };
        let response = response.ok_or_else(|| CallFailure::null("response"))?;
        // SAFETY: the caller's key, for this call.
        let key = unsafe { key_bytes(table.lengths(), key, key_len, "key") }?;
        let memory = table.memory().ok_or_else(|| {
            let detail =
                "a table over a store can't drop one response only; call onceflight_forget";
            CallFailure::new(ONCEFLIGHT_E_UNSUPPORTED, detail)
        })?;
        // Two live responses never have their bytes at the same address.
        let is_same = |it: &Response| std::ptr::eq(it.data().as_ptr(), response.data().as_ptr());
        memory.table.forget_if(memory.query(key), is_same)?;
        Ok(ONCEFLIGHT_OK)
    })
}
