//! A [Maelstrom](https://github.com/jepsen-io/maelstrom) key-value node that deduplicates retries.
//!
//! It reads JSON messages from stdin and writes one per line to stdout. It supports `read {key}`,
//! `write {key, value}` and `cas {key, from, to}` from the lin-kv workload.
//!
//! | Fields of the request | Executed |
//! |-|-|
//! | neither `client_id` nor `seq` | every time |
//! | `client_id`, `seq` | if `seq` is higher than the client's previous ones |
//! | `client_id`, `seq`, `incarnation` | once per session; an error if that cannot be determined |
//!
//! A duplicate gets the response of the first execution, even if that was an error. In the second
//! form, it gets the client's latest response if its own is no longer cached.
//!
//! `register {client_id}` starts a new session, in which the client may count from 1 again, and
//! returns its `incarnation`. Otherwise a client's first request starts the session. The third form
//! is strict and reports a sequence number reused with a different payload, an expired session, and
//! a second process with the same name.
//!
//! ```text
//! maelstrom test -w lin-kv --bin target/release/examples/maelstrom_kv --node-count 1 --time-limit 10
//! ```
//!
//! A session expires after `--session-timeout` without requests. Until then, a delayed duplicate is
//! never executed again, regardless of the number of other clients: at `--max-clients`, the node
//! rejects new clients (error 11) instead of evicting one.
//!
//! There is only one node, so the input order is the log and the local clock is the log time.

mod store;
#[path = "../maelstrom/wire.rs"]
#[allow(dead_code, reason = "each node uses its part of the protocol")]
mod wire;

use std::io;
use std::process::ExitCode;
use std::time::{Duration, Instant};

use lexopt::prelude::*;
use onceflight::session::SessionRequest;
use onceflight::{ErrorKind, Fingerprint, SessionTable};
use serde_json::json;

use store::{Operation, Store};
use wire::{Call, Code, Failure, Fields, Output};

const HELP: &str = "\
usage: maelstrom_kv [--session-timeout SECONDS] [--max-clients N] [--window N]

  --session-timeout SECONDS   idle time after which a client's session expires (300)
  --max-clients N             maximum number of sessions; further clients are rejected (65536)
  --window N                  number of responses cached per client, 1 to 64 (64)";

/// The status of a successful operation. A failure's status is its error code, which is never 0.
const OK: i32 = 0;

fn main() -> ExitCode {
    let output = Output::default();
    let mut node = match options() {
        Ok(Some((sessions, window))) => Node {
            store: Store::default(),
            sessions,
            window,
            registrations: 0,
            started: Instant::now(),
            output: &output,
        },
        Ok(None) => {
            eprintln!("{HELP}");
            return ExitCode::SUCCESS;
        }
        Err(error) => {
            eprintln!("maelstrom_kv: {error}\n\n{HELP}");
            return ExitCode::from(2);
        }
    };
    match wire::serve(io::stdin().lock(), &output, &mut node) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("stdin: {error}");
            ExitCode::FAILURE
        }
    }
}

struct Node<'o> {
    store: Store,
    sessions: SessionTable,
    window: u64,
    registrations: u64,
    started: Instant,
    output: &'o Output,
}

impl wire::Node for Node<'_> {
    fn request(&mut self, call: &Call) -> Result<(), Failure> {
        if call.kind()? == "register" {
            let incarnation = self.register(call)?;
            self.output.answer(call, Ok(&incarnation));
            return Ok(());
        }
        // A malformed request is rejected here, so it does not use up its sequence number.
        let operation = Operation::parse(call)?;
        if ["client_id", "seq", "incarnation"].iter().any(|it| call.body.contains_key(*it)) {
            let (kind, fields) = self.once(call, operation)?;
            self.output.answer_as(&kind, call, &fields);
        } else {
            let fields = self.store.execute(operation)?;
            self.output.answer(call, Ok(&fields));
        }
        Ok(())
    }
}

impl Node<'_> {
    fn register(&mut self, call: &Call) -> Result<Fields, Failure> {
        let (client, now) = (call.name("client_id")?, self.now());
        self.registrations += 1;
        // The input has no delayed duplicates, so every registration gets a new nonce.
        let nonce = self.registrations.to_le_bytes();
        let incarnation =
            self.sessions.register(&client, nonce, now).map_err(|error| match error.kind() {
                ErrorKind::Overloaded => to_failure(&error),
                _ => Failure::new(Code::MalformedRequest, error.to_string()),
            })?;
        Ok([("incarnation".into(), incarnation.into())].into_iter().collect())
    }

    fn now(&self) -> u64 {
        u64::try_from(self.started.elapsed().as_millis()).unwrap_or(u64::MAX)
    }

    /// Executes a request unless it is a retry. Returns the type and result of the request that was
    /// actually executed.
    fn once(&mut self, call: &Call, operation: Operation) -> Result<(String, Fields), Failure> {
        let client = call.name("client_id")?;
        let (kind, seq, now) = (call.kind()?, call.number("seq")?, self.now());
        let request = if call.body.contains_key("incarnation") {
            // The client waits for each reply, so it has received all replies below the window.
            let ack = seq.saturating_add(1).saturating_sub(self.window);
            SessionRequest::new(client.as_bytes(), call.number("incarnation")?, seq)
                .ack(ack)
                .digest(Fingerprint::of([call.identity()]))
        } else {
            // The table's sequence numbers start at 1, but a client's may start at 0.
            SessionRequest::sequential(client.as_bytes(), seq.saturating_add(1))
        };
        let applied = self
            .sessions
            .apply(&request, now, || match self.store.execute(operation) {
                Ok(fields) => (OK, json!([kind, fields]).to_string()),
                Err(failure) => (failure.code.try_into().unwrap_or(i32::MAX), failure.text),
            })
            .map_err(|error| to_failure(&error))?;
        let response = applied.response;
        match response.status() {
            OK => Ok(serde_json::from_slice(response.data()).expect("written above")),
            code => Err(Failure {
                code: code.unsigned_abs().into(),
                text: String::from_utf8_lossy(response.data()).into_owned(),
            }),
        }
    }
}

/// Converts a session error to a Maelstrom error.
fn to_failure(error: &onceflight::Error) -> Failure {
    let code = match error.kind() {
        ErrorKind::WindowFull | ErrorKind::Overloaded => Code::TemporarilyUnavailable,
        ErrorKind::Malformed | ErrorKind::Conflict | ErrorKind::Invalid => Code::MalformedRequest,
        ErrorKind::SeqStale => Code::Abort,
        // The request may have been executed, in a session that has ended or with a response too
        // large to cache.
        _ => Code::Crash,
    };
    Failure::new(code, error.to_string())
}

/// Parses the command line into a table and its window size. Returns `None` for `--help`.
fn options() -> Result<Option<(SessionTable, u64)>, lexopt::Error> {
    let (mut timeout, mut window, mut clients) = (Duration::from_secs(300), 64, 65_536);
    let mut arguments = lexopt::Parser::from_env();
    while let Some(argument) = arguments.next()? {
        match argument {
            Long("session-timeout") => {
                timeout = arguments.value()?.parse_with(|text| {
                    Duration::try_from_secs_f64(text.parse().map_err(|_| "not a number")?)
                        .map_err(|_| "not a length of time")
                })?;
            }
            Long("max-clients") => clients = arguments.value()?.parse()?,
            Long("window") => window = arguments.value()?.parse()?,
            Long("help") | Short('h') => return Ok(None),
            _ => return Err(argument.unexpected()),
        }
    }
    let table = SessionTable::builder()
        .timeout_ms(timeout.as_millis().try_into().unwrap_or(u64::MAX))
        .window(window)
        .max_sessions(clients)
        .refuse_when_full()
        .build();
    Ok(Some((table.map_err(|error| error.to_string())?, window.into())))
}
