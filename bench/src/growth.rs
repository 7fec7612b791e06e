//! The cost of a request as the number of cached keys grows.

use std::time::Duration;

use crate::contestant::{Bench, Entry, Retention, response};
use crate::keys::{Short, uniform};
use crate::library::RustTable;
use crate::plan::Plan;
use crate::replay;
use crate::report::{Report, Table};
use crate::workers::{self, Turn};

const BATCH: u64 = 256;

/// The first key number that is never cached.
pub const FIRST_UNCACHED_KEY: u64 = 1 << 40;

pub fn run(plan: &Plan, report: &mut Report) {
    let max_power = if plan.quick { 4 } else { 6 };
    for power in 3..=max_power {
        measure(plan, report, 10u64.pow(power));
    }
}

pub fn entries(cached: u64) -> Vec<Entry<Short>> {
    let mut entries = replay::entries(cached);
    // Without a TTL, the table reads no clock, just like quick_cache here.
    entries.push(Entry::new("onceflight foldhash, no TTL", || {
        RustTable::with_foldhash(Retention::For(Duration::MAX))
    }));
    entries
}

/// Measures a new key and a replay of a random key, while `cached` results are cached.
fn measure(plan: &Plan, report: &mut Report, cached: u64) {
    let instances = replay::filled(entries(cached), cached);
    let any = uniform::<Short>(cached, 1 << 20, 6);
    let mut compare =
        |benchmark, title, excluded: &[&str], run: &dyn Fn(&dyn Bench<Short>) -> Turn| {
            let instances: Vec<_> =
                instances.iter().filter(|(name, _)| !excluded.contains(name)).collect();
            let names = instances.iter().map(|(name, _)| *name).collect();
            let rounds = workers::compare(plan, names, |contestant| run(&*instances[contestant].1));
            let (title, against) = (&format!("{title}, {cached} cached keys"), &["quick_cache"]);
            let table =
                Table { benchmark, title, unit: "ns", threads: 1, n: cached, figure: 0, against };
            report.table(&rounds, &table);
        };
    compare("grow-any", "replay of a random key", &[], &|table| replay::replays(table, &[&any]));
    // These contestants cache every result here, so new keys would make them grow.
    let always_caching = ["quick_cache ttl", "moka", "moka ttl", "once_map"];
    compare("grow-cycle", "cycle of a new key", &always_caching, &new_keys);
}

/// Runs one turn of cycles of uncached keys.
pub fn new_keys(contestant: &dyn Bench<Short>) -> Turn {
    workers::turn(1, |_, batch| {
        thread_local!(static VALUE: crate::contestant::Value = response());
        VALUE.with(|value| {
            contestant.uncached_cycles(FIRST_UNCACHED_KEY + batch * BATCH, BATCH, value)
        });
        BATCH
    })
}
