//! The CPU time of the library's threads while a large table is idle and one entry expires each
//! second.
//!
//! The baseline is the same table without expiries. The peers have no background thread, so they
//! free nothing while they are idle.

use std::thread;
use std::time::Duration;

use onceflight::{Begin, DedupTable};

use crate::machine::{self, NoiseMonitor};
use crate::plan::Plan;
use crate::report::{Report, Table};
use crate::rounds::{self, Sample};

const SECOND: Duration = Duration::from_secs(1);

pub fn run(plan: &Plan, report: &mut Report) {
    let count: u64 = if plan.quick { 100_000 } else { 10_000_000 };
    let table = DedupTable::builder().max_completed(usize::MAX).build();
    (0..count).for_each(|key| insert(&table, key, 3600 * SECOND));
    let names = vec!["nothing expires", "onceflight"];
    let rounds = rounds::take(plan.rounds.min(3), 1, names, |contestant| {
        let expiries = if contestant == 0 { 0 } else { 2 };
        for nth in 0..expiries {
            insert(&table, count + u64::from(nth), SECOND / 2 + nth * SECOND);
        }
        let sample = measure(expiries.max(1) * SECOND);
        assert_eq!(table.stats().completed, count, "the expired entries were not removed");
        sample
    });
    let table = Table {
        benchmark: "idle-cpu",
        title: "CPU time of an idle table with one expiry per second (10,000 is 1% of a core)",
        unit: "us/s",
        threads: 1,
        n: count,
        figure: 0,
        against: &[],
    };
    report.table(&rounds, &table);
}

fn insert(table: &DedupTable<u64, u64>, key: u64, ttl: Duration) {
    let Ok(Begin::Lead(lead)) = table.begin(&key) else { panic!("the key is not vacant") };
    lead.complete_for(key, ttl).expect("complete_for");
}

/// Sleeps for `duration`, and returns the CPU time of the process in µs per second.
fn measure(duration: Duration) -> Sample {
    let monitor = NoiseMonitor::start();
    let start = machine::time(libc::CLOCK_PROCESS_CPUTIME_ID);
    thread::sleep(duration);
    let used = machine::time(libc::CLOCK_PROCESS_CPUTIME_ID) - start;
    Sample { figures: vec![used.div_duration_f64(duration) * 1e6], noise: monitor.noise() }
}
