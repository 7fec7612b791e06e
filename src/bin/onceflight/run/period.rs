//! The periods of `--once-a`. They follow the calendar of one time zone, so that all machines agree
//! on them. Times are in seconds since 1970.

use std::ops::Range;

use tz::{TimeZone, TzError, UtcDateTime};

use crate::units;

const HOUR: i64 = 3600;
const DAY: i64 = 24 * HOUR;
const WEEK: i64 = 7 * DAY;
/// The first Monday of 1970. Periods of whole weeks are counted from this day, and other
/// fixed-length periods from 1 January 1970.
const MONDAY: i64 = 4 * DAY;

pub type Span = Range<i64>;

#[derive(Clone, Copy)]
pub enum Period {
    Seconds(i64),
    Month,
}

pub fn zone(name: &str) -> Result<TimeZone, String> {
    reject_ambiguous_offset(name)?;
    match name {
        "UTC" | "utc" => Ok(TimeZone::utc()),
        "localtime" => {
            Err("local time may differ between machines; name a zone, such as Europe/Berlin".into())
        }
        _ => TimeZone::from_posix_tz(name).map_err(|_| {
            "this machine has no such zone; write it like Europe/Berlin, and install tzdata".into()
        }),
    }
}

/// Rejects a bare offset, or one from UTC or GMT, such as `UTC+8`. People mean eight hours east of
/// Greenwich, but POSIX counts westwards. Any other POSIX rule is accepted, such as `EST+5`.
fn reject_ambiguous_offset(zone: &str) -> Result<(), String> {
    let zone = zone.trim().to_ascii_uppercase();
    let offset = zone.strip_prefix("UTC").or_else(|| zone.strip_prefix("GMT")).unwrap_or(&zone);
    let time = offset.trim_start().trim_start_matches(['+', '-']);
    let is_offset = time.bytes().all(|byte| byte.is_ascii_digit() || byte == b':');
    let is_zero = time.bytes().all(|byte| matches!(byte, b'0' | b':'));
    if is_offset && !is_zero {
        return Err(
            "the sign of this offset is ambiguous, because POSIX counts westwards; name a \
                    zone, such as Asia/Singapore or America/New_York"
                .into(),
        );
    }
    Ok(())
}

impl Period {
    pub fn parse(text: &str) -> Result<Self, &'static str> {
        if text.eq_ignore_ascii_case("month") {
            return Ok(Self::Month);
        }
        if text.trim_end().ends_with('M') {
            return Err("M could mean minutes or months; write minute, 15min or month");
        }
        // A bare unit such as `day` means one of that unit.
        let time = units::time(text).or_else(|_| units::time(&format!("1{text}")));
        let whole = time.ok().filter(|time| time.subsec_nanos() == 0 && !text.is_empty());
        match whole.and_then(|time| i32::try_from(time.as_secs()).ok()) {
            Some(seconds @ 1..) => Ok(Self::Seconds(seconds.into())),
            _ => Err("a period is either one of the words minute, hour, day, week and month, \
                      or a duration such as 15m; fractions of a second are not supported"),
        }
    }

    /// Returns the period that contains `now`.
    pub fn around(self, now: i64, zone: &TimeZone) -> Result<Span, TzError> {
        let offset_at = |time| zone.find_local_time_type(time).map(|it| i64::from(it.ut_offset()));
        let offset = offset_at(now)?;
        let wall_clock_span = self.wall_clock_span(now + offset)?;
        // When daylight saving time ends, the wall clock repeats an hour. Periods of up to an hour
        // start again during the repeated hour, but longer periods do not.
        if wall_clock_span.end - wall_clock_span.start <= HOUR {
            return Ok(wall_clock_span.start - offset..wall_clock_span.end - offset);
        }
        // The offset may change within the period. The period therefore starts and ends at the
        // first instant at which the wall clock reaches or passes the respective boundary.
        let first_at = |wall: i64| {
            let before = offset_at(wall - DAY)?;
            if offset_at(wall - before)? == before {
                return Ok(wall - before);
            }
            // If the clock skips the boundary, it passes it at the instant of the change.
            let mut time = wall - offset_at(wall + DAY)?;
            while offset_at(time)? == before {
                time += 1;
            }
            Ok::<_, TzError>(time)
        };
        let span = first_at(wall_clock_span.start)?..first_at(wall_clock_span.end)?;
        if now < span.end {
            return Ok(span);
        }
        // The wall clock was set back into a period that has already ended.
        Ok(span.end..first_at(self.wall_clock_span(wall_clock_span.end)?.end)?)
    }

    /// Returns the period that contains `now` in wall-clock time, ignoring offset changes.
    fn wall_clock_span(self, now: i64) -> Result<Span, TzError> {
        match self {
            Self::Seconds(length) => {
                let origin = if length % WEEK == 0 { MONDAY } else { 0 };
                let start = now - (now - origin).rem_euclid(length);
                Ok(start..start + length)
            }
            Self::Month => {
                let first = |time| {
                    let date = UtcDateTime::from_timespec(time, 0)?;
                    UtcDateTime::new(date.year(), date.month(), 1, 0, 0, 0, 0)
                };
                let start = first(now)?.unix_time();
                Ok(start..first(start + 31 * DAY)?.unix_time())
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const BERLIN: &str = "CET-1CEST,M3.5.0,M10.5.0/3";
    const LONDON: &str = "GMT0BST,M3.5.0/1,M10.5.0";
    /// This zone changes its offset at midnight.
    const SANTIAGO: &str = "<-04>4<-03>,M9.1.6/24,M4.1.6/24";

    fn seconds(time: &str) -> i64 {
        format!("2026-{time}:00Z").parse::<jiff::Timestamp>().unwrap().as_second()
    }

    #[test]
    fn periods_follow_the_calendar_of_their_zone() {
        for (period, name, now, start, end) in [
            ("day", "UTC", "05-07T23:59", "05-07T00:00", "05-08T00:00"),
            ("15m", "UTC", "05-07T10:15", "05-07T10:15", "05-07T10:30"),
            ("week", "UTC", "05-10T12:00", "05-04T00:00", "05-11T00:00"),
            ("month", "UTC", "02-28T12:00", "02-01T00:00", "03-01T00:00"),
            ("Hour", "IST-5:30", "05-07T10:15", "05-07T09:30", "05-07T10:30"),
            ("day", BERLIN, "03-29T00:30", "03-28T23:00", "03-29T22:00"),
            ("day", BERLIN, "10-25T12:00", "10-24T22:00", "10-25T23:00"),
            ("hour", BERLIN, "10-25T00:30", "10-25T00:00", "10-25T01:00"),
            ("90m", LONDON, "03-29T01:10", "03-29T01:00", "03-29T02:00"),
            ("month", BERLIN, "03-31T21:00", "02-28T23:00", "03-31T22:00"),
        ] {
            let span = Period::parse(period).unwrap().around(seconds(now), &zone(name).unwrap());
            assert_eq!(span.unwrap(), seconds(start)..seconds(end), "{period} {name} {now}");
        }
    }

    /// A gap or an overlap at an offset change would skip a job or run it twice.
    #[test]
    fn each_period_begins_where_the_last_one_ends() {
        let changes = [
            (BERLIN, "03-29"),
            (BERLIN, "10-25"),
            (LONDON, "03-29"),
            (LONDON, "10-25"),
            (SANTIAGO, "04-05"),
            (SANTIAGO, "09-06"),
        ];
        for (name, day) in changes {
            let change = seconds(&format!("{day}T00:00"));
            let days = change - 9 * DAY..change + 9 * DAY;
            let zone = zone(name).unwrap();
            for text in ["15m", "hour", "90m", "2h", "3h", "day", "week", "month"] {
                let period = Period::parse(text).unwrap();
                let mut last = period.around(days.start, &zone).unwrap();
                for now in days.clone().step_by(900) {
                    let span = period.around(now, &zone).unwrap();
                    assert!(span.contains(&now), "{name} {text} {now}");
                    assert!(span == last || span.start == last.end, "{name} {text} {now}");
                    last = span;
                }
            }
        }
    }

    #[test]
    fn ambiguous_offset_is_rejected_with_the_advice_to_name_a_zone() {
        for name in ["UTC+8", "utc +8", "GMT-5", "UTC8", "+05:30", "UTC-0330", "UTC+0:30"] {
            assert!(zone(name).unwrap_err().contains("name a zone"), "{name}");
        }
    }

    #[test]
    fn other_offsets_have_their_posix_meaning() {
        for (name, hours_east) in [
            ("UTC0", 0),
            ("GMT+0", 0),
            ("JST-9", 9),
            ("EST5", -5),
            ("EST+5", -5),
            ("EST-5", 5),
            ("<+08>-8", 8),
            ("EST+5EDT,M3.2.0,M11.1.0", -5),
            ("GMT-1BST,M3.5.0/1,M10.5.0", 1),
        ] {
            let offset = zone(name).unwrap().find_local_time_type(0).unwrap().ut_offset();
            assert_eq!(offset, hours_east * 3600, "{name}");
        }
    }

    #[test]
    fn invalid_periods_are_rejected() {
        for wrong in ["", "0", "0m", "1.5s", "fortnight", "-1h", "9999w", "M", "1M"] {
            assert!(Period::parse(wrong).is_err(), "{wrong}");
        }
    }
}
