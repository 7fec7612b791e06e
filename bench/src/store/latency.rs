//! Times repeated operations on threads that each have their own store client.

use std::sync::Barrier;
use std::thread;
use std::time::{Duration, Instant};

use super::Client;
use crate::machine::NoiseMonitor;
use crate::rounds::{Sample, median};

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
    let gate = Barrier::new(clients.len());
    let work = |client: &mut dyn Client| {
        let warm = Instant::now();
        while warm.elapsed() < time / 10 {
            operation(client);
        }
        gate.wait();
        let start = Instant::now();
        let (mut end, mut latencies) = (start, Vec::new());
        while end - start < time {
            let begun = end;
            operation(client);
            end = Instant::now();
            latencies.push((end - begun).as_nanos() as u64);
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

/// Runs the clients in round-robin order on this thread, and returns each one's median latency in
/// µs.
pub fn round_robin(
    clients: &mut [Box<dyn Client>],
    time: Duration,
    operation: impl Fn(&mut dyn Client),
) -> Vec<Vec<f64>> {
    let (start, mut latencies) = (Instant::now(), vec![Vec::new(); clients.len()]);
    while start.elapsed() < time {
        for (client, latencies) in clients.iter_mut().zip(&mut latencies) {
            let begun = Instant::now();
            operation(&mut **client);
            latencies.push(begun.elapsed().as_secs_f64() * 1e6);
        }
    }
    latencies.into_iter().map(|latencies| vec![median(latencies)]).collect()
}

/// Samples the load from other processes while the benchmark is idle. During a measurement, it
/// cannot be distinguished from the server's load.
fn background_load() -> f64 {
    let monitor = NoiseMonitor::start();
    thread::sleep(Duration::from_millis(100));
    monitor.noise()
}

/// Returns the smallest value that at least `share` of the sorted values do not exceed.
pub fn percentile<T: Copy>(sorted: &[T], share: f64) -> T {
    let place = (sorted.len() as f64 * share).ceil() as usize;
    sorted[place.clamp(1, sorted.len()) - 1]
}
