//! The released version and today's at work on one store at the same time, as while servers are upgraded one by one:
//! nothing is executed twice, and each has the other's responses.

mod on_proxies;

use std::collections::HashMap;
use std::io::{BufRead, BufReader, Write};
use std::process::{Child, ChildStdin, ChildStdout, Command, Stdio};
use std::{env, process};

use onceflight::http::Idempotency;

use crate::languages::run;
use crate::stored::{Directory, server};
use crate::worker;

const PLACE: &str = "ONCEFLIGHT_RELEASED_WORKER";

/// Only in a process that [`Worker::start`] has started is there anything to do.
#[test]
fn as_a_worker() {
    if let Ok(place) = env::var(PLACE) {
        let words: Vec<&str> = place.split(' ').collect();
        let [url, scope, version] = words[..] else { panic!("where to work, and as what") };
        let is_beside_old = version == format!("{Today:?}");
        worker::work(url, scope, Idempotency::builder().old_names(is_beside_old));
    }
}

#[derive(Clone, Copy, Debug, PartialEq)]
enum Version {
    Released,
    /// Beside processes of the released version.
    Today,
    /// When the last of them has gone.
    Later,
}
use Version::{Later, Released, Today};

struct Worker {
    process: Child,
    orders: ChildStdin,
    answers: BufReader<ChildStdout>,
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
            .env(PLACE, format!("{url} {scope} {version:?}"))
            .stdin(Stdio::piped())
            .stdout(Stdio::piped());
        let mut process = command.spawn().expect("a process");
        let (stdin, stdout) = (process.stdin.take(), process.stdout.take());
        let answers = BufReader::new(stdout.expect("piped"));
        Self { process, orders: stdin.expect("piped"), answers }
    }

    fn order(&mut self, order: &str) {
        writeln!(self.orders, "{order}").expect("it listens");
    }

    fn answer(&mut self) -> String {
        let mut line = String::new();
        loop {
            line.clear();
            assert_ne!(self.answers.read_line(&mut line).expect("text"), 0, "it has ended");
            if let Some(answer) = line.strip_prefix("says: ") {
                return answer.trim_end_matches('\n').to_owned();
            }
        }
    }

    fn ask(&mut self, order: &str) -> String {
        self.order(order);
        self.answer()
    }
}

impl Drop for Worker {
    fn drop(&mut self) {
        let _ = self.process.kill();
        let _ = self.process.wait();
    }
}

/// A lease, in milliseconds.
const FOREVER: &str = "600000";
const KEYS: usize = 60;

fn together(url: &str) {
    run("tests/released/old.sh", &["build", "--locked", "--all-features", "--example", "released"]);
    let scope = format!("released-{}", process::id());
    let start = |version| Worker::start(version, url, &scope);
    for (first, second) in [(Released, Today), (Today, Released)] {
        let (mut one, mut other) = (start(first), start(second));
        let key = format!("led-by-{first:?}");
        assert_eq!(one.ask(&format!("begin {key} {FOREVER}")), "leads 1 ");
        other.order(&format!("begin {key} {FOREVER}"));
        assert_eq!(one.ask(&format!("complete {key} {first:?}")), "done");
        assert_eq!(other.answer(), format!("has {first:?}"), "{second:?} follows {first:?}");

        let key = format!("lost-by-{first:?}");
        assert_eq!(one.ask(&format!("begin {key} 500")), "leads 1 ");
        assert_eq!(one.ask(&format!("checkpoint {key} half")), "done");
        drop(one); // killed
        assert_eq!(
            other.ask(&format!("begin {key} {FOREVER}")),
            "leads 2 half",
            "{second:?} succeeds {first:?}"
        );
        assert_eq!(other.ask(&format!("complete {key} {second:?}")), "done");
        assert_eq!(start(first).ask(&format!("begin {key} {FOREVER}")), format!("has {second:?}"));
    }

    // An HTTP request comes to one version, and its retry to the other.
    let mut servers = [Released, Today, Later].map(start);
    for (first, second) in [(0, 1), (1, 0), (0, 2), (1, 2)] {
        let pay = format!("pay by-{first}-{second} {{\"cents\":100}}");
        assert_eq!(servers[first].ask(&pay), "executed");
        assert_eq!(servers[second].ask(&pay), "has", "{pay}");
    }
    drop(servers);

    // Many of both, each from another key on.
    let mut workers: Vec<_> = [Released, Today].repeat(3).into_iter().map(start).collect();
    for (number, worker) in workers.iter_mut().enumerate() {
        worker.order(&format!("all {KEYS} {}", number * KEYS / 6));
    }
    let (mut executed, mut responses) = (0, HashMap::new());
    for worker in &mut workers {
        loop {
            let answer = worker.answer();
            let words: Vec<&str> = answer.split(' ').collect();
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
    let directory = Directory::new("versions");
    // Each version opens what the other has made.
    for by_today in [false, true] {
        let url = format!("sqlite:{}", directory.0.join(format!("{by_today}.db")).display());
        if by_today {
            drop(onceflight::store::open(&url).expect("a new file"));
        }
        together(&url);
    }
}

#[test]
fn on_postgres() {
    together(&server("POSTGRES"));
}

#[test]
fn on_redis() {
    together(&server("REDIS"));
}

#[test]
fn on_redis_cluster() {
    together(&server("REDIS_CLUSTER"));
}

#[test]
fn on_memcached() {
    together(&server("MEMCACHED"));
}
