//! `run_async`: the work is shared by all local callers that wait for it.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use onceflight::{ErrorKind, Outcome, Response, Role, RunError};
use pollster::block_on;
use test_support::polled::{Remote, Task, unused, work};

use crate::support::*;

/// Polls a caller until its work has begun.
pub fn leading<'a, T, U>(
    run: impl Future<Output = T> + Send + 'a,
    work: &Remote<U>,
) -> Task<'a, T> {
    let mut task = Task::new(run);
    wait_until("the work", || task.step().is_none() && work.polls() > 0);
    task
}

#[track_caller]
pub fn ends<E: std::fmt::Debug>(mut task: Task<'_, Result<Outcome<Response>, E>>) -> (i32, Role) {
    let outcome = eventually("its outcome", || task.step()).unwrap();
    (outcome.value.status(), outcome.role)
}

#[test]
fn work_continues_when_its_first_caller_is_dropped() {
    let [one, two] = processes(onceflight::idempotency::Builder::at_most_once);
    let (remote, work) = work();
    let leader = leading(one.run_async("k", work), &remote);
    let here = Task::waiting(one.run_async("k", unused()));
    wait_for_followers(&one, 1);
    let elsewhere = Task::waiting(two.run_async("k", unused()));
    two.flaky.wait_ended(Operation::Claim, 1);
    drop(leader);
    remote.end(response(201));
    assert_eq!((ends(here), ends(elsewhere)), ((201, Role::Shared), (201, Role::Shared)));
    assert_eq!(ends(Task::new(two.run_async("k", unused()))), (201, Role::Replayed));
}

#[test]
fn work_is_abandoned_with_its_last_caller() {
    let [one, two] = processes(default_options);
    let (remote, work) = work();
    let leader = leading(one.run_async("k", work), &remote);
    drop(Task::waiting(one.run_async("k", unused())));
    assert!(!remote.is_dropped());
    drop(leader);
    assert!(remote.is_dropped());
    assert!(two.begin_waiting("k").lead().attempt() > 1);
}

#[test]
fn error_is_shared_and_stored_as_the_last_failure() {
    for at_most_once in [false, true] {
        let [one, two] = processes(|table| if at_most_once { table.at_most_once() } else { table });
        let (remote, work) = work();
        let mut callers = vec![leading(one.try_run_async("k", work), &remote)];
        callers.extend([(); 3].map(|()| Task::waiting(one.try_run_async("k", unused()))));
        remote.end(Err(io::Error::other("no answer from the bank")));
        let errors = callers.iter_mut().map(|caller| match eventually("it", || caller.step()) {
            Err(RunError::Work(error)) => error,
            other => panic!("the error of the work was expected: {other:?}"),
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
fn error_reaches_a_caller_that_still_waits_for_a_worker() {
    const CLAIM_WORKERS: usize = 16;
    let [one] = processes(|table| table.store_timeout(MAX_WAIT));
    let (remote, work) = work();
    let mut leader = leading(one.try_run_async("k", work), &remote);
    let gates = [(); CLAIM_WORKERS].map(|()| one.flaky.hold_next(Operation::Claim));
    let begin = |number: usize| Task::waiting(one.request(&number.to_string()).begin_async());
    let _others: Vec<_> = (0..CLAIM_WORKERS).map(begin).collect();
    for gate in &gates {
        gate.wait_arrived(1);
    }
    let mut follower = Task::waiting(one.try_run_async("k", async { Ok::<_, &str>(response(1)) }));
    remote.end(Err("backend is down"));
    eventually("the leader's error", || leader.step()).unwrap_err();
    for gate in &gates {
        gate.open();
    }
    let outcome = eventually("the follower's outcome", || follower.step());
    assert!(matches!(outcome, Err(RunError::Work(_))), "{outcome:?}");
}

#[test]
fn caller_with_another_fingerprint_does_not_share_the_work() {
    let [one] = processes(default_options);
    let (remote, work) = work();
    let leader = leading(one.request("k").fingerprint("3 teas").run_async(work), &remote);
    let mut other = Task::new(one.request("k").fingerprint("9 teas").run_async(unused()));
    remote.end(response(201));
    assert_eq!(kind(eventually("its outcome", || other.step())), ErrorKind::Mismatch);
    assert_eq!(remote.polls(), 1);
    assert_eq!(ends(leader), (201, Role::Led));
}

#[test]
fn oversized_response_reaches_only_its_own_caller() {
    let [one] = processes(|table| table.max_response_len(1));
    assert_eq!(ends(Task::new(one.run_async("k", async { response(201) }))), (201, Role::NotKept));
    assert_eq!(kind(block_on(one.run_async("k", unused()))), ErrorKind::NotKept);
}

#[test]
fn recursive_work_returns_would_deadlock() {
    let [one] = processes(default_options);
    let inner = one.run_async("k", unused());
    match block_on(one.try_run_async("k", async { Ok::<_, onceflight::Error>(inner.await?.value) }))
    {
        Err(RunError::Work(error)) => assert_eq!(error.kind(), ErrorKind::WouldDeadlock),
        other => panic!("the error of the work was expected: {other:?}"),
    }
}

#[test]
fn cycle_through_a_leader_with_a_timeout_is_detected() {
    let [one] = processes(default_options);
    let back = one.run_async("a", unused());
    let b = async { Ok::<_, onceflight::Error>(back.await?.value) };
    let inner = one.request("b").timeout(Duration::from_secs(3600)).try_run_async(b);
    let a = async { Ok::<_, RunError<onceflight::Error>>(Box::pin(inner).await?.value) };
    let mut outer = Task::new(one.try_run_async("a", a));
    let error = eventually("its error", || outer.step()).unwrap_err();
    assert!(format!("{error:?}").contains("WouldDeadlock"), "{error:?}");
}

#[test]
fn future_size_does_not_depend_on_the_work() {
    async fn load<const SIZE: usize>() -> Response {
        let buffer = [0_u8; SIZE];
        std::future::ready(()).await;
        Response::new(200, &buffer)
    }
    let [one] = processes(default_options);
    let small = size_of_val(&one.run_async("k", load::<1>()));
    assert_eq!(size_of_val(&one.run_async("k", load::<4096>())), small);
    let small = size_of_val(&one.run_async_scoped("k", load::<1>()));
    assert_eq!(size_of_val(&one.run_async_scoped("k", load::<4096>())), small);
}
