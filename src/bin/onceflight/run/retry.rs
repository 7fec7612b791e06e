//! Retries the first request to the store, so that a job is not skipped just because the store is
//! restarting or failing over.

use std::thread;
use std::time::{Duration, Instant};

use onceflight::Error;

use super::after;
use super::exit::{is_interactive, notify};
use super::options::Options;

const TIMEOUT: Duration = Duration::from_secs(10);
const MIN_BACKOFF: Duration = Duration::from_millis(100);
const MAX_BACKOFF: Duration = Duration::from_secs(1);

/// The retry state. Opening the store and the first claim share one deadline.
pub struct ConnectRetry {
    deadline: Instant,
    backoff: Duration,
    reports: bool,
}

impl ConnectRetry {
    pub fn new(options: &Options) -> Self {
        // Errors from SQLite are reported immediately, because there is no server that could be
        // restarting.
        let is_server = options.store.as_ref().is_some_and(|url| !url.starts_with("sqlite:"));
        let timeout = if is_server && !options.anyway { TIMEOUT } else { Duration::ZERO };
        let deadline = after(timeout.min(options.wait.unwrap_or(TIMEOUT)));
        Self { deadline, backoff: MIN_BACKOFF, reports: is_interactive(options) }
    }

    pub fn has_retried(&self) -> bool {
        self.backoff > MIN_BACKOFF
    }

    /// Sleeps until the next attempt, or returns the error if the time is up. A rejected login is
    /// returned immediately, because repeating it could make the server lock the account.
    pub fn back_off(&mut self, error: Error) -> Result<(), Error> {
        let left = self.deadline.saturating_duration_since(Instant::now());
        if left.is_zero() || error.is_login_rejected() {
            return Err(error);
        }
        if self.reports && !self.has_retried() {
            notify(format_args!("retrying, because the store is unavailable: {error}"));
        }
        thread::sleep(self.backoff.min(left));
        self.backoff = MAX_BACKOFF.min(self.backoff * 2);
        Ok(())
    }
}
