//! The slowest bursts of hits on one key while both cores are busy.
//!
//! One core hits the key without pause. The other runs an unrelated computation, and a thread that
//! wakes up for each burst. If a hit blocks or yields, that thread loses its core to the
//! computation for a time slice, which an otherwise idle machine would hide.

use std::hint::spin_loop;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use crate::contestant::Bench;
use crate::keys::{Key, Short};
use crate::machine;
use crate::plan::Plan;
use crate::replay;
use crate::report::{Report, Table};
use crate::rounds;

const CONTESTANTS: [&str; 3] = ["onceflight", "quick_cache", "moka"];

/// The number of hits in a burst.
const BURST: usize = 512;

/// The sleep before each burst. A thread that never slept would be preempted in some of its bursts,
/// whichever library it called.
const PAUSE: Duration = Duration::from_millis(1);

/// A turn covers many of the scheduler's time slices.
const TURN: Duration = Duration::from_millis(100);

const ROUND_MS: u64 = 3000;
const PERCENTILE: f64 = 0.95;

pub fn run(plan: &Plan, report: &mut Report) {
    let mut entries = replay::entries(1);
    entries.retain(|entry| CONTESTANTS.contains(&entry.name));
    let instances = replay::filled(entries, 1);
    let names = instances.iter().map(|(name, _)| *name).collect();
    let rounds = rounds::take_turns(
        plan.rounds,
        plan.time(ROUND_MS),
        names,
        |contestant| turn(&*instances[contestant].1),
        slow_burst,
    );
    let table = Table {
        benchmark: "burst-p95",
        title: "p95 of a burst of hits on one key while the cores are busy",
        unit: "us",
        threads: 2,
        n: BURST as u64,
        figure: 0,
        against: &["quick_cache"],
    };
    report.table(&rounds, &table);
}

/// Returns the percentile of the bursts' durations, in µs.
fn slow_burst(turns: &[Vec<Duration>]) -> f64 {
    let mut durations = turns.concat();
    durations.sort_unstable();
    rounds::percentile(&durations, PERCENTILE).as_secs_f64() * 1e6
}

/// Returns the duration of each burst.
fn turn(contestant: &dyn Bench<Short>) -> Vec<Duration> {
    let cores = machine::cores();
    let keys = [Short::nth(0); BURST];
    let burst = || contestant.replays(&keys);
    let stop = AtomicBool::new(false);
    thread::scope(|scope| {
        scope.spawn(|| occupy(cores[cores.len() - 1], &stop, burst));
        scope.spawn(|| occupy(cores[0], &stop, spin_loop));
        let durations = scope.spawn(|| time_bursts(cores[0], TURN, burst)).join();
        stop.store(true, Ordering::Relaxed);
        durations.expect("a burst panicked")
    })
}

/// Repeats `work` on a core until `stop` is set.
fn occupy(core: usize, stop: &AtomicBool, work: impl Fn()) {
    machine::pin(core);
    while !stop.load(Ordering::Relaxed) {
        work();
    }
}

/// Runs bursts on a core for `time`, and returns the duration of each.
fn time_bursts(core: usize, time: Duration, burst: impl Fn()) -> Vec<Duration> {
    machine::pin(core);
    let deadline = Instant::now() + time;
    let mut durations = Vec::new();
    while durations.is_empty() || Instant::now() < deadline {
        thread::sleep(PAUSE);
        let start = Instant::now();
        burst();
        durations.push(start.elapsed());
    }
    durations
}
