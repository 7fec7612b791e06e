//! The exit code of a command that has streamed part of a run, after which the job runs again.

use crate::harness::{GATED, Site, Started, wait_until};

const BOTH_RUNS: &str = "begin 1\nbegin 2\nend 2\n";

/// Interrupts a leader, so that another command takes over without waiting for the lease.
fn interrupt(leader: Started) {
    leader.signal(libc::SIGTERM);
    leader.end();
}

/// One follower takes over, and the other follows it.
#[test]
fn stdout_of_two_runs_replaces_only_a_success() {
    for (job_code, expected_code) in [(0, 125), (3, 3)] {
        let site = Site::new();
        let job = format!("{GATED}; exit {job_code}");
        let leader = site.leader("a", "--key k", &job);
        let followers = [(); 2].map(|()| site.follower("a", "--key k", &job));
        for follower in &followers {
            follower.wait_for_stdout("begin 1");
        }
        interrupt(leader);
        site.open_gate();
        for ended in followers.map(Started::end) {
            ended.assert_exit(expected_code, BOTH_RUNS);
            assert_eq!(ended.err.contains("stdout begins with"), job_code == 0, "{}", ended.err);
        }
        site.run("--key k", &job).assert_exit(job_code, "begin 2\nend 2\n");
    }
}

#[test]
fn lost_run_that_printed_only_to_stderr_keeps_the_exit_code() {
    let site = Site::new();
    let job = "echo begin $run >&2; gate; echo end $run";
    let leader = site.leader("a", "", job);
    let follower = site.follower("a", "", job);
    follower.wait_for_stderr("begin 1");
    interrupt(leader);
    site.open_gate();
    follower.end().assert_exit(0, "end 2\n");
}

#[test]
fn only_terminals_and_logs_keep_the_exit_code() {
    for (redirection, expected_code) in [
        ("2>log", 0),
        ("2>log >/dev/null", 0),
        (">log 2>&1", 0),
        (">>log 2>>log", 0),
        ("2>&1 | cat >log", 0),
        ("2>log >backup", 125),
        ("2>log | cat", 125),
        ("2>log >/dev/zero", 125),
    ] {
        let site = Site::new();
        let leader = site.leader("a", "--key k", GATED);
        leader.wait_for_stdout("begin 1");
        let command = "$PROGRAM run -v --key k -- echo again; echo $? >code";
        let follower = site.in_terminal(&format!("({command}) {redirection}"));
        wait_until("the follower", || site.read("log").contains("waiting for"));
        interrupt(leader);
        follower.end();
        assert_eq!(site.read("code"), format!("{expected_code}\n"), "{redirection}");
        assert!(site.read("log").contains("the output restarts"), "{redirection}");
    }
}

/// The follower misses the second run. It finds that run's result after a command with `--anew` has
/// failed to start its job, and has stored the result again.
#[test]
fn restored_result_does_not_continue_the_output_of_a_lost_run() {
    // SQLite would not work here, because a process that is paused during a write keeps its lock.
    let site = Site::over_server("REDIS");
    let flags = format!("--key {}", site.dir.display());
    let leader = site.leader("a", &flags, GATED);
    let follower = site.follower("a", &flags, GATED);
    follower.wait_for_stdout("begin 1");
    follower.signal(libc::SIGSTOP);
    interrupt(leader);
    site.open_gate();
    site.run(&flags, GATED).assert_exit(0, "begin 2\nend 2\n");
    site.shell(&format!("$PROGRAM run {flags} --anew -- ./missing")).assert_exit(127, "");
    follower.signal(libc::SIGCONT);
    follower.end().assert_exit(125, BOTH_RUNS);
}
