//! Generates keys that are unique across runs.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{SystemTime, UNIX_EPOCH};

use crate::keys::{Short, SplitMix};

pub struct UniqueKeys {
    run: u64,
    next: AtomicU64,
}

impl UniqueKeys {
    pub fn new() -> Self {
        let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
        Self { run: SplitMix::new(now.as_nanos() as u64).word(), next: AtomicU64::new(0) }
    }

    /// Keys are random, like real identifiers, so consecutive ones are not adjacent in an index.
    pub fn key(&self) -> Short {
        let mut rng = self.rng();
        let mut key = [0; 16];
        key[..8].copy_from_slice(&rng.word().to_le_bytes());
        key[8..].copy_from_slice(&rng.word().to_le_bytes());
        key
    }

    pub fn keys(&self, count: usize) -> Vec<Short> {
        (0..count).map(|_| self.key()).collect()
    }

    pub fn one_of<'a, T>(&self, all: &'a [T]) -> &'a T {
        &all[self.rng().word() as usize % all.len()]
    }

    /// Returns a number in `[0, 1)`.
    pub fn unit(&self) -> f64 {
        self.rng().unit()
    }

    fn rng(&self) -> SplitMix {
        SplitMix::new(self.run ^ self.next.fetch_add(1, Ordering::Relaxed))
    }
}
