//! `error_ttl`, and responses with the status of a failure.

use std::thread;
use std::time::Duration;

use onceflight::idempotency::Builder;
use onceflight::{ErrorKind, Outcome, Response, Role, RunError};

use crate::support::*;

type Failure = &'static str;
type Answer = Result<Outcome<Response>, RunError<Failure>>;

const DOWN: Failure = "the upstream is down";

#[allow(clippy::trivially_copy_pass_by_ref, reason = "`error_ttl` passes a reference")]
fn ttl_of(error: &Failure) -> Option<Duration> {
    (*error == DOWN).then_some(LONG)
}

/// The forms of `try_run`, each with work that fails with the given error.
const CALLS: [fn(&Process, Failure) -> Answer; 3] = [
    |process, error| process.request("k").error_ttl(ttl_of).try_run(|| Err(error)),
    |process, error| {
        let request = process.request("k").error_ttl(ttl_of);
        pollster::block_on(request.try_run_async(async move { Err(error) }))
    },
    |process, error| {
        let request = process.request("k").error_ttl(ttl_of);
        pollster::block_on(request.try_run_async_scoped(async { Err(error) }))
    },
];

fn fail(process: &Process) -> Answer {
    CALLS[0](process, DOWN)
}

/// Makes every response stale as soon as it is stored.
fn always_stale(table: Builder) -> Builder {
    table.ttl(LONG).renew_before(LONG).stale_for(LONG)
}

fn stale() -> Outcome<Response> {
    Outcome { value: response(1), role: Role::Replayed }
}

#[track_caller]
fn table_error(answer: Answer) -> onceflight::Error {
    match answer {
        Err(RunError::Table(error)) => error,
        other => panic!("an error of the table was expected: {other:?}"),
    }
}

#[test]
fn named_failure_reaches_every_process_until_it_is_forgotten() {
    for call in CALLS {
        let [here, there] = processes(default_options);
        assert_eq!(call(&here, DOWN), Err(RunError::Work(DOWN.into())));
        for process in [&here, &there] {
            let error = table_error(call(process, "the work has run again"));
            assert_eq!(error.kind(), ErrorKind::WorkFailed);
            assert!(error.to_string().ends_with(DOWN), "{error}");
        }
        assert_eq!(there.last_failure("k").unwrap().as_deref(), Some(DOWN));
        assert!(there.forget("k").unwrap());
        assert_eq!(here.run("k", || response(2)).unwrap().role, Role::Led);
    }
}

#[test]
fn other_failures_are_not_cached() {
    for call in CALLS {
        let [one] = processes(default_options);
        for error in ["not found", "forbidden"] {
            assert_eq!(call(&one, error), Err(RunError::Work(error.into())));
        }
    }
}

#[test]
fn failure_expires_after_its_own_ttl() {
    let [one] = processes(always_stale);
    let request = one.request("k").error_ttl(|_: &Failure| Some(SHORT));
    request.try_run(|| Err(DOWN)).unwrap_err();
    let outcome = eventually("the expiry", || one.run("k", || response(2)).ok());
    assert_eq!(outcome.role, Role::Led);
}

#[test]
fn no_form_of_run_returns_a_failure_as_a_response() {
    let [here, there] = processes(default_options);
    fail(&here).unwrap_err();
    let results = [
        there.run("k", || unreachable!()),
        there.request("k").run_detached(|| unreachable!()),
        there.run_many(["k"], |_| unreachable!()).remove(0),
        pollster::block_on(there.run_async("k", async { unreachable!() })),
    ];
    assert_eq!(results.map(kind), [ErrorKind::WorkFailed; 4]);
}

#[test]
fn waiting_callers_get_the_failure_instead_of_the_lead() {
    let [here, there] = processes(default_options);
    thread::scope(|scope| {
        let mut callers = Vec::new();
        let failed = here.request("k").error_ttl(ttl_of).try_run(|| {
            callers.extend([&here, &there].map(|process| scope.spawn(|| fail(process))));
            wait_for_followers(&here, 1);
            there.flaky.wait_ended(Operation::Claim, 1);
            Err(DOWN)
        });
        assert!(matches!(failed, Err(RunError::Work(_))));
        for caller in callers {
            assert_eq!(table_error(caller.join().unwrap()).kind(), ErrorKind::WorkFailed);
        }
    });
}

#[test]
fn callers_get_the_stale_response_while_a_failure_is_cached() {
    for call in CALLS {
        let [here, there] = processes(always_stale);
        here.run("k", || response(1)).unwrap();
        assert_eq!(call(&here, DOWN), Ok(stale()));
        assert_eq!(call(&there, DOWN), Ok(stale()));
        assert_eq!(there.run_many(["k", "other"], |_| vec![response(2)])[0], Ok(stale()));
        assert_eq!(there.begin_now("k").replayed(), 1);
        assert_eq!((here.stats().leads, there.stats().leads), (2, 1));

        let fresh_only = there.request("k").stale_for(Duration::ZERO).renew_before(Duration::ZERO);
        assert_eq!(kind(fresh_only.run(|| unreachable!())), ErrorKind::WorkFailed);
    }
}

#[test]
fn failure_never_becomes_the_stale_response() {
    let [one] = processes(always_stale);
    one.run("refreshed", || response(1)).unwrap();
    for (key, expected) in [("new", None), ("refreshed", Some(response(1)))] {
        let failure = Response::new(Response::FAILED, DOWN.as_bytes());
        one.begin(key).lead().complete_for(failure, SHORT).unwrap();
        wait_until("the expiry", || {
            one.look_up(key).unwrap().is_none_or(|record| record.response.is_none())
        });
        assert_eq!(one.begin(key).lead().stale(), expected);
    }
}

#[test]
fn cached_failure_costs_one_claim_and_one_read() {
    let [here, there] = processes(always_stale);
    here.run("k", || response(1)).unwrap();
    fail(&here).unwrap();
    assert_eq!(fail(&there), Ok(stale()));
    assert_eq!([Operation::Claim, Operation::Read].map(|call| there.flaky.begun(call)), [1, 1]);
}

#[test]
fn failure_is_reported_if_the_stale_response_cannot_be_read() {
    let [here, there] = processes(always_stale);
    here.run("k", || response(1)).unwrap();
    fail(&here).unwrap();
    there.flaky.every(Operation::Read, Fault::Fail);
    assert_eq!(table_error(fail(&there)).kind(), ErrorKind::WorkFailed);
}

#[test]
fn failure_of_forgotten_work_is_not_cached() {
    let [here, there] = processes(default_options);
    let failed = here.request("k").error_ttl(ttl_of).try_run(|| {
        there.forget("k").unwrap();
        Err(DOWN)
    });
    assert!(matches!(failed, Err(RunError::Work(_))));
    assert_eq!(here.run("k", || response(2)).unwrap().role, Role::Led);
}

#[test]
fn failure_is_cached_after_a_lost_attempt_unless_that_has_left_a_checkpoint() {
    let [one] = processes(default_options);
    drop(one.begin("k").lead());
    fail(&one).unwrap_err();
    assert_eq!(table_error(fail(&one)).kind(), ErrorKind::WorkFailed);

    one.forget("k").unwrap();
    one.begin("k").lead().set_checkpoint(b"packed").unwrap();
    fail(&one).unwrap_err();
    assert_eq!(one.begin("k").lead().checkpoint(), Some(&b"packed"[..]));
}

#[test]
fn long_text_is_truncated_to_the_response_limit() {
    let [one] = processes(|table| table.max_response_len(5));
    let request = one.request("k").error_ttl(|_: &Failure| Some(LONG));
    request.try_run(|| Err("größer")).unwrap_err();
    assert_eq!(one.record("k").response, Some(Response::new(Response::FAILED, "grö".as_bytes())));
}

#[test]
fn at_most_once_rejects_the_option() {
    let [one] = processes(Builder::at_most_once);
    for call in CALLS {
        assert_eq!(table_error(call(&one, DOWN)).kind(), ErrorKind::Invalid);
    }
    assert_eq!(one.stats().leads, 0);
}
