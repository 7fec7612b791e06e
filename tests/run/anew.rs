//! `--anew` commands share a run only if their command lines are equal.

use crate::harness::{GATED, Site};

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
    let site = Site::shared();
    let leader = site.leader("a", "--key k", GATED);
    let waiting = ["a", "b", "c"].map(|machine| site.follower(machine, "--key k --anew", GATED));
    site.open_gate();
    leader.end().assert_exit(0, "begin 1\nend 1\n");
    for command in waiting {
        command.end().assert_exit(0, "begin 2\nend 2\n");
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
