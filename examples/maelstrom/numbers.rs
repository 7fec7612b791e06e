//! Normalizes JSON numbers without losing precision, so that `1`, `1.0` and `10e-1` compare equal.

use serde_json::{Number, Value};

/// Numbers with more trailing zeros than this are written with an exponent.
const MAX_TRAILING_ZEROS: i64 = 20;

/// Returns `value` with every number in its canonical form.
pub fn normal(value: &Value) -> Value {
    match value {
        Value::Number(number) => Value::Number(canonical(number).unwrap_or_else(|| number.clone())),
        Value::Array(values) => values.iter().map(normal).collect(),
        Value::Object(fields) => {
            fields.iter().map(|(name, value)| (name.clone(), normal(value))).collect()
        }
        other => other.clone(),
    }
}

/// Returns the canonical form of a number, or `None` if its exponent overflows.
fn canonical(number: &Number) -> Option<Number> {
    let text = number.to_string().to_ascii_lowercase();
    let (sign, text) = text.strip_prefix('-').map_or(("", &*text), |text| ("-", text));
    let (mantissa, exponent) = text.split_once('e').unwrap_or((text, "0"));
    let (whole, fraction) = mantissa.split_once('.').unwrap_or((mantissa, ""));
    let all = format!("{whole}{fraction}");
    let digits = all.trim_end_matches('0');
    let dropped = i64::try_from(all.len() - digits.len()).ok()?;
    let fraction_len = i64::try_from(fraction.len()).ok()?;
    let exponent = exponent.parse::<i64>().ok()?.checked_add(dropped)?.checked_sub(fraction_len)?;
    let digits = digits.trim_start_matches('0');
    let canonical = match exponent {
        _ if digits.is_empty() => "0".into(),
        0..=MAX_TRAILING_ZEROS => {
            format!("{sign}{digits}{}", "0".repeat(exponent.try_into().ok()?))
        }
        _ => format!("{sign}{digits}e{exponent}"),
    };
    canonical.parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn equal_numbers_have_one_canonical_form() {
        for (numbers, canonical) in [
            (&["1", "1.0", "10e-1", "0.1E+1"][..], "1"),
            (&["0", "-0", "0.0e9"], "0"),
            (&["-1200", "-1.2e3", "-12e2"], "-1200"),
            (&["1.5", "15e-1", "0.0015e3"], "15e-1"),
            (&["18446744073709551617", "18446744073709551617.0"], "18446744073709551617"),
            (&["1e21", "10e20"], "1e21"),
            (&["1e99999999999999999999"], "1e99999999999999999999"),
        ] {
            for number in numbers {
                let value = serde_json::from_str(&format!("[{number}]")).unwrap();
                assert_eq!(normal(&value).to_string(), format!("[{canonical}]"), "{number}");
            }
        }
    }
}
