//! One execution hangs, in this process or in another, and all other callers give up early.

use std::sync::Arc;
use std::sync::mpsc::channel;
use std::thread;
use std::time::{Duration, Instant};

use onceflight::idempotency::{Begin, Builder};
use onceflight::{Error, ErrorKind, Outcome, Response};
use parking_lot::Mutex;
use pollster::block_on;
use test_support::polled::{Task, unused};

use crate::logs::LongWaits;
use crate::support::*;

pub const LOG_WAIT_AFTER: Duration = Duration::from_millis(100);
pub const PATIENCE: Duration = Duration::from_millis(2);

/// The texts that identify the leader in a warning.
pub const LOCAL: &str = "is led from";
const REMOTE: &str = "another process leads";

type Work = Box<dyn FnOnce() -> Response + Send>;

/// A way to run work for the key `k`, which waits for at most [`PATIENCE`].
type Way = fn(&Process, Work) -> Result<i32, ErrorKind>;

const WAYS: [Way; 5] = [
    |one, work| status(one.request("k").timeout(PATIENCE).run(work)),
    |one, work| status(one.request("k").timeout(PATIENCE).run_detached(work)),
    |one, work| status(block_on(one.request("k").timeout(PATIENCE).run_async(async { work() }))),
    |one, work| match one.begin_timeout("k", PATIENCE).map_err(|error| error.kind())? {
        Begin::Lead(lead) => {
            let response = work();
            drop(lead.complete(response.clone()));
            Ok(response.status())
        }
        other => panic!("nobody completes: {other:?}"),
    },
    |one, work| {
        let mut work = Some(work);
        let compute = |_: &[usize]| Ok::<_, ()>(vec![work.take().unwrap()()]);
        status(one.try_run_many([one.request("k").timeout(PATIENCE)], compute).unwrap().remove(0))
    },
];

fn status(outcome: Result<Outcome<Response>, Error>) -> Result<i32, ErrorKind> {
    outcome.map(|outcome| outcome.value.status()).map_err(|error| error.kind())
}

fn logging(table: Builder) -> Builder {
    table.log_wait_after(LOG_WAIT_AFTER).lease(LONG)
}

fn forbidden() -> Work {
    Box::new(|| panic!("the work ran twice"))
}

/// On a loaded machine, a caller's deadline can also end a wait for the table's worker threads.
fn gives_up(process: &Process, way: Way) {
    way(process, forbidden()).unwrap_err();
}

/// Calls `test` while work that was started in this way hangs.
fn while_hung(process: &Process, way: Way, test: impl FnOnce()) {
    let (started, has_started) = channel();
    // Waiting for a channel would park the thread, which can consume a wakeup of `block_on`.
    let gate = Arc::new(Mutex::new(()));
    let leaders_gate = Arc::clone(&gate);
    let hang = move || {
        started.send(()).unwrap();
        drop(leaders_gate.lock());
        response(1)
    };
    thread::scope(|scope| {
        let _closed = gate.lock();
        scope.spawn(|| way(process, Box::new(hang)));
        has_started.recv().unwrap();
        test();
    });
}

/// Lets callers give up until a warning is logged and for another period, and returns the only one
/// about this leader. On a loaded machine, a slow claim can cause another warning.
pub fn only_line(log: &LongWaits, leader: &str, mut give_up: impl FnMut()) -> String {
    wait_until("the warning", || {
        give_up();
        log.contains(leader)
    });
    for _ in 0..2 {
        give_up();
        pass(LOG_WAIT_AFTER);
    }
    let mut lines = log.take();
    lines.retain(|line| line.contains(leader));
    assert_eq!(lines.len(), 1, "{lines:?}");
    lines.remove(0)
}

#[test]
fn hung_work_runs_once_and_is_logged_once_in_each_process() {
    let log = LongWaits::capture();
    for way in WAYS {
        let [one, two] = processes(logging);
        while_hung(&one, way, || {
            for (process, leader) in [(&one, LOCAL), (&two, REMOTE)] {
                let line = only_line(&log, leader, || gives_up(process, way));
                assert!(line.contains("the option max_lead"), "{line}");
            }
        });
    }
}

#[test]
fn dropped_async_callers_are_logged_once() {
    let log = LongWaits::capture();
    let [one, two] = processes(|table| logging(table).heartbeat(false));
    let _lead = one.begin("k").lead();
    for (process, leader) in [(&one, LOCAL), (&two, REMOTE)] {
        let line = only_line(&log, leader, || {
            let _caller = Task::waiting(process.run_async("k", unused()));
            pass(PATIENCE);
        });
        assert!(line.contains("the option lease"), "{line}");
    }
}

#[test]
fn overlapping_callers_that_pass_on_the_permit_are_logged_once() {
    let log = LongWaits::capture();
    let [one, two] = processes(logging);
    let _lead = one.begin("k").lead();
    let begin = || Task::waiting(two.request("k").begin_async());
    let mut caller = begin();
    only_line(&log, REMOTE, || caller = begin());
}

#[test]
fn max_lead_or_a_lease_without_heartbeat_lets_a_later_caller_replace_hung_work() {
    let limits: [fn(Builder) -> Builder; 2] =
        [short_lease, |table| table.lease(SHORT).max_lead(2 * SHORT)];
    for (way, limit) in WAYS.into_iter().flat_map(|way| limits.map(|limit| (way, limit))) {
        for caller in 0..2 {
            let all = processes::<2>(limit);
            while_hung(&all[0], way, || {
                let call = || way(&all[caller], Box::new(|| response(2))).ok();
                assert_eq!(eventually("a takeover", call), 2);
            });
        }
    }
}

#[test]
fn work_that_always_outlasts_its_lease_is_logged() {
    let log = LongWaits::capture();
    let [one] = processes(|table| short_lease(logging(table)));
    let begin = || Task::new(one.request("k").begin_async());
    let mut replaced = vec![block_on(one.request("k").begin_async())];
    // Two callers wait at any time, so that the key's group never ends.
    let mut callers = [begin(), begin()];
    wait_until("the warning", || {
        for caller in &mut callers {
            while let Some(lead) = caller.step() {
                replaced.push(lead);
                *caller = begin();
            }
        }
        log.contains("their leases expired")
            || log.contains("(attempt 1)")
            || log.contains("(attempt 2)")
    });
}

#[test]
fn at_most_once_names_no_limit_and_never_repeats_hung_work() {
    let log = LongWaits::capture();
    let for_request: Way =
        |one, work| status(one.request("k").at_most_once().timeout(PATIENCE).run(work));
    for (way, is_for_table) in [(WAYS[0], true), (for_request, false)] {
        let policy = |table: Builder| if is_for_table { table.at_most_once() } else { table };
        let all = processes::<2>(|table| policy(logging(table)));
        while_hung(&all[0], way, || {
            for (process, leader) in all.iter().zip([LOCAL, REMOTE]) {
                let line = only_line(&log, leader, || gives_up(process, way));
                assert!(!line.contains("the option"), "{line}");
            }
        });
        let all = processes::<2>(|table| policy(table.lease(SHORT).max_lead(SHORT)));
        while_hung(&all[0], way, || {
            for process in &all {
                wait_until("a blocked key", || {
                    way(process, forbidden()) == Err(ErrorKind::Unknown)
                });
            }
        });
    }
}

#[test]
fn hung_refresh_is_logged_once_callers_have_to_wait() {
    let log = LongWaits::capture();
    let all = processes::<2>(|table| logging(table).ttl(LONG).renew_before(LONG));
    all[0].run("k", || response(0)).unwrap();
    while_hung(&all[0], WAYS[0], || {
        for _ in 0..2 {
            assert!(all.iter().all(|process| WAYS[0](process, forbidden()) == Ok(0)));
            pass(LOG_WAIT_AFTER);
        }
        assert_eq!(log.take(), [""; 0]);
        for (process, leader) in all.iter().zip([LOCAL, REMOTE]) {
            let fresh_only = || process.request("k").renew_before(Duration::ZERO).timeout(PATIENCE);
            only_line(&log, leader, || drop(fresh_only().run(forbidden()).unwrap_err()));
        }
    });
}

#[test]
fn record_that_stays_locked_is_logged_and_names_no_limit() {
    let log = LongWaits::capture();
    let [one] = processes(logging);
    one.flaky.every(Operation::Claim, Fault::Locked);
    wait_until("the warning", || {
        gives_up(&one, WAYS[0]);
        log.contains(REMOTE)
    });
    assert!(log.take()[0].ends_with("another process leads; callers that wait: 1"));
}

#[test]
fn callers_that_time_out_during_their_claim_are_logged_once() {
    let log = LongWaits::capture();
    let [one, two] = processes(logging);
    let _lead = one.begin("k").lead();
    only_line(&log, REMOTE, || {
        assert_eq!(kind(two.begin_timeout("k", Duration::from_nanos(1))), ErrorKind::Timeout);
    });
}

#[test]
fn callers_with_a_zero_timeout_are_not_logged() {
    let log = LongWaits::capture();
    let all = processes::<2>(logging);
    let _lead = all[0].begin("k").lead();
    for _ in 0..2 {
        assert!(all.iter().all(|process| kind(process.begin_now("k")) == ErrorKind::Timeout));
        pass(LOG_WAIT_AFTER);
    }
    assert_eq!(log.take(), [""; 0]);
}

#[test]
fn each_lead_of_another_process_has_its_own_count() {
    let log = LongWaits::capture();
    let [one, two] = processes(|table| logging(table).ttl(Duration::ZERO));
    let mut are_brief = true;
    for _ in 0..3 {
        let lead = one.begin("k").lead();
        let start = Instant::now();
        gives_up(&two, WAYS[0]);
        are_brief &= start.elapsed() < LOG_WAIT_AFTER;
        lead.complete(response(1)).unwrap();
        pass(LOG_WAIT_AFTER);
    }
    assert!(!log.contains(REMOTE) || !are_brief);
}
