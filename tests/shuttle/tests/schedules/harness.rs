//! Shared support for models: a deterministic table, counts of its callers' outcomes, and the final
//! invariant checks.

use std::hash::{BuildHasherDefault, Hasher};
use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Duration;

use onceflight::{
    Begin, Builder, DedupTable, Error, ErrorKind, Follower, Lead, Outcome, Role, Stats, TryBegin,
};
use shuttle::scheduler::{
    PctScheduler, RandomScheduler, Scheduler, UncontrolledNondeterminismCheckScheduler,
};
use shuttle::thread::{Scope, ScopedJoinHandle, scope};
use shuttle::{Config, MaxSteps, Runner};

pub const SECOND: Duration = Duration::from_secs(1);
/// A TTL that no model's clock reaches, so each key completes once.
pub const LONG_TTL: Duration = Duration::from_secs(1 << 20);

/// `A` and `A2` share a shard, and `B` is in the other one.
pub const A: u64 = 0;
pub const B: u64 = 1;
pub const A2: u64 = 1 << 40;

pub type Table = DedupTable<u64, Value, BuildHasherDefault<IdentityHasher>>;
pub type BeginResult<'t> = Result<Begin<'t, u64, Value>, Error>;
pub type TryBeginResult<'t> =
    Result<TryBegin<'t, u64, Value, BuildHasherDefault<IdentityHasher>>, Error>;
pub type ModelLead<'t> = Lead<'t, u64, Value>;
pub type ModelFollower<'t> = Follower<'t, u64, Value, BuildHasherDefault<IdentityHasher>>;

/// Checks `model` under `ONCEFLIGHT_SCHEDULES` schedules. Half are random, which finds bugs that
/// need many context switches, and half use PCT, which finds bugs that need a few rare ones.
///
/// If `ONCEFLIGHT_REPLAY` is set to a failing schedule, only that one runs.
pub fn check(model: impl Fn() + Send + Sync + 'static) {
    let model = with_clock_reset(model);
    if let Ok(schedule) = std::env::var("ONCEFLIGHT_REPLAY") {
        return shuttle::replay(move || model(), &schedule);
    }
    let (seed, half) = (seed(), schedules() / 2);
    run(RandomScheduler::new_from_seed(seed, half), half, &model);
    run(PctScheduler::new_from_seed(seed, 3, half), half, &model);
}

/// Checks that `model` is deterministic under a given schedule.
pub fn check_deterministic(model: impl Fn() + Send + Sync + 'static) {
    let each = schedules() / 10;
    let random = RandomScheduler::new_from_seed(seed(), each);
    run(UncontrolledNondeterminismCheckScheduler::new(random), each * 2, &with_clock_reset(model));
}

/// Models are type-erased so that the checker is compiled only once.
type Model = Arc<dyn Fn() + Send + Sync>;

/// Resets the clock before each execution.
fn with_clock_reset(model: impl Fn() + Send + Sync + 'static) -> Model {
    Arc::new(move || {
        onceflight::model::reset();
        model();
    })
}

fn run(scheduler: impl Scheduler + 'static, times: usize, model: &Model) {
    let mut config = Config::new();
    config.stack_size = 1 << 17;
    // The step limit turns a livelock into a failure.
    config.max_steps = MaxSteps::FailAfter(100_000);
    config.silence_warnings = true;
    let model = Arc::clone(model);
    let ran = Runner::new(scheduler, config).run(move || model());
    assert_eq!(ran, times, "not all requested schedules were run");
}

fn schedules() -> usize {
    let schedules = number("ONCEFLIGHT_SCHEDULES", 1_000);
    usize::try_from(schedules).expect("a number of schedules").max(10)
}

fn seed() -> u64 {
    number("ONCEFLIGHT_SEED", 20_261_121)
}

fn number(variable: &str, default: u64) -> u64 {
    match std::env::var(variable) {
        Ok(text) => text.parse().unwrap_or_else(|_| panic!("{variable} is not a number: {text}")),
        Err(_) => default,
    }
}

/// A deterministic hasher that puts the key in the bits that select the shard.
#[derive(Default)]
pub struct IdentityHasher(u64);

impl Hasher for IdentityHasher {
    fn write(&mut self, _: &[u8]) {
        unreachable!("keys are u64");
    }

    fn write_u64(&mut self, key: u64) {
        self.0 = key;
    }

    fn finish(&self) -> u64 {
        self.0
    }
}

/// An identifiable value whose live instances are counted.
#[derive(Clone, Debug)]
pub struct Value {
    pub made_by: u64,
    _alive: Arc<()>,
}

/// A summary of a caller's outcome.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Observed {
    /// The caller led, and its completion was accepted.
    Led,
    /// The caller led, but was superseded.
    Stale,
    Shared(u64),
    Replayed(u64),
    Bypass,
    Failed(ErrorKind),
}

impl Observed {
    /// Returns the caller's value if it is the one that all callers share.
    pub fn value(self) -> Option<u64> {
        match self {
            Self::Shared(value) | Self::Replayed(value) => Some(value),
            _ => None,
        }
    }
}

/// A table and the outcomes that its callers observed.
pub struct Fixture {
    pub table: Table,
    alive: Arc<()>,
    counters: Counters,
}

/// These are `std` atomics, so that the checks add no scheduling points.
#[derive(Default)]
struct Counters {
    first_leads: AtomicU64,
    later_leads: AtomicU64,
    completed: AtomicU64,
    shared: AtomicU64,
    replayed: AtomicU64,
    bypassed: AtomicU64,
    stale: AtomicU64,
    timeouts: AtomicU64,
    /// The fence of the current leader, or 0.
    executing: AtomicU64,
}

fn add(counter: &AtomicU64) {
    counter.fetch_add(1, Relaxed);
}

impl Fixture {
    pub fn new(configure: impl FnOnce(Builder<u64, Value>) -> Builder<u64, Value>) -> Self {
        let builder = configure(DedupTable::builder());
        let table = builder.hasher(BuildHasherDefault::default()).build();
        Self { table, alive: Arc::default(), counters: Counters::default() }
    }

    pub fn value(&self, made_by: u64) -> Value {
        Value { made_by, _alive: Arc::clone(&self.alive) }
    }

    /// Begins a request that must become the leader.
    pub fn lead(&self, key: u64) -> ModelLead<'_> {
        let Ok(Begin::Lead(lead)) = self.table.begin(&key) else { panic!("expected a lead") };
        self.record_lead(&lead);
        lead
    }

    /// Begins a request that must become a follower.
    pub fn follow(&self, key: u64) -> ModelFollower<'_> {
        into_follower(self.table.try_begin(&key)).expect("expected a follower")
    }

    fn record_lead(&self, lead: &ModelLead<'_>) {
        assert!(lead.attempt() > 0);
        add(if lead.attempt() == 1 {
            &self.counters.first_leads
        } else {
            &self.counters.later_leads
        });
    }

    /// Counts the result of a begin. Every begin and wait in a model must pass through here.
    pub fn record_begin<'t>(&self, started: BeginResult<'t>) -> Result<ModelLead<'t>, Observed> {
        match started {
            Ok(Begin::Lead(lead)) => {
                self.record_lead(&lead);
                Ok(lead)
            }
            Ok(Begin::Shared(value)) => {
                add(&self.counters.shared);
                Err(Observed::Shared(value.made_by))
            }
            Ok(Begin::Replayed(value)) => {
                add(&self.counters.replayed);
                Err(Observed::Replayed(value.made_by))
            }
            Ok(Begin::Bypass) => {
                add(&self.counters.bypassed);
                Err(Observed::Bypass)
            }
            Err(error) => {
                if error.kind() == ErrorKind::Timeout {
                    add(&self.counters.timeouts);
                }
                Err(Observed::Failed(error.kind()))
            }
        }
    }

    /// Asserts that no other leader executes until this one settles. Use it only where leads cannot
    /// be superseded.
    pub fn enter_exclusive(&self, lead: &ModelLead<'_>) {
        let before = self.counters.executing.swap(lead.fence(), Relaxed);
        assert_eq!(before, 0, "two leaders execute concurrently: {before} and {}", lead.fence());
    }

    /// Ends the exclusive section just before the leader settles.
    pub fn exit_exclusive(&self, lead: &ModelLead<'_>) {
        let before = self.counters.executing.swap(0, Relaxed);
        assert_eq!(before, lead.fence(), "another leader executed concurrently");
    }

    /// Completes with a value named after the caller.
    pub fn complete(&self, lead: ModelLead<'_>, caller: u64) -> Observed {
        match lead.complete(self.value(caller)) {
            Ok(()) => {
                add(&self.counters.completed);
                Observed::Led
            }
            Err(refused) => {
                assert_eq!(refused.error.kind(), ErrorKind::Stale);
                assert_eq!(refused.value.made_by, caller, "the rejected value must be returned");
                add(&self.counters.stale);
                Observed::Stale
            }
        }
    }

    /// Counts a settlement or renewal that was rejected as stale. Returns whether it was accepted.
    pub fn record_settlement(&self, settled: Result<(), Error>) -> bool {
        let Err(error) = settled else { return true };
        assert_eq!(error.kind(), ErrorKind::Stale);
        add(&self.counters.stale);
        false
    }

    /// Completes if the caller leads, and otherwise returns its outcome.
    pub fn finish(&self, started: BeginResult<'_>, caller: u64) -> Observed {
        match self.record_begin(started) {
            Ok(lead) => self.complete(lead, caller),
            Err(observed) => observed,
        }
    }

    /// Like `finish`, for models in which no leader can be superseded.
    pub fn finish_exclusive(&self, started: BeginResult<'_>, caller: u64) -> Observed {
        match self.record_begin(started) {
            Ok(lead) => {
                self.enter_exclusive(&lead);
                shuttle::thread::yield_now();
                self.exit_exclusive(&lead);
                let observed = self.complete(lead, caller);
                assert_eq!(observed, Observed::Led);
                observed
            }
            Err(observed) => observed,
        }
    }

    /// Begins a request for `key`, and completes it if the caller leads.
    pub fn call(&self, key: u64, caller: u64) -> Observed {
        self.finish(self.table.begin(&key), caller)
    }

    /// Counts the result of `run`, excluding its leads.
    pub fn record_run(&self, outcome: Result<Outcome<Value>, Error>) -> Observed {
        match outcome {
            Ok(outcome) => match outcome.role {
                Role::Led => Observed::Led,
                Role::Shared => {
                    add(&self.counters.shared);
                    Observed::Shared(outcome.value.made_by)
                }
                Role::Replayed => {
                    add(&self.counters.replayed);
                    Observed::Replayed(outcome.value.made_by)
                }
                Role::Bypassed => {
                    add(&self.counters.bypassed);
                    Observed::Bypass
                }
                role => unreachable!("{role:?}"),
            },
            Err(error) => Observed::Failed(error.kind()),
        }
    }

    pub fn completions(&self) -> u64 {
        self.counters.completed.load(Relaxed)
    }

    /// Advances the clock and fires the due timers.
    pub fn advance(&self, time: Duration) {
        onceflight::model::advance(time);
        self.table.tick();
    }

    /// Checks, after all callers have finished, that no follower is queued, each outcome was
    /// counted once and the keys are usable. Returns the statistics from before the check.
    pub fn assert_quiescent(&self, keys: &[u64]) -> Stats {
        let stats = self.table.stats();
        assert_eq!(stats.waiting, 0, "a follower is still queued: {stats:?}");
        let load = |counter: &AtomicU64| counter.load(Relaxed);
        assert_eq!(stats.shared, load(&self.counters.shared), "shared: {stats:?}");
        assert_eq!(stats.replayed, load(&self.counters.replayed), "replayed: {stats:?}");
        assert_eq!(stats.bypassed, load(&self.counters.bypassed), "bypassed: {stats:?}");
        assert_eq!(stats.timeouts, load(&self.counters.timeouts), "timeouts: {stats:?}");
        let (first, later) = (load(&self.counters.first_leads), load(&self.counters.later_leads));
        if first + later > 0 {
            assert_eq!(stats.leads, first + later, "leads: {stats:?}");
            assert_eq!(stats.promotions + stats.takeovers, later, "successors: {stats:?}");
            assert_eq!(stats.stale, load(&self.counters.stale), "stale: {stats:?}");
        }
        for key in keys {
            match self.table.begin_timeout(key, Duration::ZERO) {
                // The lead completes because a cancellation after a lost attempt would leave the
                // flight in the table.
                Ok(Begin::Lead(lead)) => lead
                    .complete_for(self.value(*key), Duration::ZERO)
                    .expect("a new lead can complete"),
                Ok(Begin::Replayed(_)) => {}
                other => panic!("the key is unusable: {other:?}"),
            }
        }
        stats
    }

    /// Forgets the standard keys, and checks that no value is alive afterwards.
    pub fn assert_no_leak(self) {
        for key in [A, B, A2] {
            self.table.forget(&key).expect("the table is usable");
        }
        self.assert_empty();
    }

    /// Checks that the table holds no value, without any further maintenance.
    pub fn assert_empty(self) {
        let Self { table, alive, .. } = self;
        let stats = table.stats();
        assert_eq!((stats.completed, stats.completed_bytes, stats.in_flight), (0, 0, 0));
        assert_eq!(Arc::strong_count(&alive), 1, "a value has leaked");
        drop(table);
    }
}

/// Returns the follower, or else the result that `begin` would have returned.
pub fn into_follower(tried: TryBeginResult<'_>) -> Result<ModelFollower<'_>, BeginResult<'_>> {
    match tried {
        Ok(TryBegin::Follower(follower)) => Ok(follower),
        Ok(TryBegin::Lead(lead)) => Err(Ok(Begin::Lead(lead))),
        Ok(TryBegin::Replayed(value)) => Err(Ok(Begin::Replayed(value))),
        Err(error) => Err(Err(error)),
    }
}

/// A scope for the threads of a model.
#[derive(Clone, Copy)]
pub struct Threads<'scope, 'env>(&'scope Scope<'scope, 'env>);

impl<'scope> Threads<'scope, '_> {
    /// The closure is boxed to save compile time, as with `Model`.
    pub fn spawn<T: Send + 'scope>(
        self,
        body: impl FnOnce() -> T + Send + 'scope,
    ) -> ScopedJoinHandle<'scope, T> {
        let body: Box<dyn FnOnce() -> T + Send + 'scope> = Box::new(body);
        self.0.spawn(body)
    }
}

/// Runs `body`, and returns after all its threads have finished.
///
/// The checker's own scope does not join its threads if `body` panics, so they would use a dropped
/// table.
pub fn threads<'env>(body: impl for<'scope> FnOnce(Threads<'scope, 'env>)) {
    if let Err(panic) = scope(|scope| catch_unwind(AssertUnwindSafe(|| body(Threads(scope))))) {
        resume_unwind(panic);
    }
}
