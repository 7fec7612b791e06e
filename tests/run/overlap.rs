//! Overlapping commands run the job once, and all get the same result.

use std::fs;

use crate::harness::{GATED, PROGRAM, Site};

fn assert_one_shared_run(site: &Site) {
    let job = "echo begin; echo warning >&2; gate; echo end; exit 3";
    let leader = site.leader("a", "", job);
    let (local, remote) = (site.follower("a", "", job), site.follower("b", "", job));
    local.wait_for_stdout("begin"); // the job is still running
    site.open_gate();
    assert_eq!(leader.end().assert_exit(3, "begin\nend\n").err, "warning\n");
    for follower in [local, remote] {
        follower
            .end()
            .assert_exit(3, "begin\nend\n")
            .assert_stderr("waiting for the run on")
            .assert_stderr("\nwarning\n");
    }
    assert_eq!(site.runs(), 1);
    site.run("", job).assert_exit(3, "begin\nend\n");
    assert_eq!(site.runs(), 2);
}

#[test]
fn commands_share_one_run_over_sqlite() {
    assert_one_shared_run(&Site::shared());
}

#[test]
fn commands_share_one_run_over_every_server() {
    for name in ["POSTGRES", "MYSQL", "REDIS", "REDIS_CLUSTER", "MEMCACHED"] {
        assert_one_shared_run(&Site::over_server(name));
    }
}

#[test]
fn concurrent_commands_create_the_default_store() {
    let site = Site::new();
    let commands: Vec<_> = (0..12).map(|_| site.start("a", "--verbose", GATED)).collect();
    for one in &commands {
        one.wait_for_stdout("begin 1");
    }
    site.open_gate();
    for one in commands {
        one.end().assert_exit(0, "begin 1\nend 1\n");
    }
    assert!(site.dir.join("a/onceflight/run.db").exists());
    assert_eq!(fs::read_dir(site.dir.join("a/onceflight/output")).unwrap().count(), 0);
}

#[test]
fn default_key_covers_arguments_and_directory_but_not_environment() {
    let site = Site::new();
    let inner = site.dir.join("inner");
    fs::create_dir(&inner).unwrap();
    let job = || site.job("a", "--ttl 1h", "echo $run $COLOUR; pwd -P | grep -o inner; true");
    site.spawn(job().env("COLOUR", "red")).end().assert_exit(0, "1 red\n");
    site.spawn(job().env("COLOUR", "blue")).end().assert_exit(0, "1 red\n");
    site.spawn(job().arg("more")).end().assert_exit(0, "2\n");
    site.spawn(job().current_dir(&inner)).end().assert_exit(0, "1\ninner\n");
}

#[test]
fn store_contains_the_program_name_but_no_arguments() {
    let site = Site::new();
    site.shell("$PROGRAM run --ttl 1h -- /bin/true --password sesame").assert_exit(0, "");
    site.shell("$PROGRAM run -- 'curl -u ada:sesame'").assert_exit(127, "").assert_stderr("sh -c");
    let listed = site.shell("$PROGRAM inspect").out;
    // On a slow machine, the second command's record is listed too.
    let is_completed = |line: &str| line.starts_with("true ") && line.contains("completed");
    assert!(listed.lines().any(is_completed), "{listed}");
    site.shell("grep -rl sesame a").assert_exit(1, "");
}

#[test]
fn piped_input_is_deduplicated_only_with_a_key() {
    let site = Site::new();
    site.write("list", "file\n");
    for (line, out) in [
        ("echo one | $PROGRAM run --ttl 1h cat", "one\n"),
        ("echo two | $PROGRAM run --ttl 1h cat", "two\n"),
        ("$PROGRAM run --ttl 1h cat <list", "file\n"),
        // This pipe stays empty until the job has started.
        (
            "{ until [ -e begun ]; do sleep 0.05; done; echo late; } | $PROGRAM run sh -c 'touch begun; cat'",
            "late\n",
        ),
    ] {
        site.shell(line).assert_exit(0, out).assert_stderr("is not deduplicated");
    }
    site.shell("echo one | $PROGRAM run --key k cat").assert_exit(0, "one\n").assert_no_stderr();
    site.shell("echo two | $PROGRAM run --key k cat").assert_exit(0, "one\n").assert_no_stderr();
}

#[test]
fn piped_input_without_a_key_is_rejected_with_once_a_or_at_most_once() {
    let site = Site::new();
    for flag in ["--once-a day", "--ttl 0 --at-most-once"] {
        let rejected = site.shell(&format!("echo one | $PROGRAM run {flag} cat"));
        rejected.assert_exit(125, "").assert_stderr("add --key, or </dev/null");
    }
}

#[test]
fn empty_pipe_does_not_count_as_input() {
    let site = Site::new();
    for _ in 0..2 {
        let (empty, _) = std::io::pipe().unwrap();
        site.spawn(site.job("a", "--ttl 1h", "echo $run").stdin(empty))
            .end()
            .assert_exit(0, "1\n")
            .assert_no_stderr();
    }
}

#[test]
fn large_output_is_truncated_only_for_remote_followers() {
    const HALF: usize = 8 << 20;
    let site = Site::shared();
    let job = "gate; head -c 17000000 /dev/urandom";
    let leader = site.leader("a", "", job);
    let (local, remote) = (site.follower("a", "", job), site.follower("b", "", job));
    site.open_gate();
    let (whole, remote) = (leader.end().bytes, remote.end());
    assert_eq!(whole.len(), 17_000_000);
    assert!(local.end().bytes == whole);
    assert!(remote.bytes == [&whole[..HALF], &whole[whole.len() - HALF..]].concat());
    remote.assert_stderr("222784 bytes of output are omitted");
    assert_eq!(remote.status.code(), Some(125));
}

#[test]
fn output_is_truncated_to_the_store_limit() {
    let site = Site::over_server("MEMCACHED");
    let job = "seq 400000";
    site.run("--ttl 1h", job).assert_no_stderr();
    let replayed = site.run("--ttl 1h", job);
    assert!(replayed.out.starts_with("1\n2\n") && replayed.out.ends_with("\n400000\n"));
    replayed.assert_stderr("are omitted");
    assert_eq!(site.runs(), 1);
}

/// A follower whose result has left the store must not replay the next run or run the job itself.
#[test]
fn slow_local_follower_gets_the_run_it_waited_for() {
    let site = Site::new();
    let leader = site.leader("a", "", GATED);
    let follower = site.follower("a", "", GATED);
    follower.wait_for_stdout("begin 1");
    follower.signal(libc::SIGSTOP);
    site.open_gate();
    leader.end().assert_exit(0, "begin 1\nend 1\n");
    site.run("", GATED).assert_exit(0, "begin 2\nend 2\n");
    follower.signal(libc::SIGCONT);
    follower.end().assert_exit(0, "begin 1\nend 1\n");
}

#[test]
fn recursive_job_is_rejected() {
    let site = Site::new();
    let inner = format!("{PROGRAM} run --key other -- {PROGRAM} run --key k -- true");
    site.run("--key k", &inner)
        .assert_exit(125, "")
        .assert_stderr("would wait for the job that started it");
}
