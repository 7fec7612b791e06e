//! Misses in a full table, each of which evicts a result. That is the normal state of a cache.

use std::sync::atomic::{AtomicU64, Ordering};

use crate::contestant::RESPONSE;
use crate::hit_ratio::bounded_entries;
use crate::plan::Plan;
use crate::report::{Report, Table};
use crate::workers;

/// The number of misses between clock reads.
const BATCH: u64 = 256;

pub fn run(plan: &Plan, report: &mut Report) {
    let capacities: &[u64] =
        if plan.quick { &[1_000, 10_000] } else { &[1_000, 10_000, 100_000, 1_000_000] };
    for &capacity in capacities {
        let entries = bounded_entries(capacity as usize);
        let names = entries.iter().map(|entry| entry.name).collect();
        // Each cache is filled twice, so that its eviction has reached a steady state.
        let caches = entries.map(|entry| {
            let cache = (entry.make)();
            cache.fill(0, 2 * capacity, &[7; RESPONSE]);
            cache
        });
        let next_key = AtomicU64::new(2 * capacity);
        let rounds = workers::compare(plan, names, |contestant| {
            workers::turn(1, |_, _| {
                let first = next_key.fetch_add(BATCH, Ordering::Relaxed);
                caches[contestant].fill(first, BATCH, &[7; RESPONSE]);
                BATCH
            })
        });
        let table = Table {
            benchmark: "full-miss",
            title: &format!("miss in a full table of {capacity}, 1 thread"),
            unit: "ns",
            threads: 1,
            n: capacity,
            figure: 0,
            against: &["quick_cache"],
        };
        report.table(&rounds, &table);
    }
}
