//! The worst-case latency of `begin` on a live key while a million other entries expire.

use std::hash::BuildHasher;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use crate::contestant::{Bench, Contestant, Retention, response};
use crate::keys::{Key, Short};
use crate::library::{CTable, RustTable};
use crate::machine::{self, NoiseMonitor};
use crate::plan::Plan;
use crate::replay::TTL;
use crate::report::{Report, Table};
use crate::rounds::{self, Sample};

/// Number of keys that stay live, which is enough for every shard to have one.
const HOT: u64 = 256;

pub fn run(plan: &Plan, report: &mut Report) {
    let count: u64 = if plan.quick { 100_000 } else { 1_000_000 };
    let names = vec!["nothing expires", "onceflight", "onceflight foldhash", "onceflight C"];
    let rounds = rounds::take(plan.rounds.min(5), 1, names, |contestant| match contestant {
        0 => baseline(&RustTable::new(Retention::For(TTL))),
        1 => expire(|| RustTable::new(Retention::For(TTL)), count),
        2 => expire(|| RustTable::with_foldhash(Retention::For(TTL)), count),
        _ => expire(|| CTable::new(Retention::For(TTL)), count),
    });
    let table = Table {
        benchmark: "expiry-longest",
        title: "slowest begin of a hot key during a mass expiry",
        unit: "us",
        threads: 1,
        n: count,
        figure: 0,
        against: &[],
    };
    report.table(&rounds, &table);
    let (benchmark, title) = ("expiry-late", "begins over 100 us during a mass expiry");
    report.table(&rounds, &Table { benchmark, title, unit: "begins", figure: 1, ..table });
    let (benchmark, title) = ("expiry-time", "duration of a mass expiry");
    report.table(&rounds, &Table { benchmark, title, unit: "ms", figure: 2, ..table });
    let (benchmark, title) = ("expiry-after", "first insertion of 4 KiB after a mass expiry");
    report.table(&rounds, &Table { benchmark, title, figure: 3, ..table });
}

/// A contestant that supports a TTL per entry.
trait Expiring: Bench<Short> {
    fn insert_with_ttl(&self, key: &Short, ttl: Duration);
}

impl<S: BuildHasher + Sync> Expiring for RustTable<Short, S> {
    fn insert_with_ttl(&self, key: &Short, ttl: Duration) {
        RustTable::insert_with_ttl(self, key, response(), ttl);
    }
}

impl Expiring for CTable {
    fn insert_with_ttl(&self, key: &Short, ttl: Duration) {
        CTable::insert_with_ttl(self, key, &response(), ttl);
    }
}

/// Expires `count` entries at one instant while another thread begins hot keys in all shards.
fn expire<T: Expiring + Contestant<Short>>(make: impl Fn() -> T, count: u64) -> Sample {
    // If filling overruns its time budget, retry with a larger one.
    let budgets = [2, 4, 8, 16, 32].map(|us| Duration::from_micros(us * count));
    let filled = budgets.iter().find_map(|budget| fill(make(), count, Instant::now() + *budget));
    let (table, instant) = filled.expect("filling the table elapsed too long");
    let table = &table;
    let all_expired = AtomicBool::new(false);
    let cached = || Bench::cached(table).expect("a count") as u64;
    let start = instant - EXPIRY_MARGIN / 4;
    // Sleep until shortly before the expiry, because the observer occupies a core.
    thread::sleep(start.saturating_duration_since(Instant::now()));
    assert!(cached() > count, "entries expired too early");
    thread::scope(|scope| {
        let observer = scope.spawn(|| longest(table, &all_expired));
        let deadline = instant + Duration::from_secs(60);
        while cached() > HOT && Instant::now() < deadline {
            // Poll, because no event signals that all entries are gone.
            thread::sleep(Duration::from_millis(2));
        }
        let elapsed = (Instant::now() - instant).as_secs_f64() * 1e3;
        all_expired.store(true, Ordering::Relaxed);
        assert_eq!(cached(), HOT, "expired entries are still cached after a minute");
        let large = first_large_insert(table);
        let WorstCase { us, late, noise } = observer.join().expect("the observer panicked");
        Sample { figures: vec![us, late as f64, elapsed, large], noise }
    })
}

/// Returns the CPU time, in µs, to insert a large response. This allocation triggers any work that
/// the allocator has deferred.
fn first_large_insert(table: &impl Bench<Short>) -> f64 {
    let start = machine::time(libc::CLOCK_THREAD_CPUTIME_ID);
    table.fill(crate::growth::FIRST_UNCACHED_KEY, 1, &[7; 4096]);
    (machine::time(libc::CLOCK_THREAD_CPUTIME_ID) - start).as_secs_f64() * 1e6
}

/// Measures the machine's baseline: nothing expires, and the other core allocates and frees without
/// using the table.
fn baseline<T: Expiring + Contestant<Short>>(table: &T) -> Sample {
    table.fill(0, HOT, &[7; 64]);
    let over = AtomicBool::new(false);
    let WorstCase { us, late, noise } = thread::scope(|scope| {
        let observer = scope.spawn(|| longest(table, &over));
        let end = Instant::now() + 2 * EXPIRY_MARGIN;
        while Instant::now() < end {
            drop((0..10_000).map(|_| response()).collect::<Vec<_>>());
        }
        over.store(true, Ordering::Relaxed);
        observer.join().expect("the observer panicked")
    });
    Sample { figures: vec![us, late as f64, 0.0, first_large_insert(table)], noise }
}

/// Inserts the hot keys and `count` entries that all expire at the returned instant. Returns `None`
/// if filling comes too close to that instant.
fn fill<T: Expiring>(table: T, count: u64, instant: Instant) -> Option<(T, Instant)> {
    let instant = instant + EXPIRY_MARGIN;
    table.fill(0, HOT, &[7; 64]);
    for n in HOT..HOT + count {
        let ttl = instant.saturating_duration_since(Instant::now());
        if ttl < EXPIRY_MARGIN / 2 {
            return None;
        }
        table.insert_with_ttl(&Short::nth(n), ttl);
    }
    Some((table, instant))
}

/// The margin between the end of filling and the expiry.
const EXPIRY_MARGIN: Duration = Duration::from_millis(400);

struct WorstCase {
    us: f64,
    late: u64,
    noise: f64,
}

/// Measures the slowest `begin` until `all_expired` is set. Calls during which the thread was preempted,
/// even by the library's own threads, say nothing about the table's locks and are ignored.
fn longest(table: &impl Contestant<Short>, all_expired: &AtomicBool) -> WorstCase {
    const PREEMPTION_SUSPECT: Duration = Duration::from_micros(15);
    machine::pin(machine::cores()[0]);
    let monitor = NoiseMonitor::start();
    let (mut longest, mut late) = (Duration::ZERO, 0);
    let (_, mut preemptions) = machine::switches();
    let mut n = 0;
    while !all_expired.load(Ordering::Relaxed) {
        n += 1;
        let key = Short::nth(n % HOT);
        let before = Instant::now();
        let response = table.run(&key, || panic!("a hot key is not cached"));
        let elapsed = before.elapsed();
        drop(response);
        if elapsed > PREEMPTION_SUSPECT {
            let (_, now) = machine::switches();
            if now != preemptions {
                preemptions = now;
                continue;
            }
            late += u64::from(elapsed > Duration::from_micros(100));
        }
        longest = longest.max(elapsed);
    }
    WorstCase { us: longest.as_secs_f64() * 1e6, late, noise: monitor.noise() }
}
