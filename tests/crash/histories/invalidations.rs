//! The calls of `try_run`, `renew`, `forget` and `evict` in a fault history, for keys with and
//! without `stale_for`.
//!
//! All workers append events to one [`Log`]. The rules:
//!
//! - Once a `renew`, `forget` or `evict` has succeeded, no later call replays a value whose work
//!   began before it. A process that hasn't stored its own value yet is exempt, because it can't
//!   learn of the invalidation. In a sharded store, so is a `renew` of a key with `stale_for`,
//!   because it completes even if the server of the stale copy is down.
//! - An error reaches only callers of the same key and process, and only those that began before
//!   the failing call ended.
//! - Once all workers are dead, no key stays locked for much longer than a lease.

use std::collections::HashMap;
use std::path::Path;
use std::time::Duration;
use std::{fmt, process, thread};

use onceflight::idempotency::Request;
use onceflight::{Error, ErrorKind, IdempotencyTable, Role, RunError};
use serde::{Deserialize, Serialize};

use super::renewer::Renewer;
use crate::harness::{Random, response};
use crate::log::Log;

const LONG: Duration = Duration::from_secs(3600);

/// The time in which a key must become free. It is far longer than a lease, but shorter than the
/// minute for which the table claims a stale copy.
const MAX_LOCK_TIME: Duration = Duration::from_secs(30);

struct Key {
    name: &'static str,
    ttl: Duration,
    stale_for: Duration,
}

const KEYS: [Key; 2] = [
    Key { name: "without stale_for", ttl: LONG, stale_for: Duration::ZERO },
    Key { name: "with stale_for", ttl: Duration::from_millis(30), stale_for: LONG },
];

/// One execution of the work. It serves as the work's value or as its error.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
struct Execution {
    key: usize,
    process: u32,
    began_at: u64,
    nonce: u64,
}

#[derive(Debug, Serialize, Deserialize)]
struct Event {
    key: usize,
    process: u32,
    began_at: u64,
    ended_at: u64,
    result: CallResult,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
enum CallResult {
    Stored(Execution),
    Replayed(Execution),
    Failed(Execution),
    SharedError(Execution),
    Renewed(Execution),
    Forgotten,
    Evicted,
}

pub struct Invalidations {
    log: Log<Event>,
}

impl Invalidations {
    pub fn open(directory: &Path) -> Self {
        Self { log: Log::open(directory.join("invalidations")) }
    }

    /// Makes calls until the process is killed.
    pub fn work(&self, table: &IdempotencyTable, renewer: &Renewer, mut random: Random) -> ! {
        loop {
            let key = random.index(KEYS.len());
            let Key { name, ttl, stale_for } = KEYS[key];
            let began_at = self.log.now();
            let result = match random.below(12) {
                0 => succeeded(table.forget(name)).map(|_| CallResult::Forgotten),
                1 => succeeded(table.evict(name)).map(|_| CallResult::Evicted),
                2 | 3 => {
                    let mut execution = None;
                    let work = || execution.insert(self.execute(key, &mut random)).encode();
                    let is_stored = renewer.renew(name, ttl, stale_for, work);
                    execution.filter(|_| is_stored).map(CallResult::Renewed)
                }
                _ => self.try_run(table, key, &mut random),
            };
            if let Some(result) = result {
                let ended_at = self.log.now();
                self.log.append(&Event { key, process: process::id(), began_at, ended_at, result });
            }
            thread::sleep(Duration::from_millis(random.within(5..30)));
        }
    }

    /// Returns `None` for an outcome that no rule restricts.
    fn try_run(
        &self,
        table: &IdempotencyTable,
        key: usize,
        random: &mut Random,
    ) -> Option<CallResult> {
        let timeout = Duration::from_millis(random.within(0..100));
        let mut has_run = false;
        let result = KEYS[key].request(table).timeout(timeout).try_run(|| {
            has_run = true;
            let execution = self.execute(key, random);
            if random.one_in(3) { Err(execution) } else { Ok(response(execution.encode())) }
        });
        let outcome = match result {
            Ok(outcome) => outcome,
            Err(RunError::Work(error)) if has_run => return Some(CallResult::Failed(*error)),
            Err(RunError::Work(error)) => return Some(CallResult::SharedError(*error)),
            Err(RunError::Table(error)) => return succeeded(Err(error)),
        };
        let execution: Execution = serde_json::from_slice(outcome.value.data()).unwrap();
        assert_eq!(execution.key, key);
        match outcome.role {
            Role::Led => Some(CallResult::Stored(execution)),
            Role::Replayed => Some(CallResult::Replayed(execution)),
            _ => None,
        }
    }

    fn execute(&self, key: usize, random: &mut Random) -> Execution {
        let began_at = self.log.now();
        thread::sleep(Duration::from_millis(random.below(20)));
        Execution { key, process: process::id(), began_at, nonce: random.next() }
    }

    /// Returns whether every key has seen each kind of call, so that the rules aren't vacuous.
    pub fn has_every_call(&self) -> bool {
        let kinds: [fn(CallResult) -> bool; 5] = [
            |result| matches!(result, CallResult::Replayed(_)),
            |result| matches!(result, CallResult::Failed(_)),
            |result| matches!(result, CallResult::Renewed(_)),
            |result| result == CallResult::Forgotten,
            |result| result == CallResult::Evicted,
        ];
        self.events_by_key().iter().all(|events| {
            kinds.iter().all(|is_kind| events.iter().any(|event| is_kind(event.result)))
        })
    }

    /// Checks the rules, once all workers are dead.
    pub fn check_invariants(&self, table: &IdempotencyTable, is_sharded: bool) {
        for (key, events) in KEYS.iter().zip(self.events_by_key()) {
            println!("{} calls {}", events.len(), key.name);
            check_history(&events, is_sharded && !key.stale_for.is_zero());
            let request = key.request(table).stale_for(Duration::ZERO).timeout(MAX_LOCK_TIME);
            drop(request.begin().expect("a lead or a response"));
        }
    }

    fn events_by_key(&self) -> [Vec<Event>; KEYS.len()] {
        let mut events_by_key = KEYS.map(|_| Vec::new());
        for event in self.log.events() {
            events_by_key[event.key].push(event);
        }
        events_by_key
    }
}

/// Checks the events of one key.
fn check_history(events: &[Event], ignores_renewals: bool) {
    let mut settled_at = HashMap::new();
    let mut invalidations = Vec::new();
    for event in events {
        match event.result {
            CallResult::Stored(execution) | CallResult::Failed(execution) => {
                settled_at.insert(execution, event.ended_at);
            }
            CallResult::Renewed(_) if ignores_renewals => {}
            CallResult::Renewed(_) | CallResult::Forgotten | CallResult::Evicted => {
                invalidations.push(event);
            }
            CallResult::Replayed(_) | CallResult::SharedError(_) => {}
        }
    }
    for event in events {
        let was_settled =
            |execution| settled_at.get(&execution).is_some_and(|at| *at < event.began_at);
        match event.result {
            CallResult::Replayed(value) if value.process != event.process || was_settled(value) => {
                let missed = invalidations.iter().find(|invalidation| {
                    value.began_at < invalidation.began_at && invalidation.ended_at < event.began_at
                });
                if let Some(missed) = missed {
                    let overlapping = describe_calls(events, value.began_at, event.ended_at);
                    panic!("{event:?} has outlived {missed:?}. The calls were:\n{overlapping}");
                }
            }
            CallResult::SharedError(error) => {
                assert_eq!((error.key, error.process), (event.key, event.process));
                assert!(!was_settled(error), "{event:?} has received an earlier error");
            }
            _ => {}
        }
    }
}

/// Lists the calls that were running at any time from `start` to `end`, one per line.
fn describe_calls(events: &[Event], start: u64, end: u64) -> String {
    let overlapping = events.iter().filter(|it| start <= it.ended_at && it.began_at <= end);
    overlapping.map(|event| format!("{event:?}")).collect::<Vec<_>>().join("\n")
}

/// Returns `None` after an error that a fault explains.
fn succeeded<T>(result: Result<T, Error>) -> Option<T> {
    let is_expected = |error: &Error| matches!(error.kind(), ErrorKind::Timeout | ErrorKind::Store);
    result.inspect_err(|error| assert!(is_expected(error), "{error}")).ok()
}

impl Key {
    fn request<'t>(&self, table: &'t IdempotencyTable) -> Request<'t, 'static> {
        table.request(self.name).ttl(self.ttl).stale_for(self.stale_for)
    }
}

impl Execution {
    fn encode(self) -> Vec<u8> {
        serde_json::to_vec(&self).unwrap()
    }
}

impl fmt::Display for Execution {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "execution {} has failed", self.nonce)
    }
}
