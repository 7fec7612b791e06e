//! Decides whether a new key may start a flight.
//!
//! Every flight needs a permit (see `per_thread.rs`). A table with `at_most_once` also needs *room*
//! for the flight's result, because evicting another result would let that one's work run again.
//! The table checks this before the work starts, and never at completion. Each flight counts as one
//! future result. A result's weight is known only afterwards, so the results of the flights that
//! were already admitted may exceed the byte limit.
//!
//! The threads of such a table retain no permits. The check therefore belongs to the slow path that
//! refills them, and costs other tables nothing.

use super::per_thread::ThreadState;
use super::table::MemoryTable;
use crate::error::{Error, ErrorKind};
use crate::table::flight::entry::{LeadOptions, StoredKey, StoredResponse};

impl<K: StoredKey, R: StoredResponse> MemoryTable<K, R> {
    /// Acquires the permit for a new flight with these options. Returns `false` at a limit.
    #[inline(always)]
    pub(super) fn acquire_permit(&self, local: &ThreadState<K, R>, options: &LeadOptions) -> bool {
        local.take_permit(|| self.refill_permits(local, options))
    }

    #[cold]
    fn refill_permits(&self, local: &ThreadState<K, R>, options: &LeadOptions) -> bool {
        if self.needs_room(options) {
            self.window.with_room(|room| self.threads.refill_permits(local, room))
        } else {
            self.threads.refill_permits(local, usize::MAX)
        }
    }

    /// Returns whether a new key needs room for its result. A lock needs none: it recovers from a
    /// lost holder, and caches nothing.
    pub(crate) fn needs_room(&self, options: &LeadOptions) -> bool {
        self.is_at_most_once() && !(options.recovers && options.ttl == 0)
    }

    /// Returns whether one more result fits beside those that are cached or in flight.
    pub(crate) fn has_room(&self) -> bool {
        self.window.with_room(|room| self.threads.permits_taken() < room)
    }

    /// Returns `Overloaded` if no further result fits, even without the expired ones. Dropping
    /// those runs user code, so no lock may be held.
    #[cold]
    pub(crate) fn make_room(&self) -> Result<(), Error> {
        if self.window.has_expired() {
            self.sweep_expired();
        }
        if self.has_room() {
            return Ok(());
        }
        let detail = format!(
            "this in-memory table is full, and at_most_once forbids evicting a result; try again \
            after results have expired, raise its limits of {} results (max_completed) and {} bytes, \
            or use a store",
            self.config.max_completed, self.config.max_bytes
        );
        Err(Error::new(ErrorKind::Overloaded, detail))
    }
}
