//! A map from records to what this process has noticed about them, in bounded memory.

use std::collections::HashMap;
use std::mem;

use crate::store::RecordId;

/// The number of records in one generation. The records that were inserted most recently are
/// remembered: at least this many, and at most twice as many.
pub(in crate::idempotency) const GENERATION_LEN: usize = 16 * 1024;

pub(in crate::idempotency) struct Generations<T> {
    current: HashMap<RecordId, T>,
    previous: HashMap<RecordId, T>,
}

impl<T> Default for Generations<T> {
    fn default() -> Self {
        Self { current: HashMap::new(), previous: HashMap::new() }
    }
}

impl<T> Generations<T> {
    pub fn get(&self, record: RecordId) -> Option<&T> {
        self.current.get(&record).or_else(|| self.previous.get(&record))
    }

    /// Adds a record that the map does not contain.
    pub fn insert(&mut self, record: RecordId, value: T) {
        if self.current.len() >= GENERATION_LEN {
            self.previous = mem::take(&mut self.current);
        }
        self.current.insert(record, value);
    }

    pub fn remove(&mut self, record: RecordId) -> Option<T> {
        self.current.remove(&record).or_else(|| self.previous.remove(&record))
    }

    #[cfg(all(test, not(onceflight_shuttle)))]
    pub fn len(&self) -> usize {
        self.current.len() + self.previous.len()
    }
}
