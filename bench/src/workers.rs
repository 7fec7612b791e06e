//! Runs the same workload on several pinned threads for a fixed time.

use std::sync::Barrier;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use crate::machine::{self, NoiseMonitor};
use crate::rounds::Sample;

/// The approximate time lost per preemption, in seconds: one scheduler time slice.
const TIME_SLICE: f64 = 0.003;

struct ThreadRun {
    start: Instant,
    end: Instant,
    requests: u64,
    cpu_time: Duration,
    preemptions: u64,
}

impl ThreadRun {
    /// Returns the fraction of the run that was lost to other processes. A single thread never
    /// blocks, so all its off-CPU time counts. With several threads, off-CPU time may be
    /// contention, so it is capped by the estimated time lost to preemption.
    fn noise(&self, alone: bool) -> f64 {
        let span = (self.end - self.start).as_secs_f64();
        let off = 1.0 - self.cpu_time.as_secs_f64() / span;
        if alone { off } else { off.min(self.preemptions as f64 * TIME_SLICE / span) }
    }
}

/// Runs `batch` on `threads` threads for `time`, after a warm-up of a tenth of that. `batch`
/// receives the thread and batch numbers and returns the number of requests it made. The result is
/// nanoseconds per request per thread.
pub fn measure(threads: usize, time: Duration, batch: impl Fn(usize, u64) -> u64 + Sync) -> Sample {
    let cores = machine::cores();
    let barrier = Barrier::new(threads);
    let stop = AtomicBool::new(false);
    let monitor = NoiseMonitor::start();
    let work = |thread: usize| {
        machine::pin(cores[thread % cores.len()]);
        let mut number = 0;
        let mut next = || {
            number += 1;
            batch(thread, number)
        };
        let warm = Instant::now();
        while warm.elapsed() < time / 10 {
            next();
        }
        barrier.wait();
        let (_, preemptions) = machine::switches();
        let cpu_time = machine::time(libc::CLOCK_THREAD_CPUTIME_ID);
        let start = Instant::now();
        let mut requests = 0;
        let end = loop {
            requests += next();
            let now = Instant::now();
            if stop.load(Ordering::Relaxed) || now - start >= time {
                break now;
            }
        };
        stop.store(true, Ordering::Relaxed);
        ThreadRun {
            start,
            end,
            requests,
            cpu_time: machine::time(libc::CLOCK_THREAD_CPUTIME_ID) - cpu_time,
            preemptions: machine::switches().1 - preemptions,
        }
    };
    let runs: Vec<ThreadRun> = thread::scope(|scope| {
        let workers: Vec<_> = (0..threads)
            .map(|n| {
                scope.spawn({
                    let work = &work;
                    move || work(n)
                })
            })
            .collect();
        workers.into_iter().map(|worker| worker.join().expect("a worker panicked")).collect()
    });
    let start = runs.iter().map(|run| run.start).min().expect("a worker");
    let end = runs.iter().map(|run| run.end).max().expect("a worker");
    let span = (end - start).as_secs_f64();
    let requests: u64 = runs.iter().map(|run| run.requests).sum();
    let noise = if threads <= cores.len() {
        runs.iter().map(|run| run.noise(threads == 1)).fold(0.0, f64::max)
    } else {
        monitor.noise()
    };
    Sample { figures: vec![span * 1e9 * threads as f64 / requests as f64], noise }
}
