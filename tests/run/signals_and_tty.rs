//! Signals, terminals, pipes and background processes behave as they do without onceflight.

use std::fs::File;
use std::io::{self, Write};
use std::os::unix::process::ExitStatusExt;

use libc::{SIGHUP, SIGINT, SIGKILL, SIGQUIT, SIGTERM, SIGUSR1};

use crate::harness::{GATE_WITH_TRAPS, GATED, PROGRAM, Site, Started, is_gone, wait_until};

#[test]
fn signals_reach_the_job() {
    let site = Site::new();
    let job = &format!(
        "trap 'echo noted' USR1; trap 'echo bye; exit 9' TERM; echo ready; {GATE_WITH_TRAPS}"
    );
    let leader = site.leader("a", "", job);
    leader.wait_for_stdout("ready");
    leader.signal(SIGUSR1);
    leader.wait_for_stdout("noted");
    leader.signal(SIGTERM);
    leader.end().assert_exit(9, "ready\nnoted\nbye\n").assert_no_stderr();
}

#[test]
fn interrupted_leader_stops_its_job_and_hands_over_immediately() {
    let site = Site::shared();
    let job = "[ $run = 2 ] || { sleep 600 & echo $!; wait; }; echo end $run";
    let leader = site.leader("a", "--lease 1h", job);
    leader.wait_for_stdout("\n");
    let follower = site.follower("b", "", job);
    leader.signal(SIGTERM);
    let ended = leader.end();
    assert_eq!(ended.status.signal(), Some(SIGTERM));
    assert!(is_gone(&ended.out));
    follower.end().assert_exit(0, "end 2\n").assert_stderr("taking over");
}

#[test]
fn interrupting_a_follower_leaves_the_leader_running() {
    let site = Site::new();
    let (leader, follower) = (site.leader("a", "", GATED), site.follower("a", "", GATED));
    follower.signal(SIGINT);
    assert_eq!(follower.end().status.signal(), Some(SIGINT));
    site.open_gate();
    leader.end().assert_exit(0, "begin 1\nend 1\n");
}

#[test]
fn the_job_dies_with_onceflight() {
    let site = Site::new();
    let leader = site.leader("a", "", "echo $$; gate");
    leader.wait_for_stdout("\n");
    leader.signal(SIGKILL);
    let job = leader.end().out;
    wait_until("the job's end", || is_gone(&job));
}

#[test]
fn ignored_signals_are_inherited_by_the_job() {
    let site = Site::new();
    let job = "echo ready; flock -s gate true; kill -HUP $$; echo alive";
    let leader = site.spawn(site.command("a", "nohup").args([PROGRAM, "run", "sh", "-c", job]));
    leader.wait_for_stdout("ready");
    leader.signal(SIGHUP);
    site.open_gate();
    leader.end().assert_exit(0, "ready\nalive\n");
}

#[test]
fn job_gets_a_terminal_with_size_and_keyboard_signals() {
    let site = Site::new();
    let job = "trap 'echo interrupted; exit 4' INT; [ -t 1 ] && [ -t 2 ] && stty size <&1
        read -r name; echo hello $name; while :; do sleep 0.05; done";
    site.write("job", job);
    let (typed, mut keys) = io::pipe().unwrap();
    let line = "stty rows 11 cols 77 -echo; exec $PROGRAM run sh job";
    let mut script = site.command("a", "script");
    let terminal =
        site.spawn(script.env("SHELL", "/bin/sh").args(["-qec", line, "/dev/null"]).stdin(typed));
    terminal.wait_for_stdout("11 77");
    keys.write_all(b"Ada\n").unwrap();
    terminal.wait_for_stdout("hello");
    keys.write_all(b"\x03").unwrap();
    terminal.end().assert_exit(4, "11 77\r\nhello Ada\r\ninterrupted\r\n");
}

#[test]
fn closed_reader_does_not_affect_the_job() {
    for (begin, code) in [("", 0), ("", 3), ("trap '' PIPE;", 0)] {
        let site = Site::new();
        site.write("job", &format!("echo >>runs; {begin} seq 30000; exit {code}"));
        site.shell("$PROGRAM run --key k sh job | head -n 1")
            .assert_exit(0, "1\n")
            .assert_no_stderr();
        let replayed = site.shell("$PROGRAM run --key k sh job");
        assert_eq!((replayed.status.code(), replayed.out.lines().count()), (Some(code), 30_000));
        assert_eq!(site.runs(), 1);
    }
    let line = "$PROGRAM run --time-limit 1s sh -c 'while echo; do sleep 0.05; done' | true";
    Site::new().shell(line).assert_exit(0, "").assert_stderr("time limit");
}

/// Starts a leader that writes both streams to a pipe with no reader yet.
fn unread_leader(site: &Site, flags: &str, job: &str) -> (Started, File) {
    site.shell("mkfifo pipe").assert_exit(0, "");
    site.write("job", &format!("echo >>runs; {job}"));
    let line = format!("exec $PROGRAM run {flags} sh job >pipe 2>&1");
    let leader = site.spawn(site.command("a", "sh").args(["-c", &line]));
    let pipe = File::open(site.dir.join("pipe")).unwrap();
    wait_until("the spool directory", || site.dir.join("a/onceflight/output").exists());
    (leader, pipe)
}

#[test]
fn a_slow_reader_neither_delays_nor_shortens_the_result() {
    for is_ended in [false, true] {
        let site = Site::new();
        let (leader, mut pipe) = unread_leader(&site, "--key k", "head -c 120000 /dev/zero");
        assert_eq!(site.run("--key k", "").bytes.len(), 120_000);
        if is_ended {
            leader.signal(SIGTERM);
            assert_eq!(leader.end().status.signal(), Some(SIGTERM));
        } else {
            assert_eq!(io::copy(&mut pipe, &mut io::sink()).unwrap(), 120_000);
            leader.end().assert_exit(0, "");
        }
        assert_eq!(site.run("--key k", "").bytes.len(), 120_000);
        assert_eq!(site.runs(), 1);
    }
}

#[test]
fn slow_reader_throttles_the_job_within_its_time_limit() {
    let site = Site::new();
    let flags = "--key k --at-most-once --time-limit 1s";
    let (leader, _pipe) = unread_leader(&site, flags, "exec yes");
    let follower = site.run("--key k", "");
    assert_eq!(follower.assert_stderr("time limit").status.code(), Some(124));
    assert!(follower.bytes.len() < 4 << 20);
    leader.end().assert_exit(124, "");
}

#[test]
fn failure_after_a_trapped_signal_is_cached() {
    for signal in [SIGHUP, SIGQUIT] {
        let site = Site::new();
        let job = &format!("trap 'echo noted' HUP QUIT; echo ready; {GATE_WITH_TRAPS}; exit 3");
        let leader = site.leader("a", "--key k", job);
        leader.wait_for_stdout("ready");
        leader.signal(signal);
        leader.wait_for_stdout("noted");
        site.open_gate();
        leader.end().assert_exit(3, "ready\nnoted\n");
        site.run("--key k", job).assert_exit(3, "ready\nnoted\n");
    }
}

#[test]
fn job_killed_by_sighup_counts_as_interrupted() {
    let site = Site::new();
    let leader = site.leader("a", "--key k --at-most-once", GATED);
    leader.signal(SIGHUP);
    assert_eq!(leader.end().status.signal(), Some(SIGHUP));
    site.run("--key k --at-most-once", GATED).assert_exit(122, "");
}

#[test]
fn a_full_disk_is_an_error_and_others_get_the_output() {
    let site = Site::new();
    site.shell("$PROGRAM run --key k echo report >/dev/full")
        .assert_exit(125, "")
        .assert_stderr("can't be written");
    site.shell("$PROGRAM run --key k true").assert_exit(0, "report\n");
}

#[test]
fn daemon_started_by_the_job_survives_and_blocks_no_command() {
    let site = Site::new();
    site.run("", "{ gate; echo late; echo yes >alive; } & echo started")
        .assert_exit(0, "started\n");
    site.open_gate();
    wait_until("the server", || {
        site.read("alive") == "yes\n" && site.read("0.out").contains("late")
    });
}
