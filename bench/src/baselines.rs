//! The baseline without deduplication.

use std::hint::black_box;

use crate::contestant::{Contestant, Value};
use crate::keys::Key;

/// Every caller does its own work.
pub struct NoDedup;

impl<K: Key> Contestant<K> for NoDedup {
    type Response = Value;

    fn run<'w>(&self, _: &K, work: impl FnOnce() -> &'w Value) -> Option<Value> {
        black_box(work());
        None
    }
}
