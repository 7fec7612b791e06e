//! `local_bytes`: which calls the tier serves, and what it costs the others.
//!
//! `src/idempotency/local_tier/model.rs` and `tests/store/local_tier.rs` check its guarantee.

use std::sync::Arc;
use std::time::{Duration, Instant};

use onceflight::idempotency::Builder;
use onceflight::store::MemoryStore;
use onceflight::{ErrorKind, IdempotencyTable, Response, Role};

use crate::support::*;

/// How long a tier serves its copies without calling the store.
const LEASE: Duration = Duration::from_millis(100);

fn with_tier(table: Builder) -> Builder {
    table.local_bytes(1 << 20)
}

/// Returns a process with a tier, and one without.
fn reader_and_writer() -> (Process, Process) {
    let store = MemoryStore::new();
    (Process::new(&store, with_tier), Process::new(&store, default_options))
}

/// Repeats `call` until it makes no store request. One attempt may have to confirm the version.
#[track_caller]
fn wait_until_local(process: &Process, mut call: impl FnMut()) {
    eventually("a local hit", || {
        let before = process.flaky.all_begun();
        call();
        (process.flaky.all_begun() == before).then_some(())
    });
}

fn store_and_copy(process: &Process, key: &str) {
    process.run(key, || response(1)).unwrap();
    wait_until_local(process, || assert_eq!(1, process.begin(key).replayed()));
}

#[test]
fn threads_tasks_and_batches_are_served_from_memory() {
    let (reader, _) = reader_and_writer();
    store_and_copy(&reader, "k");
    let replayed = reader.stats().replayed;
    reader.begin("k").replayed();
    assert_eq!(replayed + 1, reader.stats().replayed);
    wait_until_local(&reader, || {
        let outcome = reader.try_run("k", || Err("no work is needed"));
        assert_eq!(Role::Replayed, outcome.unwrap().role);
    });
    wait_until_local(&reader, || {
        let outcome = pollster::block_on(reader.run_async("k", async { response(2) }));
        assert_eq!(response(1), outcome.unwrap().value);
    });
    wait_until_local(&reader, || {
        let outcomes = reader.run_many(["k"], |_| unreachable!());
        assert_eq!(Role::Replayed, outcomes[0].as_ref().unwrap().role);
    });
}

#[test]
fn one_read_revalidates_all_copies() {
    let (reader, _) = reader_and_writer();
    let keys: Vec<_> = (0..100).map(|number| number.to_string()).collect();
    let run_all = || reader.run_many(&keys, |missing| vec![response(1); missing.len()]);
    wait_until_local(&reader, || drop(run_all()));
    pass(LEASE);
    let reads = reader.flaky.begun(Operation::Read);
    assert!(run_all().into_iter().all(|outcome| outcome.unwrap().role == Role::Replayed));
    assert_eq!(reads + 1, reader.flaky.begun(Operation::Read));
}

#[test]
fn copy_ends_with_its_record() {
    let (reader, writer) = reader_and_writer();
    store_and_copy(&reader, "other");
    writer.request("k").ttl(SHORT).run(|| response(1)).unwrap();
    drop(reader.run("k", || response(2)));
    pass(SHORT);
    assert_eq!(response(2), reader.run("k", || response(2)).unwrap().value);
}

#[test]
fn copy_is_only_for_its_fingerprint_and_scope() {
    let (reader, _) = reader_and_writer();
    let order = |tea| reader.request("k").fingerprint(tea).run(|| response(1));
    wait_until_local(&reader, || drop(order("3 teas").unwrap()));
    assert_eq!(ErrorKind::Mismatch, order("9 teas").unwrap_err().kind());
    assert_eq!(ErrorKind::Mismatch, kind(reader.begin("k")));
    let other = reader.request("k").fingerprint("3 teas").scope("bob").run(|| response(2));
    assert_eq!(Role::Led, other.unwrap().role);
}

#[test]
fn store_decides_for_recover_and_at_most_once() {
    let (reader, _) = reader_and_writer();
    store_and_copy(&reader, "k");
    let claims = reader.flaky.begun(Operation::Claim);
    reader.request("k").recover().begin().replayed();
    reader.request("k").at_most_once().begin().replayed();
    assert_eq!(claims + 2, reader.flaky.begun(Operation::Claim));

    let table = with_tier(IdempotencyTable::builder()).at_most_once();
    assert_eq!(ErrorKind::Invalid, table.over(Arc::new(MemoryStore::new())).unwrap_err().kind());
}

#[test]
fn cached_failure_yields_to_the_stale_response() {
    let [reader] = processes(|table| with_tier(table).ttl(LONG).renew_before(LONG).stale_for(LONG));
    reader.run("k", || response(1)).unwrap();
    let failure = Response::new(Response::FAILED, b"the upstream is down");
    reader.begin("k").lead().complete_for(failure, LONG).unwrap();
    for _ in 0..10 {
        assert_eq!(1, reader.begin("k").replayed());
    }
}

#[test]
fn responses_beyond_the_limit_stay_in_the_store() {
    let [reader] = processes(|table| table.local_bytes(1000));
    store_and_copy(&reader, "small");
    for _ in 0..3 {
        let before = reader.flaky.all_begun();
        reader.run("large", || Response::new(0, &[0; 1001])).unwrap();
        assert!(reader.flaky.all_begun() > before);
    }
}

#[test]
fn no_copy_is_served_in_an_outage_or_after_close() {
    let (reader, _) = reader_and_writer();
    store_and_copy(&reader, "k");
    reader.flaky.every(Operation::Read, Fault::Fail);
    pass(LEASE);
    assert_eq!(ErrorKind::Store, kind(reader.begin("k")));

    let (reader, _) = reader_and_writer();
    store_and_copy(&reader, "k");
    reader.close();
    assert_eq!(ErrorKind::Closed, kind(reader.begin("k")));
}

/// In a sharded store, the version may be on another server than the key.
#[test]
fn failed_confirmation_does_not_fail_the_call() {
    let (reader, writer) = reader_and_writer();
    writer.run("k", || response(1)).unwrap();
    reader.flaky.next(Operation::Read, Fault::Fail);
    assert_eq!(1, reader.begin("k").replayed());
    store_and_copy(&reader, "k");
}

#[test]
fn forget_many_ends_the_version_once() {
    let (reader, writer) = reader_and_writer();
    let keys = ["tea", "coffee", "tea", "sugar"];
    store_and_copy(&reader, "tea");
    store_and_copy(&reader, "coffee");
    assert_eq!(Ok(0), writer.forget_many([""; 0]));
    assert_eq!(0, writer.flaky.all_begun());

    let started = Instant::now();
    assert_eq!(Ok(2), writer.forget_many(keys));
    assert!(started.elapsed() >= LEASE);
    assert_eq!(1, writer.flaky.begun(Operation::Release));
    for key in keys {
        assert_eq!(response(2), reader.run(key, || response(2)).unwrap().value);
    }
}

#[test]
fn forget_that_cannot_end_the_version_fails() {
    let (reader, writer) = reader_and_writer();
    store_and_copy(&reader, "k");
    writer.flaky.next(Operation::Release, Fault::Fail);
    assert_eq!(ErrorKind::Store, writer.forget("k").unwrap_err().kind());
    assert_eq!(Ok(false), writer.forget("k"));
    drop(reader.begin("k").lead());
}

#[test]
fn forget_in_another_scope_does_not_wait() {
    let store = MemoryStore::new();
    let reader = Process::new(&store, with_tier);
    let writer = Process::new(&store, |table| table.scope("orders"));
    store_and_copy(&reader, "k");
    eventually("a quick forget", || {
        let started = Instant::now();
        writer.forget("k").unwrap();
        (started.elapsed() < LEASE).then_some(())
    });
    assert_eq!(0, writer.flaky.begun(Operation::Release));
}
