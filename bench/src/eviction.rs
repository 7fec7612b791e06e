//! The longest insertion of a small result while another thread inserts a 16 MiB result into a
//! full table.
//!
//! The table is full of 64-byte results, so the large one evicts 262,144 of them. The baseline is
//! the same table without the large result.

use std::sync::Arc;
use std::thread;
use std::time::{Duration, Instant};

use moka::policy::EvictionPolicy;
use onceflight::DedupTable;

use crate::machine::{self, NoiseMonitor};
use crate::plan::Plan;
use crate::report::{Report, Table};
use crate::rounds::{self, Sample};

const SMALL: usize = 64;
const TTL: Duration = Duration::from_secs(3600);

/// The time for which small insertions continue after the large one has returned. It exposes work
/// that the table or the allocator has deferred.
const TAIL: Duration = Duration::from_millis(300);

type Value = Arc<[u8]>;

pub fn run(plan: &Plan, report: &mut Report) {
    let large: usize = if plan.quick { 1 << 20 } else { 16 << 20 };
    let capacity = 2 * large;
    let names = vec!["no large result", "onceflight", "moka"];
    // Passing one thread skips the check of the core-to-core latency, which would discard many
    // rounds of this length.
    let rounds = rounds::take(plan.rounds.min(5), 1, names, |contestant| match contestant {
        0 => measure(onceflight(capacity), capacity, SMALL),
        1 => measure(onceflight(capacity), capacity, large),
        _ => measure(moka(capacity), capacity, large),
    });
    let table = Table {
        benchmark: "eviction-longest",
        title: "longest insertion of another key while a large result enters a full table",
        unit: "us",
        threads: 2,
        n: large as u64,
        figure: 0,
        against: &["no large result"],
    };
    report.table(&rounds, &table);
    let (benchmark, title) = ("eviction-large", "insertion of the large result itself");
    report.table(&rounds, &Table { benchmark, title, figure: 1, against: &[], ..table });
}

/// Returns a function that inserts into a new table of `capacity` bytes.
fn onceflight(capacity: usize) -> impl Fn(u64, Value) + Sync {
    let builder = DedupTable::<u64, Value>::builder().completed_ttl(TTL).max_bytes(capacity);
    let table = builder.weigher(|_, value| value.len()).build();
    move |key, value| drop(table.run(&key, || value).expect("run"))
}

/// Like [`onceflight`], for moka. Its default policy would reject the large result, so it uses LRU.
fn moka(capacity: usize) -> impl Fn(u64, Value) + Sync {
    let cache = moka::sync::Cache::builder()
        .eviction_policy(EvictionPolicy::lru())
        .time_to_live(TTL)
        .max_capacity(capacity as u64)
        .weigher(|_: &u64, value: &Value| u32::try_from(value.len()).expect("a weight below 4 GiB"))
        .build();
    move |key, value| drop(cache.get_with(key, || value))
}

/// Fills the table, then inserts `size` bytes on one core while the other inserts small results.
/// Returns the times of the slowest small insertion and of the large one, in µs.
fn measure(insert: impl Fn(u64, Value) + Sync, capacity: usize, size: usize) -> Sample {
    let cores = machine::cores();
    let timed = |key, size| {
        let value = Value::from(vec![7; size]);
        let start = Instant::now();
        insert(key, value);
        start.elapsed()
    };
    thread::scope(|scope| {
        let small = scope.spawn(|| {
            machine::pin(cores[0]);
            let count = (capacity / SMALL) as u64;
            (0..count).for_each(|key| insert(key, Value::from([7; SMALL])));
            let monitor = NoiseMonitor::start();
            let large = scope.spawn(|| {
                machine::pin(cores[cores.len() - 1]);
                timed(u64::MAX, size)
            });
            let (mut longest, mut end) = (Duration::ZERO, None);
            for key in count.. {
                longest = longest.max(timed(key, SMALL));
                if large.is_finished() && end.get_or_insert_with(Instant::now).elapsed() > TAIL {
                    break;
                }
            }
            let times = [longest, large.join().expect("the large insertion panicked")];
            let figures = times.map(|time| time.as_secs_f64() * 1e6).to_vec();
            Sample { figures, noise: monitor.noise() }
        });
        small.join().expect("a small insertion panicked")
    })
}
