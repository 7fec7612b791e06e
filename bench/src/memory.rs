//! The total heap usage per completed entry and per key in flight.

use crate::contestant::{Entry, RESPONSE, Retention};
use crate::heap;
use crate::keys::{Key, Short};
use crate::peers::{DashMapOfCells, QuickCache, QuickCacheBytes};
use crate::plan::Plan;
use crate::replay;
use crate::report::{Report, Table};
use crate::rounds::{self, Sample};

pub fn run(plan: &Plan, report: &mut Report) {
    let count = if plan.quick { 100_000 } else { 1_000_000 };
    let entries = caching_entries(count);
    let rounds =
        rounds::take(1, 1, names(&entries), |contestant| completed(&entries[contestant], count));
    let table = Table {
        benchmark: "memory-completed",
        title: "a completed entry, 16-byte key, 64-byte response",
        unit: "bytes",
        threads: 1,
        n: count,
        figure: 0,
        against: &["quick_cache", "quick_cache byte keys"],
    };
    report.table(&rounds, &table);

    let count = 100_000;
    let mut entries = vec![
        Entry::new("quick_cache", move || QuickCache::new(Retention::Nothing, capacity_for(count))),
        Entry::new("quick_cache byte keys", move || QuickCacheBytes::new(capacity_for(count))),
        Entry::new("dashmap", || DashMapOfCells::new(Retention::Nothing)),
    ];
    entries.extend(crate::library::entries(Retention::Nothing));
    let keys: Vec<Short> = (0..count).map(Short::nth).collect();
    let rounds =
        rounds::take(1, 1, names(&entries), |contestant| in_flight(&entries[contestant], &keys));
    let (benchmark, title) = ("memory-flight", "a key in flight, 16 bytes");
    report.table(&rounds, &Table { benchmark, title, n: count, ..table });
}

fn capacity_for(count: u64) -> usize {
    (count + count / 16) as usize
}

fn names(entries: &[Entry<Short>]) -> Vec<&'static str> {
    entries.iter().map(|entry| entry.name).collect()
}

/// Measures bytes per entry, including the table's overhead and the entry's own response.
pub fn completed(entry: &Entry<Short>, count: u64) -> Sample {
    heap::count();
    let contestant = (entry.make)();
    contestant.fill(0, count, &[7; RESPONSE]);
    let cached = contestant.cached();
    let bytes = heap::counted();
    heap::stop();
    if let Some(cached) = cached {
        assert_eq!(cached as u64, count, "{} evicted entries", entry.name);
    }
    Sample { figures: vec![bytes as f64 / count as f64], noise: 0.0 }
}

pub fn caching_entries(count: u64) -> Vec<Entry<Short>> {
    let mut entries = replay::entries(count);
    // Size the caches for their contents, with some headroom for uneven shards.
    entries[0] =
        Entry::new("quick_cache", move || QuickCache::new(Retention::Always, capacity_for(count)));
    entries.insert(
        1,
        Entry::new("quick_cache byte keys", move || QuickCacheBytes::new(capacity_for(count))),
    );
    entries
}

fn in_flight(entry: &Entry<Short>, keys: &[Short]) -> Sample {
    let mut bytes = 0;
    heap::count();
    let contestant = (entry.make)();
    let supported = contestant.lead_all(keys, &mut || bytes = heap::counted());
    heap::stop();
    assert!(supported, "{} cannot lead several keys at once", entry.name);
    Sample { figures: vec![bytes as f64 / keys.len() as f64], noise: 0.0 }
}
