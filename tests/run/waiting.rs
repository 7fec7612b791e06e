//! `--wait`, and the notice that a waiting command prints.

use crate::harness::{GATED, Site};

#[test]
fn wait_times_out_with_120_and_leaves_the_run_alone() {
    let site = Site::shared();
    let leader = site.leader("a", "--key k", GATED);
    for flags in ["--wait 0", "--wait 200ms", "--wait 200ms --anew"] {
        let timed_out = site.start("b", &format!("--key k {flags}"), GATED).end();
        timed_out.assert_exit(120, "").assert_stderr("timed out after waiting");
    }
    let patient = site.follower("b", "--key k --wait 1h", GATED);
    site.open_gate();
    for command in [leader, patient] {
        command.end().assert_exit(0, "begin 1\nend 1\n");
    }
    site.run("--key k --wait 0", GATED).assert_exit(0, "begin 1\nend 1\n");
}

#[test]
fn wait_limits_waiting_for_a_failure_to_expire() {
    let site = Site::new();
    // A result that is about to expire is not dropped, because that could hit the next run.
    site.run("--key short --ttl 15s", "exit 3").assert_exit(3, "");
    site.run("--key short --retry-failed --wait 0", "true").assert_exit(120, "");
    site.run("--key long --ttl 1h", "exit 3").assert_exit(3, "");
    site.run("--key long --retry-failed --wait 0", "echo again").assert_exit(0, "again\n");
}

#[test]
fn wait_does_not_limit_the_job() {
    Site::new().run("--wait 0", "sleep 0.2; echo done").assert_exit(0, "done\n").assert_no_stderr();
}

#[test]
fn waiting_command_names_the_host_only_on_a_terminal() {
    let site = Site::new();
    let leader = site.leader("a", "--key k", GATED);
    let redirected = site.start("a", "--key k", GATED);
    redirected.wait_for_stdout("begin 1");
    let terminal = site.in_terminal("$PROGRAM run --key k true");
    let host = site.shell("uname -n").out;
    terminal.wait_for_stdout(&format!(
        "waiting for the run on {} (process {}",
        host.trim(),
        leader.child.id()
    ));
    site.open_gate();
    redirected.end().assert_exit(0, "begin 1\nend 1\n").assert_no_stderr();
    assert!(terminal.end().status.success());
}
