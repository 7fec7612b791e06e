//! Asynchronous work belongs to all who wait for it in its process.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use onceflight::{ErrorKind, Outcome, Response, Role, RunError};
use pollster::block_on;

use crate::polled::{Remote, Task, unused, work};
use crate::support::*;

/// Polls a caller until its work has begun.
fn leading<'a, T, U>(run: impl Future<Output = T> + Send + 'a, work: &Remote<U>) -> Task<'a, T> {
    let mut task = Task::new(run);
    wait_until("the work", || task.step().is_none() && work.polls() > 0);
    task
}

#[track_caller]
fn ends<E: std::fmt::Debug>(mut task: Task<'_, Result<Outcome<Response>, E>>) -> (i32, Role) {
    let outcome = eventually("its outcome", || task.step()).unwrap();
    (outcome.value.status(), outcome.role)
}

#[test]
fn the_work_goes_on_for_all_processes_when_its_own_caller_is_dropped() {
    let [one, two] = processes(onceflight::idempotency::Builder::at_most_once);
    let (remote, work) = work();
    let leader = leading(one.run_async("k", work), &remote);
    let here = Task::waiting(one.run_async("k", unused()));
    in_line(&one, 1);
    let elsewhere = Task::waiting(two.run_async("k", unused()));
    two.wire.wait_ended(Verb::Claim, 1);
    drop(leader);
    remote.end(response(201));
    assert_eq!((ends(here), ends(elsewhere)), ((201, Role::Shared), (201, Role::Shared)));
    assert_eq!(ends(Task::new(two.run_async("k", unused()))), (201, Role::Replayed));
}

#[test]
fn work_that_nobody_waits_for_ends_and_its_key_is_abandoned() {
    let [one, two] = processes(usual);
    let (remote, work) = work();
    let leader = leading(one.run_async("k", work), &remote);
    drop(Task::waiting(one.run_async("k", unused())));
    assert!(!remote.is_dropped());
    drop(leader);
    assert!(remote.is_dropped());
    assert!(two.begin_patiently("k").lead().attempt() > 1);
}

#[test]
fn callers_share_an_error_and_operators_read_it() {
    for at_most_once in [false, true] {
        let [one, two] = processes(|table| if at_most_once { table.at_most_once() } else { table });
        let (remote, work) = work();
        let mut callers = vec![leading(one.try_run_async("k", work), &remote)];
        callers.extend([(); 3].map(|()| Task::waiting(one.try_run_async("k", unused()))));
        remote.end(Err(io::Error::other("no answer from the bank")));
        let errors = callers.iter_mut().map(|caller| match eventually("it", || caller.step()) {
            Err(RunError::Work(error)) => error,
            other => panic!("the error of the work was due: {other:?}"),
        });
        let errors: Vec<_> = errors.collect();
        assert!(errors.iter().all(|error| Arc::ptr_eq(error, &errors[0])));
        assert_eq!(two.last_failure("k").unwrap().as_deref(), Some("no answer from the bank"));
        match block_on(two.run_async("k", async { response(201) })) {
            Ok(outcome) => assert_eq!((outcome.role, at_most_once), (Role::Led, false)),
            Err(error) => assert_eq!((error.kind(), at_most_once), (ErrorKind::Unknown, true)),
        }
    }
}

#[test]
fn a_caller_with_another_payload_shares_nothing() {
    let [one] = processes(usual);
    let (remote, work) = work();
    let leader = leading(one.request("k").fingerprint("3 teas").run_async(work), &remote);
    let mut other = Task::new(one.request("k").fingerprint("9 teas").run_async(unused()));
    remote.end(response(201));
    assert_eq!(kind(eventually("its outcome", || other.step())), ErrorKind::Mismatch);
    assert_eq!(remote.polls(), 1);
    assert_eq!(ends(leader), (201, Role::Led));
}

#[test]
fn a_response_that_is_too_large_is_its_callers_alone() {
    let [one] = processes(|table| table.max_response_len(1));
    assert_eq!(ends(Task::new(one.run_async("k", async { response(201) }))), (201, Role::NotKept));
    assert_eq!(kind(block_on(one.run_async("k", unused()))), ErrorKind::NotKept);
}

#[test]
fn work_that_needs_its_own_key_gets_an_error() {
    let [one] = processes(usual);
    let inner = one.run_async("k", unused());
    match block_on(one.try_run_async("k", async { Ok::<_, onceflight::Error>(inner.await?.value) }))
    {
        Err(RunError::Work(error)) => assert_eq!(error.kind(), ErrorKind::WouldDeadlock),
        other => panic!("the error of the work was due: {other:?}"),
    }
}

/// A timeout doesn't limit a leader, so it doesn't end this ring.
#[test]
fn a_ring_through_a_leader_with_a_timeout_gets_an_error() {
    let [one] = processes(usual);
    let back = one.run_async("a", unused());
    let b = async { Ok::<_, onceflight::Error>(back.await?.value) };
    let inner = one.request("b").timeout(Duration::from_secs(3600)).try_run_async(b);
    let a = async { Ok::<_, RunError<onceflight::Error>>(Box::pin(inner).await?.value) };
    let mut outer = Task::new(one.try_run_async("a", a));
    let error = eventually("its error", || outer.step()).unwrap_err();
    assert!(format!("{error:?}").contains("WouldDeadlock"), "{error:?}");
}
