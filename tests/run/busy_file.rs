//! Commands whose SQLite file is locked by other writers.

use std::time::Duration;

use rusqlite::Connection;

use crate::busy_writer::BusyWriter;
use crate::harness::{GATED, Site};

/// A burst that outlasts the retries for an unavailable store.
const BURST: Duration = Duration::from_secs(12);
/// A stall that outlasts the claim during which the burst ends.
const STALL: Duration = Duration::from_secs(4);

fn site_with_file() -> Site {
    let site = Site::shared();
    site.run("", "true").assert_exit(0, "");
    site
}

#[test]
fn job_runs_after_a_stalled_writer() {
    let site = site_with_file();
    let writer = Connection::open(site.dir.join("jobs.db")).unwrap();
    writer.execute_batch("BEGIN IMMEDIATE").unwrap();
    let command = site.start("a", "--verbose", "echo done");
    command.wait_for_stderr("database is locked");
    drop(writer);
    command.end().assert_exit(0, "done\n");
}

#[test]
fn claim_and_result_outlast_a_burst() {
    let site = site_with_file();
    let leader = site.leader("a", "--key report --lease 2s", GATED);
    let _burst = BusyWriter::start(site.dir.join("jobs.db"), BURST);
    site.open_gate();
    site.run("", "echo done").assert_exit(0, "done\n").assert_no_stderr();
    leader.end().assert_no_stderr();
    site.run("--key report", GATED).assert_exit(0, "begin 2\nend 2\n");
}

#[test]
fn job_runs_after_a_burst_that_ends_in_a_stall() {
    let site = site_with_file();
    let file = site.dir.join("jobs.db");
    let _writer = BusyWriter::start_with_stall(file, BURST, STALL);
    site.run("", "echo done").assert_exit(0, "done\n");
}

#[test]
fn wrong_path_is_not_retried() {
    let ended = Site::over("sqlite:missing/jobs.db").run("--verbose", "echo done");
    ended.assert_exit(121, "");
    assert!(!ended.err.contains("retrying"), "{}", ended.err);
}
