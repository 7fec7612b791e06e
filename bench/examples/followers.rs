//! Prints the microseconds of CPU time per caller when many callers request each new key.
//!
//! The time is that of the whole process, so it includes the callers' own tasks or threads.

use std::convert::Infallible;
use std::error::Error;
use std::sync::LazyLock;
use std::sync::atomic::{AtomicU64, Ordering::SeqCst};
use std::thread;
use std::time::Duration;

use onceflight::DedupTable;
use tokio::runtime::Builder;
use tokio::sync::Notify;

const USAGE: &str = "usage: followers threads|tasks|current-thread CONTESTANT CALLERS WAITS KEYS";
/// No run has this many keys, so a late caller always finds its result.
const CAPACITY: usize = 10_000;
const TTL: Duration = Duration::from_secs(3600);
const BLOCKING_WAIT: Duration = Duration::from_millis(2);
/// Tasks request their keys in at most this many turns.
const TURNS: u64 = 50;

static TABLE: LazyLock<DedupTable<u64, u64>> =
    LazyLock::new(|| DedupTable::builder().completed_ttl(TTL).max_completed(CAPACITY).build());
static QUICK_CACHE: LazyLock<quick_cache::sync::Cache<u64, u64>> =
    LazyLock::new(|| quick_cache::sync::Cache::new(CAPACITY));
static MOKA: LazyLock<moka::sync::Cache<u64, u64>> =
    LazyLock::new(|| moka::sync::Cache::new(CAPACITY as u64));
static ASYNC_MOKA: LazyLock<moka::future::Cache<u64, u64>> =
    LazyLock::new(|| moka::future::Cache::new(CAPACITY as u64));

static CALLS: AtomicU64 = AtomicU64::new(0);
static QUERIES: AtomicU64 = AtomicU64::new(0);
static ALL_ARRIVED: Notify = Notify::const_new();

fn main() -> Result<(), Box<dyn Error>> {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    let [mode, contestant, callers, waits, keys] = &arguments[..] else { return Err(USAGE.into()) };
    let workload =
        Workload { callers: callers.parse()?, waits: waits.parse()?, keys: keys.parse()? };
    let start = cpu_time();
    match mode.as_str() {
        "threads" => on_threads(workload, contestant)?,
        "tasks" => on_tasks(workload, contestant, Builder::new_multi_thread())?,
        "current-thread" => on_tasks(workload, contestant, Builder::new_current_thread())?,
        _ => return Err(USAGE.into()),
    }
    let elapsed = cpu_time().saturating_sub(start);
    assert_eq!(workload.keys, QUERIES.load(SeqCst), "the callers of a key should share one query");
    println!("{:.3}", elapsed.as_secs_f64() * 1e6 / f64::from(u32::try_from(CALLS.load(SeqCst))?));
    Ok(())
}

fn on_threads(workload: Workload, contestant: &str) -> Result<(), Box<dyn Error>> {
    let query = |key| workload.blocking_query(key);
    match contestant {
        "onceflight" => workload.run_threads(|key| TABLE.run(&key, || query(key)).unwrap().value),
        "quick_cache" => workload.run_threads(|key| {
            QUICK_CACHE.get_or_insert_with(&key, || Ok::<_, Infallible>(query(key))).unwrap()
        }),
        "moka" => workload.run_threads(|key| MOKA.get_with(key, || query(key))),
        _ => return Err(format!("unknown contestant: {contestant}").into()),
    }
    Ok(())
}

fn on_tasks(
    workload: Workload,
    contestant: &str,
    mut builder: Builder,
) -> Result<(), Box<dyn Error>> {
    let shared =
        move |key| async move { TABLE.run_async(&key, workload.query(key)).await.unwrap().value };
    let scoped = move |key| async move {
        TABLE.run_async_scoped(&key, workload.query(key)).await.unwrap().value
    };
    let quick_cache = move |key| async move {
        let query = async { Ok::<_, Infallible>(workload.query(key).await) };
        QUICK_CACHE.get_or_insert_async(&key, query).await.unwrap()
    };
    let moka = move |key| ASYNC_MOKA.get_with(key, workload.query(key));
    let runtime = builder.build()?;
    let task = match contestant {
        "onceflight" => runtime.spawn(workload.run_tasks(shared)),
        "onceflight scoped" => runtime.spawn(workload.run_tasks(scoped)),
        "quick_cache" => runtime.spawn(workload.run_tasks(quick_cache)),
        "moka" => runtime.spawn(workload.run_tasks(moka)),
        _ => return Err(format!("unknown contestant: {contestant}").into()),
    };
    Ok(runtime.block_on(task)?)
}

#[derive(Clone, Copy)]
struct Workload {
    callers: u64,
    /// How often each query waits.
    waits: u32,
    keys: u64,
}

impl Workload {
    fn run_threads(self, call: impl Fn(u64) -> u64 + Sync) {
        thread::scope(|scope| {
            for _ in 0..self.callers {
                scope.spawn(|| {
                    for key in 0..self.keys {
                        CALLS.fetch_add(1, SeqCst);
                        assert_eq!(key, call(key));
                    }
                });
            }
        });
    }

    async fn run_tasks<F>(self, call: impl Fn(u64) -> F + Copy + Send + 'static)
    where
        F: Future<Output = u64> + Send,
    {
        for key in 0..self.keys {
            if key.is_multiple_of(self.keys.div_ceil(TURNS)) {
                wait_for_turn();
            }
            let caller = || async move {
                if CALLS.fetch_add(1, SeqCst) + 1 == self.calls_through(key) {
                    ALL_ARRIVED.notify_one();
                }
                call(key).await
            };
            let tasks: Vec<_> = (0..self.callers).map(|_| tokio::spawn(caller())).collect();
            for task in tasks {
                assert_eq!(key, task.await.unwrap());
            }
        }
    }

    fn blocking_query(self, key: u64) -> u64 {
        QUERIES.fetch_add(1, SeqCst);
        while CALLS.load(SeqCst) < self.calls_through(key) {
            thread::sleep(BLOCKING_WAIT);
        }
        thread::sleep(BLOCKING_WAIT * self.waits);
        key
    }

    async fn query(self, key: u64) -> u64 {
        QUERIES.fetch_add(1, SeqCst);
        ALL_ARRIVED.notified().await;
        for _ in 1..self.waits {
            // Each chunk arrives through another task, as it does from a connection of hyper.
            tokio::spawn(tokio::task::yield_now()).await.unwrap();
        }
        key
    }

    /// Returns the total number of calls when all callers of `key` have arrived.
    fn calls_through(self, key: u64) -> u64 {
        (key + 1) * self.callers
    }
}

/// Lets the other contestants run. `bench/suite/turns.py` describes the protocol.
fn wait_for_turn() {
    println!();
    std::io::stdin().read_line(&mut String::new()).expect("failed to read the standard input");
}

fn cpu_time() -> Duration {
    let mut time = libc::timespec { tv_sec: 0, tv_nsec: 0 };
    // SAFETY: `time` is valid for writes.
    assert_eq!(0, unsafe { libc::clock_gettime(libc::CLOCK_PROCESS_CPUTIME_ID, &raw mut time) });
    Duration::new(time.tv_sec.try_into().unwrap(), time.tv_nsec.try_into().unwrap())
}
