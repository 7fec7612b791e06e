//! A [Maelstrom](https://github.com/jepsen-io/maelstrom) node that executes identical concurrent
//! requests once.
//!
//! It reads JSON messages from stdin and writes one per line to stdout. While a request is in
//! flight, every request with the same body (ignoring `msg_id`) joins it and gets its own reply.
//! The node supports `echo {echo}`, `read {key}` and `fetch {key}`. The backend is simulated or,
//! with `--service lin-kv`, Maelstrom's key-value service:
//!
//! ```text
//! maelstrom test -w echo --bin target/release/examples/maelstrom_dedup --node-count 1 --time-limit 10
//! ```
//!
//! Three kinds of thread share the table. The main thread reads requests and begins them in arrival
//! order without blocking. Workers execute the requests that lead. One more thread waits for all
//! followers by selecting on their receivers.

mod backend;
#[path = "../maelstrom/wire.rs"]
#[allow(dead_code, reason = "each node uses its part of the protocol")]
mod wire;

use std::io;
use std::process::ExitCode;
use std::sync::Arc;
use std::thread;
use std::time::Duration;

use crossbeam_channel::{Receiver, Select, Sender, TryRecvError, unbounded};
use lexopt::prelude::*;
use onceflight::{Begin, DedupTable, ErrorKind, TryBegin};

use backend::Backend;
use wire::{Call, Code, Failure, Fields, Output};

/// Maximum number of concurrent executions.
const WORKERS: usize = 16;

const HELP: &str = "\
usage: maelstrom_dedup [--delay-ms N] [--service NAME]

  --delay-ms N     how slow the simulated backend is (100)
  --service NAME   ask this node for the value of a key (lin-kv, seq-kv) instead of simulating it";

/// The outcome of a flight: the reply's fields or the error that all callers get.
type Outcome = Arc<Result<Fields, Failure>>;
type Table = DedupTable<Vec<u8>, Outcome>;
type Lead<'t> = onceflight::Lead<'t, Vec<u8>, Outcome>;
type Follower<'t> = onceflight::Follower<'t, Vec<u8>, Outcome>;

fn main() -> ExitCode {
    let (delay, service) = match options() {
        Ok(Some(options)) => options,
        Ok(None) => {
            eprintln!("{HELP}");
            return ExitCode::SUCCESS;
        }
        Err(error) => {
            eprintln!("maelstrom_dedup: {error}\n\n{HELP}");
            return ExitCode::from(2);
        }
    };
    let output = Output::default();
    let backend = Backend::new(delay, service, &output);
    // A hot key can have any number of concurrent callers, and each must get a reply.
    let table = Table::builder().max_waiters(usize::MAX).build();
    serve(&table, &backend, &output);
    ExitCode::SUCCESS
}

/// Serves until stdin ends and all requests in flight have finished.
fn serve(table: &Table, backend: &Backend<'_>, output: &Output) {
    thread::scope(|scope| {
        let (work, jobs) = unbounded();
        let (joined, followers) = unbounded();
        for _ in 0..WORKERS {
            let jobs = jobs.clone();
            scope.spawn(move || lead_each(&jobs, backend, output));
        }
        let mut node = Node { table, output, backend, work: work.clone(), joined };
        scope.spawn(move || follow_all(&followers, &work, output));
        if let Err(error) = wire::serve(io::stdin().lock(), output, &mut node) {
            eprintln!("stdin: {error}");
        }
        // Replies from the service arrive on stdin, so no more can come.
        backend.close();
        // Dropping `node` drops its senders, so the other threads exit once they are idle.
    });
}

/// The main thread's state.
struct Node<'t> {
    table: &'t Table,
    output: &'t Output,
    backend: &'t Backend<'t>,
    work: Sender<(Lead<'t>, Call)>,
    joined: Sender<(Follower<'t>, Call)>,
}

impl wire::Node for Node<'_> {
    fn request(&mut self, call: &Call) -> Result<(), Failure> {
        backend::check(call)?;
        match self.table.try_begin(call.identity().as_slice()) {
            // These sends cannot fail, because the receiving threads run until the senders are
            // dropped.
            Ok(TryBegin::Lead(lead)) => drop(self.work.send((lead, call.clone()))),
            Ok(TryBegin::Follower(follower)) => drop(self.joined.send((follower, call.clone()))),
            Ok(TryBegin::Replayed(outcome)) => self.output.answer(call, outcome.as_ref().as_ref()),
            Err(error) => return Err(unavailable(error.to_string())),
        }
        Ok(())
    }

    fn reply(&mut self, to: u64, body: Fields) {
        self.backend.replied(to, body);
    }
}

/// The worker loop, which executes one lead at a time.
fn lead_each(jobs: &Receiver<(Lead<'_>, Call)>, backend: &Backend<'_>, output: &Output) {
    for (lead, call) in jobs {
        // If this panics, dropping the lead promotes the first follower.
        let outcome = Arc::new(backend.execute(&call));
        // Without a lease, the lead cannot be superseded, so this cannot fail.
        let _ = lead.complete(Arc::clone(&outcome));
        output.answer(&call, outcome.as_ref().as_ref());
    }
}

/// Waits for all followers on a single thread.
fn follow_all<'t>(
    joined: &Receiver<(Follower<'t>, Call)>,
    work: &Sender<(Lead<'t>, Call)>,
    output: &Output,
) {
    let mut followers: Vec<(Follower<'t>, Call)> = Vec::new();
    let mut more = true;
    while more || !followers.is_empty() {
        let mut select = Select::new();
        for (follower, _) in &mut followers {
            select.recv(follower.receiver());
        }
        if more {
            select.recv(joined);
        }
        if select.ready() == followers.len() {
            match joined.try_recv() {
                Ok(follower) => followers.push(follower),
                Err(TryRecvError::Empty) => {}
                Err(TryRecvError::Disconnected) => more = false,
            }
            followers.extend(joined.try_iter());
        } else {
            // All followers of a flight become ready together, so one pass serves them all.
            followers.retain_mut(|(follower, call)| !poll_follower(follower, call, work, output));
        }
    }
}

/// Replies to a follower, or queues its new lead. Returns `false` if it must keep waiting.
fn poll_follower<'t>(
    follower: &mut Follower<'t>,
    call: &Call,
    work: &Sender<(Lead<'t>, Call)>,
    output: &Output,
) -> bool {
    match follower.wait_timeout(Duration::ZERO) {
        // This also happens if an offered lead has passed to the next follower. The receiver
        // becomes ready again later.
        Err(error) if error.kind() == ErrorKind::Timeout => return false,
        Ok(Begin::Shared(outcome) | Begin::Replayed(outcome)) => {
            output.answer(call, outcome.as_ref().as_ref());
        }
        Ok(Begin::Lead(lead)) => drop(work.send((lead, call.clone()))),
        // No lead declines here. If one did, nothing would have been executed for this caller.
        Ok(Begin::Bypass) => output.answer(call, Err(&unavailable("not shared"))),
        Err(error) => output.answer(call, Err(&unavailable(error.to_string()))),
    }
    true
}

fn unavailable(reason: impl Into<String>) -> Failure {
    Failure::new(Code::TemporarilyUnavailable, reason)
}

/// Parses the command line. Returns `None` for `--help`.
fn options() -> Result<Option<(Duration, Option<String>)>, lexopt::Error> {
    let (mut delay, mut service) = (Duration::from_millis(100), None);
    let mut arguments = lexopt::Parser::from_env();
    while let Some(argument) = arguments.next()? {
        match argument {
            Long("delay-ms") => delay = Duration::from_millis(arguments.value()?.parse()?),
            Long("service") => service = Some(arguments.value()?.string()?),
            Long("help") | Short('h') => return Ok(None),
            _ => return Err(argument.unexpected()),
        }
    }
    Ok(Some((delay, service)))
}
