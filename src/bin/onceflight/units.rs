//! Parses durations and sizes.

use std::time::Duration;

/// The units of a time, in milliseconds.
const TIME_UNITS: &[(&[&str], f64)] = &[
    (&["ms", "msec", "millis", "milliseconds"], 1.0),
    (&["s", "sec", "secs", "second", "seconds"], 1e3),
    (&["m", "min", "mins", "minute", "minutes"], 60e3),
    (&["h", "hr", "hrs", "hour", "hours"], 3600e3),
    (&["d", "day", "days"], 24.0 * 3600e3),
    (&["w", "week", "weeks"], 7.0 * 24.0 * 3600e3),
];

const CALENDAR_UNITS: [&str; 8] = ["mo", "mon", "month", "months", "y", "yr", "year", "years"];

const SIZE_UNITS: &[(&[&str], f64)] = &[
    (&["b", "byte", "bytes"], 1.0),
    (&["k", "kb", "kib"], 1024.0),
    (&["m", "mb", "mib"], 1024.0 * 1024.0),
    (&["g", "gb", "gib"], 1024.0 * 1024.0 * 1024.0),
];

/// Parses a duration such as `30` (seconds), `500ms`, `1.5s`, `5 min`, `1h30m`, `7d` or `2w`.
pub fn time(text: &str) -> Result<Duration, String> {
    time_in("s", text)
}

/// Parses a duration for a flag that ends with `-ms`, where a bare number means milliseconds.
pub fn milliseconds(text: &str) -> Result<Duration, String> {
    reject_thousands_separator(text)?;
    time_in("ms", text)
}

fn time_in(unit: &str, text: &str) -> Result<Duration, String> {
    for word in text.split(|c: char| !c.is_ascii_alphabetic()) {
        if word == "M" {
            return Err("M could mean minutes or months; write 1min for a minute, or 30d".into());
        }
        if CALENDAR_UNITS.iter().any(|it| it.eq_ignore_ascii_case(word)) {
            return Err("months and years vary in length; write days, such as 30d".into());
        }
    }
    let is_bare_number = text.trim().bytes().all(|byte| byte.is_ascii_digit() || byte == b'.');
    let whole = if is_bare_number { format!("{text}{unit}") } else { text.to_owned() };
    let ms = sum(&whole, TIME_UNITS).ok_or("expected a time such as 30s, 5min, 1h30m or 7d")?;
    Duration::try_from_secs_f64(ms / 1e3).map_err(|_| "the time is too long".into())
}

/// Rejects a bare `30.000`, which in many countries means 30000. A fraction of a byte or of a
/// millisecond is never the intended meaning.
fn reject_thousands_separator(text: &str) -> Result<(), String> {
    let is_digits = |part: &str| part.bytes().all(|byte| byte.is_ascii_digit());
    match text.trim().split_once('.') {
        Some((high, low))
            if matches!(high.parse(), Ok(1..=999_u16)) && low.len() == 3 && is_digits(low) =>
        {
            Err(format!("the dot could separate thousands; write {high}{low}, or add a unit"))
        }
        _ => Ok(()),
    }
}

/// Parses a size such as `16777216` (bytes), `512k`, `16M` or `1.5 GiB`.
pub fn size(text: &str) -> Result<usize, String> {
    if let Ok(bytes) = text.parse() {
        return Ok(bytes);
    }
    reject_thousands_separator(text)?;
    // Only the last number is allowed to omit its unit. Otherwise `16 000` would be parsed as 16
    // bytes plus 0 bytes.
    let lacks_unit = text.trim_end().ends_with(|c: char| !c.is_ascii_alphabetic());
    let whole = if lacks_unit { format!("{text}b") } else { text.to_owned() };
    let bytes = sum(&whole, SIZE_UNITS).ok_or("expected a size such as 512k, 16M or 1G")?;
    #[allow(clippy::cast_precision_loss, reason = "rounding is harmless at this size")]
    let fits = bytes < usize::MAX as f64;
    #[allow(
        clippy::cast_possible_truncation,
        clippy::cast_sign_loss,
        reason = "the value is in range and not negative"
    )]
    if fits { Ok(bytes as usize) } else { Err("the size is too large".into()) }
}

/// Adds up a sequence of numbers with units.
fn sum(text: &str, units: &[(&[&str], f64)]) -> Option<f64> {
    let mut rest = text.trim();
    let mut sum = None;
    while !rest.is_empty() {
        let (number, tail) = rest
            .split_at(rest.find(|c: char| !c.is_ascii_digit() && c != '.').unwrap_or(rest.len()));
        let tail = tail.trim_start();
        let (unit, tail) =
            tail.split_at(tail.find(|c: char| !c.is_ascii_alphabetic()).unwrap_or(tail.len()));
        let unit = unit.to_ascii_lowercase();
        let (_, factor) = units.iter().find(|(names, _)| names.contains(&&*unit))?;
        sum = Some(sum.unwrap_or(0.0) + number.parse::<f64>().ok()? * factor);
        rest = tail.trim_start();
    }
    sum
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn durations_accept_common_spellings() {
        for (text, ms) in [
            ("30", 30_000),
            ("0", 0),
            ("500ms", 500),
            ("1.5s", 1500),
            ("5 min", 300_000),
            ("1h30m", 5_400_000),
            ("1 h 30 m", 5_400_000),
            ("2W", 14 * 24 * 3_600_000),
            ("10 Seconds", 10_000),
        ] {
            assert_eq!(time(text), Ok(Duration::from_millis(ms)), "{text}");
        }
        assert_eq!(milliseconds("250"), Ok(Duration::from_millis(250)));
        assert_eq!(milliseconds("5s"), Ok(Duration::from_secs(5)));
        for invalid in ["", "s", "5 apples", "-3s", "1..5s", "1h30", "99999999999999999999w"] {
            assert!(time(invalid).is_err(), "{invalid}");
        }
    }

    #[test]
    fn ambiguous_amounts_are_rejected_with_the_right_spelling() {
        for (error, suggestion) in [
            (time("1M").unwrap_err(), "1min"),
            (time("1h 30M").unwrap_err(), "1min"),
            (time("3 Months").unwrap_err(), "30d"),
            (milliseconds("30.000").unwrap_err(), "30000"),
            (size("1.024").unwrap_err(), "1024"),
            (size("16 777 216").unwrap_err(), "16M"),
        ] {
            assert!(error.contains(suggestion), "{error}");
        }
        assert_eq!(time("1.500"), Ok(Duration::from_millis(1500)));
        assert_eq!(time("5MIN"), time("5m"));
    }

    #[test]
    fn sizes_accept_common_spellings() {
        for (text, bytes) in [
            ("16777216", 16 << 20),
            ("18446744073709551615", usize::MAX),
            ("16M", 16 << 20),
            ("16 MiB", 16 << 20),
            ("512kb", 512 << 10),
            ("1.5G", 3 << 29),
        ] {
            assert_eq!(size(text), Ok(bytes), "{text}");
        }
        for invalid in ["", "M", "16X", "-1", "999999999999G"] {
            assert!(size(invalid).is_err(), "{invalid}");
        }
    }
}
