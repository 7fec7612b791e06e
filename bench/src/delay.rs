//! The time from the end of a leader's work until its follower returns, on idle and on busy cores.
//!
//! No thread is pinned, because the delay depends on where the scheduler runs the woken thread.

use std::hint::spin_loop;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc;
use std::thread;
use std::time::{Duration, Instant};

use crate::contestant::{Bench, Entry, Retention, response};
use crate::keys::{Key, Short};
use crate::library::RustTable;
use crate::machine::{self, NoiseMonitor};
use crate::peers::{Moka, QuickCache};
use crate::plan::Plan;
use crate::replay::TTL;
use crate::report::{Report, Table};
use crate::rounds::{self, Sample};

// docs/benchmarks.md states these parameters, and bench/lang/delay.cpp has the same ones.
const WORK: Duration = Duration::from_millis(1);
const BUSY_THREADS_PER_CORE: usize = 2;

const CAPACITY: usize = 10_000;

pub fn run(plan: &Plan, report: &mut Report) {
    let entries: [Entry<Short>; 3] = [
        Entry::new("onceflight", || RustTable::bounded(TTL, CAPACITY)),
        Entry::new("quick_cache", || QuickCache::new(Retention::Always, CAPACITY)),
        Entry::new("moka", || Moka::new(Retention::Always, CAPACITY)),
    ];
    let flights = if plan.quick { 10 } else { 100 };
    let busy_threads = BUSY_THREADS_PER_CORE * machine::cores().len();
    for (benchmark, busy_threads) in [("delay-idle", 0), ("delay-busy", busy_threads)] {
        let names = entries.iter().map(|entry| entry.name).collect();
        // Passing one thread skips the check of the core-to-core latency, which is small beside a
        // wake-up.
        let rounds = rounds::take(plan.rounds, 1, names, |contestant| {
            measure(&*(entries[contestant].make)(), flights, busy_threads)
        });
        let table = Table {
            benchmark,
            title: &format!("median delay of a follower beside {busy_threads} busy threads"),
            unit: "us",
            threads: 2,
            n: busy_threads as u64,
            figure: 0,
            against: &["quick_cache"],
        };
        report.table(&rounds, &table);
    }
}

/// Returns the median delay in µs.
fn measure(contestant: &dyn Bench<Short>, flights: u64, busy_threads: usize) -> Sample {
    let stop = AtomicBool::new(false);
    let monitor = NoiseMonitor::start();
    let delays = thread::scope(|scope| {
        for _ in 0..busy_threads {
            scope.spawn(|| {
                while !stop.load(Ordering::Relaxed) {
                    spin_loop();
                }
            });
        }
        let delays = scope.spawn(|| time_flights(contestant, flights)).join();
        stop.store(true, Ordering::Relaxed);
        delays.expect("the leader panicked")
    });
    Sample { figures: vec![rounds::median(delays)], noise: monitor.noise() }
}

/// Leads flights that have one follower each, and returns the follower's delays in µs.
fn time_flights(contestant: &dyn Bench<Short>, flights: u64) -> Vec<f64> {
    let value = &response();
    thread::scope(|scope| {
        let (follow, keys) = mpsc::channel();
        let (arrive, arrivals) = mpsc::channel();
        let (finish, returns) = mpsc::channel();
        scope.spawn(move || {
            for key in keys {
                arrive.send(()).expect("the leader panicked");
                contestant.request(&key, &mut || {}, value);
                finish.send(Instant::now()).expect("the leader panicked");
            }
        });
        let delay = |key| {
            let mut ended = Instant::now();
            let mut work = || {
                follow.send(key).expect("the follower panicked");
                arrivals.recv().expect("the follower panicked");
                thread::sleep(WORK);
                ended = Instant::now();
            };
            assert!(contestant.request(&key, &mut work, value), "the leader didn't lead");
            let returned = returns.recv().expect("the follower panicked");
            (returned - ended).as_secs_f64() * 1e6
        };
        (0..flights).map(Short::nth).map(delay).collect()
    })
}
