//! `run_async_scoped`: only its own caller polls the work.

use std::cell::Cell;
use std::future::ready;
use std::io;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::rc::Rc;
use std::sync::Arc;
use std::thread;

use onceflight::{ErrorKind, OnCancel, Response, Role, RunError};
use pollster::block_on;
use test_support::polled::{Task, unused, work};

use crate::run_async::{ends, leading};
use crate::support::*;

/// `Task` requires a `Send` future.
#[test]
fn processes_share_work_that_borrows() {
    let [one, two] = processes(default_options);
    let mut charges = Vec::new();
    let (remote, bank) = work();
    let charge = async {
        charges.push("3 teas");
        bank.await
    };
    let leader = leading(one.run_async_scoped("k", charge), &remote);
    let here = Task::waiting(one.run_async_scoped("k", unused()));
    wait_for_followers(&one, 1);
    let elsewhere = Task::waiting(two.run_async_scoped("k", unused()));
    two.flaky.wait_ended(Operation::Claim, 1);

    remote.end(response(201));
    assert_eq!(ends(leader), (201, Role::Led));
    assert_eq!(ends(here), (201, Role::Shared));
    assert_eq!(ends(elsewhere), (201, Role::Shared));
    assert_eq!(ends(Task::new(two.run_async_scoped("k", unused()))), (201, Role::Replayed));
    assert_eq!(charges, ["3 teas"]);
}

#[test]
fn work_need_not_be_send() {
    let [one] = processes(default_options);
    let calls = Rc::new(Cell::new(0));
    let count = || async {
        calls.set(calls.get() + 1);
        response(calls.get())
    };
    let try_count = || async { Ok::<_, &str>(count().await) };
    let responses = [
        block_on(one.run_async_scoped("a", count())).unwrap().value,
        block_on(one.request("b").run_async_scoped(count())).unwrap().value,
        block_on(one.try_run_async_scoped("c", try_count())).unwrap().value,
        block_on(one.request("d").try_run_async_scoped(try_count())).unwrap().value,
    ];
    assert_eq!(responses, [1, 2, 3, 4].map(response));
}

/// The compiler erases lifetimes when it checks whether a task is `Send`, and may then reject an
/// error type that contains one.
#[test]
fn task_that_calls_with_borrowed_work_can_be_spawned() {
    type BoxError = Box<dyn std::error::Error + Send + Sync>;

    let [one] = processes(default_options);
    let task = async move {
        let order = String::from("3 teas");
        let charge = async { Ok::<_, BoxError>(Response::new(201, order.as_bytes())) };
        one.try_run_async_scoped(&order, charge).await.unwrap().value
    };
    assert_eq!(thread::spawn(|| block_on(task)).join().unwrap().data(), b"3 teas");
}

#[test]
fn followers_do_not_poll_the_work() {
    let [one] = processes(default_options);
    let (remote, work) = work();
    let leader = leading(one.run_async_scoped("k", work), &remote);
    remote.end(response(201));
    let other = Task::waiting(one.run_async("k", unused()));
    wait_for_followers(&one, 1);
    assert_eq!(remote.polls(), 1);
    assert_eq!(ends(leader), (201, Role::Led));
    assert_eq!(ends(other), (201, Role::Shared));
}

/// Under `FailAll`, the follower of a cancelled lead would get an error.
#[test]
fn dropped_leader_abandons_its_key() {
    let [one] = processes(|table| table.on_cancel(OnCancel::FailAll));
    let (remote, work) = work();
    let leader = leading(one.run_async_scoped("k", work), &remote);
    let other = Task::waiting(one.run_async_scoped("k", ready(response(202))));
    wait_for_followers(&one, 1);
    drop(leader);
    assert!(remote.is_dropped());
    assert_eq!(ends(other), (202, Role::Led));
}

#[test]
fn panic_abandons_the_key_before_the_call_is_dropped() {
    let [one, two] = processes(onceflight::idempotency::Builder::at_most_once);
    let (remote, gate) = work();
    let work = async {
        assert!(gate.await, "a fault in the work");
        response(201)
    };
    let mut leader = leading(one.run_async_scoped("k", work), &remote);
    remote.end(false);
    let panic = catch_unwind(AssertUnwindSafe(|| leader.step())).unwrap_err();
    assert_eq!(panic.downcast_ref(), Some(&"a fault in the work"));
    assert_eq!(kind(block_on(two.run_async_scoped("k", unused()))), ErrorKind::Unknown);
}

#[test]
fn error_is_shared_and_stored_as_the_last_failure() {
    let [one, two] = processes(default_options);
    let (remote, work) = work();
    let leader = leading(one.try_run_async_scoped("k", work), &remote);
    let other = Task::waiting(one.try_run_async_scoped("k", unused()));
    wait_for_followers(&one, 1);

    remote.end(Err(io::Error::other("no answer from the bank")));
    let errors = [leader, other].map(|mut call| match eventually("its error", || call.step()) {
        Err(RunError::Work(error)) => error,
        other => panic!("the error of the work was expected: {other:?}"),
    });
    assert!(Arc::ptr_eq(&errors[0], &errors[1]));
    assert_eq!(two.last_failure("k").unwrap().as_deref(), Some("no answer from the bank"));
    assert_eq!(ends(Task::new(two.run_async_scoped("k", ready(response(201))))), (201, Role::Led));
}

/// `run_async` would refresh in a task of this runtime, and return the old response.
#[cfg(feature = "tokio")]
#[test]
fn stale_response_is_refreshed_in_the_foreground() {
    let [one] = processes(|table| table.ttl(LONG).renew_before(LONG));
    one.run("k", || response(1)).unwrap();
    let runtime = tokio::runtime::Builder::new_current_thread().build().unwrap();
    let _entered = runtime.enter();

    let (remote, work) = work();
    let leader = leading(one.run_async_scoped("k", work), &remote);
    assert_eq!(ends(Task::new(one.run_async_scoped("k", unused()))), (1, Role::Replayed));
    remote.end(response(2));
    assert_eq!(ends(leader), (2, Role::Led));

    let failing = one.try_run_async_scoped("k", ready(Err("down")));
    assert_eq!(ends(Task::new(failing)), (2, Role::Replayed));
}

#[test]
fn failed_refreshes_return_their_error_and_back_off() {
    let [one] = processes(|table| table.ttl(LONG).renew_before(LONG).stale_for(LONG));
    one.run("k", || response(1)).unwrap();
    let refresh = || block_on(one.try_run_async_scoped("k", ready(Err("down"))));
    assert!(matches!(refresh(), Err(RunError::Work(_))));
    // On a slow machine, the first delays may pass between two calls.
    let outcome = eventually("a call that backs off", || refresh().ok());
    assert_eq!((outcome.value, outcome.role), (response(1), Role::Replayed));
}

#[test]
fn follower_keeps_the_work_of_run_async_running() {
    let [one] = processes(default_options);
    let (remote, work) = work();
    let leader = leading(one.run_async("k", work), &remote);
    let other = Task::waiting(one.run_async_scoped("k", unused()));
    wait_for_followers(&one, 1);
    drop(leader);
    remote.end(response(201));
    assert_eq!(ends(other), (201, Role::Shared));
}

/// A call over an in-memory store doesn't yield by itself, so it gives the runtime no turn.
#[cfg(feature = "tokio")]
#[test]
fn calls_drive_a_refresh_of_run_async() {
    let builder = onceflight::IdempotencyTable::builder().ttl(LONG).renew_before(LONG);
    let table = builder.over(Arc::new(onceflight::store::MemoryStore::new())).unwrap();
    table.run("k", || response(1)).unwrap();
    let runtime = tokio::runtime::Builder::new_current_thread().build().unwrap();
    let (remote, refresh) = work();
    runtime.block_on(table.run_async("k", refresh)).unwrap();
    runtime.block_on(table.run_async_scoped("k", unused())).unwrap();
    assert_eq!(remote.polls(), 1);
}

#[test]
fn bypassed_caller_does_its_own_work() {
    let [one] = processes(default_options);
    let lead = one.begin("k").lead();
    let other = Task::waiting(one.run_async_scoped("k", ready(response(202))));
    wait_for_followers(&one, 1);
    lead.decline().unwrap();
    assert_eq!(ends(other), (202, Role::Bypassed));
}
