//! Lets GET requests wait while the backend refuses connections, since it may be restarting. The
//! time limit counts from the start of the outage, not from the start of each request. During a
//! long outage, requests therefore fail immediately instead of accumulating.

use std::io;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;

/// The interval between connection attempts.
const RETRY_INTERVAL: Duration = Duration::from_millis(100);

pub struct Outage {
    max_wait: Duration,
    /// The times of the first and the most recent refused connection.
    refusals: Mutex<Option<[Instant; 2]>>,
}

impl Outage {
    pub fn new(max_wait: Duration) -> Self {
        Self { max_wait, refusals: Mutex::default() }
    }

    /// Returns whether requests wait for the backend at all.
    pub fn is_enabled(&self) -> bool {
        !self.max_wait.is_zero()
    }

    /// Records a successful connection.
    pub fn end(&self) {
        *self.refusals.lock() = None;
    }

    /// Records a failed connection. Returns the delay before the next attempt, or `None` to give
    /// up.
    pub fn record_failure(&self, error: &io::Error) -> Option<Duration> {
        use io::ErrorKind::{ConnectionRefused, ConnectionReset, NotFound, UnexpectedEof};
        // `NotFound` is a missing Unix socket. Other errors, such as a bad certificate, are
        // permanent.
        let restart_errors = [ConnectionRefused, ConnectionReset, NotFound, UnexpectedEof];
        if !restart_errors.contains(&error.kind()) || !self.is_enabled() {
            return None;
        }
        let now = Instant::now();
        let mut refusals = self.refusals.lock();
        // If the last refused connection is older than the time limit, the backend may have
        // recovered and failed again since then. This refusal then counts as the start of a new
        // outage.
        let current_outage = refusals
            .filter(|[_, latest]| now - *latest < self.max_wait.saturating_add(RETRY_INTERVAL));
        let since = current_outage.map_or(now, |[since, _]| since);
        *refusals = Some([since, now]);
        drop(refusals);
        if current_outage.is_none() {
            log::warn!("the backend is unavailable; GETs are waiting for it to restart: {error}");
        }
        self.max_wait.checked_sub(now - since).map(|left| left.min(RETRY_INTERVAL))
    }
}
