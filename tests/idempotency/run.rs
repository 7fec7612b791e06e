//! `run`: its roles, panics in the work, and deadlock detection.

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Barrier;
use std::thread;

use onceflight::{ErrorKind, Role};

use crate::support::*;

#[test]
fn run_reports_the_callers_role() {
    let [one, two] = processes(default_options);
    thread::scope(|scope| {
        let led = one.run("k", || {
            let here = scope.spawn(|| one.run("k", || unreachable!()));
            wait_for_followers(&one, 1);
            let there = scope.spawn(|| two.run("k", || unreachable!()));
            two.flaky.wait_ended(Operation::Claim, 1);
            scope.spawn(|| {
                for follower in [here, there] {
                    let outcome = follower.join().unwrap().unwrap();
                    assert_eq!((response(1), Role::Shared), (outcome.value, outcome.role));
                }
            });
            response(1)
        });
        assert_eq!((response(1), Role::Led), led.map(|o| (o.value, o.role)).unwrap());
    });
    let outcome = two.run("k", || unreachable!()).unwrap();
    assert_eq!((response(1), Role::Replayed), (outcome.value, outcome.role));
}

#[test]
fn oversized_response_is_returned_as_not_kept() {
    let [one] = processes(|table| table.max_response_len(4));
    thread::scope(|scope| {
        let led = one.run("k", || {
            scope.spawn(|| {
                assert_eq!(ErrorKind::NotKept, kind(one.run("k", || unreachable!("again"))));
            });
            wait_for_followers(&one, 1);
            response(1)
        });
        assert_eq!((response(1), Role::NotKept), led.map(|o| (o.value, o.role)).unwrap());
    });
}

#[test]
fn response_is_returned_as_unrecorded_if_the_store_fails() {
    let [one, two] = processes(|table| table.store_timeout(SHORT * 2));
    one.flaky.every(Operation::Complete, Fault::Fail);
    let outcome = one.run("k", || response(1)).unwrap();
    assert_eq!((response(1), Role::Unrecorded), (outcome.value, outcome.role));
    // Its process still holds the lease, so no other caller leads.
    assert_eq!(ErrorKind::Timeout, kind(two.begin_now("k")));
}

#[test]
fn oversized_response_is_unrecorded_if_the_store_fails() {
    let [one] = processes(|table| table.max_response_len(4).store_timeout(SHORT * 2));
    one.flaky.every(Operation::Complete, Fault::Fail);
    let outcome = one.run("k", || response(1)).unwrap();
    assert_eq!((response(1), Role::Unrecorded), (outcome.value, outcome.role));
}

#[test]
fn superseded_run_returns_its_own_response() {
    let [one, two] = processes(short_lease);
    let outcome = one.run("k", || {
        two.begin_waiting("k").lead().complete(response(2)).unwrap();
        response(1)
    });
    assert_eq!((response(1), Role::Overtaken), outcome.map(|o| (o.value, o.role)).unwrap());
    assert_eq!(2, one.begin("k").replayed());
}

#[test]
fn panic_abandons_the_key_and_propagates() {
    let [one, two] = processes(|table| table.lease(LONG));
    thread::scope(|scope| {
        let mut waiting = None;
        let panicked = catch_unwind(AssertUnwindSafe(|| {
            one.run("k", || {
                waiting = Some(follow(scope, &one, "k"));
                std::panic::resume_unwind(Box::new("on purpose"));
            })
        }));
        assert_eq!(Some(&"on purpose"), panicked.unwrap_err().downcast_ref());
        let next = waiting.unwrap().join().unwrap().lead();
        assert_eq!(2, next.attempt());
        drop(next);
    });
    assert_eq!(3, two.begin_now("k").lead().attempt());
    assert_eq!(2, one.stats().takeovers + two.stats().takeovers);
}

#[test]
fn panic_of_a_bypassed_caller_settles_nothing() {
    let [one] = processes(default_options);
    let lead = one.begin("k").lead();
    thread::scope(|scope| {
        let bypassed = scope.spawn(|| {
            let work = || std::panic::resume_unwind(Box::new("on purpose"));
            catch_unwind(AssertUnwindSafe(|| one.run("k", work))).is_err()
        });
        wait_for_followers(&one, 1);
        lead.decline().unwrap();
        let next = one.begin_waiting("k").lead();
        assert!(bypassed.join().unwrap());
        next.complete(response(1)).unwrap();
    });
    assert_eq!(1, one.begin("k").replayed());
}

#[test]
fn recursive_run_returns_would_deadlock() {
    within(MAX_WAIT, || {
        let [one] = processes(default_options);
        let outcome = one.run("k", || {
            assert_eq!(ErrorKind::WouldDeadlock, kind(one.run("k", || unreachable!())));
            assert_eq!(ErrorKind::WouldDeadlock, kind(one.begin("k")));
            assert_eq!(ErrorKind::WouldDeadlock, kind(one.begin_timeout("k", LONG)));
            assert_eq!(ErrorKind::Timeout, kind(one.begin_now("k")));
            let other = one.request("k").fingerprint("other").begin();
            assert_eq!(ErrorKind::Mismatch, kind(other));
            assert_eq!(0, one.stats().waiting);
            one.run("l", || response(2)).unwrap().value
        });
        assert_eq!(response(2), outcome.unwrap().value);
    });
}

#[test]
fn same_thread_enables_deadlock_detection() {
    within(MAX_WAIT, || {
        let [one] = processes(default_options);
        let lead = one.request("k").same_thread().begin().lead();
        assert_eq!(ErrorKind::WouldDeadlock, kind(one.begin("k")));
        lead.cancel().unwrap();
        let lead = one.begin("k").lead();
        assert_eq!(ErrorKind::Timeout, kind(one.begin_timeout("k", SHORT)));
        lead.complete(response(1)).unwrap();
    });
}

#[test]
fn cycle_of_two_threads_is_detected() {
    for _ in 0..10 {
        within(MAX_WAIT, || {
            let [one] = processes(default_options);
            let both_lead = Barrier::new(2);
            let run = |own: &str, other: &str| {
                let mut nested = None;
                let outcome = one.run(own, || {
                    both_lead.wait();
                    let inner = one.run(other, || response(0));
                    nested = Some(inner.map(|o| o.role).map_err(|error| error.kind()));
                    response(7)
                });
                assert_eq!(Role::Led, outcome.unwrap().role);
                nested.unwrap()
            };
            thread::scope(|scope| {
                let other = scope.spawn(|| run("l", "k"));
                let mut outcomes = [run("k", "l"), other.join().unwrap()];
                outcomes.sort_by_key(Result::is_err);
                assert_eq!([Ok(Role::Shared), Err(ErrorKind::WouldDeadlock)], outcomes);
            });
        });
    }
}

#[test]
fn ended_lead_is_not_reported_as_a_deadlock() {
    within(MAX_WAIT, || {
        let [one, two] = processes(default_options);
        let late = one.request("k").same_thread().begin().lead();
        assert!(two.evict("k").unwrap());
        assert_eq!(ErrorKind::Stale, kind(late.complete(response(1))));
        let successor = two.begin("k").lead();
        thread::scope(|scope| {
            scope.spawn(|| {
                one.flaky.wait_ended(Operation::Claim, 2);
                successor.complete(response(2)).unwrap();
            });
            assert_eq!(2, one.begin("k").shared());
        });
    });
}

#[test]
fn work_may_wait_for_a_key_in_another_process() {
    let [one, two] = processes(default_options);
    let lead = two.begin("l").lead();
    thread::scope(|scope| {
        let outcome = one.run("k", || {
            scope.spawn(|| {
                one.flaky.wait_ended(Operation::Claim, 2);
                lead.complete(response(2)).unwrap();
            });
            one.request("l").timeout(MAX_WAIT).run(|| unreachable!()).unwrap().value
        });
        assert_eq!(response(2), outcome.unwrap().value);
    });
}
