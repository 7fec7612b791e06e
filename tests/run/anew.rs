//! `--anew` commands share a run only if their command lines are equal, and change nothing unless
//! they run the job.

use crate::harness::{GATED, Site};
use crate::inspect::store_record;

#[test]
fn different_jobs_with_one_key_all_run_in_turn() {
    for (site, ttl) in [(Site::shared(), "0"), (Site::over_server("POSTGRES"), "1h")] {
        let flags = format!("--key {} --ttl {ttl} --anew", site.dir.display());
        let job = |name| format!("mkdir busy || exit 9; gate; echo {name}; rmdir busy");
        let leader = site.leader("a", &flags, &job("backup"));
        let waiting = [("a", "vacuum"), ("a", "reindex"), ("b", "analyze")]
            .map(|(machine, name)| (site.follower(machine, &flags, &job(name)), name));
        site.open_gate();
        leader.end().assert_exit(0, "backup\n");
        for (command, name) in waiting {
            command.end().assert_exit(0, &format!("{name}\n"));
        }
        assert_eq!(site.runs(), 4);
    }
}

#[test]
fn equal_jobs_share_one_new_run() {
    for (site, flags) in [
        (Site::shared(), ""),
        (Site::shared(), "--wait 1h"),
        (Site::over_server("POSTGRES"), "--wait 1h"),
        (Site::over_server("MYSQL"), "--ttl 0"),
        (Site::over_server("REDIS"), "--wait 1h --ttl 0"),
        (Site::over_server("MEMCACHED"), "--wait 1h"),
    ] {
        let flags = format!("--key {} --anew {flags}", site.dir.display());
        let leader = site.leader("a", &flags, GATED);
        let waiting = ["a", "a", "b", "c"].map(|machine| site.follower(machine, &flags, GATED));
        site.open_gate();
        leader.end().assert_exit(0, "begin 1\nend 1\n");
        for command in waiting {
            command.end().assert_exit(0, "begin 2\nend 2\n");
        }
    }
}

#[test]
fn anew_with_wait_runs_after_the_run_in_progress() {
    let site = Site::new();
    let leader = site.leader("a", "--key k --anew", GATED);
    let waiting = site.follower("a", "--key k --anew --wait 1h", GATED);
    site.open_gate();
    leader.end().assert_exit(0, "begin 1\nend 1\n");
    waiting.end().assert_exit(0, "begin 2\nend 2\n");
}

#[test]
fn interrupted_anew_keeps_the_result_of_the_run_in_progress() {
    let site = Site::new();
    let leader = site.leader("a", "--key k --at-most-once", GATED);
    let waiting = site.follower("a", "--key k --at-most-once --anew", GATED);
    waiting.signal(libc::SIGINT);
    assert!(!waiting.end().status.success());
    site.open_gate();
    leader.end().assert_exit(0, "begin 1\nend 1\n");
    site.run("--key k --at-most-once", GATED).assert_exit(0, "begin 1\nend 1\n");
}

#[test]
fn job_that_cannot_start_keeps_the_cached_result() {
    let servers = ["POSTGRES", "MYSQL", "REDIS", "MEMCACHED"].map(Site::over_server);
    for site in servers.into_iter().chain([Site::new()]) {
        let key = format!("--key {}", site.dir.display());
        site.run(&format!("{key} --ttl 1h"), "echo $run; exit 3").assert_exit(3, "1\n");
        for flags in ["--anew", "--anew --at-most-once", "--ttl 0", "--retry-failed"] {
            site.shell(&format!("$PROGRAM run {key} {flags} ./missing")).assert_exit(127, "");
            site.run(&key, "echo $run").assert_exit(3, "1\n");
        }
        let record = site.shell(&format!("$PROGRAM inspect {key}")).out;
        let left =
            record.split("expires in").nth(1).and_then(|rest| rest.split_whitespace().next());
        let seconds: f64 = left.expect(&record).parse().unwrap();
        assert!((1800.0..3700.0).contains(&seconds), "{record}");
        site.run(&format!("{key} --anew --wait 0"), "echo $run").assert_exit(0, "2\n");
    }
}

#[test]
fn anew_does_not_wait_for_a_result_to_expire() {
    let site = Site::new();
    site.run("--key k --ttl 15s", "echo $run").assert_exit(0, "1\n");
    site.run("--key k --anew --wait 0", "echo $run").assert_exit(0, "2\n");
}

#[test]
fn only_anew_replaces_an_unreadable_result() {
    let site = Site::shared();
    store_record(&site, "onceflight-run", "k", |_| b"a later format".to_vec());
    site.run("--key k --ttl 0", "echo $run").assert_exit(125, "").assert_stderr("later version");
    site.run("--key k --anew", "echo $run").assert_exit(0, "1\n");
}
