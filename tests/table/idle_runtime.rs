//! Background refreshes on a runtime that runs only during `block_on`.

use std::future::pending;
use std::sync::Arc;
use std::thread;
use std::time::Duration;

use onceflight::{Outcome, Role};
use test_support::polled::unused;
use tokio::runtime::{Builder, Runtime};
use tokio::sync::oneshot;
use tokio::time::sleep;

use crate::support::*;

const LONGER_THAN_A_PROBE: Duration = Duration::from_millis(1200);

fn current_thread() -> Runtime {
    Builder::new_current_thread().enable_time().build().unwrap()
}

/// Returns a table whose value for "k" is 1, and stale.
fn stale_table() -> Arc<Table> {
    let table = Table::builder().completed_ttl(LONG).renew_before(LONG).build();
    table.insert("k", 1).unwrap();
    Arc::new(table)
}

async fn slow(value: u64) -> u64 {
    sleep(SHORT).await;
    value
}

/// Calls the table on `runtime`, and asserts that the caller receives a cached value.
fn replay(
    runtime: &Runtime,
    table: &Table,
    work: impl Future<Output = u64> + Send + 'static,
) -> u64 {
    let outcome = runtime.block_on(table.run_async("k", work)).unwrap();
    assert_eq!(outcome.role, Role::Replayed);
    outcome.value
}

#[test]
fn later_calls_drive_the_refresh() {
    let (runtime, table) = (current_thread(), stale_table());
    assert_eq!(replay(&runtime, &table, slow(2)), 1);
    wait_until("the new value", || replay(&runtime, &table, pending()) == 2);
}

#[test]
fn later_scoped_calls_drive_the_refresh() {
    let (runtime, table) = (current_thread(), stale_table());
    assert_eq!(replay(&runtime, &table, slow(2)), 1);
    wait_until("the new value", || {
        runtime.block_on(table.run_async_scoped("k", unused())).unwrap();
        table.get("k") == Ok(Some(2))
    });
}

#[test]
fn calls_on_another_runtime_drive_the_refresh() {
    let multi_thread = Builder::new_multi_thread().worker_threads(1).enable_time().build().unwrap();
    for other in [current_thread(), multi_thread] {
        let (idle, table) = (current_thread(), stale_table());
        assert_eq!(replay(&idle, &table, slow(2)), 1);
        wait_until("the new value", || replay(&other, &table, pending()) == 2);
    }
}

#[test]
fn callers_do_not_wait_for_the_refresh() {
    within(MAX_WAIT, || {
        let (runtime, table) = (current_thread(), stale_table());
        for _ in 0..10 {
            assert_eq!(replay(&runtime, &table, pending()), 1);
        }
        assert_eq!(table.stats().leads, 1);
    });
}

#[test]
fn follower_takes_over_a_refresh_whose_runtime_is_idle() {
    let (idle, table) = (current_thread(), stale_table());
    replay(&idle, &table, async {
        sleep(LONG).await;
        2
    });
    // This call starts the refresh, whose timer then belongs to the idle runtime.
    replay(&idle, &table, pending());
    assert_eq!(table.forget_if("k", &1), Ok(true));
    let call = table.request("k").timeout(MAX_WAIT).run_async(slow(3));
    assert_eq!(current_thread().block_on(call), Ok(Outcome { value: 3, role: Role::Led }));
}

/// The runtime's only thread polls the follower too, so even a slow machine cannot make the runtime
/// look idle.
#[test]
fn follower_waits_for_a_long_refresh_on_a_running_runtime() {
    let (runtime, table) = (current_thread(), stale_table());
    let (finish, finished) = oneshot::channel();
    replay(&runtime, &table, async { finished.await.unwrap() });
    assert_eq!(table.forget_if("k", &1), Ok(true));
    runtime.spawn(async {
        sleep(LONGER_THAN_A_PROBE).await;
        _ = finish.send(2);
    });
    let outcome = runtime.block_on(table.run_async("k", async { 3 }));
    assert_eq!(outcome, Ok(Outcome { value: 2, role: Role::Shared }));
}

/// The probe is queued behind a task that blocks the runtime, and the follower is polled first.
#[test]
fn follower_does_not_cancel_a_refresh_on_its_own_busy_runtime() {
    let runtime = Builder::new_current_thread().event_interval(1).build().unwrap();
    let table = stale_table();
    let (finish, finished) = oneshot::channel();
    replay(&runtime, &table, async { finished.await.unwrap() });
    assert_eq!(table.forget_if("k", &1), Ok(true));
    let outcome = runtime.block_on(async {
        tokio::spawn(async {
            thread::sleep(LONGER_THAN_A_PROBE);
            tokio::spawn(async { _ = finish.send(2) });
        });
        table.run_async("k", async { 3 }).await
    });
    assert_eq!(outcome, Ok(Outcome { value: 2, role: Role::Shared }));
}

/// The inner executor blocks the runtime's thread, so the runtime cannot wake the caller.
#[test]
fn executor_inside_a_runtime_receives_the_stale_value() {
    within(MAX_WAIT, || {
        let (runtime, table) = (current_thread(), stale_table());
        assert_eq!(replay(&runtime, &table, pending()), 1);
        let nested = async { pollster::block_on(table.run_async("k", pending())) };
        assert_eq!(runtime.block_on(nested), Ok(Outcome { value: 1, role: Role::Replayed }));
    });
}
