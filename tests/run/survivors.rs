//! A takeover stops the programs that the lost run has left on its machine.

use crate::harness::{GATE_WITH_TRAPS, Site, is_gone, wait_until};

const FLAGS: &str = "--key k --ttl 0 --no-capture --lease 1s";

/// A program that writes its process ID to the file `name`, and then waits for the gate.
fn program(name: &str) -> String {
    format!("sh -c 'echo $$ >{name}; exec flock -s gate true'")
}

/// Runs a job until it has written these files, and then kills only onceflight.
fn lose_run(site: &Site, flags: &str, job: &str, files: &[&str]) {
    let leader = site.leader("a", flags, job);
    wait_until("the programs", || files.iter().all(|file| site.read(file).ends_with('\n')));
    // A follower reports the run only once the leader has written its checkpoint.
    site.follower("a", FLAGS, "true").kill();
    leader.signal(libc::SIGKILL);
    leader.end();
}

/// Returns a job that prints each of these files whose process is still running.
fn print_running(files: &str) -> String {
    let is_running = "grep -qs '^State:.[^Z]' /proc/$(cat $file)/status";
    format!("for file in {files}; do if {is_running}; then echo $file; fi; done")
}

#[test]
fn takeover_stops_survivors_except_daemons() {
    let site = Site::new();
    let child = program("child");
    let daemon = program("daemon");
    let without_environment = program("unmarked");
    let job = format!("{child} & setsid {daemon} & (env -i {without_environment}; true) & wait");
    lose_run(&site, FLAGS, &job, &["child", "daemon", "unmarked"]);
    site.run(FLAGS, &print_running("child daemon unmarked")).assert_exit(0, "daemon\n");
}

#[test]
fn takeover_spares_the_programs_of_other_runs() {
    let site = Site::new();
    site.run(FLAGS, &format!("{} &", program("server"))).assert_exit(0, "");
    let _other = site.leader("a", "--key other", &program("other"));
    lose_run(&site, FLAGS, &format!("{} & wait", program("child")), &["server", "other", "child"]);
    site.run(FLAGS, &print_running("server other child")).assert_exit(0, "server\nother\n");
}

#[test]
fn at_most_once_lets_survivors_finish_until_anew() {
    let site = Site::new();
    let job = format!("{} & wait", program("child"));
    lose_run(&site, &format!("{FLAGS} --at-most-once"), &job, &["child"]);
    site.run(FLAGS, "true").assert_exit(122, "");
    assert!(!is_gone(&site.read("child")));
    site.run(&format!("{FLAGS} --anew"), &print_running("child")).assert_exit(0, "");
}

#[test]
fn interrupted_takeover_leaves_the_survivors_to_the_next_one() {
    let site = Site::new();
    // This program survives the first SIGTERM.
    let trap = "trap 'trap - TERM; echo >signalled' TERM";
    site.write("slow.sh", &format!("{trap}; echo $$ >child; {GATE_WITH_TRAPS}"));
    lose_run(&site, FLAGS, "sh slow.sh & wait", &["child"]);
    let interrupted = site.start("a", FLAGS, "true");
    wait_until("the signal", || !site.read("signalled").is_empty());
    interrupted.signal(libc::SIGINT);
    interrupted.end();
    assert_eq!(site.runs(), 1);
    site.run(FLAGS, &print_running("child")).assert_exit(0, "");
}
