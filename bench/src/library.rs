//! The onceflight contestants: the Rust API and the C ABI.

use std::hash::BuildHasher;
use std::hint::black_box;
use std::ptr;
use std::time::Duration;

use onceflight::ffi::{
    ONCEFLIGHT_FOREVER, ONCEFLIGHT_LEAD, ONCEFLIGHT_OK, onceflight_begin, onceflight_complete,
    onceflight_complete_for, onceflight_lead, onceflight_options_free, onceflight_options_new,
    onceflight_options_set_completed_ttl_ms, onceflight_options_set_max_completed,
    onceflight_options_set_max_completed_bytes, onceflight_options_set_max_in_flight,
    onceflight_response, onceflight_response_data, onceflight_response_free,
    onceflight_response_len, onceflight_stats, onceflight_table, onceflight_table_free,
    onceflight_table_new, onceflight_table_stats,
};
use onceflight::{Begin, Builder, DedupTable};

use crate::contestant::{Contestant, Entry, Retention, Value};
use crate::keys::Key;

/// This capacity exceeds every workload, so that nothing is evicted or rejected.
const CAPACITY: usize = 1 << 24;

pub struct RustTable<K: Key, S> {
    table: DedupTable<K, Value, S>,
}

impl<K: Key> RustTable<K, onceflight::RandomState> {
    pub fn new(retention: Retention) -> Self {
        Self { table: builder(retention).build() }
    }

    /// Creates a table that evicts results beyond `capacity`.
    pub fn bounded(ttl: Duration, capacity: usize) -> Self {
        Self { table: builder(Retention::For(ttl)).max_completed(capacity).build() }
    }

    /// Like `bounded`, with `evict_by_popularity`.
    pub fn by_popularity(ttl: Duration, capacity: usize) -> Self {
        let builder = builder(Retention::For(ttl)).max_completed(capacity);
        Self { table: builder.evict_by_popularity().build() }
    }

    /// Creates a table whose results stay cached as stale for a second TTL.
    pub fn with_stale_for(ttl: Duration) -> Self {
        Self { table: builder(Retention::For(ttl)).stale_for(ttl).build() }
    }
}

impl<K: Key> RustTable<K, foldhash::fast::RandomState> {
    pub fn with_foldhash(retention: Retention) -> Self {
        Self { table: builder(retention).hasher(foldhash::fast::RandomState::default()).build() }
    }
}

fn builder<K: Key>(retention: Retention) -> Builder<K, Value> {
    DedupTable::builder()
        .completed_ttl(ttl(retention))
        .max_in_flight(CAPACITY)
        .max_completed(CAPACITY)
        .max_bytes(usize::MAX)
}

fn ttl(retention: Retention) -> Duration {
    match retention {
        Retention::Nothing => Duration::ZERO,
        Retention::For(ttl) => ttl,
        Retention::Always => panic!("onceflight requires a TTL"),
    }
}

impl<K: Key, S: BuildHasher + Sync> RustTable<K, S> {
    #[inline(always)]
    fn begin(&self, key: &K) -> Begin<'_, K, Value> {
        self.table.begin(key).expect("begin")
    }
}

impl<K: Key, S: BuildHasher + Sync> Contestant<K> for RustTable<K, S> {
    type Response = Value;

    #[inline]
    fn run<'w>(&self, key: &K, work: impl FnOnce() -> &'w Value) -> Option<Value> {
        match self.begin(key) {
            Begin::Lead(lead) => {
                lead.complete(Value::clone(work())).expect("complete");
                None
            }
            Begin::Shared(value) | Begin::Replayed(value) => Some(value),
            Begin::Bypass => unreachable!("no leader declines"),
        }
    }

    #[inline]
    fn run_uncached<'w>(&self, key: &K, work: impl FnOnce() -> &'w Value) -> Option<Value> {
        match self.begin(key) {
            Begin::Lead(lead) => {
                lead.complete_for(Value::clone(work()), Duration::ZERO).expect("complete_for");
                None
            }
            Begin::Shared(value) | Begin::Replayed(value) => Some(value),
            Begin::Bypass => unreachable!("no leader declines"),
        }
    }

    fn lead_all(&self, keys: &[K], inspect: &mut dyn FnMut()) -> bool {
        let mut leads = Vec::with_capacity(keys.len());
        crate::heap::exclude(leads.capacity() * size_of::<onceflight::Lead<'_, K, Value>>());
        for key in keys {
            match self.begin(key) {
                Begin::Lead(lead) => leads.push(lead),
                _ => panic!("the key is already in flight"),
            }
        }
        inspect();
        for lead in leads {
            lead.cancel().expect("cancel");
        }
        true
    }

    fn cached(&self) -> Option<usize> {
        Some(self.table.stats().completed as usize)
    }
}

/// A table with variable-length byte keys, like those of the C ABI.
pub struct BytesTable(DedupTable<Box<[u8]>, Value>);

impl BytesTable {
    pub fn new() -> Self {
        Self(DedupTable::new())
    }
}

impl<K: Key> Contestant<K> for BytesTable {
    type Response = Value;

    #[inline]
    fn run<'w>(&self, key: &K, work: impl FnOnce() -> &'w Value) -> Option<Value> {
        match self.0.begin(key.bytes()).expect("begin") {
            Begin::Lead(lead) => {
                lead.complete(Value::clone(work())).expect("complete");
                None
            }
            Begin::Shared(value) | Begin::Replayed(value) => Some(value),
            Begin::Bypass => unreachable!("no leader declines"),
        }
    }
}

/// Opaque pointers to the ABI's functions. They prevent inlining, as the PLT does for a C program.
struct Calls {
    begin: unsafe extern "C" fn(
        *const onceflight_table,
        *const u8,
        usize,
        u64,
        *mut onceflight_lead,
        *mut *mut onceflight_response,
    ) -> i32,
    complete: unsafe extern "C" fn(
        *const onceflight_table,
        onceflight_lead,
        i32,
        *const u8,
        usize,
    ) -> i32,
    complete_for: unsafe extern "C" fn(
        *const onceflight_table,
        onceflight_lead,
        i32,
        *const u8,
        usize,
        u64,
    ) -> i32,
    data: unsafe extern "C" fn(*const onceflight_response) -> *const u8,
    len: unsafe extern "C" fn(*const onceflight_response) -> usize,
    free: unsafe extern "C" fn(*mut onceflight_response),
}

pub struct CTable {
    table: *mut onceflight_table,
    calls: Calls,
}

// SAFETY: the C API allows a table to be used from any thread.
unsafe impl Sync for CTable {}

/// An owned reference to a response, freed as a C program would free it.
pub struct Handle {
    response: *mut onceflight_response,
    calls: *const Calls,
}

impl AsRef<[u8]> for Handle {
    fn as_ref(&self) -> &[u8] {
        // SAFETY: the handle owns a reference to the response, and no benchmark drops a contestant,
        // and thus `calls`, before its handles.
        unsafe {
            let calls = &*self.calls;
            std::slice::from_raw_parts((calls.data)(self.response), (calls.len)(self.response))
        }
    }
}

impl Drop for Handle {
    fn drop(&mut self) {
        // SAFETY: the handle owns the reference and frees it once. `calls` outlives the handle.
        unsafe { ((*self.calls).free)(self.response) }
    }
}

impl CTable {
    pub fn new(retention: Retention) -> Self {
        let mut table = ptr::null_mut();
        // SAFETY: the options are created, used and freed within this block, and `table` is valid
        // for writes.
        unsafe {
            let options = onceflight_options_new();
            let ttl = u64::try_from(ttl(retention).as_millis()).expect("a ttl in ms");
            let capacity = CAPACITY as u64;
            for code in [
                onceflight_options_set_completed_ttl_ms(options, ttl),
                onceflight_options_set_max_in_flight(options, capacity),
                onceflight_options_set_max_completed(options, capacity),
                onceflight_options_set_max_completed_bytes(options, capacity << 8),
                onceflight_table_new(options, &raw mut table),
            ] {
                assert_eq!(code, ONCEFLIGHT_OK);
            }
            onceflight_options_free(options);
        }
        let calls = Calls {
            begin: black_box(onceflight_begin),
            complete: black_box(onceflight_complete),
            complete_for: black_box(onceflight_complete_for),
            data: black_box(onceflight_response_data),
            len: black_box(onceflight_response_len),
            free: black_box(onceflight_response_free),
        };
        Self { table, calls }
    }

    #[inline]
    fn begin<K: Key>(&self, key: &K) -> Result<onceflight_lead, Handle> {
        let key = key.bytes();
        let mut lead = 0;
        let mut response = ptr::null_mut();
        // SAFETY: the table lives as long as `self`, and the other pointers refer to locals and the
        // borrowed key.
        let code = unsafe {
            (self.calls.begin)(
                self.table,
                key.as_ptr(),
                key.len(),
                ONCEFLIGHT_FOREVER,
                &raw mut lead,
                &raw mut response,
            )
        };
        if code == ONCEFLIGHT_LEAD {
            return Ok(lead);
        }
        assert!(!response.is_null(), "begin: {code}");
        Err(Handle { response, calls: &raw const self.calls })
    }
}

impl Drop for CTable {
    fn drop(&mut self) {
        // SAFETY: the table was created in `new` and is no longer in use.
        unsafe { onceflight_table_free(self.table) }
    }
}

impl<K: Key> Contestant<K> for CTable {
    type Response = Handle;

    #[inline]
    fn run<'w>(&self, key: &K, work: impl FnOnce() -> &'w Value) -> Option<Handle> {
        match self.begin(key) {
            Ok(lead) => {
                let value = work();
                // SAFETY: the table lives as long as `self`, and `value` is borrowed for the call.
                let code = unsafe {
                    (self.calls.complete)(self.table, lead, 200, value.as_ptr(), value.len())
                };
                assert_eq!(code, ONCEFLIGHT_OK);
                None
            }
            Err(handle) => Some(handle),
        }
    }

    #[inline]
    fn run_uncached<'w>(&self, key: &K, work: impl FnOnce() -> &'w Value) -> Option<Handle> {
        match self.begin(key) {
            Ok(lead) => {
                let value = work();
                // SAFETY: the table lives as long as `self`, and `value` is borrowed for the call.
                let code = unsafe {
                    (self.calls.complete_for)(self.table, lead, 200, value.as_ptr(), value.len(), 0)
                };
                assert_eq!(code, ONCEFLIGHT_OK);
                None
            }
            Err(handle) => Some(handle),
        }
    }

    fn lead_all(&self, keys: &[K], inspect: &mut dyn FnMut()) -> bool {
        let mut leads = Vec::with_capacity(keys.len());
        crate::heap::exclude(leads.capacity() * size_of::<onceflight_lead>());
        leads.extend(keys.iter().map(|key| match self.begin(key) {
            Ok(lead) => lead,
            Err(_) => panic!("the key is already in flight"),
        }));
        inspect();
        for lead in leads {
            // SAFETY: the table lives as long as `self`, and a null pointer is valid with length 0.
            let code = unsafe { (self.calls.complete)(self.table, lead, 200, ptr::null(), 0) };
            assert_eq!(code, ONCEFLIGHT_OK);
        }
        true
    }

    fn cached(&self) -> Option<usize> {
        // SAFETY: a zeroed struct is valid, and `struct_size` limits what the call writes.
        let stats = unsafe {
            let mut stats: onceflight_stats = std::mem::zeroed();
            stats.struct_size = size_of::<onceflight_stats>();
            assert_eq!(onceflight_table_stats(self.table, &raw mut stats), ONCEFLIGHT_OK);
            stats
        };
        Some(stats.completed as usize)
    }
}

/// Returns the onceflight contestants under the names used in all reports.
pub fn entries<K: Key>(retention: Retention) -> Vec<Entry<K>> {
    vec![
        Entry::new("onceflight", move || RustTable::new(retention)),
        Entry::new("onceflight foldhash", move || RustTable::with_foldhash(retention)),
        Entry::new("onceflight C", move || CTable::new(retention)),
    ]
}
