//! quick_cache on equal terms: with a TTL, onceflight's hasher, and an order of eviction that keeps
//! the recent results, which a retry needs.
//!
//! By default, quick_cache reserves 97% of its capacity for popular keys. A stream of new keys then
//! passes through the rest, which is small enough to stay in the processor's caches.

use std::time::{Duration, Instant};

use onceflight::RandomState;
use quick_cache::sync::{Cache, DefaultLifecycle, GuardResult};
use quick_cache::{OptionsBuilder, UnitWeighter};

use crate::keys::Short;

/// The fraction of the capacity for popular keys. The other results are evicted oldest first.
const HOT_ALLOCATION: f64 = 0.01;

/// A result and its expiry time.
type Entry<V> = (V, Instant);

pub struct EqualTerms<V> {
    cache: Cache<Short, Entry<V>, UnitWeighter, RandomState>,
    ttl: Duration,
}

impl<V: Clone> EqualTerms<V> {
    pub fn new(ttl: Duration, capacity: u64) -> Self {
        let options = OptionsBuilder::new()
            .weight_capacity(capacity)
            .hot_allocation(HOT_ALLOCATION)
            .ghost_allocation(0.0)
            .build()
            .expect("the options are valid");
        let lifecycle = DefaultLifecycle::default();
        let cache = Cache::with_options(options, UnitWeighter, RandomState::new(), lifecycle);
        Self { cache, ttl }
    }

    pub fn insert(&self, key: Short, value: V) {
        self.cache.insert(key, self.entry(value));
    }

    pub fn get(&self, key: &Short) -> Option<V> {
        self.cache.get(key).and_then(|entry| self.unless_expired(key, entry))
    }

    pub fn run(&self, key: &Short, work: impl FnOnce() -> V) -> V {
        loop {
            match self.cache.get_value_or_guard(key, None) {
                GuardResult::Value(entry) => {
                    if let Some(value) = self.unless_expired(key, entry) {
                        return value;
                    }
                }
                GuardResult::Guard(guard) => {
                    let value = work();
                    let _ = guard.insert(self.entry(value.clone()));
                    return value;
                }
                GuardResult::Timeout => unreachable!("there is no timeout"),
            }
        }
    }

    pub async fn run_async(&self, key: &Short, work: impl Future<Output = V>) -> V {
        loop {
            match self.cache.get_value_or_guard_async(key).await {
                Ok(entry) => {
                    if let Some(value) = self.unless_expired(key, entry) {
                        return value;
                    }
                }
                Err(guard) => {
                    let value = work.await;
                    let _ = guard.insert(self.entry(value.clone()));
                    return value;
                }
            }
        }
    }

    fn entry(&self, value: V) -> Entry<V> {
        (value, Instant::now() + self.ttl)
    }

    /// Removes an expired entry, so that the next lookup misses.
    fn unless_expired(&self, key: &Short, (value, expiry): Entry<V>) -> Option<V> {
        if Instant::now() < expiry {
            return Some(value);
        }
        self.cache.remove_if(key, |(_, cached)| *cached == expiry);
        None
    }
}
