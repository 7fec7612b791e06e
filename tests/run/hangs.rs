//! One job hangs, and overlapping commands give up early.

use crate::harness::{Ended, Site, Started, wait_until};

/// Only the first run of this job hangs.
const JOB: &str = "[ $run != 1 ] || gate; echo $run";

/// Runs overlapping commands that wait only briefly.
fn run_impatient_commands(site: &Site, flags: &str) -> [Ended; 3] {
    let flags = format!("{flags} --wait 100ms");
    ["a", "b", "c"].map(|machine| site.start(machine, &flags, JOB)).map(Started::end)
}

/// Starts the run that hangs, and waits until other commands can name its process.
fn start_hung_run(site: &Site, flags: &str) -> (Started, String) {
    let leader = site.leader("a", flags, JOB);
    let process = format!("(process {},", leader.child.id());
    wait_until("the checkpoint", || site.shell("$PROGRAM inspect --key k").out.contains(&process));
    (leader, process)
}

#[test]
fn hung_job_is_reported_and_runs_once() {
    let site = Site::shared();
    let (leader, process) = start_hung_run(&site, "--key k");
    for ended in run_impatient_commands(&site, "--key k") {
        ended.assert_exit(120, "").assert_stderr(&process).assert_stderr("--time-limit");
        assert_eq!(ended.err.lines().count(), 1, "{}", ended.err);
    }
    // These commands expect to meet a healthy run, so they do not suggest that it hangs.
    site.run("--key k --skip", JOB).assert_exit(0, "").assert_no_stderr();
    let polled = site.run("--key k --wait 0", JOB);
    assert!(!polled.assert_exit(120, "").err.contains("--time-limit"), "{}", polled.err);
    assert_eq!(site.runs(), 1);

    leader.signal(libc::SIGTERM);
    leader.end();
    site.run("--key k", JOB).assert_exit(0, "2\n");
    site.open_gate();
}

#[test]
fn hung_job_is_stopped_at_its_time_limit_and_runs_again() {
    let site = Site::shared();
    let leader = site.leader("a", "--key k --time-limit 2s", JOB);
    wait_until("the next run", || {
        let mut is_answered = false;
        for ended in run_impatient_commands(&site, "--key k") {
            match ended.status.code() {
                Some(0) => is_answered = ended.out == "2\n",
                Some(120) => _ = ended.assert_stderr("timed out after waiting"),
                _ => _ = ended.assert_exit(124, ""),
            }
        }
        is_answered
    });
    leader.end().assert_exit(124, "").assert_stderr("time limit of 2s");
    assert_eq!(site.runs(), 2);
}

#[test]
fn hung_job_with_at_most_once_is_reported_and_never_repeated() {
    let site = Site::shared();
    let (leader, process) = start_hung_run(&site, "--key k --at-most-once");
    // The leader's flag also applies to commands that lack it.
    for flags in ["--key k --at-most-once", "--key k"] {
        for ended in run_impatient_commands(&site, flags) {
            ended.assert_exit(120, "").assert_stderr(&process);
            assert!(!ended.err.contains("--time-limit"), "{}", ended.err);
        }
    }

    leader.signal(libc::SIGTERM);
    leader.end();
    for ended in run_impatient_commands(&site, "--key k") {
        ended.assert_exit(122, "").assert_stderr("may have taken effect");
    }
    assert_eq!(site.runs(), 1);
    site.open_gate();
}
