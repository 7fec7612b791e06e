//! The faults of an overload.

use std::collections::HashSet;
use std::time::Duration;

use super::run::{Period, Run, per_second};
use super::server::Outcome;

/// Long work starts and ends in waves, so a period may have this many starts or this many results.
const MIN_CALLS_PER_PERIOD: usize = 12;
/// Unless one in this many calls is rejected, the scenario tests nothing, or a queue has no limit.
const CALLS_PER_REJECTION: usize = 5;
const MIN_SHARE_OF_CAPACITY: f64 = 0.8;
/// If fewer calls succeed than start their work, unsaved results pile up.
const MIN_SHARE_OF_EXECUTIONS: f64 = 0.8;

pub fn print_counts(run: &Run) {
    let Run { busy, other, overload, periods, .. } = run;
    let executions: Vec<_> = periods.iter().map(|period| period.executions).collect();
    let served: Vec<_> = periods.iter().map(|period| period.served).collect();
    println!("{} calls in the overload, and {} rejected", overload.len(), rejections(run));
    println!("in each period, {executions:?} ran, and {served:?} were served");
    if let Some(capacity) = run.capacity {
        println!("{:.1} calls a second, with a capacity of {capacity:.1}", goodput(run));
    }
    println!("the busy server's errors: {:#?}", busy.reasons);
    println!("the other server's errors: {:#?}", other.reasons);
}

pub fn faults(run: &Run) -> Vec<String> {
    let mut faults = Vec::new();
    for (count, what) in forbidden_events(run) {
        if count > 0 {
            faults.push(format!("{count} {what}"));
        }
    }
    if rejections(run) <= run.overload.len() / CALLS_PER_REJECTION {
        faults.push("the store was not overloaded, or calls queued without a limit".into());
    }
    if run.capacity.is_some_and(|capacity| goodput(run) < MIN_SHARE_OF_CAPACITY * capacity) {
        faults.push("the overload reduced the capacity".into());
    }
    let executions = steady_rate(run, |period| period.executions);
    if run.capacity.is_some() && goodput(run) < MIN_SHARE_OF_EXECUTIONS * executions {
        faults.push("results were saved more slowly than their work started".into());
    }
    faults
}

fn forbidden_events(run: &Run) -> [(usize, &'static str); 7] {
    let Run { busy, other, .. } = run;
    let starved = run
        .periods
        .iter()
        .filter(|period| period.executions.max(period.served) < MIN_CALLS_PER_PERIOD);
    let mut executed = HashSet::new();
    let executions = busy.executions.iter().chain(&other.executions);
    let repeated = executions.filter(|key| !executed.insert(*key));
    let retried: HashSet<_> = other.executions.iter().collect();
    let blocked = busy.rejected.iter().filter(|key| !retried.contains(key));
    let outcomes = busy.outcomes.values().chain(other.outcomes.values());
    let failed = outcomes.filter(|outcome| **outcome == Outcome::Failed);
    [
        (starved.count(), "periods had too few successful calls"),
        (busy.count_unserved(&busy.executions), "calls failed although their work had run"),
        (busy.count_unserved(&run.recovered), "calls failed after the overload"),
        (repeated.count(), "keys ran twice"),
        (other.count_unserved(&run.followed), "followers of a running leader got no result"),
        (blocked.count(), "rejected keys did not run when they were retried"),
        (failed.count(), "calls got an error that allows no retry"),
    ]
}

fn rejections(run: &Run) -> usize {
    run.overload.iter().filter(|key| run.busy.outcomes[*key] == Outcome::Rejected).count()
}

fn goodput(run: &Run) -> f64 {
    steady_rate(run, |period| period.served)
}

/// Returns the events a second after the first period, in which the queues fill.
fn steady_rate(run: &Run, events: impl Fn(&Period) -> usize) -> f64 {
    let periods = &run.periods[1..];
    let count = periods.iter().map(events).sum();
    let period = Duration::from_secs(run.scenario.period_seconds.into());
    per_second(count, period * u32::try_from(periods.len()).unwrap())
}
