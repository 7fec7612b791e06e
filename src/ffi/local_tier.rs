//! The calls that a local tier makes necessary. In other tables they are cheap.

use super::code::{ONCEFLIGHT_OK, ONCEFLIGHT_REPLAYED, entry};
use super::key::{onceflight_slice, slices};
use super::out::Out;
use super::request::key_bytes;
use super::response::{into_handle, onceflight_response};
use super::table::{onceflight_table, table_ref};

/// Like onceflight_forget, for `count` keys, with one wait for the local tiers.
///
/// If a key is invalid, nothing is forgotten. After an error of the store, some keys may remain, so
/// repeat the call.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn onceflight_forget_many(
    table: *const onceflight_table,
    keys: *const onceflight_slice,
    count: usize,
) -> i32 {
    entry(|| {
        // SAFETY: the caller's pointers are valid during this call.
        let (table, keys) = unsafe { (table_ref(table)?, slices(keys, count, "keys")?) };
        for key in &keys {
            // SAFETY: the pointer and the length come from a slice.
            unsafe { key_bytes(table.lengths(), key.as_ptr(), key.len(), "key") }?;
        }
        table.backend().forget_many(&keys)?;
        Ok(ONCEFLIGHT_OK)
    })
}

/// Returns the response that onceflight_begin would replay from the local tier. This never blocks,
/// so a language binding can call it without releasing its interpreter's lock.
///
/// @retval ONCEFLIGHT_REPLAYED `*response` is the copy. Free it.
/// @retval ONCEFLIGHT_OK There is no valid copy, and `*response` is NULL. The store may still have
/// a response, so continue with onceflight_begin.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn onceflight_get_local(
    table: *const onceflight_table,
    key: *const u8,
    key_len: usize,
    response: *mut *mut onceflight_response,
) -> i32 {
    entry(|| {
        // SAFETY: the caller's pointers are valid during this call.
        let (out, table) =
            unsafe { (Out::reset(response, std::ptr::null_mut(), "response")?, table_ref(table)?) };
        // SAFETY: as above.
        let key = unsafe { key_bytes(table.lengths(), key, key_len, "key") }?;
        let Some(copy) = table.backend().local_copy(key) else { return Ok(ONCEFLIGHT_OK) };
        out.put(into_handle(copy));
        Ok(ONCEFLIGHT_REPLAYED)
    })
}

/// Empties the local tiers of the table's scope in all processes, and leaves the stored responses.
///
/// Call this after you have replaced a response that the store had evicted, or have deleted records
/// by hand. It waits as onceflight_forget does.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn onceflight_clear_local(table: *const onceflight_table) -> i32 {
    entry(|| {
        // SAFETY: the caller's table is valid during this call.
        let table = unsafe { table_ref(table) }?;
        table.backend().drop_local_copies()?;
        Ok(ONCEFLIGHT_OK)
    })
}
