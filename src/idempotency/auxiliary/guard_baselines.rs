//! Remembers the versions of a key's records at the time at which its guard was granted.
//! `replace/` uses them to tell the old response from a newer one.

#![cfg_attr(not(feature = "capi-core"), allow(dead_code, reason = "only the C ABI replaces"))]

use std::collections::VecDeque;

use super::keys::AuxRecord;
use crate::idempotency::calls::{Calls, Purpose};
use crate::platform::sync::Mutex;
use crate::store::{RecordKey, RecordState};

/// The number of recent guards whose baselines are kept. A guard can end without a replacement, so
/// not every baseline is consumed.
const MAX_BASELINES: usize = 4096;

/// The baselines of this table's guards, oldest first. A baseline must outlast the lead of its
/// guard, which a `forget` removes from the registry.
#[derive(Default)]
pub(in crate::idempotency) struct Baselines(Mutex<VecDeque<Baseline>>);

/// The records of a key when its guard was granted.
pub(in crate::idempotency) struct Baseline {
    /// The ID of the guard's lead.
    pub guard: u64,
    pub record: Version,
    pub copy: Version,
}

/// Identifies the contents of a record.
#[derive(Clone, Copy)]
pub(in crate::idempotency) enum Version {
    Missing,
    Epoch(u64),
    /// The record couldn't be read, or a running leader may still write it.
    Unknown,
}

impl Baselines {
    /// Reads and saves the baseline for the new guard of `key`.
    pub async fn save(&self, calls: &Calls, guard: u64, key: &RecordKey) {
        let call = calls.start(Purpose::OPERATION);
        let (record, may_change_copy) = match call.read(key).await {
            Ok(Some(record)) => {
                (Version::Epoch(record.epoch), record.state == RecordState::InProgress)
            }
            Ok(None) => (Version::Missing, false),
            Err(_) => (Version::Unknown, true),
        };
        let copy = if may_change_copy {
            Version::Unknown
        } else {
            match call.read(&AuxRecord::StaleCopy.key_of(key)).await {
                Ok(copy) => copy.map_or(Version::Missing, |copy| Version::Epoch(copy.epoch)),
                Err(_) => Version::Unknown,
            }
        };
        let mut baselines = self.0.lock();
        if baselines.len() >= MAX_BASELINES {
            baselines.pop_front();
        }
        baselines.push_back(Baseline { guard, record, copy });
    }

    pub fn take(&self, guard: u64) -> Option<Baseline> {
        let mut baselines = self.0.lock();
        let index = baselines.iter().rposition(|baseline| baseline.guard == guard)?;
        baselines.remove(index)
    }
}
