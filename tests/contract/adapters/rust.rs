//! The adapter for Rust: `contract_adapter threads` or `contract_adapter async`.
//!
//! The adapter executes the driver's commands, which `../README.md` describes. `previous.sh` builds
//! it for the previous release too.

use std::collections::HashMap;
use std::panic::{self, AssertUnwindSafe};
use std::pin::pin;
use std::sync::{Arc, LazyLock, RwLock};
use std::time::Duration;
use std::{env, future, io, process, thread};

use onceflight::asynchronous::StoreBegin;
use onceflight::{Begin, DedupTable, Error, IdempotencyTable, OnCancel, Response, RunError};
use pollster::block_on;
use tokio::runtime::{self, Runtime};
use tokio::sync::oneshot;

static RUNTIME: LazyLock<Runtime> = LazyLock::new(|| Runtime::new().unwrap());

/// A runtime that makes progress only while a call is inside its `block_on`.
static IDLE_RUNTIME: LazyLock<Runtime> =
    LazyLock::new(|| runtime::Builder::new_current_thread().enable_time().build().unwrap());

/// An async `run` holds this lock for reading while it is polled, so that `abort` can wait for all
/// polls to end. The statistics count a follower during its first poll, but only after that poll is
/// the follower certain to keep the work alive.
static POLLS: RwLock<()> = RwLock::new(());

fn main() {
    let is_async = env::args().nth(1).expect("pass threads or async") == "async";
    let mut table = Arc::new(Table::Memory(DedupTable::new()));
    let mut endings = HashMap::new();
    let mut aborts = HashMap::new();
    for line in io::stdin().lines() {
        let command = Command::parse(&line.unwrap());
        let id = command.id.clone();
        match command.verb.as_str() {
            "open" => {
                let open = || Table::open(&command).map(|opened| table = Arc::new(opened)).map(ok);
                report(&id, open);
            }
            "run" | "begin" => {
                let (sender, ending) = oneshot::channel();
                endings.insert(id.clone(), sender);
                let work = Work { id: id.clone(), ending };
                let (sender, abort) = oneshot::channel();
                aborts.insert(id.clone(), sender);
                let table = Arc::clone(&table);
                thread::spawn(move || report(&id, || table.call(&command, work, abort, is_async)));
            }
            "abort" => {
                let _no_polls = POLLS.write().unwrap();
                aborts.remove(&id).unwrap().send(()).unwrap();
            }
            "return" | "fail" | "panic" | "cancel" | "abandon" | "decline" => {
                let sent = endings.remove(&id).unwrap().send(command);
                assert!(sent.is_ok(), "the table has dropped the work of call {id}");
            }
            _ => report(&id, || table.execute(&command)),
        }
    }
    // After a failed scenario, other threads may still be waiting.
    process::exit(0);
}

/// The text that the driver receives, or an error of the table.
type Reply = Result<String, Error>;

fn report(id: &str, action: impl FnOnce() -> Reply) {
    match panic::catch_unwind(AssertUnwindSafe(action)) {
        Ok(Ok(text)) => println!("{id} {text}"),
        Ok(Err(error)) => println!("{id} error {:?}", error.kind()),
        Err(_) => println!("{id} panic"),
    }
}

fn ok<T>(_: T) -> String {
    "ok".into()
}

fn text(response: &Response) -> String {
    String::from_utf8_lossy(response.data()).into()
}

/// Receives the driver's command to cancel an async caller.
type Abort = oneshot::Receiver<()>;

/// Awaits an async `run`, or drops it as `JoinHandle::abort` would.
async fn abortable<T>(call: impl Future<Output = T>, abort: Abort) -> Option<T> {
    let mut call = pin!(call);
    let call = future::poll_fn(|cx| {
        let _polling = POLLS.read().unwrap();
        call.as_mut().poll(cx)
    });
    tokio::select! {
        outcome = call => Some(outcome),
        Ok(()) = abort => None,
    }
}

struct Command {
    id: String,
    verb: String,
    fields: HashMap<String, String>,
}

impl Command {
    fn parse(line: &str) -> Self {
        let mut words = line.split(' ');
        let id = words.next().unwrap().into();
        let verb = words.next().unwrap().into();
        let pairs = words.map(|word| word.split_once('=').unwrap());
        let fields = pairs.map(|(name, value)| (name.into(), value.into())).collect();
        Self { id, verb, fields }
    }

    fn get(&self, name: &str) -> Option<&str> {
        self.fields.get(name).map(String::as_str)
    }

    fn number(&self, name: &str) -> Option<usize> {
        self.get(name).map(|number| number.parse().unwrap())
    }

    fn duration(&self, name: &str) -> Option<Duration> {
        self.get(name).map(|millis| Duration::from_millis(millis.parse().unwrap()))
    }

    fn key(&self) -> &str {
        &self.fields["key"]
    }

    fn value(&self) -> Response {
        Response::new(0, self.fields["value"].as_bytes())
    }
}

/// The work of one call. It lasts until the driver says how it ends.
struct Work {
    id: String,
    ending: oneshot::Receiver<Command>,
}

impl Work {
    async fn run(self) -> Result<Response, String> {
        println!("{} works", self.id);
        let ending = self.ending.await.unwrap();
        match ending.verb.as_str() {
            "return" => Ok(ending.value()),
            "fail" => Err(ending.fields["value"].clone()),
            _ => panic::resume_unwind(Box::new(())),
        }
    }

    async fn lead(self, attempt: u32, fence: u64) -> Command {
        println!("{} attempt {attempt} fence {fence}", self.id);
        self.ending.await.unwrap()
    }
}

// The two kinds of tables have methods of the same names but no common trait, so macros hold the
// code that they share.

/// Calls each builder method whose argument is not `None`.
macro_rules! with {
    ($builder:expr, $($method:ident: $argument:expr),* $(,)?) => {{
        let mut builder = $builder;
        $(if let Some(argument) = $argument {
            builder = builder.$method(argument);
        })*
        builder
    }};
}

macro_rules! builder {
    ($builder:expr, $command:ident) => {{
        let builder = with!($builder,
            stale_for: $command.duration("stale_for"),
            renew_before: $command.duration("renew_before"),
            heartbeat: $command.number("heartbeat").map(|on| on == 1),
            max_lead: $command.duration("max_lead"),
            max_in_flight: $command.number("max_in_flight"),
            max_waiters: $command.number("max_waiters"),
            on_cancel: $command.get("fail_all").map(|_| OnCancel::FailAll),
        );
        if $command.get("at_most_once").is_some() { builder.at_most_once() } else { builder }
    }};
}

macro_rules! request {
    ($table:ident, $command:ident) => {{
        let request = with!($table.request($command.key()),
            ttl: $command.duration("ttl"),
            timeout: $command.duration("timeout"),
            lease: $command.duration("lease"),
            fingerprint: $command.get("fingerprint").map(str::as_bytes),
        );
        if $command.get("recover").is_some() { request.recover() } else { request }
    }};
}

macro_rules! run {
    ($table:ident, $command:ident, $work:ident, $abort:ident, $is_async:ident) => {{
        let request = request!($table, $command);
        // Only on tokio does an async call refresh in the background.
        let outcome = match ($is_async, $command.get("background").is_some()) {
            _ if $command.get("idle_runtime").is_some() => {
                let work = future::ready(Ok($command.value()));
                Some(IDLE_RUNTIME.block_on(request.try_run_async(work)))
            }
            (true, true) => RUNTIME.block_on(abortable(request.try_run_async($work.run()), $abort)),
            (true, false) => block_on(abortable(request.try_run_async($work.run()), $abort)),
            (false, true) => {
                let work =
                    || block_on($work.run()).unwrap_or_else(|_| panic::resume_unwind(Box::new(())));
                Some(request.run_detached(work).map_err(RunError::Table))
            }
            (false, false) => Some(request.try_run(|| block_on($work.run()))),
        };
        match outcome {
            Some(Ok(outcome)) => Ok(text(&outcome.value)),
            Some(Err(RunError::Work(message))) => Ok(format!("failure {message}")),
            Some(Err(RunError::Table(error))) => Err(error),
            None => Ok("aborted".into()),
        }
    }};
}

/// Settles the lead that `$begun` may hold. `$wait` turns what a settling call returns into its
/// result.
macro_rules! begin {
    ($begun:expr, $Begin:ident, $work:ident, $wait:path) => {
        match $begun? {
            $Begin::Shared(response) | $Begin::Replayed(response) => Ok(text(&response)),
            $Begin::Bypass => Ok("bypass".into()),
            $Begin::Lead(lead) => {
                let ending = block_on($work.lead(lead.attempt(), lead.fence()));
                match (ending.verb.as_str(), ending.duration("ttl")) {
                    ("return", None) => $wait(lead.complete(ending.value()))?,
                    ("return", Some(ttl)) => $wait(lead.complete_for(ending.value(), ttl))?,
                    ("cancel", _) => $wait(lead.cancel())?,
                    ("abandon", _) => $wait(lead.abandon())?,
                    _ => $wait(lead.decline())?,
                }
                Ok("ok".into())
            }
        }
    };
}

enum Table {
    Memory(DedupTable<String, Response>),
    Store(IdempotencyTable),
}

impl Table {
    fn open(command: &Command) -> Result<Self, Error> {
        let url = &command.fields["url"];
        if url != "memory:" {
            let builder = with!(builder!(IdempotencyTable::builder(), command),
                ttl: command.duration("ttl"),
                store_timeout: command.duration("store_timeout"),
                max_response_len: command.number("max_response_len"),
            );
            return builder.open(url).map(Self::Store);
        }
        let rejected = command.get("retain_all_but").map(String::from);
        let stated_ttl = |_: &String, value: &Response| {
            Duration::from_millis(text(value).split_once('@').unwrap().1.parse().unwrap())
        };
        let mut builder = with!(builder!(DedupTable::builder(), command),
            completed_ttl: command.duration("ttl"),
            max_completed: command.number("max_completed"),
            max_weight: command.number("max_response_len"),
            weigher: command.get("max_response_len").map(|_| |_: &String, value: &Response| value.data().len()),
            retain: rejected.map(|rejected| move |value: &Response| text(value) != rejected),
            ttl_from: command.get("ttl_from").map(|_| stated_ttl),
        );
        if command.get("evict_by_popularity").is_some() {
            builder = builder.evict_by_popularity();
        }
        Ok(Self::Memory(builder.build()))
    }

    fn call(&self, command: &Command, work: Work, abort: Abort, is_async: bool) -> Reply {
        use onceflight::idempotency::Begin as BlockingBegin;
        use std::convert::identity;

        match (self, command.verb.as_str(), is_async) {
            (Self::Memory(table), "run", _) => run!(table, command, work, abort, is_async),
            (Self::Store(table), "run", _) => run!(table, command, work, abort, is_async),
            // In memory, `begin_async` takes a key but no options.
            (Self::Memory(table), _, true) if command.fields.len() == 1 => {
                begin!(block_on(table.begin_async(command.key())), Begin, work, identity)
            }
            (Self::Memory(table), _, _) => {
                begin!(request!(table, command).begin(), Begin, work, identity)
            }
            (Self::Store(table), _, false) => {
                begin!(request!(table, command).begin(), BlockingBegin, work, identity)
            }
            (Self::Store(table), _, true) => {
                begin!(block_on(request!(table, command).begin_async()), StoreBegin, work, block_on)
            }
        }
    }

    fn execute(&self, command: &Command) -> Reply {
        macro_rules! on_either {
            ($table:ident => $call:expr) => {
                match self {
                    Self::Memory($table) => $call,
                    Self::Store($table) => $call,
                }
            };
        }
        match (self, command.verb.as_str()) {
            (_, "stats") => {
                let stats = on_either!(table => table.stats());
                Ok(format!("{} {}", stats.in_flight, stats.waiting))
            }
            (_, "get") => {
                let cached = on_either!(table => table.get(command.key()))?;
                Ok(cached.as_ref().map_or("nothing".into(), text))
            }
            (_, "insert") => {
                on_either!(table => table.insert(command.key(), command.value())).map(ok)
            }
            (_, "forget") => on_either!(table => table.forget(command.key())).map(ok),
            (_, "clear") => on_either!(table => table.clear()).map(ok),
            (_, "close") => {
                on_either!(table => table.close());
                Ok("ok".into())
            }
            (Self::Store(table), "evict") => table.evict(command.key()).map(ok),
            (Self::Memory(table), "forget_if") => {
                table.forget_if(command.key(), &command.value()).map(ok)
            }
            (_, verb) => panic!("this table has no command {verb}"),
        }
    }
}
