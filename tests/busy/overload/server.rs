//! Controls `workers/server.py`, and records what it reports.
//!
//! The line `PATH KEY` starts a call, and an empty line lets the long jobs end. The server reports
//! `EVENT KEY DETAIL` when work runs, and when a call ends.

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
    pub lease: u64,
    pub timeout: u64,
    /// The proxy ignores this, because it has no such option.
    pub store_timeout: u64,
}

#[derive(Debug, PartialEq, Eq)]
pub enum Outcome {
    Served,
    /// The caller was told that nothing has run, and that it can try again.
    Rejected,
    Failed(String),
}

pub struct Server {
    process: Child,
    lines: Receiver<String>,
    calls: usize,
    /// The key of each execution.
    pub executions: Vec<String>,
    pub outcomes: HashMap<String, Outcome>,
    /// The keys of the rejected calls, in the order of their rejection.
    pub rejected: Vec<String>,
    /// The number of rejections with each message.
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
            rejected: Vec::new(),
            reasons: HashMap::new(),
        }
    }

    /// Starts a call whose work ends at once.
    pub fn call(&mut self, key: &str) {
        self.calls += 1;
        self.send(&format!("/short {key}"));
    }

    /// Starts a call whose work lasts until [`end_long_jobs`](Self::end_long_jobs).
    pub fn call_long_job(&mut self, key: &str) {
        self.calls += 1;
        self.send(&format!("/long {key}"));
    }

    pub fn end_long_jobs(&mut self) {
        self.send("");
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
                "served" => Outcome::Served,
                "rejected" => {
                    self.rejected.push(key.clone());
                    *self.reasons.entry(detail).or_default() += 1;
                    Outcome::Rejected
                }
                _ => Outcome::Failed(detail),
            };
            self.outcomes.insert(key, outcome);
        }
        self.calls - self.outcomes.len()
    }

    pub fn has_served(&self, keys: &[String]) -> bool {
        keys.iter().all(|key| self.outcomes[key] == Outcome::Served)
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
