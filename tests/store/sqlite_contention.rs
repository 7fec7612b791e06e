//! Tables over a SQLite file whose write lock is rarely free.

use std::task::{Context, Poll, Waker};
use std::time::{Duration, Instant};

use onceflight::asynchronous::StoreBegin;
use onceflight::idempotency::Begin;
use onceflight::{Error, ErrorKind, IdempotencyTable, Response};

use crate::busy_writer::BusyWriter;
use crate::harness::*;
use crate::sqlite_file::{connect, path};

const STORE_TIMEOUT: Duration = Duration::from_secs(1);
/// The time for which a table repeats a contended write.
const LIMIT: Duration = STORE_TIMEOUT.saturating_mul(12);
/// A burst that outlasts the store timeout, but ends long before the limit.
const BURST: Duration = STORE_TIMEOUT.saturating_mul(2);

fn open(store_timeout: Duration) -> (World, IdempotencyTable) {
    let world = World::new(&SQLITE);
    let builder = IdempotencyTable::builder().store_timeout(store_timeout);
    let table = builder.open(&world.url).unwrap();
    (world, table)
}

fn response() -> Response {
    Response::new(200, b"done")
}

/// Returns the error and the duration of a claim that never got the lock.
fn failed_claim(table: &IdempotencyTable, timeout: Duration) -> (Error, Duration) {
    eventually("a claim that misses the lock", || {
        let start = Instant::now();
        let error = table.request(&unique()).timeout(timeout).begin().err()?;
        Some((error, start.elapsed()))
    })
}

#[test]
fn claim_completion_and_forget_outlast_a_burst() {
    let (world, table) = open(STORE_TIMEOUT);
    let _burst = BusyWriter::start(path(&world), BURST);
    let Begin::Lead(lead) = table.begin("job").unwrap() else { panic!("the key is new") };
    let _burst = BusyWriter::start(path(&world), BURST);
    lead.complete(response()).unwrap();
    let _burst = BusyWriter::start(path(&world), BURST);
    assert_eq!(table.forget("job"), Ok(true));
}

#[test]
fn task_outlasts_a_burst_behind_a_caller_without_time() {
    let (world, table) = open(STORE_TIMEOUT);
    let _burst = BusyWriter::start(path(&world), BURST + STORE_TIMEOUT);
    let mut first = Box::pin(table.request("job").timeout(Duration::ZERO).begin_async());
    let mut second = Box::pin(table.request("job").begin_async());
    let context = &mut Context::from_waker(Waker::noop());
    let is_first_pending = first.as_mut().poll(context).is_pending();
    let polled = second.as_mut().poll(context);
    if is_first_pending {
        drop(pollster::block_on(first));
    }
    let begun = match polled {
        Poll::Ready(begun) => begun,
        Poll::Pending => pollster::block_on(second),
    };
    assert!(matches!(begun.unwrap(), StoreBegin::Lead(_)));
}

#[test]
fn own_timeout_ends_a_claim() {
    let (world, table) = open(STORE_TIMEOUT);
    let _writer = BusyWriter::start(path(&world), LONG);
    for timeout in [Duration::ZERO, BURST] {
        let (error, elapsed) = failed_claim(&table, timeout);
        assert_eq!(error.kind(), ErrorKind::Store, "{error}");
        assert!((timeout..LIMIT).contains(&elapsed), "{elapsed:?}");
    }
}

#[test]
fn retries_are_bounded() {
    let (world, table) = open(STORE_TIMEOUT / 4);
    let _writer = BusyWriter::start(path(&world), LONG);
    within(MAX_WAIT, move || {
        // So short a timeout may pass without a commit, and the writer then counts as stuck.
        let elapsed = eventually("a contended claim", || {
            let (error, elapsed) = failed_claim(&table, LONG);
            error.is_contended().then_some(elapsed)
        });
        assert!(elapsed >= LIMIT / 4, "{elapsed:?}");
    });
}

#[test]
fn writer_that_gets_stuck_ends_a_claim() {
    let (world, table) = open(STORE_TIMEOUT);
    let writer = BusyWriter::start(path(&world), LONG);
    failed_claim(&table, Duration::ZERO);
    drop(writer);
    let stuck = connect(&world);
    stuck.execute_batch("BEGIN IMMEDIATE").unwrap();
    let (error, elapsed) = failed_claim(&table, LONG);
    assert!(!error.is_contended() && elapsed < LIMIT, "{elapsed:?}: {error}");
}
