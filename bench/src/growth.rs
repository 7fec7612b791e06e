//! The cost of a request as the number of cached keys grows.

use std::time::Duration;

use crate::contestant::{Bench, Entry, Retention, response};
use crate::keys::{Short, uniform};
use crate::machine;
use crate::memory;
use crate::ours::Typed;
use crate::plan::Plan;
use crate::replay::{self, Made};
use crate::report::{Report, Table};
use crate::rounds::{self, Sample};
use crate::workers;

const BATCH: u64 = 256;

/// The first key number that is never cached.
pub const NEW: u64 = 1 << 40;

pub fn run(plan: &Plan, report: &mut Report) {
    let max_power = match (plan.huge, plan.quick) {
        (true, _) => 7,
        (_, true) => 5,
        _ => 6,
    };
    for power in 3..=max_power {
        measure_times(plan, report, 10u64.pow(power));
        // With fewer keys, the shards of quick_cache fill so unevenly that it evicts.
        if power >= 5 {
            measure_memory(report, 10u64.pow(power));
        }
    }
}

pub fn entries(held: u64) -> Vec<Entry<Short>> {
    let mut entries = replay::entries(held);
    entries.retain(|entry| entry.name == "qc" || entry.name.starts_with("onceflight"));
    // Without a TTL, the table reads no clock, just like quick_cache here.
    entries
        .push(Entry::new("onceflight fold endless", || Typed::fold(Retention::For(Duration::MAX))));
    entries
}

/// Measures a new key, replays of 1,000 hot keys and replays of all keys.
fn measure_times(plan: &Plan, report: &mut Report, held: u64) {
    let made = fitting(entries(held), held);
    let names: Vec<_> = made.iter().map(|(name, _)| *name).collect();
    let any = uniform::<Short>(held, 1 << 20, 6);
    let hot = uniform::<Short>(1000, 1 << 14, 7);
    let rounds = rounds::take(plan.rounds, 1, names, |contestant| {
        measure_round(&made, contestant, &hot, &any, plan.time(30))
    });
    let rows = [
        ("grow-cycle", "cycle of a new key"),
        ("grow-hot", "replay of 1,000 hot keys"),
        ("grow-any", "replay of any key"),
    ];
    for (figure, (work, title)) in rows.into_iter().enumerate() {
        let title = format!("{title}, {held} keys held");
        let against = &["qc"];
        let table = Table { work, title: &title, unit: "ns", threads: 1, n: held, figure, against };
        report.table(&rounds, &table);
    }
}

/// Measures the heap usage per cached response.
fn measure_memory(report: &mut Report, held: u64) {
    let against = &["qc", "qc byte keys"];
    let mut entries = memory::caching_entries(held);
    entries.retain(|entry| against.contains(&entry.name) || entry.name.starts_with("onceflight"));
    let names = entries.iter().map(|entry| entry.name).collect();
    let rounds = rounds::take(1, 1, names, |one| memory::completed(&entries[one], held));
    let (work, title) = ("grow-bytes", &format!("a kept response, {held} keys held"));
    let table = Table { work, title, unit: "bytes", threads: 1, n: held, figure: 0, against };
    report.table(&rounds, &table);
}

/// Fills as many contestants as fit in memory together.
fn fitting(entries: Vec<Entry<Short>>, held: u64) -> Made {
    let mut made = Made::new();
    let mut largest = 0;
    for entry in entries {
        let name = entry.name;
        let before = machine::resident();
        if machine::available() < largest + largest / 2 {
            println!("\n{name} beside {held} keys is left out: there is too little memory");
            continue;
        }
        made.extend(replay::filled(vec![entry], held));
        largest = largest.max(machine::resident().saturating_sub(before));
    }
    made
}

fn measure_round(
    made: &Made,
    contestant: usize,
    hot: &Vec<Short>,
    any: &Vec<Short>,
    time: Duration,
) -> Sample {
    let contestant = &*made[contestant].1;
    let cycles = new_keys(contestant, time);
    let hot = replay::replays(contestant, &[hot], time);
    let any = replay::replays(contestant, &[any], time);
    let all = [cycles, hot, any];
    Sample {
        figures: all.iter().map(|taken| taken.figures[0]).collect(),
        noise: all.iter().map(|taken| taken.noise).fold(0.0, f64::max),
    }
}

/// Measures nanoseconds per cycle of an uncached key.
pub fn new_keys(contestant: &dyn Bench<Short>, time: Duration) -> Sample {
    workers::measure(1, time, |_, batch| {
        thread_local!(static VALUE: crate::contestant::Value = response());
        VALUE.with(|value| contestant.passes(NEW + batch * BATCH, BATCH, value));
        BATCH
    })
}
