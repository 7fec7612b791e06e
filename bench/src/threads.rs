//! Cycles on 1, 2 and 4 threads, each with its own keys.

use crate::cycle;
use crate::keys::Short;
use crate::plan::{self, Plan};
use crate::report::{Report, Table};
use crate::rounds::{self, Sample};

pub fn run(plan: &Plan, report: &mut Report) {
    for threads in [1, 2, 4] {
        let entries = cycle::entries::<Short>();
        let instances: Vec<_> = entries.iter().map(|entry| (entry.make)()).collect();
        let names = entries.iter().map(|entry| entry.name).collect();
        // With more threads than cores, measure for longer to cover many scheduler time slices.
        let time = plan.time(if threads > 2 { 150 } else { 60 });
        let rounds = rounds::take(plan.rounds, threads, names, |contestant| {
            let Sample { figures, noise } = cycle::measure(&*instances[contestant], threads, time);
            Sample { figures: vec![threads as f64 * 1e3 / figures[0]], noise }
        });
        let title = format!("cycles, unique 16-byte keys, {}", plan::threads(threads));
        let table = Table {
            benchmark: "threads",
            title: &title,
            unit: "M/s",
            threads,
            n: 16,
            figure: 0,
            against: &["quick_cache", "onceflight"],
        };
        report.table(&rounds, &table);
    }
}
