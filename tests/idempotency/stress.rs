//! A stress test with three processes, many threads, few keys, random store failures, and every way
//! to settle a lead. A ledger outside the tables checks the invariants.
//!
//! `ONCEFLIGHT_STRESS=60 cargo test --release --features store --test idempotency stress` runs it
//! for a minute.

use std::sync::atomic::{AtomicBool, AtomicI32, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use onceflight::idempotency::{Begin, Lead};
use onceflight::store::{MemoryStore, RecordState};
use onceflight::{Error, ErrorKind, Stats};
use parking_lot::{Mutex, RwLock}; // ThreadSanitizer doesn't instrument std's locks.

use test_support::random::Random;

use crate::support::*;

const THREADS: u64 = 16;
const KEYS: u64 = 50;
/// The statuses of a key start at its number times this value.
const EACH: i32 = 10_000_000;

/// The observations of one key.
#[derive(Default)]
struct KeyHistory {
    /// The highest fence that was granted.
    fence: u64,
    /// Whether a leader with an infinite lease is working.
    led: bool,
    /// The status of its response, once any caller has seen it.
    status: Option<i32>,
}

/// One history per key, whose lock is never held during a call to a table. Each call also holds its
/// key's read lock, so that no response is in transit during a `forget`.
struct Ledger {
    pages: Vec<(RwLock<()>, Mutex<KeyHistory>)>,
    next: AtomicI32,
}

impl Ledger {
    fn new() -> Self {
        let pages = (0..KEYS).map(|_| Default::default()).collect();
        Self { pages, next: AtomicI32::new(1) }
    }

    fn on<T>(&self, key: u64, act: impl FnOnce(&mut KeyHistory) -> T) -> T {
        act(&mut self.pages[usize::try_from(key).unwrap()].1.lock())
    }

    fn calls(&self, key: u64) -> &RwLock<()> {
        &self.pages[usize::try_from(key).unwrap()].0
    }

    /// Returns a unique status.
    fn status(&self, key: u64) -> i32 {
        i32::try_from(key).unwrap() * EACH + self.next.fetch_add(1, Ordering::Relaxed)
    }

    /// Records that a caller has stored or received this status.
    fn saw(&self, key: u64, status: i32) {
        assert_eq!(u64::try_from(status / EACH).unwrap(), key, "another key's response");
        self.on(key, |page| {
            assert_eq!(status, *page.status.get_or_insert(status), "a response has changed");
        });
    }
}

struct Caller<'s> {
    process: &'s Process,
    /// Whether its leases never expire.
    safe: bool,
    ledger: &'s Ledger,
    random: Random,
}

impl Caller<'_> {
    fn step(&mut self) {
        let key = self.random.below(KEYS);
        let name = format!("k{key}");
        if self.random.one_in(20) {
            return self.forget(key, &name);
        }
        let timeout = [Duration::ZERO, Duration::from_millis(2), MAX_WAIT];
        let timeout = *self.random.of(&timeout);
        let ledger = self.ledger;
        let call = ledger.calls(key).read();
        match self.process.begin_timeout(&name, timeout) {
            Ok(Begin::Lead(lead)) => {
                drop(call);
                self.lead(key, lead);
            }
            Ok(Begin::Shared(response) | Begin::Replayed(response)) => {
                ledger.saw(key, response.status());
            }
            Ok(Begin::Bypass) => {}
            Err(error) => match error.kind() {
                ErrorKind::Timeout => assert_ne!(MAX_WAIT, timeout, "it hangs"),
                ErrorKind::Store => {}
                other => panic!("{other:?}"),
            },
        }
    }

    fn forget(&self, key: u64, name: &str) {
        if let Some(_alone) = self.ledger.calls(key).try_write() {
            // Followers of a local leader can't notice a `forget` in another process.
            let record = self.process.look_up(name).unwrap();
            if record.is_some_and(|record| record.state == RecordState::InProgress) {
                return;
            }
            self.process.forget(name).unwrap();
            self.ledger.on(key, |page| page.status = None);
        }
    }

    fn lead(&mut self, key: u64, lead: Lead<'_>) {
        self.ledger.on(key, |page| {
            if self.safe {
                assert!(!page.led, "two lead");
                assert!(lead.fence() > page.fence, "a fence went back");
                page.led = true;
            }
            page.fence = page.fence.max(lead.fence());
        });
        for _ in 0..self.random.below(4) {
            thread::sleep(Duration::from_millis(1));
        }
        let _call = self.ledger.calls(key).read();
        if self.safe {
            self.ledger.on(key, |page| page.led = false);
        }
        let operation = self.random.below(10);
        let settled = match operation {
            0..4 => {
                let status = self.ledger.status(key);
                let completed = lead.complete(response(status)).map_err(Error::from);
                if completed.is_ok() {
                    self.ledger.saw(key, status);
                }
                completed
            }
            4 | 5 => lead.cancel(),
            6 => lead.abandon(),
            7 => lead.decline(),
            8 => lead.set_checkpoint(b"half"),
            _ => {
                drop(lead);
                Ok(())
            }
        };
        match settled.map_err(|error| error.kind()) {
            Ok(()) => {}
            // A release whose reply was lost is retried, and another caller may lead by then.
            Err(ErrorKind::Stale) if matches!(operation, 4..8) => {}
            Err(ErrorKind::Stale) => assert!(!self.safe, "a lead was lost"),
            Err(other) => panic!("{other:?}"),
        }
    }
}

/// Injects failures and lost replies at random.
fn inject_faults(process: &Process, over: &AtomicBool) {
    use Operation::{Checkpoint, Claim, Complete, Release, Withdraw};
    let mut random = Random(0x0bad_5eed);
    let operations = [Claim, Claim, Checkpoint, Complete, Release, Withdraw];
    while !over.load(Ordering::Relaxed) {
        let operation = *random.of(&operations);
        let fault = if random.one_in(2) { Fault::Fail } else { Fault::LoseReply };
        process.flaky.clear_faults();
        process.flaky.next(operation, fault);
        thread::sleep(Duration::from_millis(3));
    }
    process.flaky.clear_faults();
}

/// Each key has one leader at a time, increasing fences, and one response that all callers receive.
#[test]
fn no_work_is_duplicated_and_no_caller_hangs() {
    let seconds = std::env::var("ONCEFLIGHT_STRESS").map_or(1, |text| text.parse().unwrap());
    let store = MemoryStore::new();
    let safe = [(); 2].map(|()| Process::new(&store, |table| table.lease(LONG)));
    let short_timeout = Process::new(&store, |table| table.heartbeat(false).lease(SHORT / 10));
    let processes = [&safe[0], &safe[1], &short_timeout];
    let (ledger, over) = (Ledger::new(), AtomicBool::new(false));
    thread::scope(|scope| {
        let (ledger, over) = (&ledger, &over);
        for process in processes {
            scope.spawn(move || inject_faults(process, over));
        }
        let threads: Vec<_> = (0..THREADS)
            .map(|number| {
                let process = processes[usize::try_from(number % 3).unwrap()];
                let safe = number % 3 != 2;
                let mut caller = Caller { process, safe, ledger, random: Random(number + 1) };
                let end = Instant::now() + Duration::from_secs(seconds);
                scope.spawn(move || {
                    while Instant::now() < end {
                        caller.step();
                    }
                })
            })
            .collect();
        let stormed: Vec<_> = threads.into_iter().map(thread::ScopedJoinHandle::join).collect();
        over.store(true, Ordering::Relaxed);
        for thread in stormed {
            thread.unwrap();
        }
    });

    for key in 0..KEYS {
        let name = format!("k{key}");
        for process in processes {
            let run = || response(ledger.status(key));
            let outcome = process.request(&name).timeout(MAX_WAIT).run(run).unwrap();
            ledger.saw(key, outcome.value.status());
        }
    }
    for process in processes {
        let Stats { leads, in_flight, waiting, .. } = process.stats();
        assert_eq!((0, 0), (in_flight, waiting));
        assert!(leads > 0);
    }
}
