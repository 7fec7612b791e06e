//! Finds a request's record under another name or fingerprint.
//!
//! The other names are looked up before the first claim. The other fingerprints are tried only
//! after the store has reported a mismatch.

use std::sync::Arc;
use std::time::Instant;

use crate::error::Error;
use crate::idempotency::internal::{StoreTable, Target};
use crate::store::{RecordKey, Store};

/// Other names and fingerprints that a request's record may have.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Fallbacks {
    /// The record names under the caller's previous identities. The proxy identifies a caller by
    /// its cookies, which may change between retries.
    pub caller_names: Vec<RecordKey>,
    pub legacy_names: Vec<RecordKey>,
    pub legacy_fingerprints: Vec<Arc<[u8]>>,
}

impl Fallbacks {
    /// Returns the first name that has a record. Legacy names count only if `in_lookback` is true.
    pub fn find_name(
        &self,
        table: &StoreTable,
        key: &RecordKey,
        in_lookback: bool,
        deadline: Instant,
    ) -> Result<Option<Arc<RecordKey>>, Error> {
        // This process has a response for the key that it hasn't managed to store yet. The lookup
        // is skipped, so that this response can be served even while the store is unavailable.
        if table.has_unrecorded(key) {
            return Ok(None);
        }
        let legacy_names = if in_lookback { &self.legacy_names[..] } else { &[] };
        // The current name goes first, because another caller may have used one of this caller's
        // previous names.
        let current = (!self.caller_names.is_empty()).then_some(key);
        for name in current.into_iter().chain(&self.caller_names).chain(legacy_names) {
            if table.store.read(name, deadline)?.is_some_and(|record| record.binds_key()) {
                return Ok(Some(Arc::new(name.clone())));
            }
        }
        Ok(None)
    }

    /// Returns the target for another claim after a mismatch. Returns `None` unless the record has
    /// a legacy fingerprint of the same payload, or has expired since the mismatch.
    pub fn find_fingerprint(
        &self,
        store: &dyn Store,
        target: Target,
        deadline: Instant,
    ) -> Result<Option<Target>, Error> {
        let Some(record) = store.read(&target.key, deadline)? else { return Ok(Some(target)) };
        let stored = record.fingerprint.as_deref();
        let legacy = self.legacy_fingerprints.iter().find(|&legacy| Some(&**legacy) == stored);
        Ok(legacy.map(|legacy| Target { fingerprint: Some(Arc::clone(legacy)), ..target }))
    }
}
