//! Fuzzes canonical JSON against `serde_json`.
//!
//! The canonical text must have the value of the input, so that different payloads never share a
//! fingerprint. It must also be the same for every spelling of that value, so that a retry matches.

#![no_main]

#[path = "../../../src/http/payload/json.rs"]
mod json;

use libfuzzer_sys::fuzz_target;
use serde_json::Value;

fuzz_target!(|text: &str| {
    let canonical = json::canonicalize(text).map(|bytes| String::from_utf8(bytes).expect("UTF-8"));
    // `serde_json` reserves this member name for its own numbers.
    if canonical.as_deref().unwrap_or(text).contains("$serde_json") {
        return;
    }
    let value = match serde_json::from_str::<Value>(text) {
        Ok(value) => value,
        Err(error) => {
            let is_too_deep = error.to_string().contains("recursion limit");
            return assert!(canonical.is_none() || is_too_deep, "accepted despite: {error}");
        }
    };
    let respelled = serde_json::to_string_pretty(&value).expect("JSON");
    let expected = json::canonicalize(&respelled);
    // Valid JSON is rejected only for a duplicate name, which respelling removes, or a long exponent.
    assert!(expected.is_some() || has_long_exponent(&value), "rejected: {respelled}");
    let Some(canonical) = canonical else { return };
    assert!(expected.is_none_or(|expected| expected == canonical.as_bytes()), "{canonical}");
    let reparsed = serde_json::from_str(&canonical).expect("the canonical text is JSON");
    assert!(is_equal(&value, &reparsed), "the value has changed: {canonical}");
});

fn has_long_exponent(value: &Value) -> bool {
    match value {
        Value::Number(number) => {
            number.as_str().split_once(['e', 'E']).is_some_and(|(_, power)| power.len() > 18)
        }
        Value::Array(items) => items.iter().any(has_long_exponent),
        Value::Object(members) => members.values().any(has_long_exponent),
        _ => false,
    }
}

fn is_equal(a: &Value, b: &Value) -> bool {
    match (a, b) {
        (Value::Number(a), Value::Number(b)) => decimal(a.as_str()) == decimal(b.as_str()),
        (Value::Array(a), Value::Array(b)) => {
            a.len() == b.len() && a.iter().zip(b).all(|(a, b)| is_equal(a, b))
        }
        (Value::Object(a), Value::Object(b)) => {
            a.keys().eq(b.keys()) && a.values().zip(b.values()).all(|(a, b)| is_equal(a, b))
        }
        _ => a == b,
    }
}

/// Returns a number's sign, significant digits and power of ten, or `None` for zero.
fn decimal(number: &str) -> Option<(bool, String, i128)> {
    let (mantissa, power) = number.split_once(['e', 'E']).unwrap_or((number, "0"));
    let (whole, fraction) = mantissa.split_once('.').unwrap_or((mantissa, ""));
    let digits = format!("{}{fraction}", whole.trim_start_matches('-'));
    let trailing_zeros = digits.len() - digits.trim_end_matches('0').len();
    let power = power.parse::<i128>().expect("a short exponent") + trailing_zeros as i128
        - fraction.len() as i128;
    let significant = digits.trim_matches('0');
    (!significant.is_empty()).then(|| (number.starts_with('-'), significant.into(), power))
}
