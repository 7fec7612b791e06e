//! Blocking work that can fail.

use std::sync::Arc;
use std::{io, thread};

use onceflight::{ErrorKind, Role, RunError};
use test_support::polled::{Task, unused, work};

use crate::support::*;

#[track_caller]
fn work_error<T, E>(result: Result<T, RunError<E>>) -> Arc<E> {
    match result {
        Err(RunError::Work(error)) => error,
        Err(RunError::Table(error)) => panic!("expected the work's error: {error}"),
        Ok(_) => panic!("expected the work's error"),
    }
}

/// Fails the key's work while `followers` threads wait in `follow`, and returns their results.
fn fail_with_followers<T: Send>(
    table: &Table,
    followers: u64,
    follow: impl Fn() -> T + Sync,
) -> (Arc<io::Error>, Vec<T>) {
    thread::scope(|scope| {
        let mut threads = Vec::new();
        let error = work_error(table.try_run("k", || {
            threads.extend((0..followers).map(|_| scope.spawn(&follow)));
            wait_for_followers(table, followers);
            Err(io::Error::other("backend is down"))
        }));
        (error, threads.into_iter().map(|thread| thread.join().unwrap()).collect())
    })
}

#[test]
fn followers_share_one_error_that_is_not_cached() {
    let table = Table::builder().completed_ttl(LONG).build();
    let follow = || work_error(table.try_run("k", || -> io::Result<u64> { unreachable!() }));
    let (error, shared) = fail_with_followers(&table, 15, follow);
    assert!(shared.iter().all(|shared| Arc::ptr_eq(shared, &error)));
    let stats = table.stats();
    assert_eq!((stats.leads, stats.in_flight, stats.waiting, stats.completed), (1, 0, 0, 0));

    let run = |value| table.try_run("k", || io::Result::Ok(value)).unwrap();
    assert_eq!((run(7).role, run(8).role, run(9).value), (Role::Led, Role::Replayed, 7));
}

#[test]
fn followers_that_cannot_receive_the_error_run_the_work_once() {
    let other_type = |table: &Table| table.try_run("k", || Ok::<_, String>(7)).unwrap();
    let other_method = |table: &Table| table.run("k", || 7).unwrap();
    for follow in [other_type, other_method] {
        let table = Table::builder().completed_ttl(LONG).build();
        let (_, outcomes) = fail_with_followers(&table, 3, || follow(&table));
        assert!(outcomes.iter().all(|outcome| outcome.value == 7));
        assert_eq!(outcomes.iter().filter(|outcome| outcome.role == Role::Led).count(), 1);
    }
}

#[test]
fn threads_and_tasks_share_each_others_errors() {
    let table = Table::new();
    let mut task = None;
    let error = work_error(table.try_run("k", || {
        task = Some(Task::waiting(table.try_run_async::<_, u16>("k", unused())));
        Err(404_u16)
    }));
    assert!(Arc::ptr_eq(&error, &work_error(task.unwrap().step().unwrap())));

    let (remote, work) = work();
    let mut leader = Task::waiting(table.try_run_async("k", work));
    thread::scope(|scope| {
        let follower = scope.spawn(|| work_error(table.try_run("k", || Ok::<_, u16>(1))));
        wait_for_followers(&table, 1);
        remote.end(Err(503_u16));
        assert!(Arc::ptr_eq(&work_error(leader.step().unwrap()), &follower.join().unwrap()));
    });
}

#[test]
fn stale_value_survives_an_error() {
    let table = Table::builder().completed_ttl(LONG).renew_before(LONG).stale_for(LONG).build();
    table.run("k", || 1).unwrap();
    assert_eq!(*work_error(table.try_run("k", || Err("backend is down"))), "backend is down");
    assert_eq!(table.begin("k").lead().stale(), Some(1));
}

#[test]
fn timeout_and_self_deadlock_are_table_errors() {
    let table = Table::new();
    let table_error = |result| match result {
        Err::<_, RunError<()>>(RunError::Table(error)) => error.kind(),
        other => panic!("expected the table's error: {other:?}"),
    };
    table
        .run("k", || {
            assert_eq!(table_error(table.try_run("k", || Ok(1))), ErrorKind::WouldDeadlock);
            1
        })
        .unwrap();
    let _lead = table.begin("k").lead();
    let timed_out = table.request("k").timeout(SHORT).try_run(|| Ok(1));
    assert_eq!(table_error(timed_out), ErrorKind::Timeout);
}
