//! The calls that programs make, `run`, `get`, `run_async` and `run_async_scoped`, beside their
//! counterparts in quick_cache and moka. The other benchmarks measure `begin`.

use std::convert::Infallible;
use std::hint::black_box;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use onceflight::{Begin, DedupTable};

use crate::contestant::{RESPONSE, Value, response};
use crate::equal_terms::EqualTerms;
use crate::executor::{Executor, poll_until_ready, wait_once};
use crate::keys::{Key, Short};
use crate::plan::Plan;
use crate::replay::{HOT, TTL, hot_sequences};
use crate::report::{Report, Table};
use crate::rounds::{self, Sample};
use crate::workers;

/// The number of calls between clock reads.
const BATCH: usize = 256;

/// The capacity of each cache. It holds all hot keys, even though its shards fill unevenly.
const CAPACITY: u64 = 10_000;
/// Misses are also measured with this capacity, at which all caches fit in the processor's.
const SMALL_CAPACITY: u64 = 1_000;

/// Makes the batch of calls with the given number. Dynamic dispatch happens once per batch.
type Batch<'a> = Box<dyn Fn(u64) + Sync + 'a>;

/// The usual kind of result. onceflight stores an `Arc<[u8]>` inline, but wraps an `Arc<Row>` in a
/// second `Arc`.
struct Row {
    _bytes: [u8; RESPONSE],
}

/// One cache of each library. Only `ours` and `equal` have a TTL.
struct Caches<V: onceflight::Value> {
    ours: DedupTable<Short, V>,
    quick: quick_cache::sync::Cache<Short, V>,
    equal: EqualTerms<V>,
    moka: moka::sync::Cache<Short, V>,
    async_moka: moka::future::Cache<Short, V>,
}

impl<V: onceflight::Value + Clone> Caches<V> {
    /// Creates the caches, and inserts the keys `0..keys` into each.
    fn filled(capacity: u64, keys: u64, value: fn() -> V) -> Self {
        let caches = Self {
            ours: DedupTable::builder().completed_ttl(TTL).max_completed(capacity as usize).build(),
            quick: quick_cache::sync::Cache::new(capacity as usize),
            equal: EqualTerms::new(TTL, capacity),
            moka: moka::sync::Cache::new(capacity),
            async_moka: moka::future::Cache::new(capacity),
        };
        for key in (0..keys).map(Short::nth) {
            caches.ours.insert(&key, value()).expect("the table is open");
            caches.quick.insert(key, value());
            caches.equal.insert(key, value());
            caches.moka.insert(key, value());
            poll_until_ready(caches.async_moka.insert(key, value()));
        }
        caches
    }
}

pub fn run(plan: &Plan, report: &mut Report) {
    hits(plan, report);
    struct_hits(plan, report);
    misses(plan, report, SMALL_CAPACITY);
    misses(plan, report, CAPACITY);
    waiting_misses(plan, report);
    recent_results(report);
}

fn hits(plan: &Plan, report: &mut Report) {
    let Caches { ours, quick, equal, moka, async_moka } = &Caches::filled(CAPACITY, HOT, response);
    let [keys, _] = &hot_sequences();
    let try_miss = || Ok::<_, Infallible>(miss());
    let begin = |key| match ours.begin(key) {
        Ok(Begin::Replayed(value)) => value,
        _ => miss(),
    };
    let run_async = |key| poll_until_ready(ours.run_async(key, async { miss() })).unwrap().value;
    let run_scoped =
        |key| poll_until_ready(ours.run_async_scoped(key, async { miss() })).unwrap().value;
    let quick_async = |key| poll_until_ready(quick.get_or_insert_async(key, async { try_miss() }));
    let equal_async = |key| poll_until_ready(equal.run_async(key, async { miss() }));
    let moka_async = |key: &Short| poll_until_ready(async_moka.get_with(*key, async { miss() }));
    let contestants = vec![
        ("onceflight begin", with_keys(keys, begin)),
        ("onceflight", with_keys(keys, |key| ours.run(key, miss).unwrap().value)),
        ("quick_cache", with_keys(keys, |key| quick.get_or_insert_with(key, try_miss))),
        ("quick_cache equal", with_keys(keys, |key| equal.run(key, miss))),
        ("moka", with_keys(keys, |key| moka.get_with(*key, miss))),
        ("onceflight get", with_keys(keys, |key| ours.get(key).unwrap().unwrap_or_else(miss))),
        ("quick_cache get", with_keys(keys, |key| quick.get(key).unwrap_or_else(miss))),
        ("quick_cache equal get", with_keys(keys, |key| equal.get(key).unwrap_or_else(miss))),
        ("moka get", with_keys(keys, |key| moka.get(key).unwrap_or_else(miss))),
        ("onceflight async", with_keys(keys, run_async)),
        ("onceflight scoped", with_keys(keys, run_scoped)),
        ("quick_cache async", with_keys(keys, quick_async)),
        ("quick_cache equal async", with_keys(keys, equal_async)),
        ("moka async", with_keys(keys, moka_async)),
    ];
    let table = Table {
        benchmark: "call-hit",
        title: "hit of each call, 1,000 hot keys, 1 thread",
        unit: "ns",
        threads: 1,
        n: HOT,
        figure: 0,
        against: &["onceflight begin", "onceflight", "quick_cache"],
    };
    compare(plan, report, &contestants, &table);
}

fn struct_hits(plan: &Plan, report: &mut Report) {
    let row = || Arc::new(Row { _bytes: [7; RESPONSE] });
    let Caches { ours, quick, equal, moka, .. } = &Caches::filled(CAPACITY, HOT, row);
    let [keys, _] = &hot_sequences();
    let try_miss = || Ok::<_, Infallible>(miss());
    let contestants = vec![
        ("onceflight", with_keys(keys, |key| ours.run(key, miss).unwrap().value)),
        ("quick_cache", with_keys(keys, |key| quick.get_or_insert_with(key, try_miss))),
        ("quick_cache equal", with_keys(keys, |key| equal.run(key, miss))),
        ("moka", with_keys(keys, |key| moka.get_with(*key, miss))),
    ];
    let table = Table {
        benchmark: "call-hit-struct",
        title: "hit whose value is an Arc of a struct, 1,000 hot keys, 1 thread",
        unit: "ns",
        threads: 1,
        n: HOT,
        figure: 0,
        against: &["quick_cache", "quick_cache equal"],
    };
    compare(plan, report, &contestants, &table);
}

fn misses(plan: &Plan, report: &mut Report, capacity: u64) {
    // Each cache is filled twice, so that its eviction has reached a steady state.
    let Caches { ours, quick, equal, moka, async_moka } =
        &Caches::filled(capacity, 2 * capacity, response);
    let next = &AtomicU64::new(2 * capacity);
    let try_load = || Ok::<_, Infallible>(response());
    let run_async = |key| poll_until_ready(ours.run_async(&key, async { response() })).unwrap();
    let run_scoped =
        |key| poll_until_ready(ours.run_async_scoped(&key, async { response() })).unwrap();
    let quick_async = |key| poll_until_ready(quick.get_or_insert_async(&key, async { try_load() }));
    let equal_async = |key| poll_until_ready(equal.run_async(&key, async { response() }));
    let moka_async = |key| poll_until_ready(async_moka.get_with(key, async { response() }));
    let contestants = vec![
        ("onceflight", with_new_keys(next, |key| ours.run(&key, response).unwrap())),
        ("quick_cache", with_new_keys(next, |key| quick.get_or_insert_with(&key, try_load))),
        ("quick_cache equal", with_new_keys(next, |key| equal.run(&key, response))),
        ("moka", with_new_keys(next, |key| moka.get_with(key, response))),
        ("onceflight async", with_new_keys(next, run_async)),
        ("onceflight scoped", with_new_keys(next, run_scoped)),
        ("quick_cache async", with_new_keys(next, quick_async)),
        ("quick_cache equal async", with_new_keys(next, equal_async)),
        ("moka async", with_new_keys(next, moka_async)),
    ];
    let table = Table {
        benchmark: "call-miss",
        title: &format!("miss of each call in a full table of {capacity}, 1 thread"),
        unit: "ns",
        threads: 1,
        n: capacity,
        figure: 0,
        against: &["onceflight", "quick_cache", "quick_cache equal", "quick_cache async"],
    };
    compare(plan, report, &contestants, &table);
}

/// Work that is ready at its first poll hides the cost of storing and calling a waker.
fn waiting_misses(plan: &Plan, report: &mut Report) {
    let Caches { ours, quick, equal, async_moka, .. } =
        &Caches::filled(CAPACITY, 2 * CAPACITY, response);
    let next = &AtomicU64::new(2 * CAPACITY);
    let executor = &Executor::new();
    let try_load = || async { Ok::<_, Infallible>(load().await) };
    let run_async = |key| executor.block_on(ours.run_async(&key, load())).unwrap();
    let run_scoped = |key| executor.block_on(ours.run_async_scoped(&key, load())).unwrap();
    let quick_async = |key| executor.block_on(quick.get_or_insert_async(&key, try_load()));
    let equal_async = |key| executor.block_on(equal.run_async(&key, load()));
    let moka_async = |key| executor.block_on(async_moka.get_with(key, load()));
    let contestants = vec![
        ("onceflight async", with_new_keys(next, run_async)),
        ("onceflight scoped", with_new_keys(next, run_scoped)),
        ("quick_cache async", with_new_keys(next, quick_async)),
        ("quick_cache equal async", with_new_keys(next, equal_async)),
        ("moka async", with_new_keys(next, moka_async)),
    ];
    let table = Table {
        benchmark: "call-miss-waiting",
        title: "miss of async work that waits once, in a full table of 10,000, 1 thread",
        unit: "ns",
        threads: 1,
        n: CAPACITY,
        figure: 0,
        against: &["quick_cache async", "quick_cache equal async"],
    };
    compare(plan, report, &contestants, &table);
}

/// Counts how many of the newest results a retry still finds after a stream of new keys.
fn recent_results(report: &mut Report) {
    const KEYS: u64 = 3 * CAPACITY;
    const RECENT: u64 = CAPACITY / 2;

    let Caches { ours, quick, equal, .. } = &Caches::filled(CAPACITY, KEYS, response);
    let percent = |is_cached: &dyn Fn(&Short) -> bool| {
        let cached = (KEYS - RECENT..KEYS).map(Short::nth).filter(is_cached).count();
        100.0 * cached as f64 / RECENT as f64
    };
    let percentages = [
        percent(&|key| ours.get(key).expect("the table is open").is_some()),
        percent(&|key| quick.get(key).is_some()),
        percent(&|key| equal.get(key).is_some()),
    ];
    let names = vec!["onceflight", "quick_cache", "quick_cache equal"];
    // The result is a count that does not depend on machine load, so one round suffices.
    let rounds = rounds::take(1, 1, names, |contestant| Sample {
        figures: vec![percentages[contestant]],
        noise: 0.0,
    });
    let table = Table {
        benchmark: "hit-ratio-newest",
        title: "hit ratio of the newest half of a full table, after a stream of new keys",
        unit: "%",
        threads: 1,
        n: RECENT,
        figure: 0,
        against: &[],
    };
    report.table(&rounds, &table);
}

fn compare(
    plan: &Plan,
    report: &mut Report,
    contestants: &[(&'static str, Batch<'_>)],
    table: &Table<'_>,
) {
    let names = contestants.iter().map(|(name, _)| *name).collect();
    let rounds = workers::compare(plan, names, |contestant| {
        let (_, batch) = &contestants[contestant];
        workers::turn(1, |_, number| {
            batch(number);
            BATCH as u64
        })
    });
    report.table(&rounds, table);
}

/// Cycles through `keys`, whose length must be a multiple of `BATCH`.
fn with_keys<'a, T>(keys: &'a [Short], call: impl Fn(&'a Short) -> T + Sync + 'a) -> Batch<'a> {
    Box::new(move |number| {
        let first = number as usize * BATCH % keys.len();
        for key in &keys[first..first + BATCH] {
            black_box(call(key));
        }
    })
}

/// Takes the number of each key from `next`, so that no key is used twice.
fn with_new_keys<'a, T>(next: &'a AtomicU64, call: impl Fn(Short) -> T + Sync + 'a) -> Batch<'a> {
    Box::new(move |_| {
        let first = next.fetch_add(BATCH as u64, Ordering::Relaxed);
        for number in first..first + BATCH as u64 {
            black_box(call(Short::nth(number)));
        }
    })
}

/// The work of a miss that waits once.
async fn load() -> Value {
    wait_once().await;
    response()
}

/// The work of a call that must be a hit.
fn miss<V>() -> V {
    panic!("a hot key is not cached")
}
