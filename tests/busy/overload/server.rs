//! Controls `workers/server.py`, and records what it reports.
//!
//! The line `PATH KEY` starts a call, and an empty line lets the held jobs end. `close` closes the
//! table, and `exit` ends the program normally. The server reports `EVENT KEY DETAIL` when work runs,
//! and when a call ends.

use std::collections::HashMap;
use std::io::{BufRead, BufReader, Write};
use std::process::{Child, Stdio};
use std::sync::mpsc::{self, Receiver};
use std::thread;

use serde::Serialize;
use test_support::proxy::listen;

use crate::deployment::Disk;
use crate::worker::{built_file, python};

#[derive(Clone, Copy, PartialEq, Eq, Serialize)]
pub enum Caller {
    Threads,
    /// Threads that call `run_many`.
    Batches,
    Tasks,
    Wsgi,
    Asgi,
    Proxy,
}

/// All times are in seconds.
#[derive(Serialize)]
pub struct Settings<'a> {
    pub caller: Caller,
    pub url: &'a str,
    pub timeout: Option<u64>,
    /// The duration of [`Work::Timed`].
    pub work: u64,
    /// The callers of a table pad their keys to this length. A batch pads only its first key.
    pub min_key_len: usize,
    pub options: Options,
}

/// The options of the table, in seconds. The proxy takes only the lease, and always has
/// `at_most_once`.
#[derive(Clone, Copy, Serialize)]
pub struct Options {
    pub lease: u64,
    pub store_timeout: u64,
    pub at_most_once: bool,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub stale_for: Option<u64>,
}

#[derive(Clone, Copy)]
pub enum Work {
    /// The work ends at once.
    Short,
    /// The work lasts for [`Settings::work`].
    Timed,
    /// The work lasts until [`Server::end_held_jobs`].
    Held,
}

#[derive(Debug, PartialEq, Eq)]
pub enum Outcome {
    Served,
    /// The caller was told that nothing has run, and that it can try again.
    Rejected,
    Failed,
}

pub struct Server {
    process: Child,
    lines: Receiver<String>,
    calls: usize,
    /// The key of each execution.
    pub executions: Vec<String>,
    pub outcomes: HashMap<String, Outcome>,
    /// The number of calls that have succeeded.
    pub served: usize,
    /// The keys of the rejected calls, in the order of their rejection.
    pub rejected: Vec<String>,
    /// The number of rejections and failures with each message.
    pub reasons: HashMap<String, usize>,
}

impl Server {
    pub fn start(settings: &Settings<'_>, disk: &Disk) -> Self {
        let mut argument = serde_json::to_value(settings).unwrap();
        argument["port"] = listen().local_addr().unwrap().port().into();
        argument["program"] = built_file("ONCEFLIGHT_PROGRAM", "onceflight").to_str().into();
        let mut command = python("server.py");
        command.arg(argument.to_string()).env("LD_PRELOAD", disk.library());
        let mut process = command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap();
        let output = BufReader::new(process.stdout.take().unwrap());
        let (sender, lines) = mpsc::channel();
        thread::spawn(move || {
            output.lines().map_while(Result::ok).try_for_each(|line| sender.send(line))
        });
        Self {
            process,
            lines,
            calls: 0,
            executions: Vec::new(),
            outcomes: HashMap::new(),
            served: 0,
            rejected: Vec::new(),
            reasons: HashMap::new(),
        }
    }

    /// Starts a call. Each key may be called only once.
    pub fn call(&mut self, key: &str, work: Work) {
        let path = match work {
            Work::Short => "/short",
            Work::Timed => "/timed",
            Work::Held => "/held",
        };
        self.calls += 1;
        self.send(&format!("{path} {key}"));
    }

    pub fn end_held_jobs(&mut self) {
        self.send("");
    }

    pub fn close_table(&mut self) {
        self.send("close");
    }

    pub fn exit(&mut self) {
        self.send("exit");
        assert!(self.process.wait().unwrap().success(), "the server has failed at its exit");
    }

    /// Records the events that have arrived, and returns the number of unfinished calls.
    pub fn poll(&mut self) -> usize {
        assert!(self.process.try_wait().unwrap().is_none(), "the server has exited");
        for line in self.lines.try_iter() {
            let mut words = line.splitn(3, ' ').map(String::from);
            let [event, key, detail] = [(); 3].map(|()| words.next().expect(&line));
            let outcome = match &*event {
                "ran" => {
                    self.executions.push(key);
                    continue;
                }
                "served" => {
                    self.served += 1;
                    Outcome::Served
                }
                "rejected" => {
                    self.rejected.push(key.clone());
                    Outcome::Rejected
                }
                _ => Outcome::Failed,
            };
            if outcome != Outcome::Served {
                *self.reasons.entry(detail).or_default() += 1;
            }
            self.outcomes.insert(key, outcome);
        }
        self.calls - self.outcomes.len()
    }

    /// Returns how many of these keys' calls have not succeeded.
    pub fn count_unserved(&self, keys: &[String]) -> usize {
        keys.iter().filter(|key| self.outcomes[*key] != Outcome::Served).count()
    }

    fn send(&mut self, line: &str) {
        writeln!(self.process.stdin.as_mut().unwrap(), "{line}").expect("the server should run");
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        // Waiting closes the server's input, at which it stops its proxy and exits.
        let _ = self.process.wait();
    }
}
