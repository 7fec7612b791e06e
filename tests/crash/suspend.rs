//! The machine is suspended while a process leads, follows and caches responses. The suspended time
//! counts, although the process did not run.
//!
//! `wall_clock.c` simulates the suspension in a worker.

use std::process::Command;
use std::time::{Duration, Instant};
use std::{env, fs};

use onceflight::{DedupTable, ErrorKind, Role};

use crate::harness::{BeginExt, Fixture, eventually, on_sqlite, response};
use crate::wall_clock::WallClock;
use crate::worker::{self, Worker};

on_sqlite!(
    responses_expire_during_suspension,
    lease_is_renewed_promptly_after_resume,
    suspended_leader_keeps_its_lead,
    leader_without_heartbeats_is_replaced,
    forgotten_response_is_not_replayed_at_an_earlier_time
);

const HOUR: Duration = Duration::from_secs(3600);

/// The time that a table gives a leader to send a heartbeat after a suspension.
const GRACE_PERIOD: Duration = Duration::from_secs(3);

/// Starts a worker that uses `clock`, and waits until it is ready.
fn start_worker(fixture: &Fixture, clock: &WallClock) -> Worker {
    let mut program = Command::new(env::current_exe().expect("this program"));
    program.env("LD_PRELOAD", clock.library());
    let mut worker = Worker::start_with(program, fixture, ());
    worker.receive::<()>();
    worker
}

/// Starts a worker, and simulates a two-hour suspension once it is ready.
fn start_and_suspend(fixture: &Fixture) -> (Worker, WallClock) {
    let clock = WallClock::new();
    let mut worker = start_worker(fixture, &clock);
    clock.sleep(2 * 3600);
    worker.send("awake");
    (worker, clock)
}

fn responses_expire_during_suspension(fixture: &Fixture) {
    if worker::task::<()>().is_none() {
        let (worker, _clock) = start_and_suspend(fixture);
        return worker.expect_success();
    }
    let memory = DedupTable::<u8, u8>::builder().completed_ttl(HOUR).build();
    let stored = fixture.table(|table| table.ttl(HOUR));
    let run = || memory.run(&1, || 1).unwrap().role;
    assert_eq!([run(), run()], [Role::Led, Role::Replayed]);
    stored.begin("k").lead().complete(response("done")).unwrap();
    assert_eq!(stored.begin("k").response().data(), b"done");
    worker::send_report(());
    worker::wait_for_message();
    assert_eq!(run(), Role::Led);
    stored.begin("k").lead().cancel().unwrap();
}

fn is_only_this_thread_awake() -> bool {
    let threads = fs::read_dir("/proc/self/task").expect("Linux");
    let states =
        threads.filter_map(|thread| fs::read_to_string(thread.ok()?.path().join("stat")).ok());
    states.filter(|state| !state.contains(") S ")).count() == 1
}

/// If the heartbeat timer ignored suspended time, the lease would expire.
fn lease_is_renewed_promptly_after_resume(fixture: &Fixture) {
    if worker::task::<()>().is_none() {
        let (worker, _clock) = start_and_suspend(fixture);
        return worker.expect_success();
    }
    let table = fixture.table(|table| table.lease(3 * HOUR));
    let lead = table.begin("k").lead();
    // Wait for the timers to be set, because one that is set after the suspension is always
    // correct.
    eventually("the table's threads to wait", || is_only_this_thread_awake().then_some(()));
    worker::send_report(());
    worker::wait_for_message();
    let left = || table.look_up("k").expect("the store").expect("a record").lease_left;
    let awake = Instant::now();
    eventually("a heartbeat", || left().filter(|left| *left > 2 * HOUR));
    assert!(awake.elapsed() < Duration::from_secs(50), "{:?}", awake.elapsed());
    lead.cancel().unwrap();
}

/// A caller that runs before the first heartbeat after a resume must not take over, or the work
/// would run twice.
fn suspended_leader_keeps_its_lead(fixture: &Fixture) {
    if worker::task::<()>().is_none() {
        let (worker, _clock) = start_and_suspend(fixture);
        return worker.expect_success();
    }
    let [leader, other] = [(); 2].map(|()| fixture.table(|table| table.lease(HOUR)));
    let lead = leader.begin("k").lead();
    let try_begin =
        || other.begin_timeout("k", Duration::ZERO).map(drop).map_err(|error| error.kind());
    assert_eq!(try_begin(), Err(ErrorKind::Timeout));
    let before_suspension = Instant::now();
    worker::send_report(());
    worker::wait_for_message();
    if let Err(error) = try_begin() {
        assert_eq!(error, ErrorKind::Timeout);
        lead.complete(response("done")).unwrap();
    } else {
        // On a loaded machine the heartbeat may miss the grace period, which allows a takeover.
        assert!(before_suspension.elapsed() >= GRACE_PERIOD, "the takeover came too early");
    }
}

fn leader_without_heartbeats_is_replaced(fixture: &Fixture) {
    if worker::task::<()>().is_none() {
        let (worker, _clock) = start_and_suspend(fixture);
        return worker.expect_success();
    }
    let [unresponsive, other] =
        [false, true].map(|on| fixture.table(|table| table.lease(HOUR).heartbeat(on)));
    let _lost = unresponsive.begin("k").lead();
    other.begin("another").lead().cancel().unwrap();
    worker::send_report(());
    worker::wait_for_message();
    assert_eq!(other.begin_timeout("k", Duration::ZERO).lead().attempt(), 2);
}

/// The worker's clocks are a second ahead, so this process stands for a reader that has read the
/// clock just before the completion.
fn forgotten_response_is_not_replayed_at_an_earlier_time(fixture: &Fixture) {
    let table = fixture.table(|table| table.lease(HOUR).ttl(HOUR));
    if worker::task::<()>().is_some() {
        let lead = table.begin("k").lead();
        worker::send_report(());
        worker::wait_for_message();
        return lead.complete(response("outdated")).map(drop).unwrap();
    }
    let clock = WallClock::new();
    let mut worker = start_worker(fixture, &clock);
    table.forget("k").unwrap();
    clock.sleep(1);
    worker.send("complete");
    worker.expect_success();
    table.begin("k").lead().cancel().unwrap();
}
