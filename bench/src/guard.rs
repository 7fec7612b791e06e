//! The cost of onceflight's calls relative to peers in the same round.
//!
//! `bench/suite/guard.py` compares these ratios with those of the previous release.

use crate::contestant::{Bench, Entry};
use crate::keys::{Key, Long, Short, uniform};
use crate::plan::Plan;
use crate::workers::{self, Turn};
use crate::{cycle, growth, load, memory, replay, rounds};

/// These rounds are shorter than those of the other benchmarks, because they have two contestants.
const ROUND_MS: u64 = 250;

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

fn ratio(plan: &Plan, turn: impl FnMut(usize) -> Turn) -> f64 {
    let names = vec!["onceflight", "peer"];
    let figure = workers::nanoseconds_per_request;
    rounds::take_turns(plan.rounds, plan.time(ROUND_MS), names, turn, figure).ratio(0, 1, 0)
}

fn cycle<K: Key, const THREADS: usize>(plan: &Plan, names: [&str; 2]) -> f64 {
    let pair = pick(cycle::entries::<K>(), names);
    ratio(plan, |one| cycle::turn(&*pair[one], THREADS))
}

fn replay<const THREADS: usize>(plan: &Plan, names: [&str; 2]) -> f64 {
    let pair = pick(replay::entries(replay::HOT), names);
    for contestant in &pair {
        contestant.fill(0, replay::HOT, &[7; crate::contestant::RESPONSE]);
    }
    let sequences = replay::hot_sequences();
    let sequences: Vec<&Vec<Short>> = sequences.iter().take(THREADS).collect();
    ratio(plan, |one| replay::replays(&*pair[one], &sequences))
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
    ratio(plan, |one| growth::new_keys(&*pair[one]))
}

fn any_key(plan: &Plan, names: [&str; 2]) -> f64 {
    let (pair, any) = (filled_pair(names), uniform(MANY, 1 << 20, 6));
    ratio(plan, |one| replay::replays(&*pair[one], &[&any]))
}

/// Returns the peer's throughput divided by onceflight's, so that lower is better.
fn load(plan: &Plan, [ours, peer]: [&str; 2]) -> f64 {
    let pair = pick(load::entries(), [peer, ours]);
    let sequences = load::sequences();
    let measure = |one: usize| load::load(&*pair[one], &sequences, plan.time(300));
    rounds::take(plan.rounds, 2, vec!["peer", "onceflight"], measure).ratio(0, 1, 0)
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
