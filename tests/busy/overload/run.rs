//! Plays a scenario.
//!
//! Two servers share the store. The *busy* one receives the load, and runs a few *held jobs*
//! throughout. The *other* one has a fast connection. It waits for those jobs and for all work that
//! outlasts its lease, and retries each key that the busy server has rejected.

use std::hash::{BuildHasher, RandomState};
use std::thread;
use std::time::{Duration, Instant};

use test_support::polling::{MAX_WAIT, wait_until};

use super::Scenario;
use super::server::{Options, Server, Settings, Work};
use super::store::SlowStore;

/// If the capacity is measured, the load is at least this many times as high.
const MIN_LOAD_FACTOR: f64 = 4.0;
const CALLS_AFTER_RECOVERY: u32 = 10;
const HELD_JOBS: usize = 3;
/// These calls open the connections before the store becomes slow.
const WARM_UP_CALLS: usize = 32;
const MAX_CONCURRENT_RETRIES: usize = 32;
/// This many callers keep a connection in use, and none of them times out in the queue.
const CALLERS_PER_CONNECTION: usize = 2;

pub struct Run {
    pub scenario: Scenario,
    pub busy: Server,
    pub other: Server,
    /// The calls a second that succeed without an overload, if the scenario measures that.
    pub capacity: Option<f64>,
    pub periods: Vec<Period>,
    /// The keys that were sent during the overload.
    pub overload: Vec<String>,
    /// The keys that were sent after all calls of the overload had ended.
    pub recovered: Vec<String>,
    /// The keys that the other server has requested while the busy one was working on them.
    pub followed: Vec<String>,
    /// The number of the busy server's executions that `follow_long_work` has seen.
    seen_executions: usize,
    /// The number of rejected keys that have been sent to the other server.
    retries: usize,
    store: SlowStore,
}

/// The busy server's events in one period of the overload.
pub struct Period {
    pub executions: usize,
    pub served: usize,
}

impl Run {
    pub fn play(scenario: Scenario) -> Self {
        let mut run = Self::start(scenario);
        run.warm_up();
        run.start_held_jobs();
        run.store.slow_down(Duration::from_millis(scenario.round_trip_ms));
        let mut rate = f64::from(scenario.rate);
        if scenario.keeps_capacity {
            rate = rate.max(MIN_LOAD_FACTOR * run.measure_capacity());
        }
        run.seen_executions = run.busy.executions.len();
        for _ in 0..scenario.periods {
            run.overload_for_a_period(rate);
        }
        if scenario.closes {
            run.busy.close_table();
        } else {
            run.recover();
        }
        run.finish();
        run
    }

    fn start(scenario: Scenario) -> Self {
        let store = SlowStore::start(&scenario);
        let busy = Settings {
            caller: scenario.caller,
            url: &store.slow_url,
            timeout: scenario.timeout,
            work: scenario.work,
            min_key_len: scenario.store.min_key_len(),
            options: scenario.options,
        };
        let other = Settings {
            url: &store.direct_url,
            timeout: Some(5 * MAX_WAIT.as_secs()),
            options: Options { store_timeout: MAX_WAIT.as_secs(), ..scenario.options },
            ..busy
        };
        Self {
            scenario,
            busy: Server::start(&busy, &store.disk),
            other: Server::start(&other, &store.disk),
            capacity: None,
            periods: Vec::new(),
            overload: Vec::new(),
            recovered: Vec::new(),
            followed: Vec::new(),
            seen_executions: 0,
            retries: 0,
            store,
        }
    }

    fn warm_up(&mut self) {
        for server in [&mut self.busy, &mut self.other] {
            for _ in 0..WARM_UP_CALLS {
                server.call(&new_key(), Work::Short);
            }
            wait_until("the first calls", || server.poll() == 0);
        }
    }

    fn start_held_jobs(&mut self) {
        for _ in 0..HELD_JOBS {
            let key = new_key();
            self.busy.call(&key, Work::Held);
            wait_until("a held job", || {
                self.busy.poll();
                self.busy.executions.contains(&key)
            });
            self.other.call(&key, Work::Held);
            self.followed.push(key);
        }
    }

    /// Returns the calls a second that succeed if a fixed number of callers each make one call after
    /// another.
    fn measure_capacity(&mut self) -> f64 {
        let callers = CALLERS_PER_CONNECTION * self.scenario.connections;
        // The first calls don't count, because they start together and find no saves in the queue.
        self.serve(callers, callers / 2);
        let start = Instant::now();
        let served = self.serve(callers, 2 * callers);
        *self.capacity.insert(per_second(served, start.elapsed()))
    }

    /// Keeps `callers` calls running until at least `count` have succeeded. Returns their number.
    fn serve(&mut self, callers: usize, count: usize) -> usize {
        let before = self.busy.served;
        wait_until("calls without an overload", || {
            for _ in self.busy.poll()..HELD_JOBS + callers {
                self.busy.call(&new_key(), Work::Short);
            }
            self.busy.served - before >= count
        });
        self.busy.served - before
    }

    /// Starts calls at a fixed rate, whether or not the earlier ones have ended.
    fn overload_for_a_period(&mut self, rate: f64) {
        let executions_before = self.busy.executions.len();
        let served_before = self.busy.served;
        let mut due = Instant::now();
        let end = due + Duration::from_secs(self.scenario.period_seconds.into());
        while due < end {
            let key = self.send(Work::Timed, rate, &mut due);
            self.overload.push(key);
        }
        self.periods.push(Period {
            executions: self.busy.executions.len() - executions_before,
            served: self.busy.served - served_before,
        });
    }

    /// Sends calls at a low rate until those of the overload have ended, and then some more.
    fn recover(&mut self) {
        let start = Instant::now();
        let mut due = start;
        let rate = f64::from(self.scenario.low_rate);
        while !self.overload.iter().all(|key| self.busy.outcomes.contains_key(key)) {
            assert!(start.elapsed() < MAX_WAIT, "the calls of the overload have not ended");
            self.send(Work::Short, rate, &mut due);
        }
        for _ in 0..CALLS_AFTER_RECOVERY {
            let key = self.send(Work::Short, rate, &mut due);
            self.recovered.push(key);
        }
    }

    /// Starts a call, and waits until the next one is due. Returns the call's key.
    fn send(&mut self, work: Work, rate: f64, due: &mut Instant) -> String {
        let key = new_key();
        self.busy.call(&key, work);
        self.busy.poll();
        self.follow_long_work();
        // On SQLite, the retries would compete for the slow disk, so they follow later.
        if self.store.relay.is_some() {
            self.retry_rejected_keys();
        }
        *due += Duration::from_secs(1).div_f64(rate);
        thread::sleep(due.saturating_duration_since(Instant::now()));
        key
    }

    /// Lets the other server wait for new executions, so that it repeats any whose lease expires.
    fn follow_long_work(&mut self) {
        if self.scenario.work > self.scenario.options.lease {
            for key in &self.busy.executions[self.seen_executions..] {
                self.other.call(key, Work::Short);
                self.followed.push(key.clone());
            }
        }
        self.seen_executions = self.busy.executions.len();
    }

    fn retry_rejected_keys(&mut self) {
        while let Some(key) = self.busy.rejected.get(self.retries)
            && self.other.poll() < MAX_CONCURRENT_RETRIES
        {
            self.other.call(key, Work::Short);
            self.retries += 1;
        }
    }

    /// Ends the held jobs, and waits for all calls and retries.
    fn finish(&mut self) {
        self.store.disk.reset();
        self.busy.end_held_jobs();
        self.other.end_held_jobs();
        wait_until("the busy server's calls", || self.busy.poll() == 0);
        if self.scenario.closes {
            self.busy.exit();
        }
        wait_until("the retries", || {
            self.retry_rejected_keys();
            self.other.poll() == 0 && self.retries == self.busy.rejected.len()
        });
    }
}

pub fn per_second(count: usize, time: Duration) -> f64 {
    f64::from(u32::try_from(count).unwrap()) / time.as_secs_f64()
}

/// Returns a random UUID.
fn new_key() -> String {
    let [high, low] = [0, 1].map(|half| RandomState::new().hash_one(half));
    let hex = format!("{high:016x}{low:016x}");
    format!("{}-{}-4{}-8{}-{}", &hex[..8], &hex[8..12], &hex[13..16], &hex[17..20], &hex[20..])
}
