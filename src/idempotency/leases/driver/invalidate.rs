//! Deletes a key's record, and the leads that this process holds for it.

use std::time::Duration;

use super::LeadDriver;
use crate::error::Error;
use crate::idempotency::aux_keys::AuxRecord;
use crate::idempotency::leases::notes::Timing;
use crate::idempotency::leases::state::Event;
use crate::store::{RecordKey, Release, Settled};

impl LeadDriver {
    /// Invalidates a key's response for all callers that begin after this returns, in any process.
    pub(in crate::idempotency) fn forget(&self, key: &RecordKey) -> Result<bool, Error> {
        self.check_fork()?;
        self.revoke_guard(key)?;
        let was_unrecorded = match self.registry.unrecorded(key) {
            // The leader has completed, but the store still shows the lead as in progress. The
            // record is released with the lead's token instead of being evicted, because another
            // process may have taken over.
            Some(lead) => {
                let release = Release::Cancel { successor: false, keep: Duration::ZERO };
                let released = self.store.release(key, lead.held, release, self.deadline())?;
                self.apply(lead.id, Event::Remove);
                self.after_settle(&lead, Timing::Deferred);
                released == Settled::Done
            }
            None => false,
        };
        // The store may have applied a write that appeared to fail. If `forget` finds a stored
        // response, that write must not be repeated, and its response must not be served from
        // memory.
        let in_doubt =
            self.registry.ids(|lead| lead.state.write.is_in_doubt() && *lead.key == *key);
        let was_stored = self.store.forget(key, self.deadline())?;
        if was_stored {
            for id in in_doubt {
                self.registry.get(id).inspect(|lead| self.after_settle(lead, Timing::Deferred));
                self.apply(id, Event::Remove);
            }
        }
        self.groups.record_forget(key);
        let had_copy = self.evict_copy(key)?;
        Ok(was_stored || was_unrecorded || had_copy)
    }

    /// Deletes a record in any state, with its auxiliary records.
    pub(in crate::idempotency) fn evict(&self, key: &RecordKey) -> Result<bool, Error> {
        self.check_fork()?;
        // The operator note is deleted first, because the next leader might write a new note as
        // soon as the record is gone.
        self.notes.evict(key, Timing::Now);
        self.revoke_guard(key)?;
        let existed = self.evict_record(key)?;
        self.store.evict(&AuxRecord::Failure.key_of(key), self.deadline())?;
        self.evict_copy(key)?;
        Ok(existed)
    }

    /// Stops a replacement that is being computed. This must happen before the key's own record is
    /// changed; see `replace.rs`.
    fn revoke_guard(&self, key: &RecordKey) -> Result<(), Error> {
        self.evict_record(&AuxRecord::Guard.key_of(key)).map(drop)
    }

    fn evict_record(&self, key: &RecordKey) -> Result<bool, Error> {
        let existed = self.store.evict(key, self.deadline())?;
        for id in self.registry.ids(|lead| *lead.key == *key) {
            self.apply(id, Event::Remove);
        }
        Ok(existed)
    }

    /// Deletes the stale copy of a key whose record was just forgotten or evicted, and returns
    /// whether there was one.
    ///
    /// A new leader may have claimed the key and read the copy after the record was changed, but
    /// before the copy was deleted. That leader would restore the copy if its new response were too
    /// large for the store. The new lead is therefore forgotten too, and the copy is deleted again
    /// in case it has already been restored.
    fn evict_copy(&self, key: &RecordKey) -> Result<bool, Error> {
        let copy = AuxRecord::StaleCopy.key_of(key);
        let had_copy = self.store.evict(&copy, self.deadline())?;
        if had_copy {
            self.store.forget(key, self.deadline())?;
            self.groups.record_forget(key);
            self.store.evict(&copy, self.deadline())?;
        }
        Ok(had_copy)
    }
}
