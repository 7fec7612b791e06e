//! The cost of onceflight's calls relative to peers in the same round.
//!
//! `bench/suite/guard.py` compares these ratios with those of the previous release.

use crate::contestant::{Bench, Entry};
use crate::keys::{Key, Long, Short, uniform};
use crate::plan::Plan;
use crate::rounds::{self, Sample};
use crate::{cycle, growth, load, memory, replay};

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

/// Prints each ratio and its name.
pub fn run(plan: &Plan) {
    for (benchmark, measure, [ours, peer]) in RATIOS {
        let ratio = measure(plan, [ours, peer]);
        println!("{ratio:.3}  {benchmark}: {ours} / {peer}");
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
