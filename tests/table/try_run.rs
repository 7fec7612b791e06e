//! Blocking work that can fail.

use std::error::Error;
use std::sync::Arc;
use std::{fmt, io, iter, thread};

use onceflight::{ErrorKind, Role, RunError, StdRunError};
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

type BoxError = Box<dyn Error + Send + Sync>;

#[derive(Debug)]
struct DownloadFailed(io::Error);

impl DownloadFailed {
    fn new() -> Self {
        Self(io::Error::other("connection refused"))
    }
}

impl fmt::Display for DownloadFailed {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("cannot download")
    }
}

impl Error for DownloadFailed {
    fn source(&self) -> Option<&(dyn Error + 'static)> {
        Some(&self.0)
    }
}

/// Returns the messages of an error and of its causes.
fn report(error: &(dyn Error + 'static)) -> Vec<String> {
    iter::successors(Some(error), |&error| error.source()).map(ToString::to_string).collect()
}

#[test]
fn a_converted_error_keeps_its_causes() {
    let failed = Table::new().try_run("k", || Err(DownloadFailed::new()));
    let error = BoxError::from(failed.unwrap_err());
    assert_eq!(report(&*error), ["cannot download", "connection refused"]);
    assert!(error.source().unwrap().is::<io::Error>());
}

#[test]
fn into_error_keeps_the_causes_of_a_boxed_error() {
    let failed = Table::new().try_run("k", || Err(BoxError::from(DownloadFailed::new())));
    let error = BoxError::from(failed.unwrap_err().into_error());
    assert_eq!(report(&*error), ["cannot download", "connection refused"]);
    assert!(error.source().unwrap().is::<io::Error>());
}

#[test]
fn into_error_keeps_the_kind_of_a_rejection() {
    let table = Table::new();
    table.close();
    let rejected = table.try_run("k", || Ok::<_, BoxError>(7));
    let error = BoxError::from(rejected.unwrap_err().into_error());
    let Some(StdRunError::<BoxError>(RunError::Table(rejection))) = error.downcast_ref() else {
        panic!("expected the table's error: {error}");
    };
    assert_eq!(rejection.kind(), ErrorKind::Closed);
    assert_eq!(report(&*error), [rejection.to_string()]);
}
