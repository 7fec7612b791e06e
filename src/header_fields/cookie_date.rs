//! The date in a cookie's `Expires` attribute (RFC 6265, 5.1.1).
//!
//! A parser of HTTP dates is too strict for it. Applications delete cookies with dates such as
//! `Thu, 01-Jan-70 00:00:10 GMT`, with other time zones, and with wrong weekdays, and browsers
//! accept all of those.

use std::ops::RangeInclusive;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

const EPOCH_YEAR: u64 = 1970;

/// The name of each month, and the number of days before it in a common year.
const MONTHS: [(&str, u64); 12] = [
    ("jan", 0),
    ("feb", 31),
    ("mar", 59),
    ("apr", 90),
    ("may", 120),
    ("jun", 151),
    ("jul", 181),
    ("aug", 212),
    ("sep", 243),
    ("oct", 273),
    ("nov", 304),
    ("dec", 334),
];
const MARCH: usize = 2;

/// Parses a date, whose parts may have any order. The time zone is always UTC. A date before 1970
/// becomes the start of that year, and a date without a time means midnight, as for curl.
pub(super) fn parse(text: &str) -> Option<SystemTime> {
    let mut time = None;
    let mut day = None;
    let mut month = None;
    let mut year = None;
    let is_delimiter = |character: char| !character.is_ascii_alphanumeric() && character != ':';
    for token in text.split(is_delimiter) {
        if let (None, Some(seconds)) = (time, seconds_since_midnight(token)) {
            time = Some(seconds);
        } else if let (None, Some(number)) = (day, leading_number(token, 1..=2)) {
            day = Some(number);
        } else if let (None, Some(index)) = (month, month_index(token)) {
            month = Some(index);
        } else if let (None, Some(number)) = (year, leading_number(token, 2..=4)) {
            year = Some(number);
        }
    }
    let day = day.filter(|day| (1..=31).contains(day))?;
    let month = month?;
    let year = match year? {
        short @ 0..70 => 2000 + short,
        short @ 70..100 => 1900 + short,
        full => full,
    };
    if year < EPOCH_YEAR {
        return Some(UNIX_EPOCH);
    }
    let seconds = days_since_epoch(year, month, day) * 24 * 60 * 60 + time.unwrap_or(0);
    UNIX_EPOCH.checked_add(Duration::from_secs(seconds))
}

fn seconds_since_midnight(token: &str) -> Option<u64> {
    let mut fields = token.split(':').map(|field| leading_number(field, 1..=2));
    let hour = fields.next()??;
    let minute = fields.next()??;
    let second = fields.next()??;
    Some((hour * 60 + minute) * 60 + second)
}

/// Parses the digits at the start of a token, if their number is in the range `lengths`.
fn leading_number(token: &str, lengths: RangeInclusive<usize>) -> Option<u64> {
    let len = token.bytes().take_while(u8::is_ascii_digit).count();
    if lengths.contains(&len) { token[..len].parse().ok() } else { None }
}

fn month_index(token: &str) -> Option<usize> {
    let abbreviation = token.get(..3)?;
    MONTHS.iter().position(|(name, _)| abbreviation.eq_ignore_ascii_case(name))
}

fn days_since_epoch(year: u64, month: usize, day: u64) -> u64 {
    let leap_days_through = |year: u64| year / 4 - year / 100 + year / 400;
    let last_february = if month >= MARCH { year } else { year - 1 };
    let leap_days = leap_days_through(last_february) - leap_days_through(EPOCH_YEAR - 1);
    let (_, days_before_month) = MONTHS[month];
    (year - EPOCH_YEAR) * 365 + leap_days + days_before_month + day - 1
}
