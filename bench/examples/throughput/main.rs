//! Prints the new keys a second of one process, whose callers each wait for their previous call.
//!
//! The store must be empty, because every run uses the same keys.

mod postgres;
mod redis;

use std::error::Error;
use std::sync::atomic::{AtomicI64, Ordering};
use std::sync::{Arc, Barrier, OnceLock};
use std::thread;
use std::time::{Duration, Instant};

use onceflight::{IdempotencyTable, Response, Role};
use tokio::runtime::Runtime;

const USAGE: &str = "usage: throughput threads|tasks onceflight|hand-written URL CALLERS SECONDS";
const STATUS: i32 = 200;
const BODY: &[u8] = &[b'x'; 200];
/// The lease and the TTL are longer than any run, so that nothing expires.
const LEASE: Duration = Duration::from_secs(30);
const TTL: Duration = Duration::from_secs(600);
/// This time suffices to open the connections, and to prepare their statements.
const WARM_UP: Duration = Duration::from_millis(200);

type Fallible<T> = Result<T, Box<dyn Error + Send + Sync>>;

fn main() -> Fallible<()> {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    let [mode, name, url, callers, seconds] = &arguments[..] else { return Err(USAGE.into()) };
    let run_callers = match mode.as_str() {
        "threads" => on_threads,
        "tasks" => on_tasks,
        _ => return Err(USAGE.into()),
    };
    let callers = callers.parse()?;
    let duration = Duration::try_from_secs_f64(seconds.parse()?)?;
    let runtime = Runtime::new()?;
    let contestant = Arc::new(Contestant::open(name, url, &runtime)?);

    run_callers(&contestant, &runtime, callers, WARM_UP)?;
    let tallies = run_callers(&contestant, &runtime, callers, duration)?;
    // The time ends with the last call, so that no contestant loses the work of unfinished calls.
    let elapsed = tallies.iter().map(|tally| tally.elapsed).max().ok_or(USAGE)?;
    let keys: u32 = tallies.iter().map(|tally| tally.keys).sum();
    println!("{:.1}", f64::from(keys) / elapsed.as_secs_f64());
    Ok(())
}

fn on_threads(
    contestant: &Arc<Contestant>,
    runtime: &Runtime,
    callers: usize,
    duration: Duration,
) -> Fallible<Vec<Tally>> {
    // The clock starts when all threads exist, because creating a thousand takes many round trips.
    let all_exist = Barrier::new(callers);
    let shared_start = OnceLock::new();
    let caller = || {
        all_exist.wait();
        let start = *shared_start.get_or_init(Instant::now);
        let mut tally = Tally::default();
        while tally.elapsed < duration {
            contestant.call(&Order::next(), runtime)?;
            tally.count_key(start);
        }
        Ok(tally)
    };
    thread::scope(|scope| {
        let threads: Vec<_> = (0..callers).map(|_| scope.spawn(caller)).collect();
        threads.into_iter().map(|thread| thread.join().expect("a caller panicked")).collect()
    })
}

fn on_tasks(
    contestant: &Arc<Contestant>,
    runtime: &Runtime,
    callers: usize,
    duration: Duration,
) -> Fallible<Vec<Tally>> {
    let start = Instant::now();
    let caller = |contestant: Arc<Contestant>| async move {
        let mut tally = Tally::default();
        while tally.elapsed < duration {
            contestant.call_async(&Order::next()).await?;
            tally.count_key(start);
        }
        Ok(tally)
    };
    let tasks: Vec<_> =
        (0..callers).map(|_| runtime.spawn(caller(Arc::clone(contestant)))).collect();
    tasks.into_iter().map(|task| runtime.block_on(task)?).collect()
}

/// The progress of one caller.
#[derive(Default)]
struct Tally {
    keys: u32,
    /// The time from the start of the run until the end of the caller's latest call.
    elapsed: Duration,
}

impl Tally {
    fn count_key(&mut self, start: Instant) {
        self.keys += 1;
        self.elapsed = start.elapsed();
    }
}

/// The input of one call.
struct Order {
    key: String,
    /// A hand-written client saves its result only if the record still has this token.
    token: i64,
}

impl Order {
    fn next() -> Self {
        static NEXT_NUMBER: AtomicI64 = AtomicI64::new(0);
        let number = NEXT_NUMBER.fetch_add(1, Ordering::Relaxed);
        Self { key: format!("order {number}"), token: number }
    }
}

enum Contestant {
    Table(IdempotencyTable),
    Postgres(postgres::Client),
    Redis(redis::Client),
}

impl Contestant {
    fn open(name: &str, url: &str, runtime: &Runtime) -> Fallible<Self> {
        Ok(match (name, url.split_once(':')) {
            ("onceflight", _) => Self::Table(IdempotencyTable::builder().ttl(TTL).open(url)?),
            ("hand-written", Some(("postgres", _))) => {
                Self::Postgres(runtime.block_on(postgres::Client::connect(url))?)
            }
            ("hand-written", Some(("redis", _))) => {
                Self::Redis(runtime.block_on(redis::Client::connect(url))?)
            }
            _ => return Err(USAGE.into()),
        })
    }

    /// Claims the order's key and saves its response. The hand-written clients are asynchronous,
    /// because their blocking drivers cannot share a connection between callers.
    fn call(&self, order: &Order, runtime: &Runtime) -> Fallible<()> {
        match self {
            Self::Table(table) => check_saved(table.run(&order.key, work)?.role == Role::Led),
            Self::Postgres(_) | Self::Redis(_) => runtime.block_on(self.call_async(order)),
        }
    }

    async fn call_async(&self, order: &Order) -> Fallible<()> {
        check_saved(match self {
            Self::Table(table) => {
                table.run_async(&order.key, async { work() }).await?.role == Role::Led
            }
            Self::Postgres(client) => client.claim_and_save(order).await?,
            Self::Redis(client) => client.claim_and_save(order).await?,
        })
    }
}

fn work() -> Response {
    Response::new(STATUS, BODY)
}

fn check_saved(is_saved: bool) -> Fallible<()> {
    if is_saved { Ok(()) } else { Err("a call did not lead its key; is the store empty?".into()) }
}
