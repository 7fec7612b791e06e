//! The hit ratio of a full table, which compares the eviction policies: on synthetic workloads, and
//! on recorded traces.

use std::collections::HashSet;
use std::path::Path;
use std::{fs, io};

use crate::contestant::{Bench, Entry, Retention, response};
use crate::keys::{Key, Short, Zipf};
use crate::library::RustTable;
use crate::peers::{Moka, QuickCache};
use crate::plan::Plan;
use crate::replay::TTL;
use crate::report::{Report, Table};
use crate::rounds::{self, Sample};

// docs/benchmarks.md states these parameters.
const KEYS: usize = 100_000;
const EXPONENT: f64 = 0.99;
/// The capacities for a trace, in percent of its distinct keys.
const TRACE_CAPACITIES: [usize; 2] = [2, 10];

/// Returns the contestants that evict beyond `capacity`.
pub fn bounded_entries(capacity: usize) -> [Entry<Short>; 4] {
    [
        Entry::new("onceflight", move || RustTable::bounded(TTL, capacity)),
        Entry::new("onceflight popularity", move || RustTable::by_popularity(TTL, capacity)),
        Entry::new("quick_cache", move || QuickCache::new(Retention::Always, capacity)),
        Entry::new("moka", move || Moka::new(Retention::Always, capacity)),
    ]
}

/// The first half of the requests fills the cache, and the hits of the second half are counted.
pub fn zipf(plan: &Plan, report: &mut Report) {
    let count = if plan.quick { 20_000 } else { 600_000 };
    let requests: Vec<Short> = Zipf::new(KEYS, EXPONENT).keys(count, 8);
    let (warm_up, counted) = requests.split_at(count / 2);
    for capacity in [1_000, 3_000, 10_000, 30_000] {
        let title = format!("hit ratio, capacity {capacity}, zipf {EXPONENT} over {KEYS} keys");
        measure_and_report(report, "hit-ratio", &title, capacity, |contestant| {
            let cache = (bounded_entries(capacity)[contestant].make)();
            hit_percent(&*cache, warm_up);
            hit_percent(&*cache, counted)
        });
    }
}

/// Each order has a new key, and some are requested again a little later. Only these revisits are
/// counted, because the requests for popular products would hide their misses.
pub fn revisits(plan: &Plan, report: &mut Report) {
    const CAPACITY: usize = 1_000;
    const PRODUCTS_PER_ORDER: usize = 3;
    const ORDERS_PER_REVISIT: usize = 10;
    const DELAY: usize = 75;

    let orders = if plan.quick { 4_000 } else { 40_000 };
    let products: Vec<Short> = Zipf::new(CAPACITY, EXPONENT).keys(PRODUCTS_PER_ORDER * orders, 8);
    let key_of = |order: usize| Short::nth((CAPACITY + order) as u64);
    let title = format!("hit ratio of results that are {DELAY} orders old, capacity {CAPACITY}");
    measure_and_report(report, "hit-ratio-revisits", &title, CAPACITY, |contestant| {
        let cache = (bounded_entries(CAPACITY)[contestant].make)();
        let mut revisits = Vec::new();
        for (order, products) in products.chunks(PRODUCTS_PER_ORDER).enumerate() {
            hit_percent(&*cache, &[key_of(order)]);
            hit_percent(&*cache, products);
            if order > 2 * CAPACITY && order % ORDERS_PER_REVISIT == 0 {
                revisits.push(hit_percent(&*cache, &[key_of(order - DELAY)]));
            }
        }
        revisits.iter().sum::<f64>() / revisits.len() as f64
    });
}

/// Reports the mean hit ratio over the traces of `--traces`, each with two capacities.
pub fn traces(plan: &Plan, report: &mut Report) {
    let traces = &plan.traces;
    if traces.is_empty() {
        println!("\nThe hit ratio on traces needs --traces FOLDER.");
        return;
    }
    let title = format!("mean hit ratio on {} traces", traces.len());
    measure_and_report(report, "hit-ratio-traces", &title, traces.len(), |contestant| {
        let mut sum = 0.0;
        for trace in traces {
            let trace = if plan.quick { &trace[..trace.len().min(10_000)] } else { trace };
            let requests: Vec<Short> = trace.iter().map(|key| Short::nth((*key).into())).collect();
            let distinct = trace.iter().collect::<HashSet<_>>().len();
            for percent in TRACE_CAPACITIES {
                let capacity = (distinct * percent / 100).max(1);
                sum += hit_percent(&*(bounded_entries(capacity)[contestant].make)(), &requests);
            }
        }
        sum / (traces.len() * TRACE_CAPACITIES.len()) as f64
    });
}

/// Reads each `*.u32` file of a folder as an array of little-endian keys.
pub fn read_traces(folder: &Path) -> io::Result<Vec<Vec<u32>>> {
    let mut traces = Vec::new();
    for entry in fs::read_dir(folder)? {
        let path = entry?.path();
        if path.extension().is_none_or(|extension| extension != "u32") {
            continue;
        }
        let bytes = fs::read(&path)?;
        let (keys @ [_, ..], []) = bytes.as_chunks() else {
            return Err(io::Error::other(format!("{} is no array of 4-byte keys", path.display())));
        };
        traces.push(keys.iter().copied().map(u32::from_le_bytes).collect());
    }
    if traces.is_empty() {
        return Err(io::Error::other("the folder has no *.u32 file; see bench/README.md"));
    }
    Ok(traces)
}

/// `percent` receives the index of a contestant in `bounded_entries`.
fn measure_and_report(
    report: &mut Report,
    benchmark: &str,
    title: &str,
    n: usize,
    percent: impl Fn(usize) -> f64,
) {
    let names = bounded_entries(0).iter().map(|entry| entry.name).collect();
    // The result is a count that does not depend on machine load, so one round suffices.
    let rounds = rounds::take(1, 1, names, |contestant| Sample {
        figures: vec![percent(contestant)],
        noise: 0.0,
    });
    let (n, against) = (n as u64, &["quick_cache"]);
    report
        .table(&rounds, &Table { benchmark, title, unit: "%", threads: 1, n, figure: 0, against });
}

fn hit_percent(cache: &dyn Bench<Short>, requests: &[Short]) -> f64 {
    let value = response();
    let hits = requests.iter().filter(|key| !cache.request(key, &mut || {}, &value)).count();
    100.0 * hits as f64 / requests.len() as f64
}
