//! Cycles on 1, 2 and 4 threads, each with its own keys.

use crate::cycle;
use crate::keys::Short;
use crate::plan::{self, Plan};
use crate::report::{Report, Table};
use crate::{rounds, workers};

pub fn run(plan: &Plan, report: &mut Report) {
    for threads in [1, 2, 4] {
        let entries = cycle::entries::<Short>();
        let instances: Vec<_> = entries.iter().map(|entry| (entry.make)()).collect();
        let names = entries.iter().map(|entry| entry.name).collect();
        let rounds = rounds::take_turns(
            plan.rounds,
            plan.time(workers::ROUND_MS),
            names,
            |contestant| cycle::turn(&*instances[contestant], threads),
            |turns| threads as f64 * 1e3 / workers::nanoseconds_per_request(turns),
        );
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
