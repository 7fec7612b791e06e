//! Overlapping commands run the job once, and all get the same result.

use std::fs;

use crate::harness::{GATED, PROGRAM, Site};

fn all_get_the_same(site: &Site) {
    let job = "echo begin; echo warning >&2; gate; echo end; exit 3";
    let leader = site.leader("a", "", job);
    let (near, far) = (site.follower("a", "", job), site.follower("b", "", job));
    near.prints("begin"); // while the job still runs
    site.open_gate();
    assert_eq!(leader.end().is(3, "begin\nend\n").err, "warning\n");
    for follower in [near, far] {
        follower.end().is(3, "begin\nend\n").said("waiting for the run on").said("\nwarning\n");
    }
    assert_eq!(site.runs(), 1);
    site.run("", job).is(3, "begin\nend\n");
    assert_eq!(site.runs(), 2);
}

#[test]
fn over_a_file() {
    all_get_the_same(&Site::shared());
}

#[test]
fn over_every_server() {
    for name in ["POSTGRES", "MYSQL", "REDIS", "REDIS_CLUSTER", "MEMCACHED"] {
        all_get_the_same(&Site::over_server(name));
    }
}

#[test]
fn concurrent_commands_create_the_default_store() {
    let site = Site::new();
    let crowd: Vec<_> = (0..12).map(|_| site.start("a", "--verbose", GATED)).collect();
    for one in &crowd {
        one.prints("begin 1");
    }
    site.open_gate();
    for one in crowd {
        one.end().is(0, "begin 1\nend 1\n");
    }
    assert!(site.dir.join("a/onceflight/run.db").exists());
    assert_eq!(fs::read_dir(site.dir.join("a/onceflight/output")).unwrap().count(), 0);
}

#[test]
fn arguments_and_the_directory_count_and_variables_dont() {
    let site = Site::new();
    let inner = site.dir.join("inner");
    fs::create_dir(&inner).unwrap();
    let job = || site.job("a", "--ttl 1h", "echo $run $COLOUR; pwd -P | grep -o inner; true");
    site.spawn(job().env("COLOUR", "red")).end().is(0, "1 red\n");
    site.spawn(job().env("COLOUR", "blue")).end().is(0, "1 red\n");
    site.spawn(job().arg("more")).end().is(0, "2\n");
    site.spawn(job().current_dir(&inner)).end().is(0, "1\ninner\n");
}

#[test]
fn the_store_has_the_programs_name_and_no_argument() {
    let site = Site::new();
    site.shell("$PROGRAM run --ttl 1h -- /bin/true --password sesame").is(0, "");
    site.shell("$PROGRAM run -- 'curl -u ada:sesame'").is(127, "").said("sh -c");
    let listed = site.shell("$PROGRAM inspect").out;
    // On a slow machine, the second command has left its record, too.
    let is_completed = |line: &str| line.starts_with("true ") && line.contains("completed");
    assert!(listed.lines().any(is_completed), "{listed}");
    site.shell("grep -rl sesame a").is(1, "");
}

#[test]
fn piped_input_runs_by_itself_unless_it_has_a_key() {
    let site = Site::new();
    site.write("list", "file\n");
    for (line, out) in [
        ("echo one | $PROGRAM run --ttl 1h cat", "one\n"),
        ("echo two | $PROGRAM run --ttl 1h cat", "two\n"),
        ("$PROGRAM run --ttl 1h cat <list", "file\n"),
        // It is silent until the job has begun.
        (
            "{ until [ -e begun ]; do sleep 0.05; done; echo late; } | $PROGRAM run sh -c 'touch begun; cat'",
            "late\n",
        ),
    ] {
        site.shell(line).is(0, out).said("is not deduplicated");
    }
    site.shell("echo one | $PROGRAM run --key k cat").is(0, "one\n").was_quiet();
    site.shell("echo two | $PROGRAM run --key k cat").is(0, "one\n").was_quiet();
}

#[test]
fn piped_input_without_a_key_is_rejected_with_once_a_or_at_most_once() {
    let site = Site::new();
    for flag in ["--once-a day", "--at-most-once"] {
        let refused = site.shell(&format!("echo one | $PROGRAM run {flag} cat"));
        refused.is(125, "").said("add --key, or </dev/null");
    }
}

#[test]
fn an_empty_pipe_as_from_cron_is_no_input() {
    let site = Site::new();
    for _ in 0..2 {
        let (empty, _) = std::io::pipe().unwrap();
        site.spawn(site.job("a", "--ttl 1h", "echo $run").stdin(empty))
            .end()
            .is(0, "1\n")
            .was_quiet();
    }
}

#[test]
fn large_binary_output_is_whole_here_and_shortened_elsewhere() {
    const HALF: usize = 8 << 20;
    let site = Site::shared();
    let job = "gate; head -c 17000000 /dev/urandom";
    let leader = site.leader("a", "", job);
    let (near, far) = (site.follower("a", "", job), site.follower("b", "", job));
    site.open_gate();
    let (whole, far) = (leader.end().bytes, far.end());
    assert_eq!(whole.len(), 17_000_000);
    assert!(near.end().bytes == whole);
    assert!(far.bytes == [&whole[..HALF], &whole[whole.len() - HALF..]].concat());
    far.said("222784 bytes of output are omitted");
    assert_eq!(far.status.code(), Some(125));
}

#[test]
fn output_is_truncated_to_the_store_limit() {
    let site = Site::over_server("MEMCACHED");
    let job = "seq 400000";
    site.run("--ttl 1h", job).was_quiet();
    let replayed = site.run("--ttl 1h", job);
    assert!(replayed.out.starts_with("1\n2\n") && replayed.out.ends_with("\n400000\n"));
    replayed.said("are omitted");
    assert_eq!(site.runs(), 1);
}

/// A follower whose result has left the store must not replay the next run or run the job itself.
#[test]
fn a_slow_follower_here_gets_the_run_that_it_has_waited_for() {
    let site = Site::new();
    let leader = site.leader("a", "", GATED);
    let follower = site.follower("a", "", GATED);
    follower.prints("begin 1");
    follower.signal(libc::SIGSTOP);
    site.open_gate();
    leader.end().is(0, "begin 1\nend 1\n");
    site.run("", GATED).is(0, "begin 2\nend 2\n");
    follower.signal(libc::SIGCONT);
    follower.end().is(0, "begin 1\nend 1\n");
}

#[test]
fn recursive_job_is_rejected() {
    let site = Site::new();
    let inner = format!("{PROGRAM} run --key other -- {PROGRAM} run --key k -- true");
    site.run("--key k", &inner).is(125, "").said("would wait for the job that started it");
}
