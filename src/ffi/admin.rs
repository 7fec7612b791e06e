//! Operator calls that inspect and evict the records of a store-backed table.

use std::any::Any;
use std::fmt::Write;
use std::sync::Arc;
use std::time::Duration;

use super::backend::{StoreBackend, Table};
use super::code::{CallFailure, ONCEFLIGHT_E_UNSUPPORTED, ONCEFLIGHT_OK, entry};
use super::key::bytes;
use super::out::{DeferredOut, Out};
use super::request::key_bytes;
use super::response::{into_handle, onceflight_response};
use super::table::{onceflight_table, table_ref};
use crate::idempotency::internal::{StoreTable, block};
use crate::response::Response;
use crate::store::{Record, RecordKey, RecordState, Undecided};

/// Removes a key's record, even if the key's work is in progress. Returns 1 if there was a record,
/// and otherwise 0.
///
/// The current leader then receives ONCEFLIGHT_E_STALE, and the next caller leads. `scope` is the
/// table's scope, or the decoded "scope" from onceflight_undecided.
///
/// @retval ONCEFLIGHT_E_UNSUPPORTED The table is in memory. Use onceflight_forget.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn onceflight_evict(
    table: *const onceflight_table,
    scope: *const u8,
    scope_len: usize,
    key: *const u8,
    key_len: usize,
) -> i32 {
    entry(|| {
        // SAFETY: the caller's table is valid during this call.
        let table = unsafe { table_ref(table) }?;
        // SAFETY: the caller's bytes are readable during this call.
        let (scope, key) = unsafe {
            (bytes(scope, scope_len, "scope")?, key_bytes(table.lengths(), key, key_len, "key")?)
        };
        Ok(store_table(table)?.evict(&RecordKey::new(scope, key)?)?.into())
    })
}

/// Describes the record of a key or, if `key` is NULL, up to `max` records in no particular order.
///
/// The body of `*records` is a JSON array. Free the response. Each element has these members:
///
/// - "scope" and "key", in hexadecimal;
/// - "state": "in progress", "lost", "completed", "cancelled", or "unknown" for a blocked key;
/// - "attempt" and "fence";
/// - "failure": the message from onceflight_set_failure, or null.
///
/// @retval ONCEFLIGHT_E_UNSUPPORTED The table is in memory, or its store cannot list records.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn onceflight_inspect(
    table: *const onceflight_table,
    key: *const u8,
    key_len: usize,
    max: usize,
    records: *mut *mut onceflight_response,
) -> i32 {
    // SAFETY: the caller follows the header's rules for pointers.
    unsafe {
        write_json_array(table, records, |shared| {
            let scope = &shared.config().scope;
            if key.is_null() {
                let found = block(shared.operation()?.some(&[scope], max))?;
                return Ok(found.iter().map(|record| record_json(record, None)).collect());
            }
            let key = RecordKey::new(scope, bytes(key, key_len, "key")?)?;
            let record = block(shared.operation()?.read_without_payload(&key))?;
            let failure = shared.driver.failure_of(&key)?;
            Ok(record.iter().map(|record| record_json(record, failure.as_deref())).collect())
        })
    }
}

/// Like onceflight_inspect with a NULL key, but lists the records of `scope` instead of those of
/// the table's own scope.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn onceflight_list_scope(
    table: *const onceflight_table,
    scope: *const u8,
    scope_len: usize,
    max: usize,
    records: *mut *mut onceflight_response,
) -> i32 {
    // SAFETY: the caller follows the header's rules for pointers.
    unsafe {
        write_json_array(table, records, |shared| {
            let found = shared.list_scope(bytes(scope, scope_len, "scope")?, max)?;
            Ok(found.iter().map(|record| record_json(record, None)).collect())
        })
    }
}

/// Evicts all records of a scope, and sets `*count` to their number. A record that is created
/// during the call may remain.
///
/// @retval ONCEFLIGHT_E_STORE Some records may remain. Call again.
/// @retval ONCEFLIGHT_E_UNSUPPORTED The table is in memory, or its store cannot list records.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn onceflight_evict_scope(
    table: *const onceflight_table,
    scope: *const u8,
    scope_len: usize,
    count: *mut u64,
) -> i32 {
    entry(|| {
        // SAFETY: the caller's pointers are valid during this call.
        let (out, table, scope) = unsafe {
            (
                DeferredOut::new(count, "count")?,
                table_ref(table)?,
                bytes(scope, scope_len, "scope")?,
            )
        };
        out.put(store_table(table)?.evict_scope(scope)? as u64);
        Ok(ONCEFLIGHT_OK)
    })
}

/// Lists up to `max` keys that `at_most_once` has blocked because an attempt may have taken effect.
/// If you find that the work was not done, call onceflight_evict.
///
/// `*records` is as in onceflight_inspect, without "fence". "since" is the number of seconds for
/// which the key has been blocked, and "note" describes an HTTP request. Both members may be null.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn onceflight_undecided(
    table: *const onceflight_table,
    max: usize,
    records: *mut *mut onceflight_response,
) -> i32 {
    // SAFETY: the caller follows the header's rules for pointers.
    unsafe {
        write_json_array(table, records, |shared| {
            Ok(shared.undecided(max)?.iter().map(undecided_json).collect())
        })
    }
}

/// # Safety
/// `table` as for `table_ref`; `records` is NULL or writable.
unsafe fn write_json_array(
    table: *const onceflight_table,
    records: *mut *mut onceflight_response,
    read: impl FnOnce(&StoreTable) -> Result<Vec<String>, CallFailure>,
) -> i32 {
    entry(|| {
        // SAFETY: the caller upholds this function's safety contract.
        let (out, table) =
            unsafe { (Out::reset(records, std::ptr::null_mut(), "records")?, table_ref(table)?) };
        let shared = store_table(table)?;
        shared.check_fork()?;
        let array = format!("[{}]", read(&shared)?.join(","));
        out.put(into_handle(Response::new(0, array.as_bytes())));
        Ok(ONCEFLIGHT_OK)
    })
}

fn store_table(table: &Table) -> Result<Arc<StoreTable>, CallFailure> {
    let backend: &dyn Any = &*table.backend();
    let store = backend.downcast_ref::<StoreBackend>().ok_or_else(|| {
        let detail = "this call needs a store-backed table; in memory, use forget to remove a key";
        CallFailure::new(ONCEFLIGHT_E_UNSUPPORTED, detail)
    })?;
    Ok(Arc::clone(&store.table))
}

fn record_json(record: &Record, failure: Option<&str>) -> String {
    let state = match (record.state, record.lease_left, record.expires_in) {
        (RecordState::InProgress, Some(Duration::ZERO), None) => "unknown",
        (RecordState::InProgress, Some(Duration::ZERO), _) => "lost",
        (RecordState::InProgress, ..) => "in progress",
        (RecordState::Completed, ..) => "completed",
        (RecordState::Released, ..) => "cancelled",
    };
    let scope = to_hex(record.key.scope());
    let key = to_hex(record.key.key());
    let attempt = record.attempt;
    let fence = record.epoch;
    let failure = json_string(failure);
    format!(
        r#"{{"attempt":{attempt},"failure":{failure},"fence":{fence},"key":"{key}","scope":"{scope}","state":"{state}"}}"#
    )
}

fn undecided_json(record: &Undecided) -> String {
    let scope = to_hex(record.key.scope());
    let key = to_hex(record.key.key());
    let since = record.since.map_or("null".into(), |since| format!("{:?}", since.as_secs_f64()));
    let attempt = record.attempt;
    let note = json_string(record.note.as_deref());
    let failure = json_string(record.last_failure.as_deref());
    format!(
        r#"{{"attempt":{attempt},"failure":{failure},"key":"{key}","note":{note},"scope":"{scope}","since":{since},"state":"unknown"}}"#
    )
}

/// Quotes a string for JSON. `serde_json` is not used here, because a build can have a store
/// without that dependency.
fn json_string(text: Option<&str>) -> String {
    let Some(text) = text else { return "null".into() };
    let mut quoted = String::from('"');
    for character in text.chars() {
        match character {
            '"' | '\\' => quoted.extend(['\\', character]),
            '\0'..' ' => _ = write!(quoted, "\\u{:04x}", u32::from(character)),
            _ => quoted.push(character),
        }
    }
    quoted + "\""
}

fn to_hex(bytes: &[u8]) -> String {
    bytes.iter().fold(String::new(), |mut text, byte| {
        let _ = write!(text, "{byte:02x}"); // Writing to a `String` cannot fail.
        text
    })
}

#[cfg(test)]
mod tests {
    use super::json_string;

    #[test]
    fn json_string_round_trips_through_a_parser() {
        let text: String = ('\0'..='\u{100}').chain(['\u{2028}', '\u{1f600}']).collect();
        let parse = |json: String| serde_json::from_str::<Option<String>>(&json).unwrap();
        assert_eq!(Some(&text), parse(json_string(Some(&text))).as_ref());
        assert_eq!(None, parse(json_string(None)));
    }
}
