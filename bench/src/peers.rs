//! The peer libraries, used as their own users would use them.

use std::cell::Cell;
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use dashmap::DashMap;
use once_map::OnceMap;
use quick_cache::sync::{Cache, GuardResult};

use crate::contestant::{Contestant, Retention, Value};
use crate::keys::Key;

/// quick_cache with its default hasher.
pub struct QuickCache<K> {
    cache: Cache<K, Value>,
    caches: bool,
}

impl<K: Key> QuickCache<K> {
    pub fn new(retention: Retention, capacity: usize) -> Self {
        Self { cache: Cache::new(capacity), caches: retention != Retention::Nothing }
    }

    #[inline(always)]
    fn lead<'w>(&self, key: &K, caches: bool, work: impl FnOnce() -> &'w Value) -> Option<Value> {
        match self.cache.get_value_or_guard(key, None) {
            GuardResult::Value(value) => Some(value),
            GuardResult::Guard(guard) => {
                let _ = guard.insert(Value::clone(work()));
                if !caches {
                    self.cache.remove(key);
                }
                None
            }
            GuardResult::Timeout => unreachable!("there is no timeout"),
        }
    }
}

impl<K: Key> Contestant<K> for QuickCache<K> {
    type Response = Value;

    #[inline]
    fn run<'w>(&self, key: &K, work: impl FnOnce() -> &'w Value) -> Option<Value> {
        self.lead(key, self.caches, work)
    }

    #[inline]
    fn run_uncached<'w>(&self, key: &K, work: impl FnOnce() -> &'w Value) -> Option<Value> {
        self.lead(key, false, work)
    }

    fn lead_all(&self, keys: &[K], inspect: &mut dyn FnMut()) -> bool {
        let mut guards = Vec::with_capacity(keys.len());
        for key in keys {
            match self.cache.get_value_or_guard(key, None) {
                GuardResult::Guard(guard) => {
                    if guards.is_empty() {
                        crate::heap::exclude(guards.capacity() * size_of_val(&guard));
                    }
                    guards.push(guard);
                }
                _ => panic!("the key is already in flight"),
            }
        }
        inspect();
        true
    }

    fn cached(&self) -> Option<usize> {
        Some(self.cache.len())
    }
}

/// quick_cache with variable-length byte keys, like those of the C ABI.
pub struct QuickCacheBytes(Cache<Vec<u8>, Value>);

impl QuickCacheBytes {
    pub fn new(capacity: usize) -> Self {
        Self(Cache::new(capacity))
    }
}

impl<K: Key + AsRef<[u8]>> Contestant<K> for QuickCacheBytes {
    type Response = Value;

    fn run<'w>(&self, key: &K, work: impl FnOnce() -> &'w Value) -> Option<Value> {
        match self.0.get_value_or_guard(key.as_ref(), None) {
            GuardResult::Value(value) => Some(value),
            GuardResult::Guard(guard) => {
                let _ = guard.insert(Value::clone(work()));
                None
            }
            GuardResult::Timeout => unreachable!("there is no timeout"),
        }
    }

    fn lead_all(&self, keys: &[K], inspect: &mut dyn FnMut()) -> bool {
        let mut guards = Vec::with_capacity(keys.len());
        for key in keys {
            match self.0.get_value_or_guard(key.as_ref(), None) {
                GuardResult::Guard(guard) => {
                    if guards.is_empty() {
                        crate::heap::exclude(guards.capacity() * size_of_val(&guard));
                    }
                    guards.push(guard);
                }
                _ => panic!("the key is already in flight"),
            }
        }
        inspect();
        true
    }

    fn cached(&self) -> Option<usize> {
        Some(self.0.len())
    }
}

/// quick_cache has no TTL, so this stores the expiry with the value and checks it on lookup.
pub struct QuickCacheTtl<K> {
    cache: Cache<K, (Value, Instant)>,
    ttl: Duration,
}

impl<K: Key> QuickCacheTtl<K> {
    pub fn new(ttl: Duration, capacity: usize) -> Self {
        Self { cache: Cache::new(capacity), ttl }
    }
}

impl<K: Key> Contestant<K> for QuickCacheTtl<K> {
    type Response = Value;

    #[inline]
    fn run<'w>(&self, key: &K, work: impl FnOnce() -> &'w Value) -> Option<Value> {
        loop {
            match self.cache.get_value_or_guard(key, None) {
                GuardResult::Value((value, expiry)) => {
                    if Instant::now() < expiry {
                        return Some(value);
                    }
                    self.cache.remove_if(key, |(_, cached)| *cached == expiry);
                }
                GuardResult::Guard(guard) => {
                    let value = Value::clone(work());
                    let _ = guard.insert((value, Instant::now() + self.ttl));
                    return None;
                }
                GuardResult::Timeout => unreachable!("there is no timeout"),
            }
        }
    }

    fn cached(&self) -> Option<usize> {
        Some(self.cache.len())
    }
}

pub struct Moka<K> {
    cache: moka::sync::Cache<K, Value>,
    caches: bool,
}

impl<K: Key> Moka<K> {
    pub fn new(retention: Retention, capacity: usize) -> Self {
        let builder = moka::sync::Cache::builder().max_capacity(capacity as u64);
        let cache = match retention {
            Retention::For(ttl) => builder.time_to_live(ttl).build(),
            Retention::Nothing | Retention::Always => builder.build(),
        };
        Self { cache, caches: retention != Retention::Nothing }
    }
}

impl<K: Key> Contestant<K> for Moka<K> {
    type Response = Value;

    #[inline]
    fn run<'w>(&self, key: &K, work: impl FnOnce() -> &'w Value) -> Option<Value> {
        let entry = self.cache.entry_by_ref(key).or_insert_with(|| Value::clone(work()));
        if !entry.is_fresh() {
            return Some(entry.into_value());
        }
        if !self.caches {
            self.cache.invalidate(key);
        }
        None
    }

    fn cached(&self) -> Option<usize> {
        self.cache.run_pending_tasks();
        Some(self.cache.entry_count() as usize)
    }
}

/// The common recipe of a concurrent map of `OnceLock` cells.
pub struct DashMapOfCells<K: Key> {
    cells: DashMap<K, Arc<OnceLock<Value>>>,
    caches: bool,
}

impl<K: Key> DashMapOfCells<K> {
    pub fn new(retention: Retention) -> Self {
        Self { cells: DashMap::new(), caches: retention != Retention::Nothing }
    }

    fn cell(&self, key: &K, caches: bool) -> Arc<OnceLock<Value>> {
        // When caching, most requests are hits, so try the read lock first.
        if caches && let Some(cell) = self.cells.get(key) {
            return Arc::clone(&cell);
        }
        Arc::clone(&self.cells.entry(*key).or_default())
    }

    #[inline(always)]
    fn lead<'w>(&self, key: &K, caches: bool, work: impl FnOnce() -> &'w Value) -> Option<Value> {
        let cell = self.cell(key, caches);
        let mut led = false;
        let value = cell.get_or_init(|| {
            led = true;
            Value::clone(work())
        });
        if !led {
            return Some(Value::clone(value));
        }
        if !caches {
            self.cells.remove_if(key, |_, cached| Arc::ptr_eq(cached, &cell));
        }
        None
    }
}

impl<K: Key> Contestant<K> for DashMapOfCells<K> {
    type Response = Value;

    #[inline]
    fn run<'w>(&self, key: &K, work: impl FnOnce() -> &'w Value) -> Option<Value> {
        self.lead(key, self.caches, work)
    }

    #[inline]
    fn run_uncached<'w>(&self, key: &K, work: impl FnOnce() -> &'w Value) -> Option<Value> {
        self.lead(key, false, work)
    }

    /// For a key in flight, the map holds an empty cell.
    fn lead_all(&self, keys: &[K], inspect: &mut dyn FnMut()) -> bool {
        for key in keys {
            self.cell(key, false);
        }
        inspect();
        true
    }

    fn cached(&self) -> Option<usize> {
        Some(self.cells.len())
    }
}

/// once_map cannot remove entries through a shared reference, so it always caches.
pub struct Once<K> {
    map: OnceMap<K, Value>,
}

impl<K: Key> Once<K> {
    pub fn new() -> Self {
        Self { map: OnceMap::new() }
    }
}

impl<K: Key> Contestant<K> for Once<K> {
    type Response = Value;

    #[inline]
    fn run<'w>(&self, key: &K, work: impl FnOnce() -> &'w Value) -> Option<Value> {
        let mut led = false;
        let value = self.map.insert_cloned(*key, |_| {
            led = true;
            Value::clone(work())
        });
        (!led).then_some(value)
    }
}

/// The singleflight crate. It runs the work under its map's lock, so only an uncontended cycle is
/// comparable. Its keys are strings, so each byte is truncated to seven bits; collisions do not
/// matter, because no other key is in flight.
pub struct SingleFlight {
    group: singleflight::Group<Value>,
}

impl SingleFlight {
    pub fn new() -> Self {
        Self { group: singleflight::Group::new() }
    }
}

impl<const N: usize> Contestant<[u8; N]> for SingleFlight
where
    [u8; N]: Key,
{
    type Response = Value;

    #[inline]
    fn run<'w>(&self, key: &[u8; N], work: impl FnOnce() -> &'w Value) -> Option<Value> {
        let text = key.map(|byte| byte & 0x7f);
        // SAFETY: bytes below 0x80 are ASCII.
        let text = unsafe { std::str::from_utf8_unchecked(&text) };
        let work = Cell::new(Some(work));
        Some(self.group.work(text, || Value::clone(work.take().expect("called once")())))
    }
}
