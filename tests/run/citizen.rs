//! Signals, terminals, pipes and programs in the background are as without onceflight.

use std::io::Write;
use std::os::unix::process::ExitStatusExt;

use libc::{SIGHUP, SIGINT, SIGKILL, SIGTERM, SIGUSR1};

use crate::harness::{GATED, PROGRAM, Site, is_gone};
use crate::patience::wait_until;

#[test]
fn signals_reach_the_job() {
    let site = Site::new();
    let job = "trap 'echo noted' USR1; trap 'echo bye; exit 9' TERM; echo ready; gate";
    let leader = site.leader("a", "", job);
    leader.prints("ready");
    leader.signal(SIGUSR1);
    leader.prints("noted");
    leader.signal(SIGTERM);
    leader.end().is(9, "ready\nnoted\nbye\n").was_quiet();
}

#[test]
fn an_interrupted_leader_ends_its_job_and_hands_over_at_once() {
    let site = Site::shared();
    let job = "[ $run = 2 ] || { sleep 600 & echo $!; wait; }; echo end $run";
    let leader = site.leader("a", "--lease 1h", job);
    leader.prints("\n");
    let follower = site.follower("b", "", job);
    leader.signal(SIGTERM);
    let ended = leader.end();
    assert_eq!(ended.status.signal(), Some(SIGTERM));
    assert!(is_gone(&ended.out));
    follower.end().is(0, "end 2\n").said("takes over");
}

#[test]
fn an_interrupted_follower_ends_alone() {
    let site = Site::new();
    let (leader, follower) = (site.leader("a", "", GATED), site.follower("a", "", GATED));
    follower.signal(SIGINT);
    assert_eq!(follower.end().status.signal(), Some(SIGINT));
    site.open_gate();
    leader.end().is(0, "begin 1\nend 1\n");
}

#[test]
fn the_job_dies_with_onceflight() {
    let site = Site::new();
    let leader = site.leader("a", "", "echo $$; gate");
    leader.prints("\n");
    leader.signal(SIGKILL);
    let job = leader.end().out;
    wait_until("the job's end", || is_gone(&job));
}

#[test]
fn what_nohup_ignores_the_job_ignores() {
    let site = Site::new();
    let job = "echo ready; while [ -e closed ]; do sleep 0.05; done; kill -HUP $$; echo alive";
    let leader = site.spawn(site.command("a", "nohup").args([PROGRAM, "run", "sh", "-c", job]));
    leader.prints("ready");
    leader.signal(SIGHUP);
    site.open_gate();
    leader.end().is(0, "ready\nalive\n");
}

#[test]
fn in_a_terminal_the_job_has_one_with_its_size_and_keys() {
    let site = Site::new();
    let job = "trap 'echo interrupted; exit 4' INT; [ -t 1 ] && [ -t 2 ] && stty size <&1
        read -r name; echo hello $name; while :; do sleep 0.05; done";
    site.write("job", job);
    let (typed, mut keys) = std::io::pipe().unwrap();
    let line = "stty rows 11 cols 77 -echo; exec $PROGRAM run sh job";
    let mut script = site.command("a", "script");
    let terminal =
        site.spawn(script.env("SHELL", "/bin/sh").args(["-qec", line, "/dev/null"]).stdin(typed));
    terminal.prints("11 77");
    keys.write_all(b"Ada\n").unwrap();
    terminal.prints("hello");
    keys.write_all(b"\x03").unwrap();
    terminal.end().is(4, "11 77\r\nhello Ada\r\ninterrupted\r\n");
}

#[test]
fn a_reader_that_has_enough_ends_the_job_and_leaves_no_result() {
    let site = Site::new();
    site.shell("$PROGRAM run --key k yes | head -n 1").is(0, "y\n").was_quiet();
    site.shell("$PROGRAM run --key k seq 100000 >/dev/null").is(0, "").was_quiet();
    site.shell("$PROGRAM run --key k true | head -n 1").is(0, "1\n").was_quiet();
}

#[test]
fn a_full_disk_is_an_error_and_others_get_the_output() {
    let site = Site::new();
    site.shell("$PROGRAM run --key k echo report >/dev/full").is(125, "").said("can't be written");
    site.shell("$PROGRAM run --key k true").is(0, "report\n");
}

#[test]
fn a_server_that_the_job_starts_lives_on_and_holds_nobody_up() {
    let site = Site::new();
    site.run("", "{ gate; echo late; echo yes >alive; } & echo started").is(0, "started\n");
    site.open_gate();
    wait_until("the server", || {
        site.read("alive") == "yes\n" && site.read("0.out").contains("late")
    });
}
