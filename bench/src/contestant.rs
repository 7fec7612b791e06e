//! The interface that every contestant implements, and the timed loops over it.

use std::hint::black_box;
use std::sync::Arc;
use std::time::Duration;

use crate::keys::Key;

/// The response type of every contestant except the C ABI, which copies the bytes.
pub type Value = Arc<[u8]>;

pub const RESPONSE: usize = 64;

pub fn response() -> Value {
    Arc::from([7u8; RESPONSE])
}

/// How long a contestant caches a response after its flight.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Retention {
    Nothing,
    /// For a TTL that the contestant checks on each lookup.
    For(Duration),
    Always,
}

pub trait Contestant<K>: Sync {
    type Response: AsRef<[u8]>;

    /// Returns another caller's result, or runs `work` as the leader and returns `None`.
    fn run<'w>(&self, key: &K, work: impl FnOnce() -> &'w Value) -> Option<Self::Response>;

    /// Like `run`, but never caches the result.
    fn run_uncached<'w>(
        &self,
        key: &K,
        work: impl FnOnce() -> &'w Value,
    ) -> Option<Self::Response> {
        self.run(key, work)
    }

    /// Leads all `keys` at once, calls `inspect`, then settles them. Returns `false` if the
    /// contestant does not support this.
    fn lead_all(&self, _keys: &[K], _inspect: &mut dyn FnMut()) -> bool {
        false
    }

    /// Returns the number of cached responses, if the contestant can report it.
    fn cached(&self) -> Option<usize> {
        None
    }
}

/// An object-safe contestant. Dynamic dispatch happens once per loop rather than per request.
pub trait Bench<K>: Sync {
    fn cycles(&self, first: u64, count: u64, value: &Value);
    fn uncached_cycles(&self, first: u64, count: u64, value: &Value);
    fn replays(&self, keys: &[K]);
    /// Completes the keys `first..first + count`, each with its own copy of `bytes`.
    fn fill(&self, first: u64, count: u64, bytes: &[u8]);
    /// Makes one request and returns whether it led.
    fn request(&self, key: &K, work: &mut dyn FnMut(), value: &Value) -> bool;
    fn lead_all(&self, keys: &[K], inspect: &mut dyn FnMut()) -> bool;
    fn cached(&self) -> Option<usize>;
}

impl<K: Key, C: Contestant<K>> Bench<K> for C {
    fn cycles(&self, first: u64, count: u64, value: &Value) {
        for n in first..first + count {
            black_box(self.run(&K::nth(n), || value));
        }
    }

    fn uncached_cycles(&self, first: u64, count: u64, value: &Value) {
        for n in first..first + count {
            black_box(self.run_uncached(&K::nth(n), || value));
        }
    }

    fn replays(&self, keys: &[K]) {
        for key in keys {
            let response = self.run(key, || panic!("the key to replay is not cached"));
            black_box(response.map(|response| response.as_ref()[0]));
        }
    }

    fn fill(&self, first: u64, count: u64, bytes: &[u8]) {
        for n in first..first + count {
            let value = Value::from(bytes);
            self.run(&K::nth(n), || &value);
        }
    }

    fn request(&self, key: &K, work: &mut dyn FnMut(), value: &Value) -> bool {
        let response = self.run(key, || {
            work();
            value
        });
        response.map(|response| assert_eq!(response.as_ref()[0], value[0])).is_none()
    }

    fn lead_all(&self, keys: &[K], inspect: &mut dyn FnMut()) -> bool {
        Contestant::lead_all(self, keys, inspect)
    }

    fn cached(&self) -> Option<usize> {
        Contestant::cached(self)
    }
}

/// A named factory for a contestant.
pub struct Entry<K> {
    pub name: &'static str,
    pub make: Box<dyn Fn() -> Box<dyn Bench<K>>>,
}

impl<K: Key> Entry<K> {
    pub fn new<C: Contestant<K> + 'static>(
        name: &'static str,
        make: impl Fn() -> C + 'static,
    ) -> Self {
        Self { name, make: Box::new(move || Box::new(make())) }
    }
}
