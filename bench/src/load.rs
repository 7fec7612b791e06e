//! 64 threads that request Zipf-distributed keys, each of which takes 50 µs of work.
//!
//! Only the guard measures this load.

use std::sync::Barrier;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use crate::contestant::{Bench, Entry, Retention, response};
use crate::keys::{Short, Zipf};
use crate::machine::{self, NoiseMonitor};
use crate::peers::DashMapOfCells;
use crate::rounds::Sample;

const THREADS: usize = 64;
const KEYS: usize = 10_000;
const WORK: Duration = Duration::from_micros(50);

/// Returns the key sequence of each thread.
pub fn sequences() -> Vec<Vec<Short>> {
    let distribution = Zipf::new(KEYS, 0.99);
    (0..THREADS).map(|thread| distribution.keys(1 << 14, thread as u64)).collect()
}

pub fn entries() -> Vec<Entry<Short>> {
    let mut entries = vec![Entry::new("dashmap", || DashMapOfCells::new(Retention::Nothing))];
    entries.extend(crate::library::entries(Retention::Nothing));
    entries
}

/// Measures thousands of requests per second.
pub fn load(contestant: &dyn Bench<Short>, sequences: &[Vec<Short>], time: Duration) -> Sample {
    let cores = machine::cores();
    let barrier = Barrier::new(sequences.len());
    let stop = AtomicBool::new(false);
    let monitor = NoiseMonitor::start();
    let run_thread = |thread: usize| {
        machine::pin(cores[thread % cores.len()]);
        machine::minimize_timer_slack();
        let value = response();
        let mut requests = 0u64;
        barrier.wait();
        let start = Instant::now();
        let mut end = start;
        for key in sequences[thread].iter().cycle() {
            contestant.request(key, &mut || thread::sleep(WORK), &value);
            requests += 1;
            end = Instant::now();
            if stop.load(Ordering::Relaxed) || end - start >= time {
                break;
            }
        }
        stop.store(true, Ordering::Relaxed);
        (start, end, requests)
    };
    let runs: Vec<_> = thread::scope(|scope| {
        let run_thread = &run_thread;
        let threads: Vec<_> =
            (0..sequences.len()).map(|thread| scope.spawn(move || run_thread(thread))).collect();
        threads.into_iter().map(|thread| thread.join().expect("a thread panicked")).collect()
    });
    let start = runs.iter().map(|run| run.0).min().expect("a thread");
    let end = runs.iter().map(|run| run.1).max().expect("a thread");
    let requests: u64 = runs.iter().map(|run| run.2).sum();
    let rate = requests as f64 / (end - start).as_secs_f64() / 1e3;
    Sample { figures: vec![rate], noise: monitor.noise() }
}
