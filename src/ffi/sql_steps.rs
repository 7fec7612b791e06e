//! SQL statements that the caller executes step by step on its own connection.

use std::ffi::{CString, c_char};
use std::{mem, ptr};

use super::code::{CallFailure, ONCEFLIGHT_OK, ONCEFLIGHT_PENDING, entry};
use super::key::{bytes, text};
use super::out::Out;
use crate::store::{NamedValues, SqlValue, Step, Steps};

/// The type of SQL's NULL.
pub const ONCEFLIGHT_SQL_NULL: i32 = 0;
/// The type of integers, and of booleans as 0 or 1.
pub const ONCEFLIGHT_SQL_INTEGER: i32 = 1;
/// The type of binary data and of text.
pub const ONCEFLIGHT_SQL_BYTES: i32 = 2;

/// A state machine that produces SQL queries and interprets their rows, without doing any I/O. It
/// may be used by one thread at a time.
pub struct onceflight_steps {
    steps: Steps,
    /// The values that `onceflight_steps_put` has added since the last step.
    arguments: NamedValues,
    sql: Option<CString>,
    /// The parameters of `sql`, or the operation's results after it has finished.
    values: Vec<(CString, SqlValue)>,
}

/// A query parameter or a result. Its pointers are valid until the next onceflight_steps_next.
#[repr(C)]
pub struct onceflight_value {
    /// The name, without the colon.
    pub name: *const c_char,
    /// ONCEFLIGHT_SQL_NULL, ONCEFLIGHT_SQL_INTEGER or ONCEFLIGHT_SQL_BYTES.
    pub kind: i32,
    /// The value if `kind` is ONCEFLIGHT_SQL_INTEGER.
    pub number: i64,
    /// The value if `kind` is ONCEFLIGHT_SQL_BYTES. The pointer is never NULL.
    pub data: *const u8,
    /// The length of `data`.
    pub len: usize,
}

/// Creates the state machine for the named `operation`. Pass the operation's arguments with
/// onceflight_steps_put, and then call onceflight_steps_next for as long as it returns
/// ONCEFLIGHT_PENDING.
///
/// `database` is "sqlite", "postgres" or "mysql". "postgresql", "pgsql" and "mariadb" are aliases.
/// These operations are stable; others are private to the Python package:
///
/// - "tables" creates whatever is missing from the schema. Run it in a migration.
/// - "claim" must come first in your transaction, and makes other transactions with the same key
///   wait. It takes the bytes "key", and optionally "scope" and "fingerprint".
/// - "settle" takes all results of "claim", with "outcome" changed to "completed". It also takes
///   "body", an optional "status", and an optional "ttl" in milliseconds. Without a TTL, the
///   response never expires. Roll back unless the result named "done" is 1.
/// - "purge" deletes some expired records. Run it periodically.
///
/// | "outcome" of "claim" | Meaning |
/// |-|-|
/// | "lead" | Do the work in this transaction and run "settle", or roll back to release the key |
/// | "completed" | The work was done. The results "status" and "body" are its response |
/// | "mismatch" | The key is in use with another fingerprint |
/// | "in progress" | A table or a framework leads the key outside a transaction |
/// | "silent" | The work may have been done: a leader was lost, or committed without "settle" |
///
/// @retval ONCEFLIGHT_E_INVALID There is no such operation.
/// @retval ONCEFLIGHT_E_UNSUPPORTED The library was built without this database.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn onceflight_steps_new(
    database: *const c_char,
    operation: *const c_char,
    steps: *mut *mut onceflight_steps,
) -> i32 {
    entry(|| {
        // SAFETY: the caller's out-parameter and strings are valid during this call.
        let (out, database, operation) = unsafe {
            let out = Out::reset(steps, ptr::null_mut(), "steps")?;
            (out, text(database, "database")?, text(operation, "operation")?)
        };
        let steps = Steps::new(&database.to_string_lossy(), &operation.to_string_lossy())?;
        let created =
            onceflight_steps { steps, arguments: Vec::new(), sql: None, values: Vec::new() };
        out.put(Box::into_raw(Box::new(created)));
        Ok(ONCEFLIGHT_OK)
    })
}

/// Passes one value to the steps: `number`, or `len` bytes at `data`, depending on `kind`.
///
/// Before the first onceflight_steps_next, the value is an argument of the operation, and `name`
/// says which one. After that call, pass the rows of the query's result, one column per call and
/// one row after another. `name` may then be NULL. A number in a row may be passed as decimal text.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn onceflight_steps_put(
    steps: *mut onceflight_steps,
    name: *const c_char,
    kind: i32,
    number: i64,
    data: *const u8,
    len: usize,
) -> i32 {
    entry(|| {
        // SAFETY: the handle is NULL or live, and no other thread uses it.
        let steps = unsafe { steps.as_mut() }.ok_or_else(|| CallFailure::null("steps"))?;
        let value = match kind {
            ONCEFLIGHT_SQL_NULL => SqlValue::Null,
            ONCEFLIGHT_SQL_INTEGER => SqlValue::Int(number),
            // SAFETY: the caller's bytes are readable during this call.
            ONCEFLIGHT_SQL_BYTES => SqlValue::Bytes(unsafe { bytes(data, len, "data") }?.to_vec()),
            _ => return Err(CallFailure::invalid(format!("{kind} isn't one of ONCEFLIGHT_SQL_…"))),
        };
        // SAFETY: the caller's string is valid during this call.
        let name = unsafe { text(name, "name") }.map(|name| name.to_string_lossy().into_owned());
        steps.arguments.push((name.unwrap_or_default(), value));
        Ok(ONCEFLIGHT_OK)
    })
}

/// Advances to the next query.
///
/// `count` is the number of rows that the previous query returned or changed, and 0 on the first
/// call. If the query failed, pass -1 and continue, so that the steps can release their locks
/// before they return an error.
///
/// @retval ONCEFLIGHT_PENDING Run the query from onceflight_steps_sql with the parameters from
/// onceflight_steps_get, and pass the resulting rows to onceflight_steps_put.
/// @retval ONCEFLIGHT_OK The operation is finished, and onceflight_steps_get has its results.
/// @retval ONCEFLIGHT_E_INVALID An argument is missing or unknown.
/// @retval ONCEFLIGHT_E_STORE A query failed, or a record is corrupt. Roll back.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn onceflight_steps_next(steps: *mut onceflight_steps, count: i64) -> i32 {
    entry(|| {
        // SAFETY: the handle is NULL or live, and no other thread uses it.
        let steps = unsafe { steps.as_mut() }.ok_or_else(|| CallFailure::null("steps"))?;
        (steps.sql, steps.values) = (None, Vec::new());
        // No statement contains a NUL.
        let c_text = |text: String| CString::new(text).unwrap_or_default();
        let values =
            match steps.steps.next(mem::take(&mut steps.arguments), count.try_into().ok())? {
                Step::Query(sql, params) => {
                    steps.sql = Some(c_text(sql));
                    params
                }
                Step::Done(results) => results,
            };
        steps.values = values.into_iter().map(|(name, value)| (c_text(name), value)).collect();
        Ok(if steps.sql.is_some() { ONCEFLIGHT_PENDING } else { ONCEFLIGHT_OK })
    })
}

/// Returns the current query, or NULL. It is valid until the next onceflight_steps_next.
///
/// Parameters are written as `:name`, and each occurs once. Bind bytes as binary data, not as text.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn onceflight_steps_sql(steps: *const onceflight_steps) -> *const c_char {
    // SAFETY: the handle is NULL or live.
    let sql = unsafe { steps.as_ref() }.and_then(|steps| steps.sql.as_ref());
    sql.map_or(ptr::null(), |sql| sql.as_ptr())
}

/// Reads the query's parameter at `index`. Parameters are numbered in the order in which they
/// appear in the query. After the operation has finished, this function reads the result at `index`
/// instead. Returns 1, or 0 if the index is out of range.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn onceflight_steps_get(
    steps: *const onceflight_steps,
    index: usize,
    value: *mut onceflight_value,
) -> i32 {
    const NOTHING: onceflight_value = onceflight_value {
        name: ptr::null(),
        kind: ONCEFLIGHT_SQL_NULL,
        number: 0,
        data: [0_u8; 1].as_ptr(),
        len: 0,
    };
    entry(|| {
        // SAFETY: the caller's out-parameter is writable during this call.
        let out = unsafe { Out::reset(value, NOTHING, "value") }?;
        // SAFETY: the handle is NULL or live.
        let steps = unsafe { steps.as_ref() }.ok_or_else(|| CallFailure::null("steps"))?;
        let Some((name, value)) = steps.values.get(index) else { return Ok(0) };
        let named = onceflight_value { name: name.as_ptr(), ..NOTHING };
        out.put(match value {
            SqlValue::Null => named,
            &SqlValue::Int(number) => {
                onceflight_value { kind: ONCEFLIGHT_SQL_INTEGER, number, ..named }
            }
            SqlValue::Bytes(bytes) => {
                let data = if bytes.is_empty() { named.data } else { bytes.as_ptr() };
                onceflight_value { kind: ONCEFLIGHT_SQL_BYTES, data, len: bytes.len(), ..named }
            }
        });
        Ok(1)
    })
}

/// Frees the steps, whether or not they are finished.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn onceflight_steps_free(steps: *mut onceflight_steps) {
    if !steps.is_null() {
        // SAFETY: the box came from `onceflight_steps_new`, and the caller transfers it.
        drop(unsafe { Box::from_raw(steps) });
    }
}
