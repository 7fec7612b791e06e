//! The two timers of a command that waits for another run. One enforces `--wait`, and the other
//! delays the notice that tells the user where the job is running.

use std::time::{Duration, Instant};

use super::after;
use super::exit::{is_interactive, notify};
use super::options::Options;
use super::record::{Run, describe_run};
use crate::time_format;

/// How long a command waits before it prints where the job is running.
const NOTICE_DELAY: Duration = Duration::from_secs(1);

/// A request to the store gets at least this long, even if `--wait` ends sooner.
const MIN_REQUEST_TIMEOUT: Duration = Duration::from_secs(1);

pub struct WaitTimer {
    deadline: Option<Instant>,
    /// When the notice is due, unless it has been printed or is not wanted.
    notice_at: Option<Instant>,
}

impl WaitTimer {
    pub fn start(options: &Options) -> Self {
        // `--verbose` reports each run immediately, so it needs no notice.
        let wants_notice = is_interactive(options) && !options.verbose;
        Self {
            deadline: options.wait.map(after),
            notice_at: wants_notice.then(|| after(NOTICE_DELAY)),
        }
    }

    /// Shortens the timeout of a request so that it does not outlast `--wait`.
    pub fn limit(&self, timeout: Duration) -> Duration {
        timeout.min(self.remaining().max(MIN_REQUEST_TIMEOUT))
    }

    /// Prints the notice about `run` if it is due. Returns how long the caller may sleep before the
    /// next call, or `None` if `--wait` has timed out.
    pub fn poll(&mut self, run: Option<&Run>) -> Option<Duration> {
        let remaining = Some(self.remaining()).filter(|it| !it.is_zero())?;
        match (self.notice_at.map(|at| at.saturating_duration_since(Instant::now())), run) {
            (Some(Duration::ZERO), Some(run)) => {
                notify(format_args!("waiting for the run on {run}"));
                self.notice_at = None;
            }
            (Some(Duration::ZERO) | None, _) => {}
            (Some(until_notice), _) => return Some(remaining.min(until_notice)),
        }
        Some(remaining)
    }

    fn remaining(&self) -> Duration {
        self.deadline.map_or(Duration::MAX, |it| it.saturating_duration_since(Instant::now()))
    }
}

/// Returns the message of a command whose `--wait` has timed out while `run` was in progress.
pub fn timeout_message(options: &Options, run: Option<&Run>) -> String {
    let wait = options.wait.unwrap_or_default();
    // A time limit does not free the key of a job with `--at-most-once`. A command with `--wait 0`
    // has not waited, so it has no reason to suspect the job.
    let suggests_limit =
        !wait.is_zero() && !options.at_most_once && run.is_some_and(|run| !run.at_most_once);
    let remedy = if suggests_limit { "; if this job can hang, give it a --time-limit" } else { "" };
    let wait = time_format::duration(wait);
    format!("timed out after waiting {wait} for {}{remedy}", describe_run(run))
}
