//! Plays a condition, and reports the faults in its history.

use std::collections::BTreeMap;
use std::hash::{BuildHasher, RandomState};
use std::path::Path;
use std::time::{Duration, Instant};
use std::{env, fs, thread};

use test_support::TempDir;
use test_support::proxy::Proxy;
use test_support::random::Random;

use crate::checks::{self, Check, Fault, Usage, in_a_row};
use crate::condition::{Condition, Disturbance, End};
use crate::deployment::Deployment;
use crate::log::Log;
use crate::protocol::{Event, Method, Settings, What};
use crate::traffic::{Kind, Traffic};
use crate::worker::{Language, Worker};

const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// How long the workers may take to start and to open the store.
const OPEN_TIMEOUT: Duration = Duration::from_secs(180);
/// Each process makes this many calls in a row before and after a disturbance.
const CALLS_BETWEEN_DISTURBANCES: usize = 5;

/// Plays the condition with each seed, and keeps the histories that have faults.
pub fn test(name: &str, condition: &Condition, store: &str, language: Language) {
    let deployment = Deployment::start(store, condition);
    let first_seed =
        env_number("ONCEFLIGHT_SEED").unwrap_or_else(|| RandomState::new().hash_one(0));
    let parent = Path::new(env!("CARGO_TARGET_TMPDIR")).join("busy");
    fs::create_dir_all(&parent).unwrap();
    let mut failed_seeds = Vec::new();
    for index in 0..env_number("ONCEFLIGHT_BUSY_SEEDS").unwrap_or(1) {
        let seed = first_seed.wrapping_add(index);
        let title = format!("{name}-{store}-{language:?}-{seed}").to_lowercase();
        let dir = TempDir::with_prefix_in(format!("{title}-"), &parent).unwrap();
        let Report { summary, faults } = play(condition, &deployment, language, seed, dir.path());
        if faults.is_empty() {
            println!("{title}: {summary}");
        } else {
            println!("{title}: {summary}\n{}\n  See {}", describe(&faults), dir.keep().display());
            failed_seeds.push(seed);
        }
    }
    assert!(failed_seeds.is_empty(), "these values of ONCEFLIGHT_SEED failed: {failed_seeds:?}");
}

pub struct Report {
    summary: String,
    pub faults: Vec<Fault>,
}

/// Records a history in the empty directory `dir`, and checks it.
pub fn play(
    condition: &Condition,
    deployment: &Deployment,
    language: Language,
    seed: u64,
    dir: &Path,
) -> Report {
    let mut player = Player::start(condition, deployment, language, seed, dir);
    let interruption = player.run().err();
    let Player { events, mut usage, .. } = player;
    usage.slow_syncs = deployment.disk.reset();
    let mut faults = checks::check_events(condition, &events);
    match interruption {
        Some(fault) => faults.push(fault),
        None => faults.extend(checks::check_usage(condition, &usage)),
    }
    let count = |what| events.iter().filter(|event| event.what == what).count();
    let summary = format!(
        "{} calls, {} executions, {} store errors, {usage:.1?}",
        count(What::Call),
        count(What::Execution),
        count(What::StoreError)
    );
    Report { summary, faults }
}

/// Returns a line for each failed check, with the number of its faults and the first of them.
pub fn describe(faults: &[Fault]) -> String {
    let mut by_check = BTreeMap::<_, Vec<_>>::new();
    for fault in faults {
        by_check.entry(fault.check).or_default().push(&fault.text);
    }
    let lines =
        by_check.iter().map(|(check, texts)| format!("  {} {check:?}: {}", texts.len(), texts[0]));
    lines.collect::<Vec<_>>().join("\n")
}

fn env_number(variable: &str) -> Option<u64> {
    let text = env::var(variable).ok()?;
    Some(text.parse().unwrap_or_else(|_| panic!("{variable} must be a number")))
}

struct Player<'a> {
    condition: &'a Condition,
    deployment: &'a Deployment,
    dir: &'a Path,
    random: Random,
    workers: Vec<Worker>,
    /// The proxy of each worker. SQLite has none.
    proxies: Vec<Proxy>,
    log: Log<Event>,
    log_offset: u64,
    events: Vec<Event>,
    usage: Usage,
    max_wait: Duration,
}

impl<'a> Player<'a> {
    fn start(
        condition: &'a Condition,
        deployment: &'a Deployment,
        language: Language,
        seed: u64,
        dir: &'a Path,
    ) -> Self {
        let history = dir.join("history.jsonl");
        let log = Log::open(history.clone());
        let unique_name = dir.file_name().unwrap().display();
        let mut workers = Vec::new();
        let mut proxies = Vec::new();
        for (number, process) in condition.processes.iter().enumerate() {
            let (url, proxy) =
                deployment.connect(dir, process.round_trip, condition.max_connections);
            let settings = Settings {
                process: number,
                history: history.clone(),
                url,
                scope: format!("{unique_name}{}", process.scope),
                lease: condition.lease,
                store_timeout: condition.store_timeout,
                open_timeout: OPEN_TIMEOUT.as_secs_f64(),
            };
            proxies.extend(proxy);
            workers.push(Worker::start(language, &settings, &deployment.disk));
        }
        Self {
            condition,
            deployment,
            dir,
            random: Random(seed),
            workers,
            proxies,
            log,
            log_offset: 0,
            events: Vec::new(),
            usage: Usage::default(),
            max_wait: OPEN_TIMEOUT,
        }
    }

    fn run(&mut self) -> Result<(), Fault> {
        let condition = self.condition;
        self.wait_for_count("the workers to start", What::Ready, self.workers.len())?;
        self.max_wait = condition.max_wait;
        if condition.has_slow_disk {
            self.deployment.disk.slow_down();
        }
        let started = Instant::now();
        let earlier_requests = self.requests();
        if let Some(traffic) = &condition.first_lead {
            self.add_traffic(0, traffic);
            self.wait_for_count("the first lead", What::Leading, 1)?;
        }
        for (number, process) in condition.processes.iter().enumerate() {
            for traffic in &process.traffic {
                self.add_traffic(number, traffic);
            }
        }
        if !condition.disturbances.is_empty() {
            self.wait_for_more_calls()?;
        }
        for disturbance in &condition.disturbances {
            match disturbance {
                Disturbance::Stall(duration) => self.stall(*duration)?,
                Disturbance::Script(script) => self.run_script(script)?,
            }
            self.wait_for_more_calls()?;
        }
        self.wait_for("enough traffic", |events| has_ended(condition, events))?;
        self.workers.iter_mut().for_each(Worker::stop);
        self.wait_for_count("the last calls to return", What::Stopped, self.workers.len())?;
        self.usage.requests = self.requests() - earlier_requests;
        self.usage.duration = started.elapsed();
        Ok(())
    }

    fn add_traffic(&mut self, process: usize, traffic: &Traffic) {
        for caller in traffic.callers(self.workers.len(), &mut self.random) {
            self.workers[process].add(&caller);
        }
    }

    fn requests(&self) -> u64 {
        self.proxies.first().map_or(0, Proxy::messages_received)
    }

    fn stall(&mut self, duration: Duration) -> Result<(), Fault> {
        let seen = self.events.len();
        let holder = |events: &[Event]| {
            select(&events[seen..], What::Leading, Kind::Lock).last().map(|event| event.process)
        };
        self.wait_for("a holder of the lock", |events| holder(events).is_some())?;
        let proxy = &self.proxies[holder(&self.events).unwrap()];
        proxy.mute();
        thread::sleep(duration);
        proxy.thaw();
        Ok(())
    }

    fn run_script(&mut self, script: &str) -> Result<(), Fault> {
        let mut child = self.deployment.start_script(self.dir, script);
        let waited = self.wait_for(script, |_| child.try_wait().unwrap().is_some());
        let _ = child.kill();
        let status = child.wait().unwrap();
        waited?;
        if status.success() {
            Ok(())
        } else {
            Err(Check::Setup.fault(format!("{script}: {status}")))
        }
    }

    fn wait_for_more_calls(&mut self) -> Result<(), Fault> {
        self.read_events();
        let seen = self.events.len();
        for process in 0..self.workers.len() {
            let is_own_call = |event: &&Event| event.what == What::Call && event.process == process;
            self.wait_for("calls of every process", |events| {
                in_a_row(events[seen..].iter().filter(is_own_call)) >= CALLS_BETWEEN_DISTURBANCES
            })?;
        }
        Ok(())
    }

    fn wait_for_count(&mut self, subject: &str, what: What, count: usize) -> Result<(), Fault> {
        self.wait_for(subject, |events| {
            events.iter().filter(|event| event.what == what).count() >= count
        })
    }

    /// Reads the history and counts the connections until `is_done` returns true.
    fn wait_for(
        &mut self,
        subject: &str,
        mut is_done: impl FnMut(&[Event]) -> bool,
    ) -> Result<(), Fault> {
        let deadline = Instant::now() + self.max_wait;
        loop {
            self.read_events();
            let connections = self.proxies.iter().map(Proxy::connections);
            self.usage.connections = connections.fold(self.usage.connections, usize::max);
            if let Some(status) = self.workers.iter_mut().find_map(Worker::exit_status) {
                return Err(Check::Crashed.fault(format!("a worker ended with {status}")));
            }
            if is_done(&self.events) {
                return Ok(());
            }
            if Instant::now() > deadline {
                return Err(Check::Stuck.fault(format!("timed out waiting for {subject}")));
            }
            thread::sleep(POLL_INTERVAL);
        }
    }

    fn read_events(&mut self) {
        let events = self.log.events_from(&mut self.log_offset);
        // The log returns its last event again.
        let repeated = usize::from(events.first() == self.events.last());
        self.events.extend(events.into_iter().skip(repeated));
    }
}

/// Returns whether the condition has reached its end, and each kind of traffic has had an effect.
fn has_ended(condition: &Condition, events: &[Event]) -> bool {
    let is_long_enough = match condition.end {
        End::Calls(kind, count) => in_a_row(select(events, What::Call, kind)) >= count,
        End::Executions(kind, count) => in_a_row(select(events, What::Execution, kind)) >= count,
        End::Faults(expected) => {
            let faults = checks::check_events(condition, events);
            return expected.iter().all(|check| faults.iter().any(|fault| fault.check == *check));
        }
    };
    let has_effect = |traffic: &Traffic| {
        let what = if traffic.method == Method::Forget { What::Forget } else { What::Execution };
        select(events, what, traffic.kind).next().is_some()
    };
    is_long_enough
        && condition.processes.iter().flat_map(|process| &process.traffic).all(has_effect)
}

fn select(events: &[Event], what: What, kind: Kind) -> impl Iterator<Item = &Event> {
    let name = format!("{kind:?}");
    events.iter().filter(move |event| event.what == what && event.key.starts_with(&name))
}
