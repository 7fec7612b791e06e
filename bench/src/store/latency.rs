//! Times repeated operations on threads that each have their own store client.

use std::sync::Barrier;
use std::thread;
use std::time::{Duration, Instant};

use super::Client;
use crate::machine::NoiseMonitor;
use crate::rounds::{Round, Sample, median, percentile};

struct ThreadRun {
    start: Instant,
    end: Instant,
    /// The latency of each operation, in ns.
    latencies: Vec<u64>,
}

/// Measures total operations per second and the p50 and p99 latency in µs. Threads are not pinned,
/// because the server shares the cores and the scheduler balances them better.
pub fn measure(
    clients: &mut [Box<dyn Client>],
    time: Duration,
    operation: impl Fn(&mut dyn Client) + Sync,
) -> Sample {
    let noise = background_load();
    let barrier = Barrier::new(clients.len());
    let work = |client: &mut dyn Client| {
        let warm = Instant::now();
        while warm.elapsed() < time / 10 {
            operation(client);
        }
        barrier.wait();
        let start = Instant::now();
        let (mut end, mut latencies) = (start, Vec::new());
        while end - start < time {
            let started = end;
            operation(client);
            end = Instant::now();
            latencies.push((end - started).as_nanos() as u64);
        }
        ThreadRun { start, end, latencies }
    };
    let runs: Vec<ThreadRun> = thread::scope(|scope| {
        let work = &work;
        let workers: Vec<_> =
            clients.iter_mut().map(|client| scope.spawn(move || work(&mut **client))).collect();
        workers.into_iter().map(|worker| worker.join().expect("a worker panicked")).collect()
    });
    let start = runs.iter().map(|run| run.start).min().expect("a worker");
    let end = runs.iter().map(|run| run.end).max().expect("a worker");
    let mut latencies: Vec<u64> = runs.into_iter().flat_map(|run| run.latencies).collect();
    latencies.sort_unstable();
    let us = |share| percentile(&latencies, share) as f64 / 1e3;
    let rate = latencies.len() as f64 / (end - start).as_secs_f64();
    Sample { figures: vec![rate, us(0.5), us(0.99)], noise }
}

/// Runs the clients in round-robin order on this thread, and measures each one's median latency in
/// µs. The operation receives the client's index.
pub fn round_robin(
    clients: &mut [Box<dyn Client>],
    time: Duration,
    operation: impl Fn(usize, &mut dyn Client),
) -> Round {
    let noise = background_load();
    let (start, mut latencies) = (Instant::now(), vec![Vec::new(); clients.len()]);
    while start.elapsed() < time {
        for (index, client) in clients.iter_mut().enumerate() {
            let started = Instant::now();
            operation(index, &mut **client);
            latencies[index].push(started.elapsed().as_secs_f64() * 1e6);
        }
    }
    let figures = latencies.into_iter().map(|latencies| vec![median(latencies)]).collect();
    Round { figures, noise, core_latency: None }
}

/// Samples the load from other processes while the benchmark is idle. During a measurement, it
/// cannot be distinguished from the server's load.
pub fn background_load() -> f64 {
    let monitor = NoiseMonitor::start();
    thread::sleep(Duration::from_millis(100));
    monitor.noise()
}
