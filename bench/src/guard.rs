//! A regression check on the cost of a onceflight call relative to a peer in the same round.
//!
//! `ratios.txt` holds the recorded ratios. They vary far less than absolute times do, but can
//! differ by a quarter between processors.

use std::fs;

use crate::contestant::{Bench, Entry};
use crate::keys::{Key, Long, Short, uniform};
use crate::plan::Plan;
use crate::rounds::{self, Sample};
use crate::{cycle, growth, load, memory, replay};

const FILE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/ratios.txt");

/// The factor by which a ratio may exceed the recorded one.
const TOLERANCE: f64 = 1.15;

/// Number of attempts before a ratio counts as a regression. Machine noise spoils some attempts,
/// whereas a slower library fails all of them.
const TRIES: usize = 3;

/// Measures the ratio between the two contestants with the given names.
type Measure = fn(&Plan, [&str; 2]) -> f64;

/// Ratios of time or, for the memory rows, of bytes. Lower is better.
const RATIOS: &[(&str, Measure, [&str; 2])] = &[
    ("cycle, 16-byte keys", cycle::<Short, 1>, ["onceflight", "quick_cache"]),
    ("cycle, 16-byte keys", cycle::<Short, 1>, ["onceflight foldhash", "quick_cache"]),
    ("cycle, 16-byte keys", cycle::<Short, 1>, ["onceflight C", "quick_cache"]),
    ("cycle, 64-byte keys", cycle::<Long, 1>, ["onceflight", "quick_cache"]),
    ("cycle, 64-byte keys", cycle::<Long, 1>, ["onceflight C", "quick_cache"]),
    ("cycle, 2 threads", cycle::<Short, 2>, ["onceflight", "dashmap"]),
    ("replay", replay::<1>, ["onceflight", "quick_cache ttl"]),
    ("replay", replay::<1>, ["onceflight foldhash", "quick_cache ttl"]),
    ("replay", replay::<1>, ["onceflight C", "quick_cache ttl"]),
    ("replay, 2 threads", replay::<2>, ["onceflight", "quick_cache ttl"]),
    ("replay, 2 threads", replay::<2>, ["onceflight foldhash", "quick_cache ttl"]),
    ("cycle, 100,000 cached keys", new_key, ["onceflight", "quick_cache"]),
    ("cycle, 100,000 cached keys", new_key, ["onceflight C", "quick_cache"]),
    ("replay, 100,000 cached keys", any_key, ["onceflight", "quick_cache"]),
    ("replay, 100,000 cached keys", any_key, ["onceflight foldhash", "quick_cache"]),
    ("replay, 100,000 cached keys", any_key, ["onceflight C", "quick_cache"]),
    ("load on 64 threads", load, ["onceflight", "dashmap"]),
    ("memory per cached response", memory, ["onceflight", "quick_cache"]),
    ("memory per cached response", memory, ["onceflight C", "quick_cache byte keys"]),
];

/// Compares each ratio with the recorded one, or records it. Returns `Err` on a regression.
pub fn run(plan: &Plan, record: bool) -> Result<(), String> {
    let recorded = fs::read_to_string(FILE).unwrap_or_default();
    let mut file = String::from(
        "# The cost of a onceflight call divided by that of a peer. Written by `bench guard --record`.\n",
    );
    let mut regressions = 0;
    for (benchmark, measure, pair) in RATIOS {
        let name = format!("{benchmark}: {} / {}", pair[0], pair[1]);
        let ratio = measure(plan, *pair);
        file += &format!("{ratio:.2}  {name}\n");
        if record {
            println!("{ratio:.3}  {name}");
            continue;
        }
        let line = recorded.lines().find_map(|line| line.strip_suffix(&name));
        let bound = line.and_then(|line| line.trim().parse::<f64>().ok());
        let bound = TOLERANCE * bound.ok_or_else(|| format!("{FILE} lacks {name}; record it"))?;
        let again = (1..TRIES).map(|_| measure(plan, *pair));
        let best = [ratio].into_iter().chain(again).find(|ratio| *ratio <= bound);
        regressions += usize::from(best.is_none());
        let marker = if best.is_some() { "" } else { "  WORSE" };
        println!("{:.3}  of {bound:.3}  {name}{marker}", best.unwrap_or(ratio));
    }
    if record {
        fs::write(FILE, file).map_err(|error| format!("{FILE}: {error}"))?;
    }
    if regressions == 0 {
        Ok(())
    } else {
        Err(format!("{regressions} ratios are worse than recorded"))
    }
}

/// Creates the two contestants with these names.
fn pick<K>(entries: Vec<Entry<K>>, names: [&str; 2]) -> [Box<dyn Bench<K>>; 2] {
    names.map(|name| {
        let entry = entries.iter().find(|entry| entry.name == name);
        (entry.unwrap_or_else(|| panic!("{name} is not a contestant of this benchmark")).make)()
    })
}

fn ratio(plan: &Plan, threads: usize, measure: impl FnMut(usize) -> Sample) -> f64 {
    rounds::take(plan.rounds, threads, vec!["onceflight", "peer"], measure).ratio(0, 1, 0)
}

fn cycle<K: Key, const THREADS: usize>(plan: &Plan, names: [&str; 2]) -> f64 {
    let pair = pick(cycle::entries::<K>(), names);
    ratio(plan, THREADS, |one| cycle::measure(&*pair[one], THREADS, plan.time(30)))
}

fn replay<const THREADS: usize>(plan: &Plan, names: [&str; 2]) -> f64 {
    let pair = pick(replay::entries(replay::HOT), names);
    for contestant in &pair {
        contestant.fill(0, replay::HOT, &[7; crate::contestant::RESPONSE]);
    }
    let sequences = replay::hot_sequences();
    let sequences: Vec<&Vec<Short>> = sequences.iter().take(THREADS).collect();
    ratio(plan, THREADS, |one| replay::replays(&*pair[one], &sequences, plan.time(20)))
}

const MANY: u64 = 100_000;

fn filled_pair(names: [&str; 2]) -> [Box<dyn Bench<Short>>; 2] {
    let pair = pick(growth::entries(MANY), names);
    for contestant in &pair {
        contestant.fill(0, MANY, &[7; crate::contestant::RESPONSE]);
    }
    pair
}

fn new_key(plan: &Plan, names: [&str; 2]) -> f64 {
    let pair = filled_pair(names);
    ratio(plan, 1, |one| growth::new_keys(&*pair[one], plan.time(30)))
}

fn any_key(plan: &Plan, names: [&str; 2]) -> f64 {
    let (pair, any) = (filled_pair(names), uniform(MANY, 1 << 20, 6));
    ratio(plan, 1, |one| replay::replays(&*pair[one], &[&any], plan.time(30)))
}

/// Returns the peer's throughput divided by onceflight's, so that lower is better.
fn load(plan: &Plan, [ours, peer]: [&str; 2]) -> f64 {
    let pair = pick(load::entries(), [peer, ours]);
    let sequences = load::sequences();
    ratio(plan, 2, |one| load::load(&*pair[one], &sequences, plan.time(300)))
}

fn memory(_: &Plan, names: [&str; 2]) -> f64 {
    const COUNT: u64 = 1_000_000;
    let entries = memory::caching_entries(COUNT);
    let [ours, peer] = names.map(|name| {
        let entry = entries.iter().find(|entry| entry.name == name).expect("a contestant");
        memory::completed(entry, COUNT).figures[0]
    });
    ours / peer
}
