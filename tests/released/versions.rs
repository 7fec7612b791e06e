//! The first release and the current version share a store, as in a rolling upgrade. No work is
//! executed twice, and each version replays the other's responses.

mod on_proxies;

use std::collections::HashMap;
use std::io::{BufRead, BufReader, Write};
use std::process::{Child, ChildStdin, ChildStdout, Command, Stdio};
use std::{env, process};

use onceflight::http::Idempotency;
use test_support::temp_dir;

use crate::languages::run;
use crate::stored::server;
use crate::worker;

const WORKER_VARIABLE: &str = "ONCEFLIGHT_RELEASED_WORKER";

/// The entry point of a worker. It does nothing unless [`Worker::start`] started this process.
#[test]
fn as_a_worker() {
    if let Ok(arguments) = env::var(WORKER_VARIABLE) {
        let words: Vec<&str> = arguments.split(' ').collect();
        let [url, scope, version] = words[..] else { panic!("where to work, and as what") };
        let is_beside_old = version == format!("{Today:?}");
        worker::work(url, scope, Idempotency::builder().old_names(is_beside_old));
    }
}

#[derive(Clone, Copy, Debug, PartialEq)]
enum Version {
    Released,
    /// The current version, configured to run next to the release.
    Today,
    /// The current version after all processes of the release have stopped.
    Later,
}
use Version::{Later, Released, Today};

struct Worker {
    process: Child,
    commands: ChildStdin,
    replies: BufReader<ChildStdout>,
}

impl Worker {
    fn start(version: Version, url: &str, scope: &str) -> Self {
        let today = env::current_exe().expect("this program");
        let mut command = match version {
            Released => {
                let target = today.ancestors().nth(3).expect("target/debug/deps");
                Command::new(target.join("released/target/debug/examples/released"))
            }
            Today | Later => Command::new(&today),
        };
        match version {
            Released => command.args(["work", url, scope]),
            Today | Later => command.args(["versions::as_a_worker", "--exact", "--nocapture"]),
        };
        command
            .env(WORKER_VARIABLE, format!("{url} {scope} {version:?}"))
            .stdin(Stdio::piped())
            .stdout(Stdio::piped());
        let mut process = command.spawn().expect("a process");
        let (stdin, stdout) = (process.stdin.take(), process.stdout.take());
        let replies = BufReader::new(stdout.expect("piped"));
        Self { process, commands: stdin.expect("piped"), replies }
    }

    fn send(&mut self, command: &str) {
        writeln!(self.commands, "{command}").expect("it listens");
    }

    fn reply(&mut self) -> String {
        let mut line = String::new();
        loop {
            line.clear();
            assert_ne!(self.replies.read_line(&mut line).expect("text"), 0, "it has ended");
            if let Some(reply) = line.strip_prefix("says: ") {
                return reply.trim_end_matches('\n').to_owned();
            }
        }
    }

    fn request(&mut self, command: &str) -> String {
        self.send(command);
        self.reply()
    }
}

impl Drop for Worker {
    fn drop(&mut self) {
        let _ = self.process.kill();
        let _ = self.process.wait();
    }
}

/// A lease that outlasts the test, in milliseconds.
const FOREVER: &str = "600000";
const KEYS: usize = 60;

fn check_rolling_upgrade(url: &str) {
    run("tests/released/old.sh", &["build", "--locked", "--all-features", "--example", "released"]);
    let scope = format!("released-{}", process::id());
    let start = |version| Worker::start(version, url, &scope);
    for (first, second) in [(Released, Today), (Today, Released)] {
        let (mut one, mut other) = (start(first), start(second));
        let key = format!("led-by-{first:?}");
        assert_eq!(one.request(&format!("begin {key} {FOREVER}")), "leads 1 ");
        other.send(&format!("begin {key} {FOREVER}"));
        assert_eq!(one.request(&format!("complete {key} {first:?}")), "done");
        assert_eq!(other.reply(), format!("has {first:?}"), "{second:?} follows {first:?}");

        let key = format!("lost-by-{first:?}");
        assert_eq!(one.request(&format!("begin {key} 500")), "leads 1 ");
        assert_eq!(one.request(&format!("checkpoint {key} half")), "done");
        drop(one); // This kills the process.
        assert_eq!(
            other.request(&format!("begin {key} {FOREVER}")),
            "leads 2 half",
            "{second:?} succeeds {first:?}"
        );
        assert_eq!(other.request(&format!("complete {key} {second:?}")), "done");
        assert_eq!(
            start(first).request(&format!("begin {key} {FOREVER}")),
            format!("has {second:?}")
        );
    }

    // One version executes an HTTP request, and the other gets its retry.
    let mut servers = [Released, Today, Later].map(start);
    for (first, second) in [(0, 1), (1, 0), (0, 2), (1, 2)] {
        let pay = format!("pay by-{first}-{second} {{\"cents\":100}}");
        assert_eq!(servers[first].request(&pay), "executed");
        assert_eq!(servers[second].request(&pay), "has", "{pay}");
    }
    drop(servers);

    // Several workers of each version run the same keys, each starting at a different one.
    let mut workers: Vec<_> = [Released, Today].repeat(3).into_iter().map(start).collect();
    for (number, worker) in workers.iter_mut().enumerate() {
        worker.send(&format!("all {KEYS} {}", number * KEYS / 6));
    }
    let (mut executed, mut responses) = (0, HashMap::new());
    for worker in &mut workers {
        loop {
            let reply = worker.reply();
            let words: Vec<&str> = reply.split(' ').collect();
            let [how, key, response] = words[..] else { break };
            executed += usize::from(how == "executed");
            let one = responses.entry(key.to_owned()).or_insert_with(|| response.to_owned());
            assert_eq!(one, response, "{key} has two responses");
        }
    }
    assert_eq!((executed, responses.len()), (KEYS, KEYS), "each key is executed once");
}

#[test]
fn on_sqlite() {
    let directory = temp_dir();
    // Each version must open a file that the other has created.
    for by_today in [false, true] {
        let url = format!("sqlite:{}", directory.path().join(format!("{by_today}.db")).display());
        if by_today {
            drop(onceflight::store::open(&url).expect("a new file"));
        }
        check_rolling_upgrade(&url);
    }
}

#[test]
fn on_postgres() {
    check_rolling_upgrade(&server("POSTGRES"));
}

#[test]
fn on_redis() {
    check_rolling_upgrade(&server("REDIS"));
}

#[test]
fn on_redis_cluster() {
    check_rolling_upgrade(&server("REDIS_CLUSTER"));
}

#[test]
fn on_memcached() {
    check_rolling_upgrade(&server("MEMCACHED"));
}
