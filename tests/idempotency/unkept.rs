//! Work whose response can't be stored is recorded as executed, and isn't repeated.

use std::thread;

use onceflight::idempotency::Lead;
use onceflight::store::Response;
use onceflight::{ErrorKind, Role};

use crate::support::*;

const LARGE: &[u8] = b"12345";

/// Asserts that later callers in all processes get `NotKept`, with and without a timeout.
#[track_caller]
fn assert_not_kept(processes: &[Process]) {
    for process in processes {
        for refused in [process.begin("k"), process.begin_now("k")] {
            let refused = error(refused);
            assert_eq!(ErrorKind::NotKept, refused.kind());
            assert_eq!(Some(7), refused.status());
        }
    }
    assert!(!processes[0].record("k").response.unwrap().is_kept());
}

#[test]
fn followers_and_later_callers_get_not_kept() {
    let processes: [_; 2] = processes(default_options);
    let [one, two] = &processes;
    let lead = one.begin("k").lead();
    thread::scope(|scope| {
        let others = [follow(scope, one, "k"), watch(scope, two, "k")];
        lead.complete_unkept(7).unwrap();
        for other in others {
            assert_eq!(ErrorKind::NotKept, kind(other.join().unwrap()));
        }
    });
    assert_not_kept(&processes);
}

#[test]
fn oversized_completion_is_recorded_as_executed() {
    let settles: [fn(Lead<'_>); 4] = [
        |lead| drop(lead),
        |lead| lead.abandon().unwrap(),
        |lead| lead.abandon_with(Response::new(500, b"oops")).unwrap(),
        |lead| lead.decline().unwrap(),
    ];
    for settle in settles {
        let processes: [_; 2] = processes(|table| table.max_response_len(4));
        let refused = processes[0].begin("k").lead().complete(Response::new(7, LARGE)).unwrap_err();
        assert_eq!(ErrorKind::TooLarge, refused.error.kind());
        settle(refused.lead.unwrap());
        assert_not_kept(&processes);
    }
}

#[test]
fn run_with_an_oversized_response_executes_once() {
    let processes: [_; 2] = processes(|table| table.max_response_len(4));
    let outcome = processes[0].run("k", || Response::new(7, LARGE)).unwrap();
    assert_eq!((LARGE, Role::NotKept), (outcome.value.data(), outcome.role));
    assert_eq!(ErrorKind::NotKept, kind(processes[1].run("k", || unreachable!("again"))));
    assert_not_kept(&processes);
}

#[test]
fn unkept_record_is_forgotten_like_a_response() {
    let [one] = processes(default_options);
    one.begin("k").lead().complete_unkept(7).unwrap();
    assert!(one.forget("k").unwrap());
    assert_eq!(1, one.begin("k").lead().attempt());
}
