//! `--skip` on Memcached, where a command has to watch a lease in order to see it expire.

use test_support::proxy::Proxy;
use test_support::servers::accepting_volatile;

use crate::harness::{Site, Started, wait_until};

/// Only the first run of this job blocks.
const JOB: &str = "[ $run != 1 ] || gate; echo $run";

/// No heartbeat is due during a test with this lease.
const LONG_LEASE: &str = "--lease 1h";

/// Returns a site with a single Memcached server, so that a proxy does not move the job's record.
fn memcached_site() -> Site {
    let mut site = Site::over_server("MEMCACHED");
    site.store = site.store.take().map(|url| accepting_volatile(url.split(',').next().unwrap()));
    site
}

/// Returns the flags of the recipe against overlapping runs, followed by `more`.
fn flags(site: &Site, more: &str) -> String {
    format!("--key {} --ttl 0 --skip {more}", site.dir.display())
}

/// Starts a leader, and waits for its checkpoint, because that write counts as a heartbeat.
fn start_leader(site: &Site, more_flags: &str) -> Started {
    let leader = site.leader("a", &flags(site, more_flags), JOB);
    let inspect = format!("$PROGRAM inspect --key {}", site.dir.display());
    let process = format!("(process {},", leader.child.id());
    wait_until("the checkpoint", || site.shell(&inspect).out.contains(&process));
    leader
}

/// Starts a command, and waits until it watches the leader.
fn start_watcher(site: &Site, more_flags: &str) -> Started {
    let watcher = site.start("b", &flags(site, &format!("--verbose {more_flags}")), JOB);
    watcher.wait_for_stderr("waiting for a heartbeat of the run on");
    watcher
}

/// Routes the site's later commands through a proxy.
fn add_proxy(site: &mut Site) -> Proxy {
    let (mut proxies, url) = Proxy::for_url(site.store.as_ref().unwrap());
    site.store = Some(url);
    proxies.remove(0)
}

#[test]
fn skip_takes_over_from_a_killed_leader() {
    let site = memcached_site();
    start_leader(&site, "--lease 2s").kill();
    // A command that is delayed for half a lease skips, so a slow machine needs several starts.
    wait_until("a takeover", || {
        let ended = site.run(&flags(&site, ""), JOB);
        let has_run = site.runs() > 1;
        if has_run {
            ended.assert_exit(0, "2\n").assert_stderr("taking over: the run on");
        }
        has_run
    });
    site.run(&flags(&site, ""), JOB).assert_exit(0, "3\n").assert_no_stderr();
}

#[test]
fn skip_reports_a_killed_leader_with_at_most_once() {
    let site = memcached_site();
    start_leader(&site, "--lease 2s --at-most-once").kill();
    wait_until("the report", || {
        let ended = site.run(&flags(&site, ""), JOB);
        assert_eq!(site.runs(), 1);
        ended.status.code() == Some(122) && ended.err.contains("may have taken effect")
    });
}

#[test]
fn skip_exits_silently_after_a_heartbeat() {
    let site = memcached_site();
    let leader = start_leader(&site, "--lease 10s");
    // The leader's lease applies, and not this command's shorter one.
    site.run(&flags(&site, "--lease 1s"), JOB).assert_exit(0, "").assert_no_stderr();
    site.open_gate();
    leader.end().assert_exit(0, "1\n").assert_no_stderr();
    assert_eq!(site.runs(), 1);
}

#[test]
fn skip_runs_nothing_if_the_watched_run_ends() {
    let finish: fn(&Site, &Started) = |site, _| site.open_gate();
    let interrupt: fn(&Site, &Started) = |_, leader| leader.signal(libc::SIGTERM);
    for (policy, end_run) in [("", finish), ("", interrupt), ("--at-most-once", interrupt)] {
        let site = memcached_site();
        let leader = start_leader(&site, &format!("{LONG_LEASE} {policy}"));
        let watcher = start_watcher(&site, "");
        end_run(&site, &leader);
        watcher.end().assert_exit(0, "");
        assert_eq!(site.runs(), 1);
        // An interrupted job may have left a process that waits at the gate.
        site.open_gate();
    }
}

#[test]
fn skip_runs_nothing_if_the_leader_changes() {
    let site = memcached_site();
    start_leader(&site, LONG_LEASE).kill();
    let watcher = start_watcher(&site, "");
    // The pause keeps the watcher from seeing the vacant key between the two leaders.
    watcher.signal(libc::SIGSTOP);
    site.shell(&format!("$PROGRAM evict --key {}", site.dir.display())).assert_exit(0, "evicted\n");
    // The shorter lease looks like the rest of the first leader's lease.
    site.leader("c", &flags(&site, "--lease 30min"), "gate").kill();
    watcher.signal(libc::SIGCONT);
    watcher.end().assert_exit(0, "");
    assert_eq!(site.runs(), 2);
}

#[test]
fn skip_runs_nothing_if_the_store_fails_during_the_watch() {
    let mut site = memcached_site();
    start_leader(&site, LONG_LEASE).kill();
    let proxy = add_proxy(&mut site);
    let watcher = start_watcher(&site, "--anyway");
    proxy.close();
    watcher.end().assert_exit(0, "");
    assert_eq!(site.runs(), 1);
}

#[test]
fn skip_does_not_watch_after_a_failed_connection() {
    let mut site = memcached_site();
    start_leader(&site, LONG_LEASE).kill();
    let proxy = add_proxy(&mut site);
    proxy.freeze();
    let command = site.start("b", &flags(&site, "--verbose"), JOB);
    command.wait_for_stderr("retrying");
    proxy.thaw();
    command.end().assert_exit(0, "").assert_stderr("skipping");
    assert_eq!(site.runs(), 1);
}

#[test]
fn skip_does_not_watch_on_other_stores() {
    let site = Site::shared();
    let _leader = start_leader(&site, LONG_LEASE);
    let skipped = site.run(&flags(&site, "--verbose"), JOB);
    assert!(!skipped.assert_exit(0, "").err.contains("heartbeat"), "{}", skipped.err);
}
