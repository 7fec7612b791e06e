//! Log time and session expiry.
//!
//! An expired session becomes invisible to callers immediately. Its memory is freed later: each
//! change to the table removes one batch of expired sessions, because a million sessions can expire
//! at once. Until an expired session is removed, it is the first candidate for eviction and is
//! omitted from snapshots. Replicas therefore behave identically even if they have removed
//! different numbers of expired sessions.

use super::SessionTable;
use super::lru::ClientSlot;
use crate::error::Error;

/// Maximum number of expired sessions that one change removes. Removing that many takes about a
/// millisecond.
pub(super) const EXPIRY_BATCH: usize = 1024;

impl SessionTable {
    /// Advances the log time and returns the number of sessions that expired as a result. Other
    /// changes that take a timestamp also expire sessions, so this is only needed while the log is
    /// idle.
    ///
    /// # Errors
    /// [`Invalid`](crate::ErrorKind::Invalid): a request is still in progress.
    pub fn expire(&mut self, now_ms: u64) -> Result<u64, Error> {
        self.check_no_open_request()?;
        let before = self.len();
        self.advance(now_ms);
        Ok((before - self.len()) as u64)
    }

    /// Returns the number of live sessions.
    pub fn len(&self) -> usize {
        let expired = match self.limits.expiry_cutoff(self.clock) {
            Some(time) if self.clock >= self.next_expiry => self.lru.count_used_until(time),
            _ => 0,
        };
        self.lru.len() - expired
    }

    /// Advances the log time and removes a batch of expired sessions.
    #[inline]
    pub(super) fn advance(&mut self, now_ms: u64) {
        self.clock = self.clock.max(now_ms);
        if self.clock >= self.next_expiry {
            self.remove_expired(EXPIRY_BATCH);
        }
    }

    /// Removes up to `max` expired sessions. With `refuse_when_full`, removal continues beyond
    /// `max` until the table has room for a response of the maximum size. As a result, the
    /// remaining expired sessions cannot affect any outcome, which keeps replicas consistent.
    #[cold]
    pub(super) fn remove_expired(&mut self, max: usize) {
        let mut removed = 0;
        self.next_expiry = loop {
            let Some(slot) = self.lru.oldest() else { break u64::MAX };
            let due = self.expiry(self.lru.get(slot).last_used);
            // Sessions are in LRU order, so no other session expires before this one.
            if !self.is_expired_at(due) || removed >= max && self.has_capacity() {
                break due;
            }
            self.remove(slot);
            removed += 1;
        };
    }

    /// Returns `true` if a response of the maximum size fits in the table.
    fn has_capacity(&self) -> bool {
        self.limits.remaining_capacity(self.bytes) >= self.limits.max_response_len
    }

    fn is_expired_at(&self, due: u64) -> bool {
        self.clock >= due && due != u64::MAX
    }

    #[inline(always)]
    pub(super) fn is_expired(&self, slot: ClientSlot) -> bool {
        self.clock >= self.next_expiry && self.has_timed_out(slot)
    }

    #[cold]
    #[inline(never)]
    fn has_timed_out(&self, slot: ClientSlot) -> bool {
        self.is_expired_at(self.expiry(self.lru.get(slot).last_used))
    }

    /// Finds a client's session. If the session has expired, this method removes it and returns
    /// `None`.
    #[inline(always)]
    pub(super) fn find_live(&mut self, client: &[u8]) -> Option<ClientSlot> {
        let slot = self.lru.find(client)?;
        if self.is_expired(slot) {
            self.remove(slot);
            return None;
        }
        Some(slot)
    }

    /// Returns the expiry time of a session, given the time of its last use. `u64::MAX` means
    /// never.
    pub(super) fn expiry(&self, last_used: u64) -> u64 {
        last_used.saturating_add(self.limits.timeout)
    }
}
