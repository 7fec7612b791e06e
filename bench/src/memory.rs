//! The total heap usage per completed entry and per key in flight, and the resident memory per
//! entry, which also includes fragmentation.

use std::process::Command;

use crate::contestant::{Entry, RESPONSE, Retention};
use crate::heap;
use crate::keys::{Key, Short};
use crate::machine;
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

/// Measures each contestant's resident memory per entry, in a process of its own.
pub fn rss(plan: &Plan, report: &mut Report) {
    let count = if plan.quick { 100_000 } else { 1_000_000 };
    let entries = caching_entries(count);
    let rounds = rounds::take(1, 1, names(&entries), |contestant| {
        let figures = vec![resident_in_child(entries[contestant].name, count)];
        Sample { figures, noise: 0.0 }
    });
    let table = Table {
        benchmark: "memory-resident",
        title: "resident memory per completed entry, 16-byte key, 64-byte response",
        unit: "bytes",
        threads: 1,
        n: count,
        figure: 0,
        against: &["quick_cache", "quick_cache byte keys"],
    };
    report.table(&rounds, &table);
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
    let (bytes, _) = heap::counted();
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

fn resident_in_child(name: &str, count: u64) -> f64 {
    let program = std::env::current_exe().expect("this program");
    let output = Command::new(program).args(["resident", name, &count.to_string()]).output();
    let output = String::from_utf8(output.expect("a process").stdout).unwrap_or_default();
    output.trim().parse().expect("resident bytes")
}

/// The child process, which prints its growth in resident bytes per entry.
pub fn resident(name: &str, count: u64) -> Result<(), String> {
    let entry = caching_entries(count).into_iter().find(|entry| entry.name == name);
    let entry = entry.ok_or("unknown contestant")?;
    // Exclude the one-time cost of the first table in the process.
    (entry.make)().fill(0, 1, &[7; RESPONSE]);
    let before = machine::resident();
    let contestant = (entry.make)();
    contestant.fill(0, count, &[7; RESPONSE]);
    contestant.cached();
    println!("{}", (machine::resident() - before) as f64 / count as f64);
    Ok(())
}

fn in_flight(entry: &Entry<Short>, keys: &[Short]) -> Sample {
    let mut bytes = 0;
    heap::count();
    let contestant = (entry.make)();
    let supported = contestant.lead_all(keys, &mut || bytes = heap::counted().0);
    heap::stop();
    assert!(supported, "{} cannot lead several keys at once", entry.name);
    Sample { figures: vec![bytes as f64 / keys.len() as f64], noise: 0.0 }
}
