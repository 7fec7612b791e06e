//! The clock that a leader uses to timestamp log entries.

use std::time::Instant;

/// A cluster clock in the style of `LogCabin`: the last timestamp in the log, plus the time elapsed
/// on this node since it became the leader.
///
/// The wall clock is never read. A leader with a wrong system time therefore cannot expire sessions
/// early, and time without a leader does not count against clients. Start a new clock whenever a
/// node becomes the leader, or use [`Node::now_ms`](super::Node::now_ms), which manages one.
///
/// ```
/// use onceflight::session::ClusterClock;
///
/// let mut sessions = onceflight::SessionTable::builder().build()?;
/// // This node has become the leader, and applied what was committed before.
/// let clock = ClusterClock::start(sessions.now_ms());
/// // For each entry:
/// sessions.register("client", "a nonce", clock.now_ms())?;
/// # Ok::<(), onceflight::Error>(())
/// ```
#[derive(Clone, Copy, Debug)]
pub struct ClusterClock {
    log_ms: u64,
    started: Instant,
}

impl ClusterClock {
    /// Starts the clock at the log's last timestamp,
    /// [`SessionTable::now_ms`](super::SessionTable::now_ms).
    pub fn start(log_ms: u64) -> Self {
        Self { log_ms, started: Instant::now() }
    }

    /// Returns the timestamp for the next log entry, in milliseconds.
    pub fn now_ms(&self) -> u64 {
        let elapsed = u64::try_from(self.started.elapsed().as_millis()).unwrap_or(u64::MAX);
        self.log_ms.saturating_add(elapsed)
    }

    /// Restarts the clock at `log_ms` if the log has overtaken it. That happens when a node applies
    /// old entries after a restart, and log time would then stand still until the clock caught up.
    pub(crate) fn advance_to(&mut self, log_ms: u64) {
        if self.now_ms() < log_ms {
            *self = Self::start(log_ms);
        }
    }
}
