//! Runs a model on a new table.

use std::hash::{BuildHasherDefault, DefaultHasher};
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use loom::sync::atomic::AtomicU64;
use loom::thread::JoinHandle;
use onceflight::{Begin, DedupTable};

/// The hasher is fixed, because loom needs every execution of a model to be deterministic.
pub type Table = DedupTable<u64, u64, BuildHasherDefault<DefaultHasher>>;
pub type Builder = onceflight::Builder<u64, u64>;
pub type Lead = onceflight::Lead<'static, u64, u64>;

pub const KEY: &u64 = &0;
pub const RESULT: u64 = 7;
pub const SECOND: Duration = Duration::from_secs(1);

/// The number of preemptions in one execution, unless `LOOM_MAX_PREEMPTIONS` sets another.
const MAX_PREEMPTIONS: usize = 2;
/// The number of synchronizing operations after which loom reports an execution as endless.
const MAX_BRANCHES: usize = 10_000;
/// The size of a thread's stack, in words. Loom's default is too small for an unoptimized table.
const STACK_SIZE: usize = 1 << 14;

/// Explores the executions of a model, on a table with the default options.
pub fn check(model: impl Fn(&'static Table) + Copy + Send + Sync + 'static) {
    check_with(|builder| builder, model);
}

/// Explores the executions of a model. The model must join every thread that it spawns.
pub fn check_with(
    configure: fn(Builder) -> Builder,
    model: impl Fn(&'static Table) + Copy + Send + Sync + 'static,
) {
    let mut checker = loom::model::Builder::new();
    checker.preemption_bound.get_or_insert(MAX_PREEMPTIONS);
    checker.max_branches = MAX_BRANCHES;
    checker.check(move || {
        onceflight::model::reset();
        // The stack of loom's first thread has a fixed size, so the model runs on another one.
        join(spawn(move || {
            let builder = configure(DedupTable::builder()).hasher(BuildHasherDefault::default());
            let allocation = Box::into_raw(Box::new(builder.build()));
            // SAFETY: The table is freed only below. Loom has no scoped threads, which would make
            // the static lifetime unnecessary.
            let table = unsafe { &*allocation };
            model(table);
            assert_eq!(0, table.stats().waiting);
            // SAFETY: The model has joined its threads, so no reference is in use.
            drop(unsafe { Box::from_raw(allocation) });
        }));
    });
}

pub fn cache_forever(builder: Builder) -> Builder {
    builder.completed_ttl(Duration::MAX)
}

pub fn spawn<T: Send + 'static>(body: impl FnOnce() -> T + Send + 'static) -> JoinHandle<T> {
    loom::thread::Builder::new().stack_size(STACK_SIZE).spawn(body).unwrap()
}

pub fn join<T>(thread: JoinHandle<T>) -> T {
    thread.join().unwrap()
}

/// Takes the lead of [`KEY`].
pub fn lead(table: &'static Table) -> Lead {
    let Ok(Begin::Lead(lead)) = table.begin(KEY) else { panic!("the key should be vacant") };
    lead
}

/// Advances the clock, and fires the timers that are due.
pub fn elapse(table: &Table, time: Duration) {
    onceflight::model::advance(time);
    table.tick();
}

/// The application's own data. Its accesses are relaxed, so another thread is certain to see a
/// write only if the table has ordered it.
#[derive(Clone, Default)]
pub struct Effect(Arc<AtomicU64>);

impl Effect {
    pub fn get(&self) -> u64 {
        self.0.load(Relaxed)
    }

    pub fn set(&self, value: u64) {
        self.0.store(value, Relaxed);
    }
}
