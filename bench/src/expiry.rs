//! The worst-case latency of `begin` on a live key while a million other entries expire.

use std::hash::BuildHasher;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use crate::contestant::{Bench, Contestant, Retention, response};
use crate::keys::{Key, Short};
use crate::machine::{self, NoiseMonitor};
use crate::ours::{FromC, Typed};
use crate::plan::Plan;
use crate::replay::TTL;
use crate::report::{Report, Table};
use crate::rounds::{self, Sample};

/// Number of keys that stay live, which is enough for every shard to have one.
const HOT: u64 = 256;

pub fn run(plan: &Plan, report: &mut Report) {
    let count: u64 = if plan.quick { 100_000 } else { 1_000_000 };
    let names = vec!["nothing expires", "onceflight", "onceflight fold", "onceflight C"];
    let rounds = rounds::take(plan.rounds.min(5), 1, names, |contestant| match contestant {
        0 => baseline(&Typed::new(Retention::For(TTL))),
        1 => expire(|| Typed::new(Retention::For(TTL)), count),
        2 => expire(|| Typed::fold(Retention::For(TTL)), count),
        _ => expire(|| FromC::new(Retention::For(TTL)), count),
    });
    let table = Table {
        work: "expiry-longest",
        title: "the longest begin of a hot key while as many entries expire as were held",
        unit: "us",
        threads: 1,
        n: count,
        figure: 0,
        against: &[],
    };
    report.table(&rounds, &table);
    let (work, title) = ("expiry-late", "the same: begins that took over 100 us");
    report.table(&rounds, &Table { work, title, unit: "begins", figure: 1, ..table });
    let (work, title) = ("expiry-time", "the same: until all were gone");
    report.table(&rounds, &Table { work, title, unit: "ms", figure: 2, ..table });
    let (work, title) = ("expiry-after", "the same: the first response of 4 KiB afterwards");
    report.table(&rounds, &Table { work, title, figure: 3, ..table });
}

/// A contestant that supports a TTL per entry.
trait Expiring: Bench<Short> {
    fn keep_for(&self, key: &Short, ttl: Duration);
}

impl<S: BuildHasher + Sync> Expiring for Typed<Short, S> {
    fn keep_for(&self, key: &Short, ttl: Duration) {
        Typed::keep_for(self, key, response(), ttl);
    }
}

impl Expiring for FromC {
    fn keep_for(&self, key: &Short, ttl: Duration) {
        FromC::keep_for(self, key, &response(), ttl);
    }
}

/// Expires `count` entries at one instant while another thread begins hot keys in all shards.
fn expire<T: Expiring + Contestant<Short>>(make: impl Fn() -> T, count: u64) -> Sample {
    // If filling overruns its time budget, retry with a larger one.
    let paces = [2, 4, 8, 16, 32].map(|us| Duration::from_micros(us * count));
    let filled = paces.iter().find_map(|pace| fill(make(), count, Instant::now() + *pace));
    let (table, instant) = filled.expect("this machine fills too slowly");
    let table = &table;
    let gone = AtomicBool::new(false);
    let held = || Bench::held(table).expect("a count") as u64;
    let start = instant - LEAD_IN / 4;
    // Sleep until shortly before the expiry, because the watcher occupies a core.
    thread::sleep(start.saturating_duration_since(Instant::now()));
    assert!(held() > count, "some expired before their time");
    thread::scope(|scope| {
        let watcher = scope.spawn(|| longest(table, &gone));
        let deadline = instant + Duration::from_secs(60);
        while held() > HOT && Instant::now() < deadline {
            // Poll, because no event signals that all entries are gone.
            thread::sleep(Duration::from_millis(2));
        }
        let took = (Instant::now() - instant).as_secs_f64() * 1e3;
        gone.store(true, Ordering::Relaxed);
        assert_eq!(held(), HOT, "expired entries are still held after a minute");
        let large = first_large(table);
        let Longest { us, late, noise } = watcher.join().expect("the watcher panicked");
        Sample { figures: vec![us, late as f64, took, large], noise }
    })
}

/// Returns the CPU time, in µs, to insert a large response. This allocation triggers any work that
/// the allocator has deferred.
fn first_large(table: &impl Bench<Short>) -> f64 {
    let start = machine::time(libc::CLOCK_THREAD_CPUTIME_ID);
    table.fill(crate::growth::NEW, 1, &[7; 4096]);
    (machine::time(libc::CLOCK_THREAD_CPUTIME_ID) - start).as_secs_f64() * 1e6
}

/// Measures the machine's baseline: nothing expires, and the other core allocates and frees without
/// using the table.
fn baseline<T: Expiring + Contestant<Short>>(table: &T) -> Sample {
    table.fill(0, HOT, &[7; 64]);
    let over = AtomicBool::new(false);
    let Longest { us, late, noise } = thread::scope(|scope| {
        let watcher = scope.spawn(|| longest(table, &over));
        let end = Instant::now() + 2 * LEAD_IN;
        while Instant::now() < end {
            drop((0..10_000).map(|_| response()).collect::<Vec<_>>());
        }
        over.store(true, Ordering::Relaxed);
        watcher.join().expect("the watcher panicked")
    });
    Sample { figures: vec![us, late as f64, 0.0, first_large(table)], noise }
}

/// Inserts the hot keys and `count` entries that all expire at the returned instant. Returns `None`
/// if filling comes too close to that instant.
fn fill<T: Expiring>(table: T, count: u64, instant: Instant) -> Option<(T, Instant)> {
    let instant = instant + LEAD_IN;
    table.fill(0, HOT, &[7; 64]);
    for n in HOT..HOT + count {
        let ttl = instant.saturating_duration_since(Instant::now());
        if ttl < LEAD_IN / 2 {
            return None;
        }
        table.keep_for(&Short::nth(n), ttl);
    }
    Some((table, instant))
}

/// The margin between the end of filling and the expiry.
const LEAD_IN: Duration = Duration::from_millis(400);

struct Longest {
    us: f64,
    late: u64,
    noise: f64,
}

/// Measures the slowest `begin` until `gone` is set. Calls during which the thread was preempted,
/// even by the library's own threads, say nothing about the table's locks and are ignored.
fn longest(table: &impl Contestant<Short>, gone: &AtomicBool) -> Longest {
    const SUSPECT: Duration = Duration::from_micros(15);
    machine::pin(machine::cores()[0]);
    let monitor = NoiseMonitor::start();
    let (mut longest, mut late) = (Duration::ZERO, 0);
    let (_, mut preemptions) = machine::switches();
    let mut n = 0;
    while !gone.load(Ordering::Relaxed) {
        n += 1;
        let key = Short::nth(n % HOT);
        let before = Instant::now();
        let got = table.run(&key, || panic!("a hot key isn't held"));
        let took = before.elapsed();
        drop(got);
        if took > SUSPECT {
            let (_, now) = machine::switches();
            if now != preemptions {
                preemptions = now;
                continue;
            }
            late += u64::from(took > Duration::from_micros(100));
        }
        longest = longest.max(took);
    }
    Longest { us: longest.as_secs_f64() * 1e6, late, noise: monitor.noise() }
}
