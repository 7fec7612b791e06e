//! 64 threads that request Zipf-distributed keys, each of which takes 50 µs of work.

use std::sync::Barrier;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use crate::baselines::{FutexPerKey, NoDedup};
use crate::contestant::{Bench, Entry, Retention, response};
use crate::keys::{Short, Zipf};
use crate::machine::{self, NoiseMonitor};
use crate::peers::{DashMapOfCells, Moka, QuickCache};
use crate::plan::Plan;
use crate::report::{Report, Table};
use crate::rounds::{self, Sample};

const THREADS: usize = 64;
const KEYS: usize = 10_000;
const WORK: Duration = Duration::from_micros(50);

pub fn run(plan: &Plan, report: &mut Report) {
    let sequences = sequences();
    let entries = entries();
    let instances: Vec<_> = entries.iter().map(|entry| (entry.make)()).collect();
    let names = entries.iter().map(|entry| entry.name).collect();
    let rounds = rounds::take(plan.rounds, 2, names, |contestant| {
        load(&*instances[contestant], &sequences, plan.time(600))
    });
    let table = Table {
        benchmark: "load",
        title: "64 threads, zipf 0.99 over 10,000 keys, 50 us of work: throughput",
        unit: "k/s",
        threads: THREADS,
        n: KEYS as u64,
        figure: 0,
        against: &["quick_cache", "no deduplication"],
    };
    report.table(&rounds, &table);
    let title = "64 threads: p99 latency";
    report.table(&rounds, &Table { benchmark: "load-p99", title, unit: "us", figure: 1, ..table });
    let title = "64 threads: fraction of requests that led";
    report.table(
        &rounds,
        &Table { benchmark: "load-led", title, unit: "fraction", figure: 2, ..table },
    );
}

/// Returns the key sequence of each thread.
pub fn sequences() -> Vec<Vec<Short>> {
    let distribution = Zipf::new(KEYS, 0.99);
    (0..THREADS).map(|thread| distribution.keys(1 << 14, thread as u64)).collect()
}

pub fn entries() -> Vec<Entry<Short>> {
    let mut entries = vec![
        Entry::new("no deduplication", || NoDedup),
        Entry::new("futex per key", || FutexPerKey::new(KEYS, 8)),
        Entry::new("quick_cache", || QuickCache::new(Retention::Nothing, 2 * KEYS)),
        Entry::new("moka", || Moka::new(Retention::Nothing, 2 * KEYS)),
        Entry::new("dashmap", || DashMapOfCells::new(Retention::Nothing)),
    ];
    entries.extend(crate::library::entries(Retention::Nothing));
    entries
}

/// Measures thousands of requests per second, the p99 latency in µs and the fraction that led.
pub fn load(contestant: &dyn Bench<Short>, sequences: &[Vec<Short>], time: Duration) -> Sample {
    let cores = machine::cores();
    let barrier = Barrier::new(sequences.len());
    let stop = AtomicBool::new(false);
    let monitor = NoiseMonitor::start();
    let run_thread = |thread: usize| {
        machine::pin(cores[thread % cores.len()]);
        machine::minimize_timer_slack();
        let value = response();
        let mut latencies: Vec<u32> = Vec::with_capacity(1 << 17);
        let mut led = 0u64;
        barrier.wait();
        let start = Instant::now();
        let mut before = start;
        for key in sequences[thread].iter().cycle() {
            led += u64::from(contestant.request(key, &mut || thread::sleep(WORK), &value));
            let now = Instant::now();
            latencies.push(u32::try_from((now - before).as_nanos()).unwrap_or(u32::MAX));
            before = now;
            if stop.load(Ordering::Relaxed) || now - start >= time {
                break;
            }
        }
        stop.store(true, Ordering::Relaxed);
        (start, before, led, latencies)
    };
    let runs: Vec<_> = thread::scope(|scope| {
        let run_thread = &run_thread;
        let threads: Vec<_> =
            (0..sequences.len()).map(|thread| scope.spawn(move || run_thread(thread))).collect();
        threads.into_iter().map(|thread| thread.join().expect("a thread panicked")).collect()
    });
    let start = runs.iter().map(|run| run.0).min().expect("a thread");
    let end = runs.iter().map(|run| run.1).max().expect("a thread");
    let led: u64 = runs.iter().map(|run| run.2).sum();
    let mut latencies: Vec<u32> = runs.into_iter().flat_map(|run| run.3).collect();
    let place = latencies.len() * 99 / 100;
    let (_, p99, _) = latencies.select_nth_unstable(place);
    let p99 = f64::from(*p99) / 1e3;
    let rate = latencies.len() as f64 / (end - start).as_secs_f64() / 1e3;
    Sample { figures: vec![rate, p99, led as f64 / latencies.len() as f64], noise: monitor.noise() }
}
