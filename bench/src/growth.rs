//! What a request costs beside ever more keys that are held.

use std::time::Duration;

use crate::contestant::{Bench, Entry, Keep, response};
use crate::crowd;
use crate::keys::{Short, uniform};
use crate::machine;
use crate::memory;
use crate::ours::Typed;
use crate::plan::Plan;
use crate::replay::{self, Made};
use crate::report::{Report, Table};
use crate::rounds::{self, Taken};

const BATCH: u64 = 256;

/// Above every key that is held.
pub const NEW: u64 = 1 << 40;

pub fn run(plan: &Plan, report: &mut Report) {
    let most = match (plan.huge, plan.quick) {
        (true, _) => 7,
        (_, true) => 5,
        _ => 6,
    };
    for power in 3..=most {
        beside(plan, report, 10u64.pow(power));
        // With fewer keys the shards of quick_cache fill so unevenly that it evicts.
        if power >= 5 {
            bytes(report, 10u64.pow(power));
        }
    }
}

pub fn entries(held: u64) -> Vec<Entry<Short>> {
    let mut entries = replay::entries(held);
    entries.retain(|entry| entry.name == "qc" || entry.name.starts_with("onceflight"));
    // As quick_cache here, it has no clock to read.
    entries.push(Entry::new("onceflight fold endless", || Typed::fold(Keep::For(Duration::MAX))));
    entries
}

/// A cycle of a new key, replays of a thousand of the keys held, and of all of them.
fn beside(plan: &Plan, report: &mut Report, held: u64) {
    let made = fitting(entries(held), held);
    let names: Vec<_> = made.iter().map(|(name, _)| *name).collect();
    let any = uniform::<Short>(held, 1 << 20, 6);
    let hot = uniform::<Short>(1000, 1 << 14, 7);
    let rounds = rounds::take(plan.rounds, 1, names, |contestant| {
        three(&made, contestant, &hot, &any, plan.time(30))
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

/// What a kept response takes of the heap.
fn bytes(report: &mut Report, held: u64) {
    let against = &["qc", "qc byte keys"];
    let mut entries = memory::keepers(held);
    entries.retain(|entry| against.contains(&entry.name) || entry.name.starts_with("onceflight"));
    let names = entries.iter().map(|entry| entry.name).collect();
    let rounds = rounds::take(1, 1, names, |one| memory::completed(&entries[one], held));
    let (work, title) = ("grow-bytes", &format!("a kept response, {held} keys held"));
    let table = Table { work, title, unit: "bytes", threads: 1, n: held, figure: 0, against };
    report.table(&rounds, &table);
}

/// The contestants, filled, as many as the machine has memory for: they stand side by side.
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

fn three(
    made: &Made,
    contestant: usize,
    hot: &Vec<Short>,
    any: &Vec<Short>,
    time: Duration,
) -> Taken {
    let contestant = &*made[contestant].1;
    let cycles = new_keys(contestant, time);
    let hot = replay::replays(contestant, &[hot], time);
    let any = replay::replays(contestant, &[any], time);
    let all = [cycles, hot, any];
    Taken {
        figures: all.iter().map(|taken| taken.figures[0]).collect(),
        foreign: all.iter().map(|taken| taken.foreign).fold(0.0, f64::max),
    }
}

/// ns a cycle of a key that isn't held.
pub fn new_keys(contestant: &dyn Bench<Short>, time: Duration) -> Taken {
    crowd::measure(1, time, |_, batch| {
        thread_local!(static VALUE: crate::contestant::Value = response());
        VALUE.with(|value| contestant.passes(NEW + batch * BATCH, BATCH, value));
        BATCH
    })
}
