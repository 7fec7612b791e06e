//! The hit ratio of a full table on a Zipf workload, which compares the eviction policies.

use crate::contestant::{Bench, Entry, Retention, response};
use crate::keys::{Short, Zipf};
use crate::library::RustTable;
use crate::peers::{Moka, QuickCache};
use crate::plan::Plan;
use crate::replay::TTL;
use crate::report::{Report, Table};
use crate::rounds::{self, Sample};

// docs/benchmarks.md states these two parameters.
const KEYS: usize = 100_000;
const EXPONENT: f64 = 0.99;

pub fn run(plan: &Plan, report: &mut Report) {
    let count = if plan.quick { 20_000 } else { 600_000 };
    let requests: Vec<Short> = Zipf::new(KEYS, EXPONENT).keys(count, 8);
    for capacity in [1_000, 3_000, 10_000, 30_000] {
        let entries = [
            Entry::new("onceflight", move || RustTable::bounded(TTL, capacity)),
            Entry::new("quick_cache", move || QuickCache::new(Retention::Always, capacity)),
            Entry::new("moka", move || Moka::new(Retention::Always, capacity)),
        ];
        let names = entries.iter().map(|entry| entry.name).collect();
        // The result is a count that does not depend on machine load, so one round suffices.
        let rounds = rounds::take(1, 1, names, |contestant| {
            let percent = hit_percent(&*(entries[contestant].make)(), &requests);
            Sample { figures: vec![percent], noise: 0.0 }
        });
        let table = Table {
            benchmark: "hit-ratio",
            title: &format!("hit ratio, capacity {capacity}, zipf {EXPONENT} over {KEYS} keys"),
            unit: "%",
            threads: 1,
            n: capacity as u64,
            figure: 0,
            against: &["quick_cache"],
        };
        report.table(&rounds, &table);
    }
}

/// Fills the cache with the first half of the requests, and counts the hits of the second half.
fn hit_percent(contestant: &dyn Bench<Short>, requests: &[Short]) -> f64 {
    let value = response();
    let hits = |keys: &[Short]| {
        keys.iter().filter(|key| !contestant.request(key, &mut || {}, &value)).count()
    };
    let (warm_up, counted) = requests.split_at(requests.len() / 2);
    hits(warm_up);
    100.0 * hits(counted) as f64 / counted.len() as f64
}
