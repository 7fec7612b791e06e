//! `--no-capture`, and replays whose output is incomplete.

use crate::harness::{GATED, Site};

#[test]
fn no_capture_job_inherits_all_three_streams() {
    let site = Site::new();
    site.write("job", "readlink /proc/$$/fd/0 /proc/$$/fd/1 /proc/$$/fd/2\n");
    let line = "{ sh job; $PROGRAM run --no-capture --key k sh job; } <job >log 2>&1";
    site.shell(line).assert_exit(0, "");
    let log = site.read("log");
    let streams: Vec<_> = log.lines().collect();
    assert_eq!(streams[..3], streams[3..]);
}

#[test]
fn no_capture_stores_the_exit_code_and_no_output() {
    let site = Site::shared();
    let (flags, job) = ("--key k --no-capture", "echo sesame; echo sesame >&2; gate; exit 3");
    let leader = site.leader("a", flags, job);
    let followers = ["a", "b"].map(|machine| site.follower(machine, flags, job));
    leader.wait_for_stderr("sesame");
    site.shell("grep -rl sesame a jobs.db*").assert_exit(1, "");
    site.open_gate();
    leader.end().assert_exit(3, "sesame\n");
    for follower in followers {
        follower.end().assert_exit(3, "");
    }
    site.run(flags, job).assert_exit(3, "");
    site.shell("grep -rl sesame a jobs.db*").assert_exit(1, "");
    assert_eq!(site.runs(), 1);
}

#[test]
fn no_capture_enforces_the_time_limit() {
    let site = Site::new();
    site.run("--no-capture --time-limit 200ms", "gate")
        .assert_exit(124, "")
        .assert_stderr("time limit");
}

#[test]
fn command_that_expects_output_rejects_an_uncaptured_result() {
    let site = Site::shared();
    let leader = site.leader("a", "--key k --no-capture", GATED);
    let followers = ["a", "b"].map(|machine| site.follower(machine, "--key k", GATED));
    site.open_gate();
    leader.end().assert_exit(0, "begin 1\nend 1\n");
    for follower in followers {
        follower.end().assert_exit(125, "").assert_stderr("its output was not stored");
    }
    site.run("--key k", GATED).assert_exit(125, "").assert_stderr("The job exited with 0");
}

#[test]
fn replay_exits_with_125_only_if_stdout_is_truncated() {
    // Memcached stores at most 1 MiB, which keeps the output small.
    let site = Site::over_server("MEMCACHED");
    let flags = format!("--key {} --ttl 1h", site.dir.display());
    assert!(site.run(&flags, "seq 400000").status.success());
    assert_eq!(site.run(&flags, "").assert_stderr("stdout is truncated").status.code(), Some(125));
    let inspected =
        site.shell(&format!("$PROGRAM inspect --key {} --response", site.dir.display()));
    assert_eq!(inspected.assert_stderr("stdout is truncated").status.code(), Some(1));
    site.run(&format!("{flags} --no-capture"), "").assert_exit(0, "").assert_no_stderr();

    site.run(&format!("{flags} --anew"), "echo result; seq 400000 >&2").assert_exit(0, "result\n");
    site.run(&flags, "").assert_exit(0, "result\n").assert_stderr("are omitted");
}
