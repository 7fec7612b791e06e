//! Saves sessions as rows in the caller's database. The changes are returned as a list, because the
//! C ABI has no callbacks.

use super::{create_table, lock_for_change, onceflight_sessions};
use crate::ffi::code::{CallFailure, ONCEFLIGHT_OK, entry};
use crate::ffi::key::{bytes, onceflight_slice, slices};
use crate::ffi::out::Out;
use crate::session::SessionTable;
use crate::session::save::{SavedRow, SavedRows};

/// The immutable result of onceflight_sessions_save. It is thread-safe, and may outlive its table.
#[derive(Default)]
pub struct onceflight_rows(SavedRows);

/// Returns the changes since the last save, as rows for your own database. Free `*rows`.
///
/// The first save returns all rows, except those that onceflight_sessions_load read. Write the rows
/// in the transaction that changes your state, and reload the table if that transaction does not
/// commit.
///
/// @retval ONCEFLIGHT_E_INVALID A request is being executed.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn onceflight_sessions_save(
    sessions: *mut onceflight_sessions,
    rows: *mut *mut onceflight_rows,
) -> i32 {
    entry(|| {
        // SAFETY: the caller's pointers are valid during this call.
        let (out, mut table) = unsafe {
            (Out::reset(rows, std::ptr::null_mut(), "rows")?, lock_for_change(sessions)?)
        };
        let mut found = SavedRows::default();
        table.save(&mut found)?;
        out.put(Box::into_raw(Box::new(onceflight_rows(found))));
        Ok(ONCEFLIGHT_OK)
    })
}

/// Returns the number of rows, or 0 for NULL.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn onceflight_rows_count(rows: *const onceflight_rows) -> usize {
    // SAFETY: `rows` is NULL or valid during this call.
    unsafe { rows.as_ref() }.map_or(0, |rows| rows.0.rows.len())
}

/// Returns 1 if the database's existing rows must be deleted first, and otherwise 0.
///
/// This is the case for the first save of a table that was not loaded. If you do not delete the old
/// rows, onceflight_sessions_load skips them and the next save deletes them.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn onceflight_rows_replace_all(rows: *const onceflight_rows) -> i32 {
    // SAFETY: `rows` is NULL or valid during this call.
    unsafe { rows.as_ref() }.map_or(0, |rows| rows.0.replace_all.into())
}

/// Returns the row at `index`. Both slices are valid until the rows are freed.
///
/// If `client->data` is NULL, the row is the single row that describes the table itself. If
/// `row->data` is NULL, delete the client's row. Otherwise, insert or replace the row.
///
/// @retval ONCEFLIGHT_E_INVALID The index is out of range.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn onceflight_rows_at(
    rows: *const onceflight_rows,
    index: usize,
    client: *mut onceflight_slice,
    row: *mut onceflight_slice,
) -> i32 {
    entry(|| {
        // SAFETY: the caller's pointers are valid during this call.
        let (client, row, rows) = unsafe {
            (Out::reset(client, NONE, "client"), Out::reset(row, NONE, "row"), rows.as_ref())
        };
        let client = client?;
        let row = row?;
        let rows = &rows.ok_or_else(|| CallFailure::null("rows"))?.0.rows;
        let found = rows.get(index).ok_or_else(|| {
            CallFailure::invalid(format!(
                "there is no row {index}; the rows are numbered from 0, and there are {}",
                rows.len()
            ))
        })?;
        let (client_slice, row_slice) = match found {
            SavedRow::Table(row) => (NONE, slice(row)),
            SavedRow::Session(client, row) => (slice(client.get()), slice(row)),
            SavedRow::Deleted(client) => (slice(client.get()), NONE),
        };
        client.put(client_slice);
        row.put(row_slice);
        Ok(ONCEFLIGHT_OK)
    })
}

const NONE: onceflight_slice = onceflight_slice { data: std::ptr::null(), len: 0 };

fn slice(bytes: &[u8]) -> onceflight_slice {
    onceflight_slice { data: bytes.as_ptr(), len: bytes.len() }
}

/// Frees rows.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn onceflight_rows_free(rows: *mut onceflight_rows) {
    entry(|| {
        if !rows.is_null() {
            // SAFETY: the box came from `onceflight_sessions_save`, and the caller transfers it.
            drop(unsafe { Box::from_raw(rows) });
        }
        Ok(ONCEFLIGHT_OK)
    });
}

/// Creates a table from saved rows: the table's own row, and all client rows in any order.
///
/// @retval ONCEFLIGHT_E_FORMAT A row is corrupt, missing, unexpected, or of a newer version.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn onceflight_sessions_load(
    table: *const u8,
    table_len: usize,
    rows: *const onceflight_slice,
    count: usize,
    sessions: *mut *mut onceflight_sessions,
) -> i32 {
    // SAFETY: the caller's pointers are valid during this call.
    unsafe {
        create_table(sessions, || {
            let table = bytes(table, table_len, "table");
            let rows = slices(rows, count, "rows");
            Ok(SessionTable::load(table?, rows?)?)
        })
    }
}
