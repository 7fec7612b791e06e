//! Tables over a SQLite file whose write lock is rarely free.

use std::task::{Context, Poll, Waker};
use std::time::{Duration, Instant};

use onceflight::asynchronous::StoreBegin;
use onceflight::idempotency::Begin;
use onceflight::store::{self, Claim, Claimed, RecordKey, Settled};
use onceflight::{Error, ErrorKind, IdempotencyTable, Response};
use test_support::polling::pass;

use crate::busy_writer::BusyWriter;
use crate::flaky::{Flaky, Operation};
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

/// Repeats a scenario whose error is not contended. On a loaded machine, the writer's thread can
/// pause for so long that it counts as stuck.
fn repeat_after_stall(scenario: impl Fn() -> Result<(), Error>) {
    const MAX_STALLS: usize = 4;
    for _ in 0..MAX_STALLS {
        let Err(error) = scenario() else { return };
        assert!(!error.is_contended(), "{error}");
    }
    scenario().unwrap();
}

#[test]
fn claim_completion_and_forget_outlast_a_burst() {
    repeat_after_stall(|| {
        let (world, table) = open(STORE_TIMEOUT);
        let _burst = BusyWriter::start(path(&world), BURST);
        let Begin::Lead(lead) = table.begin("job")? else { panic!("the key is new") };
        let _burst = BusyWriter::start(path(&world), BURST);
        lead.complete(response())?;
        let _burst = BusyWriter::start(path(&world), BURST);
        assert!(table.forget("job")?);
        Ok(())
    });
}

#[test]
fn task_outlasts_a_burst_behind_a_caller_without_time() {
    repeat_after_stall(|| {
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
        assert!(matches!(begun?, StoreBegin::Lead(_)));
        Ok(())
    });
}

/// Returns a table whose responses are stale from the start.
fn open_stale(world: &World) -> IdempotencyTable {
    let builder = IdempotencyTable::builder().ttl(LONG).stale_for(LONG).renew_before(LONG);
    builder.store_timeout(STORE_TIMEOUT).open(&world.url).unwrap()
}

#[test]
fn stale_response_is_served_during_a_burst() {
    repeat_after_stall(|| {
        let world = World::new(&SQLITE);
        let table = open_stale(&world);
        table.run("page", response)?;
        let _writer = BusyWriter::start(path(&world), LONG);
        let begun = eventually("a claim that misses the lock", || match table.begin("page") {
            Ok(Begin::Lead(_)) => None,
            begun => Some(begun),
        });
        assert!(matches!(begun?, Begin::Replayed(stale) if stale.data() == b"done"));
        Ok(())
    });
}

#[test]
fn caller_without_a_stale_response_outlasts_a_burst() {
    repeat_after_stall(|| {
        let world = World::new(&SQLITE);
        let table = open_stale(&world);
        let _burst = BusyWriter::start(path(&world), BURST + STORE_TIMEOUT);
        assert!(matches!(table.begin("page")?, Begin::Lead(_)));
        Ok(())
    });
}

#[test]
fn caller_without_a_stale_response_or_time_claims_once() {
    let world = World::new(&SQLITE);
    let store = Flaky::wrap(world.another().0);
    let builder = IdempotencyTable::builder().ttl(LONG).stale_for(LONG);
    let table = builder.store_timeout(STORE_TIMEOUT).over(store.clone()).unwrap();
    let _writer = BusyWriter::start(path(&world), LONG);
    let claims = eventually("a contended claim", || {
        let before = store.begun(Operation::Claim);
        let error = table.request(&unique()).timeout(STORE_TIMEOUT / 10).begin().err()?;
        error.is_contended().then(|| store.begun(Operation::Claim) - before)
    });
    assert_eq!(1, claims);
}

#[test]
fn own_timeout_ends_a_claim() {
    let (world, table) = open(STORE_TIMEOUT);
    let _writer = BusyWriter::start(path(&world), LONG);
    for timeout in [Duration::ZERO, BURST] {
        repeat_after_stall(|| {
            let (error, elapsed) = failed_claim(&table, timeout);
            assert_eq!(error.kind(), ErrorKind::Store, "{error}");
            assert!(elapsed < LIMIT, "{elapsed:?}");
            if elapsed < timeout { Err(error) } else { Ok(()) }
        });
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

#[test]
fn repeated_claim_allows_for_a_late_heartbeat() {
    /// A claim that begins this soon after a contended one counts as its repetition.
    const MAX_RETRY_GAP: Duration = Duration::from_secs(2);
    let world = World::new(&SQLITE);
    let store = store::open(&world.url).unwrap();
    let new_key = || RecordKey::new("scope", unique()).unwrap();
    let (key, repeated, expired) = eventually("a prompt retry of a contended claim", || {
        let cached = new_key();
        let first = claim();
        let held = led(&first, store.claim(&cached, &first, soon()).unwrap()).held;
        let settled = store.complete(&cached, held, &response(), SHORT, soon());
        assert_eq!(settled, Ok(Settled::Done));
        let key = new_key();
        store.claim(&key, &short_claim(), soon()).unwrap();
        let writer = BusyWriter::start(path(&world), LONG);
        pass(SHORT);
        let deadline = Instant::now() + STORE_TIMEOUT;
        store.claim(&key, &claim(), deadline).err().filter(Error::is_contended)?;
        drop(writer);
        let follower = Claim { lease: Some(MAX_WAIT), ..claim() };
        let repeated = store.claim(&key, &follower, soon()).unwrap();
        let expired = store.claim(&cached, &follower, soon()).unwrap();
        (deadline.elapsed() < MAX_RETRY_GAP).then_some((key, repeated, expired))
    });
    in_progress(repeated);
    assert!(matches!(expired, Claimed::Lead(_)), "{expired:?}");
    pass(MAX_RETRY_GAP);
    eventually("the takeover of the dead leader", || {
        let claimed = store.claim(&key, &claim(), soon()).unwrap();
        matches!(claimed, Claimed::Lead(grant) if grant.taken_over).then_some(())
    });
}
