//! Asynchronous work that only its own caller polls. `async_hits.rs` covers its cache hits and the
//! size of its futures.

use std::cell::Cell;
use std::future::{pending, ready};
use std::io;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::rc::Rc;
use std::sync::Arc;
use std::thread;
use std::time::Duration;

use onceflight::{DedupTable, ErrorKind, OnCancel, Outcome, Role, RunError};
use pollster::block_on;
use test_support::polled::{Task, unused, work};

use crate::run_async::{expect_value, expect_work_error};
use crate::support::*;

/// Calls its closure when it is dropped.
struct OnDrop<F: FnMut()>(F);

impl<F: FnMut()> Drop for OnDrop<F> {
    fn drop(&mut self) {
        (self.0)();
    }
}

/// Returns a table whose value for "k" is 1, and stale.
fn stale_table() -> Table {
    let table = Table::builder().completed_ttl(LONG).renew_before(LONG).stale_for(LONG).build();
    table.insert("k", 1).unwrap();
    table
}

#[test]
fn callers_share_work_that_borrows() {
    let table = Table::builder().completed_ttl(LONG).build();
    let mut queries = Vec::new();
    let (remote, database) = work();
    let query = async {
        queries.push("price of tea");
        database.await
    };
    let mut leader = Task::waiting(table.run_async_scoped("k", query));
    let mut scoped = Task::waiting(table.run_async_scoped("k", unused()));
    let mut owning = Task::waiting(table.run_async("k", unused()));
    let blocking = follower(table.try_begin("k"));

    remote.end(7);
    assert_eq!(expect_value(&mut leader), (7, Role::Led));
    assert_eq!(expect_value(&mut scoped), (7, Role::Shared));
    assert_eq!(expect_value(&mut owning), (7, Role::Shared));
    assert_eq!(blocking.wait().shared(), 7);
    drop(leader);
    assert_eq!(queries, ["price of tea"]);
}

#[test]
fn work_need_not_be_send() {
    let table = Table::new();
    let calls = Rc::new(Cell::new(0));
    let count = || async {
        calls.set(calls.get() + 1);
        calls.get()
    };
    let try_count = || async { Ok::<_, ()>(count().await) };
    let values = [
        block_on(table.run_async_scoped("k", count())).unwrap().value,
        block_on(table.request("k").run_async_scoped(count())).unwrap().value,
        block_on(table.try_run_async_scoped("k", try_count())).unwrap().value,
        block_on(table.request("k").try_run_async_scoped(try_count())).unwrap().value,
    ];
    assert_eq!(values, [1, 2, 3, 4]);
}

/// The compiler erases lifetimes when it checks whether a task is `Send`, and may then reject types
/// that contain one. This test therefore uses such types for the key, the value and the error.
#[test]
fn task_that_calls_with_borrowed_work_can_be_spawned() {
    type BoxError = Box<dyn std::error::Error + Send + Sync>;
    const NAMES: [&str; 2] = ["tea", "coffee"];

    async fn look_up(name: &str) -> &'static str {
        ready(()).await;
        NAMES.into_iter().find(|known| *known == name).unwrap()
    }

    let task = async {
        let table = DedupTable::<&'static str, &'static str>::new();
        let name = String::from("tea");
        let try_look_up = || async { Ok::<_, BoxError>(look_up(&name).await) };
        [
            table.run_async_scoped(&"k", look_up(&name)).await.unwrap().value,
            table.request(&"k").run_async_scoped(look_up(&name)).await.unwrap().value,
            table.try_run_async_scoped(&"k", try_look_up()).await.unwrap().value,
            table.request(&"k").try_run_async_scoped(try_look_up()).await.unwrap().value,
        ]
    };
    assert_eq!(thread::spawn(|| block_on(task)).join().unwrap(), ["tea"; 4]);
}

#[test]
fn followers_do_not_poll_the_work() {
    let table = Table::new();
    let (remote, work) = work();
    let mut leader = Task::waiting(table.run_async_scoped("k", work));
    remote.end(7);
    let mut scoped = Task::waiting(table.run_async_scoped("k", unused()));
    let mut owning = Task::waiting(table.run_async("k", unused()));
    assert_eq!(remote.polls(), 1);

    assert_eq!(expect_value(&mut leader), (7, Role::Led));
    assert_eq!(expect_value(&mut scoped), (7, Role::Shared));
    assert_eq!(expect_value(&mut owning), (7, Role::Shared));
}

/// Under `FailAll`, the follower of a cancelled lead would get an error.
#[test]
fn dropped_leader_abandons_its_lead() {
    let table = Table::builder().on_cancel(OnCancel::FailAll).build();
    let (remote, work) = work();
    let leader = Task::waiting(table.run_async_scoped("k", work));
    let mut other = Task::waiting(table.run_async_scoped("k", ready(8)));
    drop(leader);
    assert!(remote.is_dropped());
    assert_eq!(expect_value(&mut other), (8, Role::Led));
    assert_eq!((table.stats().takeovers, table.stats().in_flight), (1, 0));
}

#[test]
fn work_is_dropped_before_its_lead_is_abandoned() {
    let table = Table::new();
    let mut is_led_during_drop = false;
    let work = async {
        let _resource = OnDrop(|| {
            is_led_during_drop = table.begin_timeout("k", Duration::ZERO).is_err();
        });
        pending().await
    };
    drop(Task::waiting(table.run_async_scoped("k", work)));
    assert!(is_led_during_drop);
    table.begin("k").lead().cancel().unwrap();
}

#[test]
fn dropped_follower_affects_nobody() {
    let table = Table::new();
    let (remote, work) = work();
    let mut leader = Task::waiting(table.run_async_scoped("k", work));
    drop(Task::waiting(table.run_async_scoped("k", unused())));
    assert_eq!(table.stats().waiting, 0);
    remote.end(7);
    assert_eq!(expect_value(&mut leader), (7, Role::Led));
}

#[test]
fn panic_abandons_the_lead_before_the_call_is_dropped() {
    let table = Table::builder().on_cancel(OnCancel::FailAll).build();
    let (remote, gate) = work();
    let work = async {
        assert!(gate.await, "a fault in the work");
        1
    };
    let mut leader = Task::waiting(table.run_async_scoped("k", work));
    let mut other = Task::waiting(table.run_async_scoped("k", ready(8)));
    remote.end(false);
    let panic = catch_unwind(AssertUnwindSafe(|| leader.step())).unwrap_err();
    assert_eq!(panic.downcast_ref(), Some(&"a fault in the work"));
    assert_eq!(expect_value(&mut other), (8, Role::Led));
}

#[test]
fn error_is_shared_and_not_cached() {
    let table = Table::builder().completed_ttl(LONG).build();
    let (remote, work) = work();
    let mut leader = Task::waiting(table.try_run_async_scoped("k", work));
    let mut scoped = Task::waiting(table.try_run_async_scoped("k", unused()));
    let mut owning = Task::waiting(table.try_run_async("k", unused()));
    let mut infallible = Task::waiting(table.run_async_scoped("k", ready(8)));

    remote.end(Err(io::Error::other("no disk")));
    let error = expect_work_error(&mut leader);
    assert!(Arc::ptr_eq(&expect_work_error(&mut scoped), &error));
    assert!(Arc::ptr_eq(&expect_work_error(&mut owning), &error));
    assert_eq!(expect_value(&mut infallible), (8, Role::Led));
}

#[test]
fn at_most_once_repeats_no_work_that_failed_or_was_dropped() {
    let table = Table::builder().at_most_once().completed_ttl(LONG).build();
    block_on(table.try_run_async_scoped("failed", ready(Err("no answer")))).unwrap_err();
    drop(Task::waiting(table.run_async_scoped("dropped", pending())));
    for key in ["failed", "dropped"] {
        assert_eq!(kind(block_on(table.run_async_scoped(key, unused()))), ErrorKind::Unknown);
    }
}

/// `run_async` would refresh in a task of this runtime, and return the old value.
#[cfg(feature = "tokio")]
#[test]
fn stale_value_is_refreshed_in_the_foreground() {
    let runtime = tokio::runtime::Builder::new_current_thread().build().unwrap();
    let _entered = runtime.enter();
    let table = stale_table();
    let (remote, work) = work();
    let mut leader = Task::waiting(table.run_async_scoped("k", work));
    let mut other = Task::new(table.run_async_scoped("k", unused()));
    assert_eq!(expect_value(&mut other), (1, Role::Replayed));
    remote.end(2);
    assert_eq!(expect_value(&mut leader), (2, Role::Led));
}

#[test]
fn failed_refreshes_return_their_error_and_back_off() {
    let table = stale_table();
    let refresh = || block_on(table.try_run_async_scoped("k", ready(Err("down"))));
    for _ in 0..3 {
        assert!(matches!(refresh(), Err(RunError::Work(_))));
    }
    // On a slow machine, the first delays may pass between two calls.
    wait_until("a call that backs off", || refresh().is_ok_and(|outcome| outcome.value == 1));
}

#[test]
fn failed_early_refresh_returns_the_valid_value() {
    let table = Table::builder().completed_ttl(LONG).renew_before(LONG).build();
    table.insert("k", 1).unwrap();
    let outcome = block_on(table.try_run_async_scoped("k", ready(Err("down"))));
    assert_eq!(outcome.unwrap(), Outcome { value: 1, role: Role::Replayed });
    assert_eq!(table.stats().leads, 1);
}

#[test]
fn follower_keeps_the_work_of_run_async_running() {
    let table = Table::new();
    let (remote, work) = work();
    let leader = Task::waiting(table.run_async("k", work));
    let mut other = Task::waiting(table.run_async_scoped("k", unused()));
    drop(leader);
    remote.end(7);
    assert_eq!(expect_value(&mut other), (7, Role::Shared));
}

#[test]
fn timeout_limits_only_the_wait() {
    let table = Table::new();
    let (remote, work) = work();
    let mut leader = Task::waiting(table.request("k").timeout(SHORT).run_async_scoped(work));
    for timeout in [Duration::ZERO, SHORT] {
        let impatient = table.request("k").timeout(timeout).run_async_scoped(unused());
        assert_eq!(kind(block_on(impatient)), ErrorKind::Timeout);
    }
    remote.end(7);
    assert_eq!(expect_value(&mut leader), (7, Role::Led));
}

#[test]
fn lease_ends_the_wait_for_a_leader_that_is_not_polled() {
    let table = Table::new();
    let (remote, work) = work();
    let mut leader = Task::waiting(table.request("k").lease(SHORT).run_async_scoped(work));
    let successor = block_on(table.run_async_scoped("k", ready(8)));
    assert_eq!(successor, Ok(Outcome { value: 8, role: Role::Led }));
    remote.end(7);
    assert_eq!(expect_value(&mut leader), (7, Role::Overtaken));
}

#[test]
fn lease_ends_the_wait_of_work_for_its_own_key() {
    let table = Table::new();
    let inner = async { table.run_async_scoped("k", ready(7)).await.unwrap().value };
    let outer = block_on(table.request("k").lease(SHORT).run_async_scoped(inner));
    assert_eq!(outer, Ok(Outcome { value: 7, role: Role::Overtaken }));
}

#[test]
fn bypassed_callers_do_their_own_work() {
    let table = Table::new();
    let lead = table.begin("k").lead();
    let mut succeeding = Task::waiting(table.run_async_scoped("k", ready(8)));
    let mut failing = Task::waiting(table.try_run_async_scoped("k", ready(Err("down"))));
    lead.decline().unwrap();
    assert_eq!(expect_value(&mut succeeding), (8, Role::Bypassed));
    assert_eq!(*expect_work_error(&mut failing), "down");
}
