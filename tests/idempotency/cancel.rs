//! Which caller leads after a cancellation, under each policy.

use std::thread;

use onceflight::idempotency::Begin;
use onceflight::{ErrorKind, OnCancel};

use crate::support::*;

#[test]
fn local_followers_are_promoted_in_arrival_order() {
    let [one] = processes(default_options);
    let mut lead = one.begin("k").lead();
    thread::scope(|scope| {
        let line: Vec<_> = (0..4).map(|_| follow(scope, &one, "k")).collect();
        for (number, follower) in line.into_iter().enumerate() {
            let fence = lead.fence();
            lead.cancel().unwrap();
            lead = follower.join().unwrap().lead();
            assert_eq!(number + 2, lead.attempt() as usize);
            assert!(lead.fence() > fence);
            wait_for_followers(&one, 3 - number as u64);
        }
        lead.complete(response(1)).unwrap();
    });
    assert_eq!(5, one.flaky.begun(Operation::Claim));
}

#[test]
fn remote_watcher_leads_without_local_followers() {
    let [one, two] = processes(default_options);
    let lead = one.begin("k").lead();
    thread::scope(|scope| {
        let watcher = watch(scope, &two, "k");
        let behind = follow(scope, &two, "k");
        lead.cancel().unwrap();
        let next = watcher.join().unwrap().lead();
        assert_eq!(1, two.stats().waiting);
        next.complete(response(2)).unwrap();
        assert_eq!(2, behind.join().unwrap().shared());
    });
}

#[test]
fn one_of_local_and_remote_followers_leads() {
    let [one, two] = processes(default_options);
    let lead = one.begin("k").lead();
    thread::scope(|scope| {
        let waiting = [follow(scope, &one, "k"), follow(scope, &one, "k"), watch(scope, &two, "k")];
        lead.cancel().unwrap();
        let settled = waiting.map(|waiting| {
            scope.spawn(|| match waiting.join().unwrap() {
                Ok(Begin::Lead(lead)) => {
                    lead.complete(response(2)).unwrap();
                    (2, 1)
                }
                other => (other.status(), 0),
            })
        });
        let outcomes = settled.map(|outcome| outcome.join().unwrap());
        assert!(outcomes.iter().all(|(status, _)| *status == 2), "{outcomes:?}");
        assert_eq!(1, outcomes.iter().map(|(_, leads)| leads).sum::<i32>());
    });
}

#[test]
fn fail_all_fails_only_local_followers() {
    let [one, two] = processes(|table| table.on_cancel(OnCancel::FailAll));
    let lead = one.begin("k").lead();
    thread::scope(|scope| {
        let here = [0; 3].map(|_| follow(scope, &one, "k"));
        let there = watch(scope, &two, "k");
        lead.cancel().unwrap();
        for follower in here {
            assert_eq!(ErrorKind::Cancelled, kind(follower.join().unwrap()));
        }
        there.join().unwrap().lead().complete(response(2)).unwrap();
    });
    assert_eq!(2, one.begin("k").replayed());
}

#[test]
fn fail_all_applies_only_to_cancellations() {
    let [one] = processes(|table| table.on_cancel(OnCancel::FailAll));
    let lead = one.begin("k").lead();
    thread::scope(|scope| {
        let follower = follow(scope, &one, "k");
        lead.abandon().unwrap();
        assert_eq!(2, follower.join().unwrap().lead().attempt());
    });
}

#[test]
fn timed_out_follower_passes_the_lead_on() {
    for _ in 0..30 {
        let [one] = processes(default_options);
        let lead = one.begin("k").lead();
        thread::scope(|scope| {
            let short_timeout = scope.spawn(|| one.begin_timeout("k", SHORT));
            wait_until("it has come", || one.stats().waiting == 1 || short_timeout.is_finished());
            let patient = scope.spawn(|| one.begin_waiting("k"));
            pass(SHORT);
            lead.cancel().unwrap();
            match short_timeout.join().unwrap() {
                Ok(begun) => Ok(begun).lead().cancel().unwrap(),
                Err(error) => assert_eq!(ErrorKind::Timeout, error.kind()),
            }
            patient.join().unwrap().lead().complete(response(1)).unwrap();
        });
    }
}
