//! The failed refreshes of this process, by record, in bounded memory.

use std::collections::HashMap;
use std::mem;

use crate::platform::clock;
use crate::platform::sync::Mutex;
use crate::store::RecordId;
use crate::table::internal::Backoff;

/// The number of records in one generation. The records that failed most recently are remembered:
/// at least this many, and at most twice as many.
const GENERATION_LEN: usize = 16 * 1024;

#[derive(Default)]
pub(crate) struct Backoffs(Mutex<Generations>);

#[derive(Default)]
struct Generations {
    current: HashMap<RecordId, Backoff>,
    previous: HashMap<RecordId, Backoff>,
}

impl Backoffs {
    pub fn get(&self, record: RecordId) -> Backoff {
        let all = self.0.lock();
        all.current.get(&record).or_else(|| all.previous.get(&record)).copied().unwrap_or_default()
    }

    pub fn record_failure(&self, record: RecordId) {
        let mut all = self.0.lock();
        let mut backoff = all.remove(record).unwrap_or_default();
        backoff.record_failure(clock::now());
        if all.current.len() >= GENERATION_LEN {
            all.previous = mem::take(&mut all.current);
        }
        all.current.insert(record, backoff);
    }

    pub fn reset(&self, record: RecordId) {
        self.0.lock().remove(record);
    }
}

impl Generations {
    fn remove(&mut self, record: RecordId) -> Option<Backoff> {
        self.current.remove(&record).or_else(|| self.previous.remove(&record))
    }
}

#[cfg(all(test, not(onceflight_shuttle)))]
mod tests {
    use super::*;
    use crate::table::internal::Refresh;

    #[test]
    fn failing_record_outlives_older_ones_at_capacity() {
        let (backoffs, failing) = (Backoffs::default(), RecordId([255; 16]));
        for number in 0..3 * GENERATION_LEN {
            if number % GENERATION_LEN == 0 {
                backoffs.record_failure(failing);
            }
            backoffs.record_failure(RecordId((number as u128).to_le_bytes()));
        }
        assert!(backoffs.get(failing).skips(Refresh::BackOff, 0));
        let all = backoffs.0.lock();
        assert!(all.current.len() + all.previous.len() <= 2 * GENERATION_LEN);
    }
}
