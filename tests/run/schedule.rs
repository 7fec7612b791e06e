//! Scheduled starts that a cached result would skip, because the flags omit the job's schedule.

use crate::harness::{Ended, FAKETIME, PROGRAM, Site};

const LONDON: &str = "GMT0BST,M3.5.0/1,M10.5.0";
const BERLIN: &str = "CET-1CEST,M3.5.0,M10.5.0/3";
const NEW_YORK: &str = "EST5EDT,M3.2.0,M11.1.0";

/// Starts a job that prints its number of runs, at a local time of `zone`. The clock of the command
/// stands still, so that a slow machine doesn't change the time between two starts.
fn start_at(site: &Site, zone: &str, time: &str, flags: &str) -> Ended {
    start_without_key(site, zone, time, &format!("--key {} {flags}", site.dir.display()))
}

fn start_without_key(site: &Site, zone: &str, time: &str, flags: &str) -> Ended {
    let mut command = site.command("a", FAKETIME);
    command.env("TZ", zone).env("FAKETIME_DONT_FAKE_MONOTONIC", "1");
    command.args(["-f", &format!("2031-{time}"), PROGRAM, "run"]);
    command.args(flags.split_whitespace());
    command.args(["--", "sh", "-c", "echo >>runs; wc -l <runs"]);
    site.spawn(&mut command).end()
}

/// The store's clock is real, so no result expires during a test.
fn site() -> Site {
    Site::over_server("POSTGRES")
}

#[test]
fn key_alone_rejects_the_next_start_of_a_frequent_job() {
    for (remedy, out) in
        [("--ttl 0", "2\n"), ("--once-a minute", "2\n"), ("--anew", "2\n"), ("--ttl 1d", "1\n")]
    {
        let site = site();
        let start = |time, flags| start_at(&site, "UTC0", time, flags);
        start("05-07 10:00:00", "").assert_exit(0, "1\n");
        start("05-07 10:00:45", "").assert_exit(0, "1\n").assert_no_stderr();
        for flags in ["", "--skip"] {
            start("05-07 10:01:00", flags).assert_exit(125, "").assert_stderr("--once-a day");
        }
        assert_eq!(site.runs(), 1);
        start("05-07 10:01:00", remedy).assert_exit(0, out).assert_no_stderr();
    }
}

#[test]
fn command_without_a_key_replays_the_result_of_an_explicit_ttl() {
    let site = site();
    start_without_key(&site, "UTC0", "05-07 10:00:00", "--ttl 1h").assert_exit(0, "1\n");
    start_without_key(&site, "UTC0", "05-07 10:01:00", "").assert_exit(0, "1\n").assert_no_stderr();
}

#[test]
fn remedies_for_key_alone_work_after_a_run_with_at_most_once() {
    for (first_flags, later_flags) in
        [("--ttl 0 --anew", "--ttl 0"), ("--once-a minute", "--once-a minute")]
    {
        let site = site();
        let start = |time, flags| start_at(&site, "UTC0", time, &format!("--at-most-once {flags}"));
        start("05-07 10:00:00", "").assert_exit(0, "1\n");
        start("05-07 10:01:00", "").assert_exit(125, "").assert_stderr("--ttl 0 --anew");
        start("05-07 10:01:00", first_flags).assert_exit(0, "2\n");
        start("05-07 10:02:00", later_flags).assert_exit(0, "3\n");
    }
}

#[test]
fn start_that_falls_into_the_previous_utc_period_asks_for_a_zone() {
    for (zone, period, first, second) in [
        (LONDON, "month", "03-01 00:00:05", "04-01 00:00:01"),
        (LONDON, "week", "03-24 00:30:00", "03-31 00:30:00"),
        (BERLIN, "day", "03-30 01:30:00", "03-31 01:30:00"),
        (NEW_YORK, "month", "04-30 22:00:00", "05-30 22:00:00"),
    ] {
        let site = site();
        let flags = format!("--once-a {period}");
        start_at(&site, zone, first, &flags).assert_exit(0, "1\n");
        start_at(&site, zone, second, &flags).assert_exit(125, "").assert_stderr("add --zone");
        let in_utc = format!("{flags} --zone UTC");
        start_at(&site, zone, second, &in_utc).assert_exit(0, "1\n").assert_no_stderr();
        start_at(&site, zone, second, &format!("{flags} --zone {zone}")).assert_exit(0, "2\n");
    }
}

#[test]
fn other_starts_within_a_utc_period_are_replayed() {
    for (zone, period, first, second) in [
        (BERLIN, "day", "01-10 01:00:00", "01-11 00:00:00"),
        (BERLIN, "day", "03-30 01:00:00", "03-30 23:00:00"),
        (BERLIN, "day", "10-26 02:00:00", "10-27 00:30:00"),
        (LONDON, "month", "03-01 00:00:00", "03-31 00:00:00"),
        (NEW_YORK, "month", "04-30 22:00:00", "05-01 22:00:00"),
    ] {
        let site = site();
        for time in [first, second] {
            let ended = start_at(&site, zone, time, &format!("--once-a {period}"));
            ended.assert_exit(0, "1\n").assert_no_stderr();
        }
    }
}
