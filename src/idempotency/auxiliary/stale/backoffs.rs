//! The failed refreshes of this process, by record, in bounded memory.

use crate::idempotency::remote::recent_records::Generations;
use crate::platform::clock;
use crate::platform::sync::Mutex;
use crate::store::RecordId;
use crate::table::internal::Backoff;

#[derive(Default)]
pub(crate) struct Backoffs(Mutex<Generations<Backoff>>);

impl Backoffs {
    pub fn get(&self, record: RecordId) -> Backoff {
        self.0.lock().get(record).copied().unwrap_or_default()
    }

    pub fn record_failure(&self, record: RecordId) {
        let mut all = self.0.lock();
        let mut backoff = all.remove(record).unwrap_or_default();
        backoff.record_failure(clock::now());
        all.insert(record, backoff);
    }

    pub fn reset(&self, record: RecordId) {
        self.0.lock().remove(record);
    }
}

#[cfg(all(test, not(onceflight_shuttle)))]
mod tests {
    use super::*;
    use crate::idempotency::remote::recent_records::GENERATION_LEN;
    use crate::table::internal::Refresh;

    #[test]
    fn failing_record_outlives_older_ones_at_capacity() {
        let backoffs = Backoffs::default();
        let failing = RecordId([255; 16]);
        for number in 0..3 * GENERATION_LEN {
            if number % GENERATION_LEN == 0 {
                backoffs.record_failure(failing);
            }
            backoffs.record_failure(RecordId((number as u128).to_le_bytes()));
        }
        assert!(backoffs.get(failing).skips(Refresh::BackOff, 0));
        assert!(backoffs.0.lock().len() <= 2 * GENERATION_LEN);
    }
}
