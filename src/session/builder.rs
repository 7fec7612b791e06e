//! Limits of a session table. They are replicated state: every replica must use the same limits,
//! and snapshots include them.

use super::SessionTable;
use super::expiry::EXPIRY_BATCH;
use crate::error::{Error, ErrorKind};

/// Configures the limits of a [`SessionTable`]. All replicas must use the same limits.
///
/// ```
/// use onceflight::SessionTable;
///
/// let sessions = SessionTable::builder().window(8).timeout_ms(600_000).build()?;
/// # Ok::<(), onceflight::Error>(())
/// ```
#[derive(Clone, Copy, Debug)]
pub struct Builder(pub(super) Limits);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Limits {
    pub max_sessions: u32,
    pub window: u32,
    pub timeout: u64,
    pub max_response_len: u64,
    pub max_session_bytes: u64,
    pub max_bytes: u64,
    pub refuse_when_full: bool,
}

pub(super) const MAX_WINDOW: u32 = 64;
/// Upper bound on `max_response_len`, because the format stores a response's length in 32 bits.
const MAX_RESPONSE: u64 = 1 << 31;

impl Default for Limits {
    fn default() -> Self {
        Self {
            max_sessions: 65_536,
            window: 16,
            timeout: 3_600_000,
            max_response_len: 1 << 20,
            max_session_bytes: 16 << 20,
            max_bytes: 256 << 20,
            refuse_when_full: false,
        }
    }
}

impl Limits {
    /// Returns the expiry cutoff at `now`: a session has expired if it was last used at or before
    /// the cutoff. Returns `None` if no session can have expired yet.
    #[inline]
    pub fn expiry_cutoff(&self, now: u64) -> Option<u64> {
        // The clamp ensures that a timeout of `u64::MAX` never elapses.
        now.min(u64::MAX - 1).checked_sub(self.timeout)
    }

    /// Returns the remaining capacity of a table that holds `bytes`. Without `refuse_when_full`,
    /// the capacity is unlimited, because the table can evict sessions to make room.
    #[inline]
    pub fn remaining_capacity(&self, bytes: u64) -> u64 {
        if self.refuse_when_full { self.max_bytes.saturating_sub(bytes) } else { u64::MAX }
    }

    pub fn check(&self) -> Result<(), Error> {
        let invalid = |detail: String| Err(Error::new(ErrorKind::Invalid, detail));
        if self.max_sessions == 0 || self.max_sessions == u32::MAX {
            return invalid(format!(
                "max_sessions of {} is out of range; choose 1 to 4294967294",
                self.max_sessions
            ));
        }
        if !(1..=MAX_WINDOW).contains(&self.window) {
            return invalid(format!(
                "a window of {} is out of range; choose 1 to {MAX_WINDOW}",
                self.window
            ));
        }
        if self.timeout == 0 {
            return invalid(
                "with a timeout of 0 ms, sessions would expire at once; choose a longer one".into(),
            );
        }
        if self.max_response_len > MAX_RESPONSE {
            return invalid(format!(
                "max_response_len is too large; choose at most {MAX_RESPONSE}"
            ));
        }
        if self.max_session_bytes > self.max_bytes {
            return invalid(
                "max_session_bytes is larger than max_bytes; make it smaller, or raise max_bytes"
                    .into(),
            );
        }
        Ok(())
    }
}

impl Builder {
    /// Sets the maximum number of sessions. At capacity, a new session evicts the least recently
    /// used one. Defaults to 65,536.
    #[must_use]
    pub fn max_sessions(self, max: u32) -> Self {
        Self(Limits { max_sessions: max, ..self.0 })
    }

    /// Sets the maximum number of unacknowledged requests per client, from 1 to 64. Defaults to 16.
    #[must_use]
    pub fn window(self, window: u32) -> Self {
        Self(Limits { window, ..self.0 })
    }

    /// Sets the idle timeout of a session, in milliseconds of log time. `u64::MAX` disables expiry.
    /// Defaults to one hour.
    #[must_use]
    pub fn timeout_ms(self, timeout: u64) -> Self {
        Self(Limits { timeout, ..self.0 })
    }

    /// Sets the maximum size of a cached response, in bytes. For a larger response, the table
    /// records only that the request was executed. Defaults to 1 MiB.
    #[must_use]
    pub fn max_response_len(self, max: usize) -> Self {
        Self(Limits { max_response_len: max as u64, ..self.0 })
    }

    /// Sets the maximum total size of one session's cached responses, in bytes. A response that
    /// does not fit is treated like one that exceeds `max_response_len`. Defaults to 16 MiB.
    #[must_use]
    pub fn max_session_bytes(self, max: usize) -> Self {
        Self(Limits { max_session_bytes: max as u64, ..self.0 })
    }

    /// Sets the maximum total size of all cached responses, in bytes. When the responses exceed
    /// this size, the least recently used sessions are evicted. Defaults to 256 MiB.
    #[must_use]
    pub fn max_bytes(self, max: usize) -> Self {
        Self(Limits { max_bytes: max as u64, ..self.0 })
    }

    /// Makes a full table reject new clients with [`Overloaded`](ErrorKind::Overloaded) until a
    /// session expires or is unregistered. By default, the table evicts the least recently used
    /// session. If that session's client then retries its first request, the request can be
    /// executed again.
    ///
    /// With this option, a response that would exceed `max_bytes` is treated like one that exceeds
    /// `max_response_len`.
    #[must_use]
    pub fn refuse_when_full(self) -> Self {
        Self(Limits { refuse_when_full: true, ..self.0 })
    }

    /// Builds an empty table.
    ///
    /// # Errors
    /// [`Invalid`](ErrorKind::Invalid): a limit is out of range.
    pub fn build(self) -> Result<SessionTable, Error> {
        self.0.check()?;
        Ok(SessionTable::empty(self.0))
    }
}

impl SessionTable {
    /// Returns the current limits, which can be modified and passed to
    /// [`set_limits`](Self::set_limits).
    pub fn limits(&self) -> Builder {
        Builder(self.limits)
    }

    /// Changes the limits. Apply this as a log entry, so that all replicas switch at the same
    /// point.
    ///
    /// If the table exceeds the new limits, the least recently used sessions are evicted. Cached
    /// replies are retained even if the window shrinks. Versions that predate this method cannot
    /// read snapshots of the table afterwards.
    ///
    /// ```
    /// let mut sessions = onceflight::SessionTable::builder().window(8).build()?;
    /// sessions.set_limits(sessions.limits().window(32))?;
    /// # Ok::<(), onceflight::Error>(())
    /// ```
    ///
    /// # Errors
    /// [`Invalid`](ErrorKind::Invalid): a limit is out of range, a request is still in progress, or
    /// the table would have to evict sessions although it [rejects new clients when
    /// full](Builder::refuse_when_full). The limits are unchanged.
    pub fn set_limits(&mut self, limits: Builder) -> Result<(), Error> {
        self.check_no_open_request()?;
        let limits = limits.0;
        limits.check()?;
        if limits == self.limits {
            return Ok(());
        }
        // Remove expired sessions first, so that a longer timeout cannot revive them.
        self.remove_expired(usize::MAX);
        if limits.refuse_when_full && self.exceeds(&limits) {
            let detail = "the table has more sessions or bytes than these limits allow, and refuse_when_full prevents eviction; choose larger limits";
            return Err(Error::new(ErrorKind::Invalid, detail));
        }
        while self.exceeds(&limits) {
            let Some(oldest) = self.lru.oldest() else { break };
            self.remove(oldest);
        }
        (self.limits, self.limits_changed) = (limits, true);
        self.remove_expired(EXPIRY_BATCH);
        Ok(())
    }

    /// Switches [`register`](Self::register) to incarnations that remain unique after a restore
    /// from a backup.
    ///
    /// In a new cluster, call this on every replica's empty table, before the first entry.
    /// Otherwise incarnations may come from a plain counter.
    ///
    /// If the log was started without that call, apply this as a log entry, so that all replicas
    /// switch at the same point.
    ///
    /// # Errors
    /// [`Invalid`](ErrorKind::Invalid): a request is still in progress.
    pub fn upgrade(&mut self) -> Result<(), Error> {
        self.check_no_open_request()?;
        self.incarnations.upgrade();
        Ok(())
    }

    fn exceeds(&self, limits: &Limits) -> bool {
        self.lru.len() > limits.max_sessions as usize || self.bytes > limits.max_bytes
    }
}
