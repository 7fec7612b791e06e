//! Processes with wrong wall clocks share records. Leadership must never depend on a process's wall
//! clock. `server_clocks` covers the clock of the server.
//!
//! A worker runs under `faketime`, which shifts its wall clock but not its boot clock.

use std::env;
use std::process::{self, Command};
use std::time::{Duration, SystemTime};

use onceflight::ErrorKind;
use onceflight::idempotency::{Begin, Lead};
use serde::{Deserialize, Serialize};

use crate::harness::{BeginExt, Fixture, MAX_WAIT, on_every_store, response};
use crate::worker::{self, Worker};

on_every_store!(
    wrong_clock_does_not_end_lease,
    lead_with_wrong_clock_blocks_others,
    lease_expires_despite_wrong_clock,
    wrong_clock_does_not_affect_retention,
    forgotten_response_of_a_fast_clock_is_not_replayed,
);

const LONG: Duration = Duration::from_secs(3600);
const YEAR: i64 = 365 * 24 * 3600;

#[derive(Serialize, Deserialize)]
enum Task {
    Begin {
        key: String,
    },
    /// Leads the key until the test sends a message.
    Lead {
        key: String,
    },
    /// Leads the key, and completes it when the test sends a message.
    LeadAndComplete {
        key: String,
    },
    /// Leads the key and exits without settling it.
    LeadAndExit {
        key: String,
    },
    Purge,
}

#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
enum Report {
    Leads { attempt: u32, fence: u64 },
    Replayed { data: Vec<u8> },
    Rejected { why: String },
    Completed,
    Purged,
}

/// Runs a task in a worker whose wall clock is off by `seconds`, and returns its report.
fn run_with_offset(fixture: &Fixture, seconds: i64, task: Task) -> Report {
    let mut worker = start(fixture, seconds, task);
    let report = worker.receive();
    worker.expect_success(); // Killing it would leak faketime's shared memory.
    report
}

fn start(fixture: &Fixture, seconds: i64, task: Task) -> Worker {
    let mut faketime =
        Command::new(concat!(env!("CARGO_MANIFEST_DIR"), "/tests/support/faketime.sh"));
    faketime.args(["--exclude-monotonic", "-f", &format!("{seconds:+}s")]);
    faketime.arg(env::current_exe().expect("this program"));
    let mut worker = Worker::start_with(faketime, fixture, task);
    let clock: u64 = worker.try_receive().expect("no faketime? scripts/setup.sh installs it");
    let off = i64::try_from(clock).unwrap() - i64::try_from(now()).unwrap() - seconds;
    assert!(off.abs() < 24 * 3600, "the worker's clock is off by {off} s");
    worker
}

fn now() -> u64 {
    SystemTime::UNIX_EPOCH.elapsed().expect("after 1970").as_secs()
}

/// Runs the task and returns `true` if this process is a worker.
fn is_worker(fixture: &Fixture) -> bool {
    let Some(task) = worker::task() else { return false };
    worker::send_report(now());
    let table = fixture.table(|table| table);
    worker::send_report(match task {
        Task::Begin { key } => match table.begin_timeout(key, Duration::ZERO) {
            Ok(Begin::Lead(lead)) => {
                let report = leads(&lead);
                lead.cancel().unwrap();
                report
            }
            Ok(Begin::Replayed(response)) => Report::Replayed { data: response.data().into() },
            Ok(other) => panic!("{other:?}"),
            Err(error) => Report::Rejected { why: error.kind().to_string() },
        },
        Task::Lead { key } => {
            let lead = table.request(&key).lease(LONG).begin().lead();
            worker::send_report(leads(&lead));
            worker::wait_for_message();
            lead.cancel().expect("no takeover happened");
            return true;
        }
        Task::LeadAndComplete { key } => {
            let lead = table.request(&key).lease(LONG).ttl(LONG).begin().lead();
            worker::send_report(leads(&lead));
            worker::wait_for_message();
            lead.complete(response("done")).expect("no takeover happened");
            Report::Completed
        }
        Task::LeadAndExit { key } => {
            let lead = table.request(&key).lease(Duration::from_millis(50)).begin().lead();
            worker::send_report(leads(&lead));
            process::exit(0); // This skips the destructor that would settle the lead.
        }
        Task::Purge => {
            table.purge(1000).unwrap();
            Report::Purged
        }
    });
    true
}

fn leads(lead: &Lead<'_>) -> Report {
    Report::Leads { attempt: lead.attempt(), fence: lead.fence() }
}

fn begin(key: &str) -> Task {
    Task::Begin { key: key.into() }
}

fn in_progress() -> Report {
    Report::Rejected { why: ErrorKind::Timeout.to_string() }
}

fn wrong_clock_does_not_end_lease(fixture: &Fixture) {
    if is_worker(fixture) {
        return;
    }
    let table = fixture.table(|table| table.lease(LONG).ttl(LONG));
    let lead = table.begin("k").lead();
    for years in [-10, 10] {
        assert_eq!(run_with_offset(fixture, years * YEAR, begin("k")), in_progress());
    }
    assert_eq!(run_with_offset(fixture, 10 * YEAR, Task::Purge), Report::Purged);
    lead.complete(response("done")).expect("nobody took over, and nobody purged it");
    assert_eq!(table.begin("k").response().data(), b"done");
}

fn lead_with_wrong_clock_blocks_others(fixture: &Fixture) {
    if is_worker(fixture) {
        return;
    }
    let table = fixture.table(|table| table);
    for years in [-10, 10] {
        let mut worker = start(fixture, years * YEAR, Task::Lead { key: "k".into() });
        assert!(matches!(worker.receive(), Report::Leads { attempt: 1, .. }));
        let error = table.begin_timeout("k", Duration::ZERO).expect_err("the key is in progress");
        assert_eq!(error.kind(), ErrorKind::Timeout, "{error}");
        worker.send("end");
        worker.expect_success();
    }
}

/// A wrong wall clock must not extend a lease either.
fn lease_expires_despite_wrong_clock(fixture: &Fixture) {
    if is_worker(fixture) {
        return;
    }
    for (key, years) in [("past", -10), ("future", 10)] {
        let task = Task::LeadAndExit { key: key.into() };
        let Report::Leads { attempt: 1, fence } = run_with_offset(fixture, years * YEAR, task)
        else {
            panic!("a first attempt")
        };
        let table = fixture.table(|table| table);
        // The record may already be gone if its lease appears to have ended years ago.
        let lead = table.begin_timeout(key, MAX_WAIT).lead();
        assert!(lead.fence() > fence, "{} after {fence}", lead.fence());
        lead.complete(response("done")).unwrap();
    }
}

/// Adjusting a process's clock has no effect on the retention of a response.
fn wrong_clock_does_not_affect_retention(fixture: &Fixture) {
    if is_worker(fixture) {
        return;
    }
    let table = fixture.table(|table| table.ttl(LONG));
    let lead = table.begin("k").lead();
    lead.complete(response("done")).unwrap();
    let replayed = || Report::Replayed { data: b"done".into() };
    for seconds in [-10 * YEAR, 0] {
        assert_eq!(run_with_offset(fixture, seconds, begin("k")), replayed());
        assert_eq!(run_with_offset(fixture, seconds, Task::Purge), Report::Purged);
    }
    let later = run_with_offset(fixture, 2 * 3600, begin("k"));
    assert_eq!(run_with_offset(fixture, 10 * YEAR, Task::Purge), Report::Purged);
    assert_eq!([later, run_with_offset(fixture, 10 * YEAR, begin("k"))], [replayed(), replayed()]);
}

/// The leader's clock is ahead by so little that a Memcached client still trusts it.
fn forgotten_response_of_a_fast_clock_is_not_replayed(fixture: &Fixture) {
    if is_worker(fixture) {
        return;
    }
    let table = fixture.table(|table| table);
    let mut worker = start(fixture, 1, Task::LeadAndComplete { key: "k".into() });
    assert!(matches!(worker.receive(), Report::Leads { .. }));
    table.forget("k").unwrap();
    worker.send("complete");
    assert_eq!(worker.receive::<Report>(), Report::Completed);
    table.begin("k").lead().cancel().unwrap();
    worker.expect_success();
}
