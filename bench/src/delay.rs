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
use crate::machine;
use crate::peers::{Moka, QuickCache};
use crate::plan::Plan;
use crate::replay::TTL;
use crate::report::{Report, Table};
use crate::rounds;

// docs/benchmarks.md states these parameters, and bench/lang/delay.cpp has the same ones.
const WORK: Duration = Duration::from_millis(1);
const BUSY_THREADS_PER_CORE: usize = 2;

const CAPACITY: usize = 10_000;
const FLIGHTS_PER_TURN: u64 = 25;
const ROUND_MS: u64 = 1500;

pub fn run(plan: &Plan, report: &mut Report) {
    let entries: [Entry<Short>; 3] = [
        Entry::new("onceflight", || RustTable::bounded(TTL, CAPACITY)),
        Entry::new("quick_cache", || QuickCache::new(Retention::Always, CAPACITY)),
        Entry::new("moka", || Moka::new(Retention::Always, CAPACITY)),
    ];
    let busy_threads = BUSY_THREADS_PER_CORE * machine::cores().len();
    for (benchmark, busy_threads) in [("delay-idle", 0), ("delay-busy", busy_threads)] {
        let names = entries.iter().map(|entry| entry.name).collect();
        let rounds = rounds::take_turns(
            plan.rounds,
            plan.time(ROUND_MS),
            names,
            |contestant| turn(&*(entries[contestant].make)(), busy_threads),
            |turns| rounds::median(turns.concat()),
        );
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

/// Returns the delay of each flight, in µs.
fn turn(contestant: &dyn Bench<Short>, busy_threads: usize) -> Vec<f64> {
    let stop = AtomicBool::new(false);
    thread::scope(|scope| {
        for _ in 0..busy_threads {
            scope.spawn(|| {
                while !stop.load(Ordering::Relaxed) {
                    spin_loop();
                }
            });
        }
        let delays = scope.spawn(|| time_flights(contestant, FLIGHTS_PER_TURN)).join();
        stop.store(true, Ordering::Relaxed);
        delays.expect("the leader panicked")
    })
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
