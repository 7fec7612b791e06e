//! Records that an earlier release has stored under another name, or with another fingerprint.
//!
//! Nobody renames what is stored. Before a request claims a key, it looks for a record under the earlier name, and goes on with what it
//! finds. Any process may be the first one of its service that has today's names, so each looks for as long as such records last. A
//! fingerprint of an earlier release costs nothing until the store answers that the payload is another one.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use super::callers::Asking;
use super::table::StoreTable;
use crate::error::Error;
use crate::platform::clock;
use crate::store::{Record, RecordKey, RecordState};

/// For so long at most a response is kept: it may say so by itself.
const LONGEST: Duration = Duration::from_secs(31 * 24 * 3600);

impl StoreTable {
    /// Called before the store is asked for a key: from here on the caller asks for the record that there is.
    pub(crate) fn find_former_name(
        &self,
        asking: &mut Asking,
        deadline: Instant,
    ) -> Result<(), Error> {
        let Some(former) = asking.former.clone().filter(|_| !asking.is_found) else {
            return Ok(());
        };
        // This process has its response, and can give it though the store is away.
        if self.book.unrecorded(&asking.key).is_some() {
            asking.is_found = true;
            return Ok(());
        }
        let old = if self.may_have_former() { &former.names[..] } else { &[] };
        // Somebody else may have sent the same key under an earlier name.
        let own = (!former.earlier.is_empty()).then(|| RecordKey::clone(&asking.key));
        for name in own.iter().chain(&former.earlier).chain(old) {
            if self.store.read(name, deadline)?.is_some_and(|record| binds(&record)) {
                asking.key = Arc::new(name.clone());
                break;
            }
        }
        asking.is_found = true;
        Ok(())
    }

    /// Called when the store has the key with another fingerprint. True: it is the same payload after all, and the caller
    /// asks again.
    pub(crate) fn find_former_fingerprint(
        &self,
        asking: &mut Asking,
        deadline: Instant,
    ) -> Result<bool, Error> {
        let Some(former) = asking.former.take() else { return Ok(false) };
        let record = self.store.read(&asking.key, deadline)?;
        let stored = record.as_ref().and_then(|record| record.fingerprint.as_deref());
        let known = former.fingerprints.iter().find(|&known| Some(&**known) == stored);
        asking.fingerprint = known.or(asking.fingerprint.as_ref()).cloned();
        // It may have expired meanwhile.
        Ok(known.is_some() || record.is_none())
    }

    /// Whether the store may have such records.
    pub fn may_have_former(&self) -> bool {
        match self.looks_back.load(Ordering::Relaxed) {
            0 if self.is_in_memory() => false, // no earlier process has written to it
            0 => {
                let lasting = clock::span(self.config.ttl.max(LONGEST));
                self.looks_back.store(clock::after(lasting).max(1), Ordering::Relaxed);
                true
            }
            until => !clock::passed(until),
        }
    }
}

/// What a cancelled attempt has left binds nobody, unless there is a checkpoint.
pub(super) fn binds(record: &Record) -> bool {
    record.state != RecordState::Released || record.checkpoint.is_some()
}
