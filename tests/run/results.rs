//! Result caching, and the flags that control it.

use crate::harness::{FAKETIME, GATED, PROGRAM, Site, is_gone};

/// Runs a job with a fake UTC clock. The store is a server with its own clock.
fn at(site: &Site, time: &str, flags: &str, script: &str) -> std::process::Command {
    let mut command = site.command("a", FAKETIME);
    command.env("FAKETIME_DONT_FAKE_MONOTONIC", "1").arg(format!("{time} UTC")).arg(PROGRAM);
    command.arg("run").args(flags.split(' ')).args(["sh", "-c", script]);
    command
}

const COUNT: &str = "echo >>runs; wc -l <runs";

#[test]
fn once_a_day_uses_one_time_zone_on_all_machines() {
    let site = Site::over_server("POSTGRES");
    for (time, machine, run) in [
        ("2026-05-07 00:10", "UTC0", "1\n"),
        ("2026-05-07 22:50", "JST-9", "1\n"),
        ("2026-05-08 00:10", "EST5", "2\n"),
        ("2026-05-07 23:59", "UTC0", "2\n"), // this machine's clock is behind
    ] {
        site.spawn(at(&site, time, "--once-a day", COUNT).env("TZ", machine))
            .end()
            .assert_exit(0, run)
            .assert_no_stderr();
    }
    site.spawn(&mut at(&site, "2026-05-08 15:10", "--once-a day --zone JST-9", COUNT))
        .end()
        .assert_exit(0, "3\n");
}

/// If two machines invalidated yesterday's result, the second would invalidate today's run.
#[test]
fn concurrent_commands_in_a_new_period_run_once() {
    let site = Site::over_server("POSTGRES");
    site.spawn(&mut at(&site, "2026-05-07 03:00", "--once-a day", COUNT))
        .end()
        .assert_exit(0, "1\n");
    let next = |_| site.spawn(&mut at(&site, "2026-05-08 03:00", "--once-a day", COUNT));
    for one in (0..8).map(next).collect::<Vec<_>>() {
        one.end().assert_exit(0, "2\n");
    }
}

#[test]
fn lost_run_blocks_only_its_own_period() {
    let site = Site::over_server("POSTGRES");
    let job =
        "echo >>runs; [ $(wc -l <runs) = 1 ] && kill -TERM $PPID && exec sleep 600; echo done";
    let run = |time| site.spawn(&mut at(&site, time, "--once-a day --at-most-once", job)).end();
    assert!(!run("2026-05-07 03:00").status.success());
    run("2026-05-07 04:00").assert_exit(122, "").assert_stderr("--anew");
    run("2026-05-08 03:00").assert_exit(0, "done\n").assert_stderr("taking over");
}

#[test]
fn key_caches_the_result_and_is_stored_verbatim() {
    let site = Site::new();
    let key = "'Käse für \"all\"'";
    site.shell(&format!("$PROGRAM run --key {key} echo first"))
        .assert_exit(0, "first\n")
        .assert_no_stderr();
    site.shell(&format!("$PROGRAM run --key {key} echo second"))
        .assert_exit(0, "first\n")
        .assert_no_stderr();
    let record = site.shell(&format!("$PROGRAM inspect --key {key}")).out;
    for part in ["key          Käse für \"all\"\n", "expires in   79", "run on", "exit code    0"]
    {
        assert!(record.contains(part), "{record}");
    }
    site.shell(&format!("$PROGRAM inspect --key {key} --response")).assert_exit(0, "first\n");
    site.shell(&format!("$PROGRAM evict --key {key}")).assert_exit(0, "evicted\n");
    site.shell(&format!("$PROGRAM evict --key {key}"))
        .assert_exit(1, "")
        .assert_stderr("no such record of a job");
    site.shell(&format!("$PROGRAM run --key {key} echo third")).assert_exit(0, "third\n");
}

/// A TTL that counted from the job's end would make a long nightly job skip every second night.
#[test]
fn default_ttl_is_22_hours_from_the_start_of_the_job() {
    let site = Site::over_server("POSTGRES");
    let key = site.dir.display();
    // The job moves the clock of onceflight ten hours forward.
    site.write("clock", "+0");
    let line = format!(
        "env -u FAKETIME FAKETIME_TIMESTAMP_FILE=clock FAKETIME_NO_CACHE=1 \
         $PROGRAM run --key {key} -- sh -c 'echo +10h >next; mv next clock'"
    );
    let mut command = site.command("a", FAKETIME);
    command.env("FAKETIME_DONT_FAKE_MONOTONIC", "1").args(["-f", "+0", "sh", "-c", &line]);
    site.spawn(&mut command).end().assert_exit(0, "");
    let record = site.shell(&format!("$PROGRAM inspect --key {key}")).out;
    let left = record.split("expires in").nth(1).and_then(|it| it.split_whitespace().next());
    let hours = left.expect(&record).parse::<f64>().unwrap() / 3600.0;
    assert!((11.5..=12.0).contains(&hours), "{record}");
}

#[test]
fn replay_is_announced_only_on_a_terminal_or_with_verbose() {
    let site = Site::new();
    site.run("--key k", "echo first").assert_exit(0, "first\n").assert_no_stderr();
    site.run("--key k", "echo second").assert_exit(0, "first\n").assert_no_stderr();
    site.run("--key k -v", "echo second")
        .assert_exit(0, "first\n")
        .assert_stderr("replaying the cached result");
    let terminal = site.in_terminal("$PROGRAM run --key k echo second").end();
    assert!(terminal.out.contains("replaying the cached result"), "{}", terminal.out);
}

#[test]
fn a_damaged_record_can_be_evicted() {
    let site = Site::new();
    site.shell("$PROGRAM run --key k echo first").assert_exit(0, "first\n");
    let damage = "import sqlite3, sys; sqlite3.connect(sys.argv[1]).executescript('PRAGMA ignore_check_constraints = 1; UPDATE onceflight_records SET state = 9')";
    site.shell(&format!("python3 -c \"{damage}\" $XDG_STATE_HOME/onceflight/run.db"))
        .assert_exit(0, "");
    site.shell("$PROGRAM inspect --key k").assert_exit(1, "").assert_stderr("evict the record");
    site.shell("$PROGRAM evict --key k").assert_exit(0, "evicted\n");
    site.shell("$PROGRAM run --key k echo second").assert_exit(0, "second\n");
}

#[test]
fn failure_is_cached_unless_retry_failed_is_set() {
    let site = Site::new();
    let job = "echo $run; exit 7";
    site.run("--key kept", job).assert_exit(7, "1\n").assert_no_stderr();
    site.run("--key kept", job).assert_exit(7, "1\n").assert_stderr("--anew runs it again");
    site.run("--key kept --anew", job).assert_exit(7, "2\n").assert_no_stderr();
    site.run("--key again --retry-failed", job).assert_exit(7, "3\n");
    site.run("--key again --retry-failed", "echo $run").assert_exit(0, "4\n");
    site.run("--key again --retry-failed", job).assert_exit(0, "4\n");
    site.run("--key kept --retry-failed", "echo $run").assert_exit(0, "5\n").assert_no_stderr();
    site.run("--key once --at-most-once", job).assert_exit(7, "6\n");
    site.run("--key once --retry-failed", job).assert_exit(7, "6\n");
}

#[test]
fn skip_returns_immediately_and_anew_waits() {
    let site = Site::new();
    let leader = site.leader("a", "--key k", GATED);
    site.run("--key k --skip", GATED).assert_exit(0, "").assert_no_stderr();
    let anew = site.follower("a", "--key k --anew", GATED);
    anew.wait_for_stderr(&format!("(process {}, since 20", leader.child.id()));
    site.run("--key k --skip --verbose", GATED)
        .assert_exit(0, "")
        .assert_stderr("skipping: the run on");
    assert_eq!(site.runs(), 1);
    site.open_gate();
    leader.end().assert_exit(0, "begin 1\nend 1\n");
    anew.end().assert_exit(0, "begin 2\nend 2\n");
    site.run("--key k", GATED).assert_exit(0, "begin 2\nend 2\n");
}

#[test]
fn skip_does_not_invalidate_a_result() {
    let site = Site::new();
    let leader = site.leader("a", "--key k", GATED);
    site.run("--key k --skip --anew", GATED).assert_exit(0, "");
    site.open_gate();
    leader.end().assert_exit(0, "begin 1\nend 1\n");
    site.run("--key k", GATED).assert_exit(0, "begin 1\nend 1\n");
    site.run("--key k --skip --anew", GATED).assert_exit(0, "begin 2\nend 2\n");
}

#[test]
fn time_limit_stops_all_descendants() {
    let site = Site::new();
    let job = "(setsid sleep 600 & echo $! >orphan); sleep 600 & echo $! >child; wait";
    site.run("--key k --time-limit 2s", job).assert_exit(124, "").assert_stderr("time limit of 2s");
    for process in ["orphan", "child"].map(|file| site.read(file)) {
        assert!(process.is_empty() || is_gone(&process));
    }
    site.run("--key k", "echo again").assert_exit(0, "again\n");
}

#[test]
fn followers_get_the_result_of_a_killed_job() {
    let site = Site::shared();
    let job = "gate; kill -KILL $$";
    let (leader, follower) = (site.leader("a", "--key k", job), site.follower("b", "--key k", job));
    site.open_gate();
    leader.end().assert_exit(137, "");
    follower.end().assert_exit(137, "");
    site.run("--key k --at-most-once", job).assert_exit(137, "");
    site.run("--key k --at-most-once", job).assert_exit(137, "");
    assert_eq!(site.runs(), 2);
}

#[test]
fn exit_code_137_from_a_script_is_cached() {
    let site = Site::new();
    for _ in 0..2 {
        site.run("--key k", "echo $run; sh -c 'kill -KILL $$'; exit $?").assert_exit(137, "1\n");
    }
}

#[test]
fn job_runs_without_the_store_only_with_anyway() {
    let server = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let site = Site::over(&format!("postgres://ada:sesame@{}/jobs", server.local_addr().unwrap()));
    std::thread::spawn(move || server.incoming().for_each(drop)); // closes every connection
    let rejected = site.run("--wait 1s", "echo $run");
    assert!(
        !rejected
            .assert_exit(121, "")
            .assert_stderr("127.0.0.1")
            .assert_stderr("--anyway")
            .err
            .contains("sesame")
    );
    site.run("--anyway", "echo $run; exit 5")
        .assert_exit(5, "1\n")
        .assert_stderr("running without the store");
}

#[test]
fn invalid_command_line_is_reported_and_runs_nothing() {
    let site = Site::new();
    for (flags, expected) in [
        ("--once-a fortnight", "a period is"),
        ("--once-a day --zone Mars/Olympus", "no such zone"),
        ("--once-a day --zone UTC+8", "name a zone"),
        ("--once-a 1M", "minutes or months"),
        ("--ttl 1M", "minutes or months"),
        ("--once-a day --ttl 1h", "cannot be used with"),
        ("--skip --wait 1s", "cannot be used with"),
        ("--retry-faild", "--retry-failed"),
        ("--zone UTC", "requires --once-a"),
        ("--key", "--key has no value"),
        ("--lease 0", "--lease"),
        ("--time-limit 0", "--time-limit"),
        ("--store nowhere:x --anyway", "there is no store for this URL"),
        ("--quick", "--quick"),
    ] {
        site.run(flags, "true").assert_exit(125, "").assert_stderr(expected);
    }
    site.shell("ONCEFLIGHT_STORE= $PROGRAM run true")
        .assert_exit(125, "")
        .assert_stderr("ONCEFLIGHT_STORE is empty");
    site.shell("$PROGRAM run").assert_exit(125, "").assert_stderr("<COMMAND>");
    assert_eq!(site.runs(), 0);
}

#[test]
fn a_command_that_cant_be_started_leaves_no_result() {
    let site = Site::new();
    let line = "$PROGRAM run --key k --at-most-once -- ./job";
    site.shell(line).assert_exit(127, "").assert_stderr("no such file");
    site.write("job", "#!/bin/sh\necho done\n");
    site.shell(line).assert_exit(126, "").assert_stderr("can't be started");
    site.shell(&format!("chmod +x job; {line}")).assert_exit(0, "done\n").assert_no_stderr();
}
