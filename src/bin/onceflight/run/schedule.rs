//! Rejects a replay that would skip a scheduled start by mistake.
//!
//! Flags that omit a job's schedule are not rejected as such. Many such jobs work, and would stop
//! unnoticed if their scheduler discards errors. Only the start that would run nothing fails.

use std::env;

use tz::{DateTime, TimeZone};

use super::exit::Exit;
use super::options::Options;
use super::period::{Period, Span};
use super::record::Run;

/// Commands that are invoked at most this many seconds apart count as one scheduled start on several
/// machines. A later command may be the next start of a job that runs every minute.
const SAME_START_SECONDS: i64 = 45;

/// Checks whether a command that has not waited for `run` is allowed to replay its result.
pub fn check_replay(options: &Options, run: &Run) -> Result<(), Exit> {
    let is_later_start = options.invoked_at - run.invoked_at > SAME_START_SECONDS;
    if options.has_default_ttl() && is_later_start {
        // A shorter TTL does not replace the result of a run with `--at-most-once`.
        let remedy = if run.at_most_once {
            "or --ttl TIME to replay a result for that long. That run had --at-most-once, so a \
             shorter TTL needs --anew at its first start: --ttl 0 --anew runs the job now, and \
             --ttl 0 at every later start"
        } else {
            "--ttl TIME to replay a result for that long, or --ttl 0 for every start. --anew runs \
             it now"
        };
        return Err(Exit::own(format_args!(
            "nothing was run, because the run on {run} is still cached; say how often the job runs: \
             --once-a day or another period, {remedy}"
        )));
    }
    if is_next_local_start(options, run) == Some(true) {
        return Err(Exit::own(format_args!(
            "nothing was run, because this start and the run on {run} are one period apart in local \
             time, but in the same period of UTC; add --zone with the scheduler's time zone"
        )));
    }
    Ok(())
}

/// Returns whether a scheduler in the local time zone may mean this command for the period after
/// that of `run`. Returns `None` unless the command uses periods of UTC by default, and the local
/// time zone is known.
fn is_next_local_start(options: &Options, run: &Run) -> Option<bool> {
    let period = options.period.as_ref().filter(|_| options.zone.is_none())?;
    let zone =
        env::var("TZ").map_or_else(|_| TimeZone::local(), |name| TimeZone::from_posix_tz(&name));
    let zone = zone.ok()?;
    let previous = DateTime::from_timespec(run.invoked_at, 0, zone.as_ref()).ok()?;
    let current = DateTime::from_timespec(options.invoked_at, 0, zone.as_ref()).ok()?;

    // West of Greenwich, the evening of 28 February is in March in UTC, as is that of 28 March.
    let is_next_monthly_start = matches!(options.once_a, Some(Period::Month))
        && current.month_day() == previous.month_day()
        && current.month() != previous.month();
    Some(is_next_monthly_start || is_moved_by_clock_change(period, &previous, &current))
}

/// Returns whether `current` would be after `period` if the clocks had not been set forward since
/// `previous`.
fn is_moved_by_clock_change(period: &Span, previous: &DateTime, current: &DateTime) -> bool {
    let shift = current.local_time_type().ut_offset() - previous.local_time_type().ut_offset();
    let shift = i64::from(shift);
    // A shift by a whole period moves each start onto another one, so none is skipped.
    shift < period.end - period.start && current.unix_time() + shift >= period.end
}
