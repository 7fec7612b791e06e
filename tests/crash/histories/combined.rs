//! The batches and stale results of a fault history.
//!
//! All workers append events to one [`Log`]. The rules:
//!
//! - A key that is cached permanently has one value, whether a batch or a single call returns it.
//!   On MySQL, a follower may have read an earlier value whose commit a crash has undone.
//!   On Redis, a caller that cannot wait may have read one that a failover has undone. In both
//!   cases, the server was lost after that value was computed, and before the next one was.
//! - A key that is always stale never goes back in time: once a leader's value is stored, no later
//!   call gets a value that was computed before that leader began. Sharded stores are exempt,
//!   because a leader completes even if the server of the stale copy is down.

use std::collections::HashMap;
use std::convert::Infallible;
use std::path::Path;
use std::thread;
use std::time::Duration;

use onceflight::{ErrorKind, IdempotencyTable, Response, Role};
use serde::{Deserialize, Serialize};

use super::may_receive_unrecorded;
use crate::harness::{Fixture, Random, eventually, response};
use crate::log::Log;

const LONG: Duration = Duration::from_secs(3600);
const STALE_KEYS: u64 = 4;

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
enum Key {
    Permanent(u64),
    Stale(u64),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct Value {
    key: Key,
    /// When the call that computed the value began.
    began_at: u64,
    made_at: u64,
    nonce: u64,
}

/// A value that the store has accepted or returned.
#[derive(Debug, Serialize, Deserialize)]
struct Event {
    began_at: u64,
    ended_at: u64,
    has_led: bool,
    /// Whether the caller's timeout was above zero.
    could_wait: bool,
    value: Value,
}

pub struct Combined {
    log: Log<Event>,
    /// The times at which a server was lost. Only the test's own process knows them.
    losses: Vec<u64>,
}

impl Combined {
    pub fn open(directory: &Path) -> Self {
        Self { log: Log::open(directory.join("combined")), losses: Vec::new() }
    }

    pub fn record_loss(&mut self) {
        self.losses.push(self.log.now());
    }

    /// Makes calls until the process is killed.
    pub fn work(&self, table: &IdempotencyTable, mut random: Random) -> ! {
        loop {
            let (is_stale, len) = (random.one_in(2), random.within(1..STALE_KEYS + 1));
            // The permanent keys advance with the clock, so that all workers compete for new ones.
            let first = self.log.now() / 2000 + random.below(STALE_KEYS);
            let key = |at| if is_stale { Key::Stale(at % STALE_KEYS) } else { Key::Permanent(at) };
            self.call(table, &(first..first + len).map(key).collect::<Vec<_>>(), &mut random);
            thread::sleep(Duration::from_millis(random.within(5..30)));
        }
    }

    fn call(&self, table: &IdempotencyTable, keys: &[Key], random: &mut Random) {
        let names: Vec<_> = keys.iter().map(|key| format!("{key:?}")).collect();
        let timeout = Duration::from_millis(random.within(0..100));
        let request = |at: usize| {
            let request = table.request(&names[at]).ttl(LONG).timeout(timeout);
            if matches!(keys[at], Key::Stale(_)) { request.renew_before(LONG) } else { request }
        };
        let began_at = self.log.now();
        let mut make = |at: usize| {
            let value =
                Value { key: keys[at], began_at, made_at: self.log.now(), nonce: random.next() };
            thread::sleep(Duration::from_millis(random.below(20)));
            response(serde_json::to_vec(&value).unwrap())
        };
        let outcomes = if keys.len() == 1 {
            vec![request(0).run(|| make(0))]
        } else {
            let Ok(outcomes) = table.try_run_many((0..keys.len()).map(request), |missing| {
                Ok::<_, Infallible>(missing.iter().map(|at| make(*at)).collect())
            });
            outcomes
        };
        for (key, outcome) in keys.iter().zip(outcomes) {
            match outcome {
                Ok(it) if matches!(it.role, Role::Overtaken | Role::Unrecorded) => {}
                Ok(it) => {
                    let (value, has_led) = (value_of(&it.value), it.role == Role::Led);
                    assert_eq!(value.key, *key);
                    let (ended_at, could_wait) = (self.log.now(), !timeout.is_zero());
                    self.log.append(&Event { began_at, ended_at, has_led, could_wait, value });
                }
                Err(error) => {
                    assert!(
                        matches!(error.kind(), ErrorKind::Timeout | ErrorKind::Store),
                        "{error}"
                    );
                }
            }
        }
    }

    /// Checks the rules, once all workers are dead.
    pub fn check_invariants(&self, fixture: &Fixture, table: &IdempotencyTable, is_sharded: bool) {
        let mut by_key = HashMap::<_, Vec<_>>::new();
        for event in self.log.events() {
            by_key.entry(event.value.key).or_default().push(event);
        }
        let (mut permanent_keys, mut stale_replays) = (0, 0);
        for (key, events) in &by_key {
            if let Key::Permanent(_) = key {
                let record = eventually("a reply", || table.look_up(format!("{key:?}")).ok());
                let stored = record.and_then(|record| record.response).as_ref().map(value_of);
                let replaced_at = stored.map_or(u64::MAX, |stored| stored.made_at);
                let may_be_undone = |event: &Event| {
                    let span = event.value.made_at..=replaced_at;
                    !event.has_led
                        && may_receive_unrecorded(fixture, event.could_wait)
                        && event.began_at <= replaced_at
                        && self.losses.iter().any(|lost_at| span.contains(lost_at))
                };
                let is_valid = |event: &Event| Some(event.value) == stored || may_be_undone(event);
                assert!(events.iter().all(is_valid), "{stored:?}, but {events:?}");
                permanent_keys += usize::from(stored.is_some());
                continue;
            }
            for event in events.iter().filter(|it| !it.has_led) {
                let mut earlier =
                    events.iter().filter(|it| it.has_led && it.ended_at < event.began_at);
                let newer = earlier.find(|it| event.value.made_at < it.began_at);
                assert!(is_sharded || newer.is_none(), "{event:?} has gone back behind {newer:?}");
                stale_replays += usize::from(event.value.made_at < event.began_at);
            }
        }
        println!("{permanent_keys} keys in batches, and {stale_replays} stale results");
        assert!(permanent_keys > 0 && stale_replays > 0, "the history shows nothing");
    }
}

fn value_of(response: &Response) -> Value {
    serde_json::from_slice(response.data()).unwrap()
}
