//! Steps in SQL that the caller runs on a connection of its own.

use std::ffi::{CString, c_char};
use std::{mem, ptr};

use super::code::{CallFailure, ONCEFLIGHT_OK, ONCEFLIGHT_PENDING, entry};
use super::key::{bytes, text};
use super::out::Out;
use crate::store::{NamedValues, SqlValue, Step, Steps};

/// The type of SQL's NULL.
pub const ONCEFLIGHT_SQL_NULL: i32 = 0;
/// The type of an integer. True is 1, and false is 0.
pub const ONCEFLIGHT_SQL_INTEGER: i32 = 1;
/// The type of bytes. A text counts as its bytes.
pub const ONCEFLIGHT_SQL_BYTES: i32 = 2;

/// Steps say which query comes next, and what its rows mean. You run the queries on your own connection, so the
/// record of a key and your rows commit together. The library does no I/O for them. One thread at a time may use
/// them.
pub struct onceflight_steps {
    steps: Steps,
    /// What was put since the last step.
    given: NamedValues,
    sql: Option<CString>,
    /// The parameters of `sql`, or the results.
    values: Vec<(CString, SqlValue)>,
}

/// A parameter of a query, or a result. Its pointers are valid until the next onceflight_steps_next.
#[repr(C)]
pub struct onceflight_value {
    /// Without the colon.
    pub name: *const c_char,
    /// ONCEFLIGHT_SQL_NULL, ONCEFLIGHT_SQL_INTEGER or ONCEFLIGHT_SQL_BYTES.
    pub kind: i32,
    /// The integer.
    pub number: i64,
    /// The bytes. Never NULL.
    pub data: *const u8,
    /// How many bytes there are.
    pub len: usize,
}

/// Makes the steps of a verb. database is "sqlite", "postgres" or "mysql"; "postgresql", "pgsql" and "mariadb" work
/// too. Put the arguments, then call onceflight_steps_next until it doesn't return ONCEFLIGHT_PENDING.
/// ONCEFLIGHT_E_INVALID: there is no such verb. ONCEFLIGHT_E_UNSUPPORTED: this build lacks the database.
///
/// "tables" makes what is missing of the tables. Run it in a migration.
///
/// "claim" is the first thing in your transaction. Other transactions with the same key wait for its end. It takes
/// the bytes "key", and if you like "scope" and "fingerprint". Its result "outcome" is one of these:
///
///   "lead"         do the work in this transaction, then run "settle"; or roll back, and the key is free
///   "completed"    the work was done: the results "status" and "body" are its response
///   "mismatch"     the key is in use with another fingerprint
///   "in progress"  a table or a framework leads the key outside of a transaction
///   "silent"       such a lead was lost, or a claim was committed without "settle": the work may have taken effect
///
/// "settle" takes all results of the claim, but with "outcome" set to "completed", and the response: "body", and if
/// you like "status", and "ttl" in milliseconds. Without a ttl, the response is kept for good. Roll back unless the result "done" is 1.
///
/// "purge" drops some of the records that have expired. Run it now and then.
///
/// The other verbs and arguments serve the Python package, and may change.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn onceflight_steps_new(
    database: *const c_char,
    verb: *const c_char,
    steps: *mut *mut onceflight_steps,
) -> i32 {
    entry(|| {
        // SAFETY: the caller's place and texts, for this call.
        let (out, database, verb) = unsafe {
            let out = Out::reset(steps, ptr::null_mut(), "steps")?;
            (out, text(database, "database")?, text(verb, "verb")?)
        };
        let steps = Steps::new(&database.to_string_lossy(), &verb.to_string_lossy())?;
        let made = onceflight_steps { steps, given: Vec::new(), sql: None, values: Vec::new() };
        out.put(Box::into_raw(Box::new(made)));
        Ok(ONCEFLIGHT_OK)
    })
}

/// Gives the steps a value, of the type kind: number, or len bytes at data. Before the first onceflight_steps_next it
/// is the argument name. Later it is the next column of the rows that the query has returned, row by row, and name may
/// be NULL. A number in a row may be given as its digits.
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
        // SAFETY: the caller's handle, which no other thread uses.
        let steps = unsafe { steps.as_mut() }.ok_or_else(|| CallFailure::null("steps"))?;
        let value = match kind {
            ONCEFLIGHT_SQL_NULL => SqlValue::Null,
            ONCEFLIGHT_SQL_INTEGER => SqlValue::Int(number),
            // SAFETY: the caller's bytes, for this call.
            ONCEFLIGHT_SQL_BYTES => SqlValue::Bytes(unsafe { bytes(data, len, "data") }?.to_vec()),
            _ => return Err(CallFailure::invalid(format!("{kind} isn't one of ONCEFLIGHT_SQL_…"))),
        };
        // SAFETY: the caller's text, for this call.
        let name = unsafe { text(name, "name") }.map(|name| name.to_string_lossy().into_owned());
        steps.given.push((name.unwrap_or_default(), value));
        Ok(ONCEFLIGHT_OK)
    })
}

/// Goes on to the next query. count is how many rows the last one has returned, or else how many it has changed; at
/// first it is 0. If the query has failed, pass -1 and go on: the steps release what they hold, and return an error.
///
/// ONCEFLIGHT_PENDING: run onceflight_steps_sql with the parameters of onceflight_steps_get, and put its rows.
/// ONCEFLIGHT_OK: the steps have ended, and onceflight_steps_get has the results. ONCEFLIGHT_E_INVALID: an argument
/// is missing or unknown. ONCEFLIGHT_E_STORE: a query has failed, or a record is damaged; roll back.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn onceflight_steps_next(steps: *mut onceflight_steps, count: i64) -> i32 {
    entry(|| {
        // SAFETY: the caller's handle, which no other thread uses.
        let steps = unsafe { steps.as_mut() }.ok_or_else(|| CallFailure::null("steps"))?;
        (steps.sql, steps.values) = (None, Vec::new());
        let c_text = |text: String| CString::new(text).unwrap_or_default(); // ours have no NUL
        let values = match steps.steps.next(mem::take(&mut steps.given), count.try_into().ok())? {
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

/// Returns the text of the query, which is valid until the next onceflight_steps_next. NULL: there is none.
/// Parameters are written :name, and each stands once. Bind bytes as binary data, not as text.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn onceflight_steps_sql(steps: *const onceflight_steps) -> *const c_char {
    // SAFETY: NULL, or the caller's handle.
    let sql = unsafe { steps.as_ref() }.and_then(|steps| steps.sql.as_ref());
    sql.map_or(ptr::null(), |sql| sql.as_ptr())
}

/// Writes parameter number index of the query into *value, counted from 0 in the order of the text. After the end of
/// the steps, it writes a result. Returns 1, or 0 if there aren't so many.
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
        // SAFETY: the caller's place, for this call.
        let out = unsafe { Out::reset(value, NOTHING, "value") }?;
        // SAFETY: NULL, or the caller's handle.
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

/// Frees the steps, whether they have ended or not.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn onceflight_steps_free(steps: *mut onceflight_steps) {
    if !steps.is_null() {
        // SAFETY: it comes from `onceflight_steps_new`, and the caller gives it up.
        drop(unsafe { Box::from_raw(steps) });
    }
}
