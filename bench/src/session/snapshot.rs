//! Snapshots: the pause to take one, the overhead while it is alive, and the time to restore it.

use std::hint::black_box;
use std::time::Instant;

use onceflight::SessionTable;

use super::clients::Clients;
use crate::machine::{self, NoiseMonitor};
use crate::plan::Plan;
use crate::report::{Report, Table};
use crate::rounds::{self, Sample};

/// The name, title and unit of each figure, in order.
const FIGURES: [(&str, &str, &str); 7] = [
    ("session-freeze", "pause of applies for freeze", "us"),
    ("session-in-place", "pause to serialize a snapshot synchronously", "us"),
    ("session-before", "mean apply before a snapshot", "ns"),
    ("session-during", "mean first apply to a session while a snapshot is alive", "ns"),
    ("session-worst", "slowest apply before a snapshot", "us"),
    ("session-slowest", "slowest apply while a snapshot is alive", "us"),
    ("session-restore", "restore", "ms"),
];

pub fn run(plan: &Plan, report: &mut Report) {
    let sizes = [
        ("10,000 sessions", 10_000),
        ("100,000 sessions", 100_000),
        ("1,000,000 sessions", 1_000_000),
    ];
    for (name, count) in &sizes[..if plan.quick { 2 } else { 3 }] {
        let mut clients = Clients::new(*count, 1);
        clients.fill(&[7; 32]);
        let rounds =
            rounds::take(plan.rounds.min(5), 1, vec![*name], |_| one(&mut clients, *count));
        for (figure, (benchmark, title, unit)) in FIGURES.into_iter().enumerate() {
            let table = Table { benchmark, title, unit, threads: 1, n: 0, figure, against: &[] };
            report.table(&rounds, &table);
        }
    }
}

fn one(clients: &mut Clients, count: u64) -> Sample {
    let monitor = NoiseMonitor::start();
    let (before, worst) = (mean(clients, count), longest(clients, count));
    let start = Instant::now();
    let snapshot = clients.table.freeze().expect("no entry is open");
    let freeze = micros(start);
    let during = mean(clients, count);
    drop(snapshot);
    let snapshot = clients.table.freeze().expect("no entry is open");
    let slowest = longest(clients, count);
    drop(snapshot);
    let start = Instant::now();
    let bytes = clients.table.freeze().expect("no entry is open").to_bytes();
    let in_place = micros(start);
    let start = Instant::now();
    let restored = black_box(SessionTable::restore(&bytes).expect("its own snapshot"));
    let restore = micros(start) / 1e3;
    assert_eq!(restored.len() as u64, count);
    let figures = vec![freeze, in_place, before, during, worst, slowest, restore];
    Sample { figures, noise: monitor.noise() }
}

/// Returns the mean time per apply in ns, over one request from each client.
fn mean(clients: &mut Clients, count: u64) -> f64 {
    let start = Instant::now();
    for _ in 0..count {
        black_box(clients.apply(|| &[7; 32]));
    }
    micros(start) * 1e3 / count as f64
}

/// Returns the time of the slowest apply in µs, ignoring those that were preempted.
fn longest(clients: &mut Clients, count: u64) -> f64 {
    const PREEMPTION_SUSPECT: f64 = 15.0;
    let (_, mut preemptions) = machine::switches();
    let mut longest = 0.0;
    for _ in 0..count {
        let start = Instant::now();
        black_box(clients.apply(|| &[7; 32]));
        let elapsed = micros(start);
        let before = preemptions;
        if elapsed > PREEMPTION_SUSPECT {
            (_, preemptions) = machine::switches();
        }
        if preemptions == before {
            longest = f64::max(longest, elapsed);
        }
    }
    longest
}

fn micros(since: Instant) -> f64 {
    since.elapsed().as_secs_f64() * 1e6
}
