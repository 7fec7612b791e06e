//! A stampede: many threads request the same key at once from a backend of limited capacity.
//!
//! No contestant caches, so a caller that arrives after a flight has ended queries the backend
//! again.

use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Barrier, Mutex, OnceLock};
use std::thread;
use std::time::{Duration, Instant};

use crate::baselines::NoDedup;
use crate::contestant::{Bench, Entry, Retention, response};
use crate::keys::{Key, Short};
use crate::library::RustTable;
use crate::machine::NoiseMonitor;
use crate::peers::{DashMapOfCells, Moka, QuickCache};
use crate::plan::Plan;
use crate::report::{Report, Table};
use crate::rounds::{self, Sample, percentile};

// docs/benchmarks.md states these two parameters.
const CONNECTIONS: usize = 8;
const QUERY_TIME: Duration = Duration::from_millis(20);

/// The time that the callers get to leave the barrier and go to sleep before the stampede starts.
const START_DELAY: Duration = Duration::from_millis(50);

pub fn run(plan: &Plan, report: &mut Report) {
    let entries: [Entry<Short>; 5] = [
        Entry::new("no deduplication", || NoDedup),
        Entry::new("onceflight", || RustTable::new(Retention::Nothing)),
        Entry::new("quick_cache", || QuickCache::new(Retention::Nothing, 10_000)),
        Entry::new("moka", || Moka::new(Retention::Nothing, 10_000)),
        Entry::new("dashmap", || DashMapOfCells::new(Retention::Nothing)),
    ];
    for callers in [8, 32, 128, 512] {
        let names = entries.iter().map(|entry| entry.name).collect();
        let rounds = rounds::take(plan.rounds.min(5), 1, names, |contestant| {
            stampede(&*(entries[contestant].make)(), callers)
        });
        let figures = [
            ("stampede-calls", "backend calls", "calls"),
            ("stampede-p50", "median latency", "ms"),
            ("stampede-p99", "99th percentile of the latency", "ms"),
        ];
        for (figure, (benchmark, title, unit)) in figures.into_iter().enumerate() {
            let title = &format!("stampede of {callers} callers: {title}");
            let (n, against) = (callers as u64, &["no deduplication"]);
            let table = Table { benchmark, title, unit, threads: callers, n, figure, against };
            report.table(&rounds, &table);
        }
    }
}

/// Measures the number of backend calls, and the p50 and p99 latency in ms.
///
/// Latency counts from the instant at which all callers are due, so it includes the time that a
/// caller waits for a core.
fn stampede(contestant: &dyn Bench<Short>, callers: usize) -> Sample {
    let backend = Backend::new();
    let (spawned, start) = (Barrier::new(callers), OnceLock::new());
    let call = || {
        let value = response();
        spawned.wait();
        let start = *start.get_or_init(|| Instant::now() + START_DELAY);
        sleep_until(start);
        contestant.request(&Short::nth(0), &mut || backend.query(), &value);
        let latency = start.elapsed();
        // Exiting a thread takes CPU time, which would delay the callers that are still waking.
        spawned.wait();
        latency.as_secs_f64() * 1e3
    };
    let monitor = NoiseMonitor::start();
    let mut latencies: Vec<f64> = thread::scope(|scope| {
        let threads: Vec<_> = (0..callers).map(|_| scope.spawn(call)).collect();
        threads.into_iter().map(|thread| thread.join().expect("a caller panicked")).collect()
    });
    let noise = monitor.noise();
    latencies.sort_by(f64::total_cmp);
    let calls = backend.calls.into_inner() as f64;
    Sample {
        figures: vec![calls, percentile(&latencies, 0.5), percentile(&latencies, 0.99)],
        noise,
    }
}

/// A simulated database with a connection pool, which serves queries in their order of arrival.
struct Backend {
    /// The instant at which each connection finishes the queries that are queued for it.
    free_at: Mutex<[Instant; CONNECTIONS]>,
    calls: AtomicUsize,
}

impl Backend {
    fn new() -> Self {
        Self { free_at: Mutex::new([Instant::now(); CONNECTIONS]), calls: AtomicUsize::new(0) }
    }

    /// Queues a query on the connection that is free first, and blocks until the query is done.
    fn query(&self) {
        self.calls.fetch_add(1, Ordering::Relaxed);
        let done = {
            let mut free_at = self.free_at.lock().expect("no query panics");
            let connection = free_at.iter_mut().min().expect("the pool is not empty");
            *connection = Instant::now().max(*connection) + QUERY_TIME;
            *connection
        };
        sleep_until(done);
    }
}

fn sleep_until(instant: Instant) {
    thread::sleep(instant.saturating_duration_since(Instant::now()));
}
