//! Uncontended cycles of begin and complete, on unique keys and without caching.

use crate::contestant::{Bench, Entry, Retention, response};
use crate::indirect::Indirect;
use crate::keys::{Key, Long, Short};
use crate::library::BytesTable;
use crate::peers::{DashMapOfCells, Moka, QuickCache, SingleFlight};
use crate::plan::Plan;
use crate::report::{Report, Table};
use crate::workers::{self, Turn};

/// Number of cycles between clock reads.
const BATCH: u64 = 256;

/// Returns the contestants that can remove an entry. The capacity is irrelevant, because the caches
/// stay empty.
pub fn entries<K: Key>() -> Vec<Entry<K>> {
    const CAPACITY: usize = 100_000;
    let mut entries = vec![
        Entry::new("quick_cache", || QuickCache::new(Retention::Nothing, CAPACITY)),
        Entry::new("moka", || Moka::new(Retention::Nothing, CAPACITY)),
        Entry::new("dashmap", || DashMapOfCells::new(Retention::Nothing)),
    ];
    entries.extend(crate::library::entries(Retention::Nothing));
    entries
}

/// Runs one turn of cycles on each of `threads` threads.
pub fn turn<K: Key>(contestant: &dyn Bench<K>, threads: usize) -> Turn {
    workers::turn(threads, |thread, batch| {
        thread_local!(static VALUE: crate::contestant::Value = response());
        let first = ((thread as u64) << 48) + batch * BATCH;
        VALUE.with(|value| contestant.cycles(first, BATCH, value));
        BATCH
    })
}

pub fn run(plan: &Plan, report: &mut Report) {
    let mut short = entries::<Short>();
    short.insert(3, Entry::new("singleflight", SingleFlight::new));
    short.push(Entry::new("onceflight indirect", Indirect::new));
    short.push(Entry::new("onceflight bytes", BytesTable::new));
    measure_key_size("cycle16", "cycle, 16-byte keys, 1 thread", plan, report, short);
    let mut long = entries::<Long>();
    long.insert(3, Entry::new("singleflight", SingleFlight::new));
    long.push(Entry::new("onceflight indirect", Indirect::new));
    long.push(Entry::new("onceflight bytes", BytesTable::new));
    measure_key_size("cycle64", "cycle, 64-byte keys, 1 thread", plan, report, long);
}

fn measure_key_size<K: Key>(
    benchmark: &str,
    title: &str,
    plan: &Plan,
    report: &mut Report,
    entries: Vec<Entry<K>>,
) {
    let instances: Vec<_> = entries.iter().map(|entry| (entry.make)()).collect();
    let names = entries.iter().map(|entry| entry.name).collect();
    let rounds = workers::compare(plan, names, |contestant| turn(&*instances[contestant], 1));
    let table = Table {
        benchmark,
        title,
        unit: "ns",
        threads: 1,
        n: size_of::<K>() as u64,
        figure: 0,
        against: &["quick_cache", "onceflight", "onceflight indirect", "onceflight bytes"],
    };
    report.table(&rounds, &table);
}
