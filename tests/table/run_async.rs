//! Asynchronous work that is shared by all its callers.

use std::io;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::time::Duration;

use onceflight::{Error, ErrorKind, OnCancel, Outcome, Role, RunError};
use pollster::block_on;
use test_support::polled::{Task, unused, work};

use crate::support::*;

#[track_caller]
pub fn expect_value<E: std::fmt::Debug>(
    task: &mut Task<'_, Result<Outcome<u64>, E>>,
) -> (u64, Role) {
    let outcome = task.step().expect("it was woken, and is over").unwrap();
    (outcome.value, outcome.role)
}

#[track_caller]
pub fn expect_work_error<E>(task: &mut Task<'_, Result<Outcome<u64>, RunError<E>>>) -> Arc<E> {
    match task.step() {
        Some(Err(RunError::Work(error))) => error,
        _ => panic!("the error of the work was due"),
    }
}

#[test]
fn callers_share_work_and_value_is_cached() {
    let table = Table::builder().completed_ttl(LONG).build();
    let (remote, work) = work();
    let mut leader = Task::waiting(table.run_async("k", work));
    let mut other = Task::waiting(table.run_async("k", unused()));
    let blocking = follower(table.try_begin("k"));
    remote.end(7);
    assert_eq!(
        (expect_value(&mut leader), expect_value(&mut other)),
        ((7, Role::Led), (7, Role::Shared))
    );
    assert_eq!(blocking.wait().shared(), 7);
    assert_eq!(expect_value(&mut Task::new(table.run_async("k", unused()))), (7, Role::Replayed));
}

#[test]
fn work_continues_when_its_caller_is_dropped() {
    let table = Table::builder().at_most_once().completed_ttl(LONG).build();
    let (remote, work) = work();
    let leader = Task::waiting(table.run_async("k", work));
    let [second, mut third] = [(); 2].map(|()| Task::waiting(table.run_async("k", unused())));
    drop(leader);
    remote.end(7);
    drop(second); // The task was woken but is never polled.
    assert_eq!(expect_value(&mut third), (7, Role::Shared));
    assert_eq!((table.stats().leads, table.stats().in_flight), (1, 0));
}

#[test]
fn work_continues_while_its_caller_is_not_polled() {
    let table = Table::new();
    let (remote, work) = work();
    let mut leader = Task::waiting(table.run_async("k", work));
    let mut other = Task::waiting(table.run_async("k", unused()));
    remote.end(7);
    assert_eq!(
        (expect_value(&mut other), expect_value(&mut leader)),
        ((7, Role::Shared), (7, Role::Led))
    );
}

#[test]
fn the_work_is_polled_once_for_each_wake() {
    let table = Table::new();
    let (remote, work) = work();
    let _leader = Task::waiting(table.run_async("k", work));
    let mut others = [(); 9].map(|()| Task::waiting(table.run_async("k", unused())));
    remote.wake();
    assert!(others.iter_mut().all(|other| other.step().is_none()));
    assert_eq!(remote.polls(), 2);
}

#[test]
fn follower_that_moves_to_another_task_is_woken_there() {
    let table = Table::new();
    let lead = table.begin("k").lead();
    let mut call = Box::pin(table.run_async("k", unused()));
    drop(Task::waiting(&mut call));
    let mut moved = Task::waiting(call);
    lead.complete(7).unwrap();
    assert_eq!(expect_value(&mut moved), (7, Role::Shared));
}

/// A poll with an unchanged waker takes a fast path, which must miss no kind of event.
#[test]
fn follower_that_keeps_its_waker_sees_each_event() {
    let table = Table::new();
    let lead = table.begin("k").lead();
    let mut successor = Task::waiting(table.run_async("k", async { 7 }));
    let mut follower = Task::waiting(table.run_async("k", unused()));
    let mut impatient = Task::new(table.request("k").timeout(SHORT).run_async(unused()));
    wait_until("the timeout", || {
        impatient.step().map(|result| assert_eq!(ErrorKind::Timeout, kind(result))).is_some()
    });
    lead.cancel().unwrap();
    assert_eq!(expect_value(&mut successor), (7, Role::Led));
    assert_eq!(expect_value(&mut follower), (7, Role::Shared));
}

#[test]
fn work_is_dropped_with_last_caller() {
    let table = Table::new();
    let (remote, work) = work();
    let leader = Task::waiting(table.run_async("k", work));
    let other = Task::waiting(table.run_async("k", unused()));
    drop(leader);
    assert!(!remote.is_dropped());
    drop(other);
    assert!(remote.is_dropped());
    assert_eq!((table.stats().in_flight, table.stats().waiting), (0, 0));
}

#[test]
fn blocking_follower_leads_after_last_task_is_dropped() {
    for policy in [OnCancel::Promote, OnCancel::FailAll] {
        let table = Table::builder().on_cancel(policy).build();
        let leader = Task::waiting(table.run_async("k", std::future::pending()));
        let blocking = follower(table.try_begin("k"));
        drop(leader);
        assert_eq!(blocking.wait().lead().attempt(), 2);
    }
}

#[test]
fn callers_share_uncached_error() {
    let table = Table::builder().completed_ttl(LONG).build();
    let (remote, work) = work();
    let mut leader = Task::waiting(table.try_run_async("k", work));
    let mut others = [(); 3].map(|()| Task::waiting(table.try_run_async("k", unused())));
    remote.end(Err(io::Error::other("no disk")));
    let error = expect_work_error(&mut leader);
    assert!(others.iter_mut().all(|other| Arc::ptr_eq(&expect_work_error(other), &error)));
    assert_eq!((table.stats().leads, table.stats().in_flight), (1, 0));
    assert_eq!(RunError::Work(error).to_string(), "no disk");
    assert_eq!(expect_value(&mut Task::new(table.run_async("k", async { 7 }))), (7, Role::Led));
}

#[test]
fn a_caller_that_expects_another_error_does_the_work_itself() {
    let table = Table::new();
    let (remote, work) = work();
    let mut leader = Task::waiting(table.try_run_async("k", work));
    let mut other = Task::waiting(table.try_run_async("k", async { Ok::<_, String>(7) }));
    remote.end(Err(404));
    assert_eq!(*expect_work_error(&mut leader), 404);
    assert_eq!(expect_value(&mut other), (7, Role::Led));
}

#[test]
fn at_most_once_repeats_no_work_that_failed_or_was_dropped() {
    let table = Table::builder().at_most_once().completed_ttl(LONG).build();
    let (remote, work) = work();
    let mut leader = Task::waiting(table.try_run_async("failed", work));
    let mut other = Task::waiting(table.try_run_async("failed", unused()));
    remote.end(Err("no answer from the bank"));
    assert_eq!(expect_work_error(&mut other), expect_work_error(&mut leader));
    drop(Task::waiting(table.run_async("dropped", std::future::pending())));
    for key in ["failed", "dropped"] {
        assert_eq!(kind(block_on(table.run_async(key, unused()))), ErrorKind::Unknown);
    }
}

#[test]
fn panic_resumes_in_the_leader() {
    let table = Table::new();
    let (remote, gate) = work();
    let work = async {
        assert!(gate.await, "a fault in the work");
        1
    };
    let mut leader = Task::waiting(table.run_async("k", work));
    let mut other = Task::waiting(table.run_async("k", async { 7 }));
    remote.end(false);
    assert_eq!(expect_value(&mut other), (7, Role::Led));
    let panic = catch_unwind(AssertUnwindSafe(|| leader.step())).unwrap_err();
    assert_eq!(panic.downcast_ref(), Some(&"a fault in the work"));
}

#[test]
fn a_timeout_ends_one_callers_wait_and_not_the_work() {
    let table = Table::new();
    let (remote, work) = work();
    let mut leader = Task::waiting(table.request("k").timeout(SHORT).run_async(work));
    for timeout in [Duration::ZERO, SHORT] {
        let impatient = table.request("k").timeout(timeout).run_async(unused());
        assert_eq!(kind(block_on(impatient)), ErrorKind::Timeout);
    }
    remote.end(7);
    assert_eq!(expect_value(&mut leader), (7, Role::Led));
}

#[test]
fn error_of_superseded_leader_is_not_shared() {
    let table = Table::new();
    let ((old, slow), (new, quick)) = (work(), work());
    let mut late = Task::waiting(table.request("k").lease(Duration::ZERO).try_run_async(slow));
    let mut successor = Task::waiting(table.try_run_async("k", quick));
    let mut other = Task::waiting(table.try_run_async::<_, &str>("k", unused()));
    old.end(Err("too late"));
    assert_eq!(*expect_work_error(&mut late), "too late");
    new.end(Ok::<_, &str>(7));
    assert_eq!(
        (expect_value(&mut other), expect_value(&mut successor)),
        ((7, Role::Shared), (7, Role::Led))
    );
}

#[test]
fn a_caller_that_begins_again_polls_the_work_of_its_new_flight() {
    let table = Table::new();
    let forgotten = table.begin("k").lead();
    let mut other = Task::waiting(table.run_async("k", unused()));
    table.forget("k").unwrap();
    let (remote, work) = work();
    let leader = Task::waiting(table.run_async("k", work));
    forgotten.cancel().unwrap();
    assert!(other.step().is_none());
    drop(leader);
    remote.end(7);
    assert_eq!(expect_value(&mut other), (7, Role::Shared));
}

#[test]
fn callers_do_their_own_work_if_the_value_is_too_heavy() {
    let table = Table::builder().weigher(|_, _| 2).max_weight(1).build();
    let (remote, work) = work();
    let mut leader = Task::waiting(table.run_async("k", work));
    let mut other = Task::waiting(table.run_async("k", async { 8 }));
    remote.end(7);
    assert_eq!(
        (expect_value(&mut other), expect_value(&mut leader)),
        ((8, Role::Bypassed), (7, Role::Led))
    );
}

/// Awaits `gate`, then runs `key` and returns its value.
async fn nested(table: Arc<Table>, key: &str, gate: impl Future) -> Result<u64, Error> {
    gate.await;
    Ok(table.run_async(key, unused()).await?.value)
}

#[test]
fn work_that_needs_its_own_key_gets_an_error() {
    let table = Arc::new(Table::new());
    let mut task = Task::new(table.try_run_async("k", nested(Arc::clone(&table), "k", async {})));
    assert_eq!(expect_work_error(&mut task).kind(), ErrorKind::WouldDeadlock);
}

#[test]
fn cycle_of_work_is_rejected_but_chain_is_not() {
    let table = Arc::new(Table::new());
    let ((a, first), (b, second)) = (work(), work());
    let mut one = Task::waiting(table.try_run_async("a", nested(Arc::clone(&table), "b", first)));
    let mut two = Task::waiting(table.try_run_async("b", nested(Arc::clone(&table), "a", second)));
    a.end(());
    assert!(one.step().is_none(), "a chain");
    b.end(());
    assert_eq!(expect_work_error(&mut two).kind(), ErrorKind::WouldDeadlock);
    drop(one);
    assert_eq!((table.stats().in_flight, table.stats().waiting), (0, 0));
}
