//! The time from `complete` until the last of n blocked followers wakes, and the context switches
//! per follower.

use std::sync::Barrier;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use crate::baselines::Futex;
use crate::contestant::{Entry, Retention, response};
use crate::keys::{Key, Short};
use crate::machine::{self, NoiseMonitor};
use crate::peers::{DashMapOfCells, Moka, Once, QuickCache};
use crate::plan::Plan;
use crate::report::{Report, Table};
use crate::rounds::{self, Sample};

/// Followers need little stack, and thousands of default stacks would distort the measurement.
const STACK: usize = 128 << 10;

/// The indices of a sample's figures.
const LATENCY: usize = 0;
const SWITCHES: usize = 1;

pub fn run(plan: &Plan, report: &mut Report) {
    let entries = entries();
    for followers in [64, 512, 4096] {
        if !plan.huge && followers > 512 {
            continue;
        }
        let names = entries.iter().map(|entry| entry.name).collect();
        let rounds = rounds::take(plan.rounds, 2, names, |contestant| {
            // Small flights take well under a millisecond, so run several per round.
            let flights = (512 / followers).clamp(1, 5);
            wake(&entries[contestant], followers, flights)
        });
        let title = format!("from complete to the last of {followers} followers, per follower");
        let table = Table {
            benchmark: "wake",
            title: &title,
            unit: "us",
            threads: followers,
            n: followers as u64,
            figure: LATENCY,
            against: &["quick_cache", "futex"],
        };
        report.table(&rounds, &table);
        let title = format!("voluntary context switches per follower, {followers} followers");
        let against = &["futex"];
        let (benchmark, unit) = ("wake-switches", "switches");
        report.table(
            &rounds,
            &Table { benchmark, title: &title, unit, figure: SWITCHES, against, ..table },
        );
    }
}

fn entries() -> Vec<Entry<Short>> {
    let mut entries = vec![
        Entry::new("futex", Futex::new),
        Entry::new("quick_cache", || QuickCache::new(Retention::Nothing, 10_000)),
        Entry::new("moka", || Moka::new(Retention::Nothing, 10_000)),
        Entry::new("dashmap", || DashMapOfCells::new(Retention::Nothing)),
        Entry::new("once_map", Once::new),
    ];
    entries.extend(crate::library::entries(Retention::Nothing));
    entries.retain(|entry| entry.name != "onceflight foldhash");
    entries
}

/// Returns the median µs and voluntary context switches per follower over several flights.
fn wake(entry: &Entry<Short>, followers: usize, flights: usize) -> Sample {
    let all: Vec<Sample> = (0..flights).map(|_| flight(entry, followers)).collect();
    let figure = |at: usize| rounds::median(all.iter().map(|sample| sample.figures[at]).collect());
    Sample {
        figures: vec![figure(LATENCY), figure(SWITCHES)],
        noise: all.iter().map(|sample| sample.noise).fold(0.0, f64::max),
    }
}

fn flight(entry: &Entry<Short>, followers: usize) -> Sample {
    let contestant = (entry.make)();
    let contestant = &*contestant;
    let cores = machine::cores();
    let key = &Short::nth(1);
    let start = Instant::now();
    let since = || start.elapsed().as_nanos() as u64;
    let (last, switches) = (AtomicU64::new(0), AtomicU64::new(0));
    let all_awake = Barrier::new(followers + 1);
    let ids: Vec<AtomicUsize> = (0..followers).map(|_| AtomicUsize::new(0)).collect();
    let follow = |number: usize| {
        machine::pin(cores[number % cores.len()]);
        let value = response();
        ids[number].store(machine::thread_id() as usize, Ordering::Relaxed);
        let (before, _) = machine::switches();
        let led = contestant.request(key, &mut || {}, &value);
        last.fetch_max(since(), Ordering::Relaxed);
        switches.fetch_add(machine::switches().0 - before, Ordering::Relaxed);
        assert!(!led, "a follower led");
        // Exiting a thread costs more than waking one, so wait until all followers are awake.
        all_awake.wait();
    };
    let monitor = NoiseMonitor::start();
    let (completed, runnable) = thread::scope(|scope| {
        let (follow, since, ids, all_awake) = (&follow, &since, &ids, &all_awake);
        // The leader gets its own thread, so that the main thread stays unpinned.
        let leader = scope.spawn(move || {
            machine::pin(cores[0]);
            let value = response();
            let (mut completed, mut runnable) = (0, 0);
            let mut work = || {
                for number in 0..followers {
                    let thread = thread::Builder::new().stack_size(STACK);
                    thread.spawn_scoped(scope, move || follow(number)).expect("a thread");
                }
                wait_until_blocked(ids);
                // Any other runnable thread at this point is noise.
                runnable = machine::runnable().saturating_sub(1);
                completed = since();
            };
            assert!(contestant.request(key, &mut work, &value), "the leader didn't lead");
            all_awake.wait();
            (completed, runnable)
        });
        leader.join().expect("the leader panicked")
    });
    let us = (last.into_inner() - completed) as f64 / 1e3;
    let noise = monitor.noise().max(runnable as f64);
    let each = |total: f64| total / followers as f64;
    Sample { figures: vec![each(us), each(switches.into_inner() as f64)], noise }
}

/// Polls until all followers are seen blocked twice in a row, since no event signals this.
fn wait_until_blocked(ids: &[AtomicUsize]) {
    let mut seen = 0;
    while seen < 2 {
        let is_blocked = |id: &AtomicUsize| machine::is_blocked(id.load(Ordering::Relaxed) as i32);
        seen = if ids.iter().all(is_blocked) { seen + 1 } else { 0 };
        thread::sleep(Duration::from_millis(1));
    }
}
