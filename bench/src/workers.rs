//! Measures the time per request of contestants that take turns on the same cores.

use std::sync::Barrier;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use crate::machine;
use crate::plan::Plan;
use crate::rounds::{self, Rounds};

// bench/README.md states these three parameters.
pub const ROUND_MS: u64 = 1000;
/// A turn begins with untimed requests, because the other contestants have used the core's caches.
const WARM_UP: Duration = Duration::from_millis(2);
const TURN: Duration = Duration::from_millis(4);

/// With more threads than cores, a turn has to cover many of the scheduler's time slices.
const OVERSUBSCRIBED_TURN: Duration = Duration::from_millis(170);

/// The batches are numbered across turns. Otherwise, each turn would request the same few keys of a
/// large table, and find them in the processor's cache.
static NEXT_BATCH: AtomicU64 = AtomicU64::new(0);

/// The totals of all threads in one turn.
pub struct Turn {
    time: Duration,
    requests: u64,
}

struct ThreadRun {
    elapsed: Duration,
    requests: u64,
    cpu_time: Duration,
}

/// Measures nanoseconds per request per thread. `turn` receives the index of a contestant.
pub fn compare(plan: &Plan, names: Vec<&'static str>, turn: impl FnMut(usize) -> Turn) -> Rounds {
    rounds::take_turns(plan.rounds, plan.time(ROUND_MS), names, turn, nanoseconds_per_request)
}

#[allow(clippy::cast_precision_loss, reason = "a round has far fewer than 2^52 requests")]
pub fn nanoseconds_per_request(turns: &[Turn]) -> f64 {
    let time: Duration = turns.iter().map(|turn| turn.time).sum();
    let requests: u64 = turns.iter().map(|turn| turn.requests).sum();
    time.as_secs_f64() * 1e9 / requests as f64
}

/// Runs `batch` on `threads` threads for one turn. `batch` receives the thread and batch numbers,
/// and returns the number of requests that it made.
pub fn turn(threads: usize, batch: impl Fn(usize, u64) -> u64 + Sync) -> Turn {
    let cores = machine::cores();
    let length = if threads > cores.len() { OVERSUBSCRIBED_TURN } else { TURN };
    let barrier = Barrier::new(threads);
    let stop = AtomicBool::new(false);
    let work = &|thread: usize| {
        machine::pin(cores[thread % cores.len()]);
        let mut number = NEXT_BATCH.load(Ordering::Relaxed);
        let mut next = || {
            number += 1;
            batch(thread, number)
        };
        // The barrier precedes the warm-up, so that no core is waking up during the timed part.
        barrier.wait();
        let warm = Instant::now();
        while warm.elapsed() < WARM_UP {
            next();
        }
        let cpu_start = machine::time(libc::CLOCK_THREAD_CPUTIME_ID);
        let start = Instant::now();
        let mut requests = 0;
        let elapsed = loop {
            requests += next();
            let elapsed = start.elapsed();
            if stop.load(Ordering::Relaxed) || elapsed >= length {
                break elapsed;
            }
        };
        stop.store(true, Ordering::Relaxed);
        let cpu_time = machine::time(libc::CLOCK_THREAD_CPUTIME_ID).saturating_sub(cpu_start);
        NEXT_BATCH.fetch_max(number, Ordering::Relaxed);
        ThreadRun { elapsed, requests, cpu_time }
    };
    let runs: Vec<ThreadRun> = thread::scope(|scope| {
        let workers: Vec<_> = (0..threads).map(|index| scope.spawn(move || work(index))).collect();
        workers.into_iter().map(|worker| worker.join().expect("a worker panicked")).collect()
    });
    // A single thread leaves its core only for other processes. Several threads also wait for each
    // other, which has to count.
    let time = match &runs[..] {
        [only] => only.cpu_time,
        _ => runs.iter().map(|run| run.elapsed).sum(),
    };
    Turn { time, requests: runs.iter().map(|run| run.requests).sum() }
}
