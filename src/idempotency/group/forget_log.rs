//! Remembers the last `forget` of each key that this table is working on.
//!
//! A `forget` matters only while a caller or a lead from before that `forget` still exists. Each
//! caller, permit and lead therefore holds a [`TrackedKey`], and a key's entry is removed with its
//! last handle. Memory use is thus bounded by the number of callers and leads, and a `forget` never
//! affects another key.
//!
//! Lock order: the lock of a shard is a leaf. A forked child never takes it, because a thread of
//! the parent may have held it during the fork.

use std::collections::HashMap;
use std::collections::hash_map::Entry;
use std::sync::Arc;

use super::Sequence;
use crate::platform::fork;
use crate::platform::sync::{Mutex, MutexGuard};
use crate::store::RecordId;

/// The tracked keys of one shard of [`LocalGroups`](super::LocalGroups).
pub(in crate::idempotency) struct ForgetLog {
    keys: Mutex<HashMap<RecordId, KeyState>>,
    /// The fork generation of the process that created the table.
    generation: u64,
}

struct KeyState {
    handles: usize,
    last_forget: Sequence,
}

/// A handle to one key. While it exists, the table records each `forget` of that key.
pub(crate) struct TrackedKey {
    log: Arc<ForgetLog>,
    pub id: RecordId,
    /// The key's last `forget` at the time when this handle was created.
    pub forgotten_at: Sequence,
}

impl Default for ForgetLog {
    fn default() -> Self {
        Self { keys: Mutex::default(), generation: fork::register() }
    }
}

impl ForgetLog {
    /// Starts to track a key. If the key has no entry, any earlier `forget` went unrecorded, so the
    /// key counts as forgotten at `last_sequence`, the number of the latest store request.
    pub fn track(self: &Arc<Self>, id: RecordId, last_sequence: Sequence) -> TrackedKey {
        let forgotten_at = self.lock().map_or(last_sequence, |mut keys| {
            let state =
                keys.entry(id).or_insert(KeyState { handles: 0, last_forget: last_sequence });
            state.handles += 1;
            state.last_forget
        });
        TrackedKey { log: Arc::clone(self), id, forgotten_at }
    }

    /// Records a `forget` with the number `sequence`, if the key is tracked.
    pub fn record(&self, id: RecordId, sequence: Sequence) {
        if let Some(mut keys) = self.lock()
            && let Some(state) = keys.get_mut(&id)
        {
            state.last_forget = state.last_forget.max(sequence);
        }
    }

    /// Returns `None` in a forked child.
    fn lock(&self) -> Option<MutexGuard<'_, HashMap<RecordId, KeyState>>> {
        (fork::generation() == self.generation).then(|| self.keys.lock())
    }
}

impl TrackedKey {
    /// Returns whether the key was forgotten after the store request with the number `sequence`.
    pub fn is_forgotten_since(&self, sequence: Sequence) -> bool {
        self.log.lock().is_none_or(|keys| keys[&self.id].last_forget > sequence)
    }
}

impl Drop for TrackedKey {
    fn drop(&mut self) {
        if let Some(mut keys) = self.log.lock()
            && let Entry::Occupied(mut entry) = keys.entry(self.id)
        {
            entry.get_mut().handles -= 1;
            if entry.get().handles == 0 {
                entry.remove();
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use crate::idempotency::{Begin, IdempotencyTable};
    use crate::store::{MemoryStore, RecordKey};

    use super::*;

    /// Returns a table, and the log of its key `k`.
    fn table_and_log() -> (IdempotencyTable, Arc<ForgetLog>) {
        let table = IdempotencyTable::over(Arc::new(MemoryStore::new())).unwrap();
        let key = RecordKey::new(&table.shared.config.scope, b"k").unwrap();
        let log = Arc::clone(&table.shared.groups.track(&key).log);
        (table, log)
    }

    #[test]
    fn key_is_tracked_only_while_it_is_in_use() {
        let (table, log) = table_and_log();
        let Ok(Begin::Lead(lead)) = table.begin("k") else { panic!("the key is vacant") };
        assert_eq!(1, log.keys.lock().len());
        lead.cancel().unwrap();
        table.forget("k").unwrap();
        assert_eq!(0, log.keys.lock().len());
    }

    #[test]
    #[cfg(all(unix, not(miri)))]
    fn forked_child_does_not_wait_for_the_lock_of_its_parent() {
        let (table, log) = table_and_log();
        let _guard = log.keys.lock();
        fork::run_in_child(|| {
            let kind = table.begin("k").err().map(|error| error.kind());
            assert_eq!(Some(crate::ErrorKind::Forked), kind);
        });
    }
}
