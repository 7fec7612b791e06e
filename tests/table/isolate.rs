//! Work that uses rayon, called from rayon jobs.

use std::panic::catch_unwind;
use std::sync::Barrier;

use onceflight::{ErrorKind, Role, isolate};
use rayon::ThreadPoolBuilder;

use crate::support::*;

/// Runs the work on a single-threaded pool that has a second job queued for the same key, which the
/// work may steal.
fn second_job(work: fn() -> u64) -> Result<Role, onceflight::Error> {
    within(MAX_WAIT, move || {
        let table = Table::builder().completed_ttl(LONG).build();
        let mut second = None;
        ThreadPoolBuilder::new().num_threads(1).build().unwrap().scope(|scope| {
            scope.spawn(|_| second = Some(table.run("texture", || 0)));
            table.run("texture", work).unwrap();
        });
        Ok(second.unwrap()?.role)
    })
}

fn work_that_waits_for_jobs() -> u64 {
    rayon::yield_now();
    7
}

#[test]
fn isolated_work_takes_no_job_of_its_callers_pool() {
    assert_eq!(second_job(|| isolate(work_that_waits_for_jobs)), Ok(Role::Replayed));
}

#[test]
fn deadlock_error_suggests_isolate_unless_the_work_is_recursive() {
    let error = second_job(work_that_waits_for_jobs).unwrap_err();
    assert_eq!(error.kind(), ErrorKind::WouldDeadlock);
    assert!(error.to_string().contains("onceflight::isolate"), "{error}");
    assert!(error.to_string().contains("is not recursive"), "{error}");
}

#[test]
fn isolated_work_runs_in_parallel_while_callers_pool_is_blocked() {
    within(MAX_WAIT, || {
        let (table, both) = (Table::new(), Barrier::new(2));
        let work = || {
            wait_for_followers(&table, 1);
            isolate(|| rayon::join(|| both.wait(), || both.wait()));
            7
        };
        let pool = ThreadPoolBuilder::new().num_threads(2).build().unwrap();
        assert_eq!(pool.broadcast(|_| table.run("texture", work).unwrap().value), [7, 7]);
    });
}

#[test]
fn panic_in_isolated_work_reaches_caller() {
    let panic = catch_unwind(|| isolate(|| panic!("a fault in the work"))).unwrap_err();
    assert_eq!(panic.downcast_ref(), Some(&"a fault in the work"));
}
