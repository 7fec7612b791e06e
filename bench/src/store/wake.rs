//! The latency from `complete` returning in this process to `begin` returning in another.
//!
//! The follower process is this same program. It reads one key per line, follows each on its own
//! thread, and prints the time of the response on the shared monotonic clock.

use std::io::{BufRead, BufReader, Lines, Write};
use std::process::{ChildStdin, ChildStdout, Command, Stdio};
use std::thread;
use std::time::Duration;

use onceflight::IdempotencyTable;
use onceflight::idempotency::Begin;
use onceflight::store::Response;

use super::fresh::Fresh;
use super::{Kind, RESPONSE, STATUS, latency, ours};
use crate::keys::Short;
use crate::machine;
use crate::plan::Plan;
use crate::report::{Report, Table};
use crate::rounds::{self, Sample};

/// Number of concurrent followers.
const BATCH: usize = 20;
/// Minimum wait per follower, which lets a polling follower reach its longest interval.
const MIN_WAIT: Duration = Duration::from_secs(1);

pub fn run(plan: &Plan, report: &mut Report, kind: &Kind, fresh: &Fresh) {
    let program = std::env::current_exe().expect("the path of this program");
    let mut other = Command::new(program)
        .args(["follow", &kind.url])
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .spawn()
        .expect("this program again");
    let mut pipes = Pipes {
        requests: other.stdin.take().expect("a pipe"),
        responses: BufReader::new(other.stdout.take().expect("a pipe")).lines(),
    };
    let table = ours::table(&kind.url);
    let mut took = Vec::new();
    for number in 0..=if plan.quick { 1 } else { 11 } {
        let batch = pipes.batch(&table, fresh);
        // Discard the first batch, which opens connections and subscribes to notifications.
        took.extend(batch.into_iter().filter(|_| number > 0));
    }
    drop(pipes);
    assert!(other.wait().expect("the other process").success());
    took.sort_by(f64::total_cmp);
    let figures = vec![latency::percentile(&took, 0.5), latency::percentile(&took, 0.99)];
    let rounds =
        rounds::take(1, 1, vec!["onceflight"], |_| Sample { figures: figures.clone(), noise: 0.0 });
    for (figure, name) in ["p50", "p99"].into_iter().enumerate() {
        let work = format!("{}-wake-{name}", kind.name);
        let title = format!("{}: to a follower in another process, {name}", kind.name);
        let (n, against) = (took.len() as u64, &[][..]);
        let table =
            Table { work: &work, title: &title, unit: "ms", threads: 1, n, figure, against };
        report.table(&rounds, &table);
    }
}

struct Pipes {
    requests: ChildStdin,
    responses: Lines<BufReader<ChildStdout>>,
}

impl Pipes {
    /// Runs one batch and returns each follower's latency in ms.
    fn batch(&mut self, table: &IdempotencyTable, fresh: &Fresh) -> Vec<f64> {
        let keys = fresh.keys(BATCH);
        let leads: Vec<_> = keys
            .iter()
            .map(|key| match table.begin(key) {
                Ok(Begin::Lead(lead)) => lead,
                other => panic!("a new key: {other:?}"),
            })
            .collect();
        for (number, key) in keys.iter().enumerate() {
            writeln!(self.requests, "{number} {}", u128::from_be_bytes(*key))
                .expect("the other process");
        }
        // Sleep, because no event signals that a follower in another process is waiting.
        thread::sleep(MIN_WAIT);
        let completed: Vec<Duration> = leads
            .into_iter()
            .map(|lead| {
                // Complete one at a time, with jitter to avoid synchronizing with a polling
                // interval.
                thread::sleep(Duration::from_millis(40).mul_f64(1.0 + fresh.unit()));
                lead.complete(Response::new(STATUS, &RESPONSE)).expect("complete");
                machine::time(libc::CLOCK_MONOTONIC)
            })
            .collect();
        let responses = self.responses.by_ref().take(BATCH);
        responses
            .map(|line| {
                let line = line.expect("the other process");
                let (number, nanos) = line.split_once(' ').expect("two numbers");
                let number: usize = number.parse().expect("a number");
                // The result is negative if the follower woke before `complete` returned.
                let received_at = nanos.parse::<u64>().expect("a time") as f64;
                (received_at - completed[number].as_nanos() as f64) / 1e6
            })
            .collect()
    }
}

/// The entry point of the follower process.
pub fn follow(url: &str) {
    let table = &ours::table(url);
    thread::scope(|scope| {
        for line in std::io::stdin().lines() {
            let line = line.expect("a line");
            let (number, key) = line.split_once(' ').expect("two numbers");
            let key: Short = key.parse::<u128>().expect("a key").to_be_bytes();
            let number = number.to_owned();
            scope.spawn(move || match table.begin(key) {
                Ok(Begin::Shared(_)) => {
                    println!("{number} {}", machine::time(libc::CLOCK_MONOTONIC).as_nanos());
                }
                other => panic!("a key that is led elsewhere: {other:?}"),
            });
        }
    });
}
