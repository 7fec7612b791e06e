//! A deterministic simulation of the Raft cluster in `examples/replicated_kv`, in virtual time and
//! without sockets, threads or files. `world` runs the event loop.
//!
//! It checks that all replicas have identical states and results, and that the clients' history is
//! linearizable.
//!
//! `ONCEFLIGHT_SEEDS` sets the number of runs (50), and `ONCEFLIGHT_SEED` the first of their
//! consecutive seeds (1).
//!
//! A failure prints the command to reproduce it.

mod client;
#[path = "../../../examples/replicated_kv/disk.rs"]
mod disk;
mod faulty_tables;
pub mod history;
#[path = "../../../examples/replicated_kv/kv.rs"]
mod kv;
mod linearizability;
#[path = "../../../examples/replicated_kv/log.rs"]
mod log;
mod log_recovery;
#[path = "../../../examples/replicated_kv/node.rs"]
#[allow(dead_code, reason = "shared with the processes")]
mod node;
#[path = "../../../examples/replicated_kv/op.rs"]
pub mod op;
#[path = "../../../examples/replicated_kv/packet.rs"]
mod packet;
mod plan;
mod replica_checker;
mod sim_disk;
mod world;

use world::Counts;

/// With at least this many runs, every event in `EVENTS` must occur, or the test proves little.
const ENOUGH_SEEDS: u64 = 50;
const EVENTS: [&str; 20] = [
    "identical replays",
    "answered without the log",
    "clients restarted",
    "clocks set",
    "crashes",
    "deafened",
    "expired",
    "fenced",
    "isolated",
    "leaders deposed",
    "messages doubled",
    "messages lost",
    "partitioned",
    "registrations logged again",
    "requests logged again",
    "snapshots installed",
    "stale",
    "updates executed",
    "window full",
    "writes torn",
];

#[test]
fn histories_are_linearizable_and_replicas_equal() {
    let (first, runs) = (number("ONCEFLIGHT_SEED", 1), number("ONCEFLIGHT_SEEDS", ENOUGH_SEEDS));
    let mut all = Counts::default();
    for seed in first..first + runs {
        let reporter = SeedReporter(seed);
        let (counts, end) = run(seed);
        if let Err(violation) = end {
            panic!("{violation}\n{counts:?}");
        }
        drop(reporter);
        all.add(&counts);
    }
    println!("{all:#?}");
    for event in EVENTS {
        let times = all.0.get(event).copied().unwrap_or_default();
        assert!(runs < ENOUGH_SEEDS || times > 0, "{event}: never");
    }
}

#[test]
fn same_seed_gives_same_run() {
    assert_eq!(run(7), run(7));
}

fn run(seed: u64) -> (Counts, Result<(), world::Violation>) {
    world::run(seed, |plan, _| replica_checker::sessions(plan))
}

/// Prints the seed if its run panics.
struct SeedReporter(u64);

impl Drop for SeedReporter {
    fn drop(&mut self) {
        if std::thread::panicking() {
            eprintln!("again: ONCEFLIGHT_SEED={} ONCEFLIGHT_SEEDS=1", self.0);
        }
    }
}

fn number(variable: &str, default: u64) -> u64 {
    match std::env::var(variable) {
        Ok(text) => text.parse().unwrap_or_else(|_| panic!("{variable} is not a number: {text}")),
        Err(_) => default,
    }
}
