//! A task that is polled while its event arrives either sees that event or is polled again.
//!
//! The task is already scheduled in each model, so its wake-up orders no memory.

use onceflight::{Error, ErrorKind, Outcome};

use crate::executor::Task;
use crate::harness::{KEY, Lead, RESULT, SECOND, Table, check, elapse, lead};

/// The result of the follower's own work, which runs if the follower becomes the leader.
const OWN_RESULT: u64 = 2;

#[derive(Clone, Copy)]
enum Call {
    RunAsync,
    RunAsyncScoped,
}

/// Starts a follower with a timeout of a second, and schedules it.
fn scheduled_follower(table: &'static Table, call: Call) -> Task<Result<Outcome<u64>, Error>> {
    let request = table.request(KEY).timeout(SECOND);
    let work = async { OWN_RESULT };
    let task = match call {
        Call::RunAsync => Task::start(request.run_async(work)),
        Call::RunAsyncScoped => Task::start(request.run_async_scoped(work)),
    };
    task.schedule();
    task
}

/// Checks the output of a follower of each kind whose poll races with `event`. The event returns
/// the lead if it leaves it unsettled.
fn check_event(event: fn(&Table, Lead) -> Option<Lead>, expected: Result<u64, ErrorKind>) {
    for call in [Call::RunAsync, Call::RunAsyncScoped] {
        check(move |table| {
            let lead = lead(table);
            let mut task = scheduled_follower(table, call);
            let _unsettled = task.race(move || event(table, lead));
            let output = task.output().map(|outcome| outcome.value);
            assert_eq!(expected, output.map_err(|error| error.kind()));
        });
    }
}

#[test]
fn task_receives_the_result() {
    let complete = |_: &Table, lead: Lead| {
        lead.complete(RESULT).unwrap();
        None
    };
    check_event(complete, Ok(RESULT));
}

#[test]
fn task_receives_the_offer() {
    let cancel = |_: &Table, lead: Lead| {
        lead.cancel().unwrap();
        None
    };
    check_event(cancel, Ok(OWN_RESULT));
}

#[test]
fn task_times_out() {
    let time_out = |table: &Table, lead: Lead| {
        elapse(table, SECOND);
        Some(lead)
    };
    check_event(time_out, Err(ErrorKind::Timeout));
}

#[test]
fn task_restarts_its_request() {
    let forget_and_abandon = |table: &Table, lead: Lead| {
        table.forget(KEY).unwrap();
        drop(lead);
        None
    };
    check_event(forget_and_abandon, Ok(OWN_RESULT));
}

#[test]
fn task_is_counted_as_either_timed_out_or_shared() {
    check(|table| {
        let lead = lead(table);
        let mut task = scheduled_follower(table, Call::RunAsyncScoped);
        // A flight without followers would publish no outcome.
        let _other_follower = table.try_begin(KEY);
        task.race(move || {
            elapse(table, SECOND);
            lead.complete(RESULT).unwrap();
        });
        let has_result = task.output().is_ok();
        let stats = table.stats();
        assert_eq!(u64::from(has_result), stats.shared);
        assert_eq!(u64::from(!has_result), stats.timeouts);
    });
}
