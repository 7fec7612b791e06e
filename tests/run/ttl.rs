//! Commands that find a result which was cached with a longer TTL than they expect.

use crate::harness::{FAKETIME, GATED, PROGRAM, Site};

/// Runs the job on a machine whose clock is `shift` from the store's clock.
fn run_with_clock(site: &Site, shift: &str, flags: &str) {
    let mut command = site.command("a", FAKETIME);
    command.env("FAKETIME_DONT_FAKE_MONOTONIC", "1").args(["-f", shift, PROGRAM, "run"]);
    command.args(flags.split(' ')).args(["sh", "-c", "echo >>runs; wc -l <runs"]);
    let ended = site.spawn(&mut command).end();
    assert!(ended.status.success(), "{}", ended.err);
}

#[test]
fn ttl_zero_takes_effect_immediately() {
    let servers = ["POSTGRES", "MYSQL", "REDIS", "MEMCACHED"].map(Site::over_server);
    for site in servers.into_iter().chain([Site::new()]) {
        let key = format!("--key {}", site.dir.display());
        site.run(&key, "echo $run").assert_exit(0, "1\n");
        for out in ["2\n", "3\n"] {
            site.run(&format!("{key} --ttl 0 --skip"), "echo $run").assert_exit(0, out);
        }
    }
}

#[test]
fn shorter_ttl_replaces_a_result_only_if_age_and_lifetime_both_exceed_it() {
    for (shift, first_ttl, ttl, out) in [
        ("-2h", "10h", "1h", "2\n"),
        ("-2h", "10h", "3h", "1\n"),
        ("+0", "10h", "1h", "1\n"),
        // The first machine's clock is behind, so its result only appears to be old.
        ("-2h", "1h", "1h", "1\n"),
    ] {
        let site = Site::over_server("POSTGRES");
        let key = format!("--key {}", site.dir.display());
        run_with_clock(&site, shift, &format!("{key} --ttl {first_ttl}"));
        site.run(&format!("{key} --ttl {ttl}"), "echo $run").assert_exit(0, out).assert_no_stderr();
    }
}

#[test]
fn concurrent_commands_with_a_shorter_ttl_run_once() {
    let site = Site::over_server("POSTGRES");
    let key = format!("--key {}", site.dir.display());
    run_with_clock(&site, "-2h", &key);
    let commands = [(); 6].map(|()| site.start("a", &format!("{key} --ttl 1h"), "echo $run"));
    for command in commands {
        command.end().assert_exit(0, "2\n");
    }
}

#[test]
fn shorter_ttl_keeps_the_result_of_an_at_most_once_run() {
    let site = Site::new();
    site.run("--key k --at-most-once", "echo $run").assert_exit(0, "1\n");
    site.run("--key k --ttl 0", "echo $run").assert_exit(0, "1\n");
}

#[test]
fn at_most_once_without_a_key_requires_a_ttl() {
    let site = Site::new();
    site.run("--at-most-once", "echo $run").assert_exit(125, "").assert_stderr("add --once-a");
    for (ttl, out) in [("0", "1\n"), ("1h", "2\n"), ("1h", "2\n")] {
        site.run(&format!("--at-most-once --ttl {ttl}"), "echo $run").assert_exit(0, out);
    }
}

#[test]
fn shorter_ttl_keeps_the_result_that_the_command_waited_for() {
    let site = Site::shared();
    let leader = site.leader("a", "--key k", GATED);
    let follower = site.follower("b", "--key k --ttl 0", GATED);
    site.open_gate();
    for command in [leader, follower] {
        command.end().assert_exit(0, "begin 1\nend 1\n");
    }
    site.run("--key k", GATED).assert_exit(0, "begin 1\nend 1\n");
}
