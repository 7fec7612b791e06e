//! The command line of `run`.

use std::ffi::OsString;
use std::time::{Duration, SystemTime};

use lexopt::prelude::*;

use super::period::{self, Period, Span};
use crate::amount;
use crate::command::{self, Failed};

pub const DAY: Duration = Duration::from_secs(24 * 3600);

#[derive(Default)]
#[allow(clippy::struct_excessive_bools, reason = "flags that don't depend on each other")]
pub struct Options {
    pub program: OsString,
    pub arguments: Vec<OsString>,
    pub store: Option<String>,
    pub secret: [u8; 16],
    pub key: Option<String>,
    /// When this process began, in seconds since 1970. A run counts for the period of that moment, however long it has waited.
    pub asked: i64,
    pub period: Option<Span>,
    ttl: Duration,
    pub retry_failed: bool,
    pub skip: bool,
    pub anew: bool,
    pub time_limit: Option<Duration>,
    pub at_most_once: bool,
    pub anyway: bool,
    pub lease: Duration,
    pub verbose: bool,
}

impl Options {
    pub fn parse(mut arguments: lexopt::Parser) -> Result<Self, Failed> {
        let mut options = Self { lease: Duration::from_secs(30), asked: now(), ..Self::default() };
        let (mut store, mut file, mut every, mut zone, mut ttl) = (None, None, None, None, None);
        loop {
            match arguments.next()? {
                Some(Long("store")) => store = Some(arguments.value()?.string()?),
                Some(Long("store-file")) => file = Some(arguments.value()?.string()?),
                Some(Long("key")) => options.key = Some(arguments.value()?.string()?),
                Some(Long("once-a")) => every = Some(arguments.value()?.parse_with(Period::parse)?),
                Some(Long("zone")) => zone = Some(arguments.value()?.parse_with(period::zone)?),
                Some(Long("ttl")) => ttl = Some(time(&mut arguments)?),
                Some(Long("retry-failed")) => options.retry_failed = true,
                Some(Long("skip")) => options.skip = true,
                Some(Long("anew")) => options.anew = true,
                Some(Long("time-limit")) => options.time_limit = Some(time(&mut arguments)?),
                Some(Long("at-most-once")) => options.at_most_once = true,
                Some(Long("anyway")) => options.anyway = true,
                Some(Long("lease")) => options.lease = time(&mut arguments)?,
                Some(Long("verbose") | Short('v')) => options.verbose = true,
                Some(Long("help") | Short('h')) => {
                    return Err(Failed::Help(include_str!("help.txt")));
                }
                Some(Value(program)) => break options.program = program,
                Some(other) => return Err(other.unexpected().into()),
                None => {
                    return Err(usage("which command? For example: onceflight run -- ./report.sh"));
                }
            }
        }
        options.arguments = arguments.raw_args()?.collect();
        options.check()?;
        if every.is_some() && ttl.is_some() {
            return Err(usage("--once-a and --ttl both say how long the result stays; choose one"));
        }
        if every.is_none() && zone.is_some() {
            return Err(usage("--zone says when the periods of --once-a begin; add --once-a"));
        }
        let zone = zone.unwrap_or_else(tz::TimeZone::utc);
        let period = every.map(|every| every.around(options.asked, &zone)).transpose();
        options.period = period.map_err(|error| Failed::Usage(format!("--zone: {error}")))?;
        options.ttl = ttl.unwrap_or(if options.key.is_some() { DAY } else { Duration::ZERO });
        options.store = command::store(store.as_ref(), file.as_ref())?;
        options.secret = command::secret()?;
        Ok(options)
    }

    fn check(&self) -> Result<(), Failed> {
        // With `--key $UNSET -- COMMAND`, the key would be `--`.
        if self.key.as_ref().is_some_and(|key| key.is_empty() || key.starts_with("--")) {
            return Err(usage("--key has no value, as if a variable weren't set"));
        }
        if self.lease < Duration::from_secs(1) {
            return Err(usage("a --lease below 1s would end while the machine is merely busy"));
        }
        if self.time_limit == Some(Duration::ZERO) {
            return Err(usage("--time-limit 0 would stop the command at once; leave the flag out"));
        }
        Ok(())
    }

    /// How long a result stays from now on.
    pub fn ttl(&self) -> Duration {
        let Some(period) = &self.period else { return self.ttl };
        moment(period.end).duration_since(SystemTime::now()).unwrap_or_default()
    }

    /// How long a store that has gone away during a run is waited for.
    pub fn patience(&self) -> Duration {
        (self.lease * 2).max(super::ANSWER)
    }
}

/// At most a century, so that it can be added to any clock.
fn time(arguments: &mut lexopt::Parser) -> Result<Duration, lexopt::Error> {
    Ok(arguments.value()?.parse_with(amount::time)?.min(DAY * 36_500))
}

fn usage(why: &str) -> Failed {
    Failed::Usage(why.into())
}

/// In seconds since 1970.
pub fn now() -> i64 {
    SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default().as_secs().cast_signed()
}

pub fn moment(seconds: i64) -> SystemTime {
    SystemTime::UNIX_EPOCH + Duration::from_secs(seconds.max(0).cast_unsigned())
}
