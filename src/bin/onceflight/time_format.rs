//! Formats times and durations for messages and logs.

use std::time::{Duration, SystemTime};

use jiff::Timestamp;
use jiff::fmt::friendly::SpanPrinter;

/// Formats a time as in RFC 3339, in UTC and whole seconds.
pub fn seconds(time: SystemTime) -> String {
    format!("{:.0}", timestamp(time))
}

/// Like [`seconds`], but with three decimal places.
pub fn milliseconds(time: SystemTime) -> String {
    format!("{:.3}", timestamp(time))
}

/// Formats a duration, such as `1h 30m`.
pub fn duration(duration: Duration) -> String {
    SpanPrinter::new().unsigned_duration_to_string(&duration)
}

/// RFC 3339 ends with the year 9999, whereas a stored record may contain any number.
fn timestamp(time: SystemTime) -> Timestamp {
    Timestamp::try_from(time).unwrap_or(Timestamp::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn times_have_a_fixed_width() {
        let time = SystemTime::UNIX_EPOCH + Duration::from_micros(1_500_900);
        assert_eq!(seconds(time), "1970-01-01T00:00:01Z");
        assert_eq!(milliseconds(time), "1970-01-01T00:00:01.500Z");
        assert_eq!(milliseconds(SystemTime::UNIX_EPOCH), "1970-01-01T00:00:00.000Z");
    }

    #[test]
    fn durations_can_be_passed_to_a_flag() {
        for (text, formatted) in
            [("0", "0s"), ("1.5s", "1s 500ms"), ("90m", "1h 30m"), ("45d", "1080h")]
        {
            let time = crate::units::time(text).unwrap();
            assert_eq!(duration(time), formatted);
            assert_eq!(crate::units::time(formatted), Ok(time));
        }
    }
}
