//! Times repeated operations of store clients.

use std::thread;
use std::time::{Duration, Instant};

use super::Client;
use crate::machine::NoiseMonitor;
use crate::rounds::{Round, median};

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
