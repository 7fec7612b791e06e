//! The Rust table behind two function pointers that the compiler cannot inline. This isolates the
//! cost of the calls themselves, which is a lower bound for the C ABI.

use std::hint::black_box;
use std::mem::MaybeUninit;

use onceflight::{Begin, DedupTable, Lead};

use crate::contestant::{Contestant, Value};
use crate::keys::Key;

type Table<K> = DedupTable<K, Value>;

pub struct Indirect<K: Key> {
    table: &'static Table<K>,
    begin: BeginCall<K>,
    complete: CompleteCall<K>,
}

/// Mirrors the arguments and out-parameters of the C function.
type BeginCall<K> = fn(
    &'static Table<K>,
    &K,
    u64,
    &mut MaybeUninit<Lead<'static, K, Value>>,
    &mut Option<Value>,
) -> i32;
type CompleteCall<K> = fn(&'static Table<K>, Lead<'static, K, Value>, i32, &Value) -> i32;

impl<K: Key> Indirect<K> {
    /// Leaks the table, so that leads can borrow it for `'static`.
    pub fn new() -> Self {
        Self {
            table: Box::leak(Box::new(Table::new())),
            begin: black_box(begin),
            complete: black_box(complete),
        }
    }
}

fn begin<K: Key>(
    table: &'static Table<K>,
    key: &K,
    _timeout: u64,
    lead: &mut MaybeUninit<Lead<'static, K, Value>>,
    response: &mut Option<Value>,
) -> i32 {
    match table.begin(key) {
        Ok(Begin::Lead(led)) => {
            lead.write(led);
            1
        }
        Ok(Begin::Shared(value) | Begin::Replayed(value)) => {
            *response = Some(value);
            2
        }
        _ => -1,
    }
}

fn complete<K: Key>(
    _table: &'static Table<K>,
    lead: Lead<'static, K, Value>,
    _status: i32,
    value: &Value,
) -> i32 {
    if lead.complete(Value::clone(value)).is_ok() { 0 } else { -1 }
}

impl<K: Key> Contestant<K> for Indirect<K> {
    type Response = Value;

    #[inline]
    fn run<'w>(&self, key: &K, work: impl FnOnce() -> &'w Value) -> Option<Value> {
        let (mut lead, mut response) = (MaybeUninit::uninit(), None);
        if (self.begin)(self.table, key, u64::MAX, &mut lead, &mut response) == 1 {
            // SAFETY: `begin` returns 1 only after it has initialized `lead`.
            let lead = unsafe { lead.assume_init() };
            assert_eq!((self.complete)(self.table, lead, 200, work()), 0);
        }
        response
    }
}
