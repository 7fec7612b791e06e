//! Replays of cached results: one key, and 1,000 hot keys.

use std::time::Duration;

use crate::contestant::{Bench, Entry, RESPONSE, Retention};
use crate::keys::{Key, Short, uniform};
use crate::library::RustTable;
use crate::peers::{DashMapOfCells, Moka, Once, QuickCache, QuickCacheTtl};
use crate::plan::{self, Plan};
use crate::report::{Report, Table};
use crate::workers::{self, Turn};

/// This TTL is longer than any run, so that nothing expires.
pub const TTL: Duration = Duration::from_secs(6 * 3600);

/// Number of hot keys.
pub const HOT: u64 = 1000;

/// Number of lookups between clock reads.
const BATCH: usize = 256;

pub fn hot(plan: &Plan, report: &mut Report) {
    let sequences = hot_sequences();
    let instances = filled(entries(HOT), HOT);
    for threads in [1, 2] {
        let title = format!("replay, 1,000 hot keys, {}", plan::threads(threads));
        measure_and_report(
            plan,
            report,
            &instances,
            &sequences,
            ("replay-hot", &title, threads, HOT),
        );
    }
}

/// Two threads replay the same key, so they share its lock and its reference count.
pub fn single_key(plan: &Plan, report: &mut Report) {
    let sequences = [1, 2].map(|seed| uniform(1, BATCH, seed));
    let description = ("replay-one-key", "replay, one key, 2 threads", 2, 1);
    measure_and_report(plan, report, &filled(entries(1), 1), &sequences, description);
}

/// Compares replays of fresh results in tables with and without `stale_for`.
pub fn with_stale_for(plan: &Plan, report: &mut Report) {
    let entries = vec![
        Entry::new("onceflight", || RustTable::new(Retention::For(TTL))),
        Entry::new("onceflight stale_for", || RustTable::with_stale_for(TTL)),
    ];
    let description = ("replay-stale-for", "replay with stale_for, 1 thread", 1, HOT);
    measure_and_report(plan, report, &filled(entries, HOT), &hot_sequences(), description);
}

/// Returns the key sequences of two threads.
pub fn hot_sequences() -> [Vec<Short>; 2] {
    [1, 2].map(|seed| uniform(HOT, 1 << 14, seed))
}

/// Returns the contestants that can cache, both with and without a TTL where possible.
pub fn entries(keys: u64) -> Vec<Entry<Short>> {
    // The caches split their capacity across shards, which fill unevenly.
    let capacity = keys as usize * 2 + 4096;
    let mut entries = vec![
        Entry::new("quick_cache", move || QuickCache::new(Retention::Always, capacity)),
        Entry::new("quick_cache ttl", move || QuickCacheTtl::new(TTL, capacity)),
        Entry::new("moka", move || Moka::new(Retention::Always, capacity)),
        Entry::new("moka ttl", move || Moka::new(Retention::For(TTL), capacity)),
        Entry::new("dashmap", || DashMapOfCells::new(Retention::Always)),
        Entry::new("once_map", Once::new),
    ];
    entries.extend(crate::library::entries(Retention::For(TTL)));
    entries
}

pub type Instances = Vec<(&'static str, Box<dyn Bench<Short>>)>;

/// Creates the contestants and caches all of the keys `0..keys` in each.
pub fn filled(entries: Vec<Entry<Short>>, keys: u64) -> Instances {
    let instances: Instances =
        entries.into_iter().map(|entry| (entry.name, (entry.make)())).collect();
    for (name, contestant) in &instances {
        contestant.fill(0, keys, &[7; RESPONSE]);
        if let Some(cached) = contestant.cached() {
            assert_eq!(cached as u64, keys, "{name} evicted entries");
        }
    }
    instances
}

/// Runs one turn of replays. Each thread cycles through one sequence.
pub fn replays<K: Key>(contestant: &dyn Bench<K>, sequences: &[&Vec<K>]) -> Turn {
    workers::turn(sequences.len(), |thread, batch| {
        let keys = sequences[thread];
        let first = batch as usize * BATCH % keys.len();
        contestant.replays(&keys[first..first + BATCH]);
        BATCH as u64
    })
}

fn measure_and_report(
    plan: &Plan,
    report: &mut Report,
    instances: &Instances,
    sequences: &[Vec<Short>; 2],
    (benchmark, title, threads, n): (&str, &str, usize, u64),
) {
    let names = instances.iter().map(|(name, _)| *name).collect();
    let sequences: Vec<&Vec<Short>> = sequences.iter().take(threads).collect();
    let rounds =
        workers::compare(plan, names, |contestant| replays(&*instances[contestant].1, &sequences));
    let against = &["quick_cache", "quick_cache ttl", "once_map"];
    report.table(&rounds, &Table { benchmark, title, unit: "ns", threads, n, figure: 0, against });
}
