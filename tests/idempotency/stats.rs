//! Each event increments its own counter, and no other.

use std::thread;

use onceflight::{ErrorKind, Stats};

use crate::support::*;

/// Asserts that the counters have the values that `expect` sets, and that all others are 0.
#[track_caller]
fn assert_counters(process: &Process, expect: impl FnOnce(&mut Stats)) {
    let mut expected = Stats::default();
    expect(&mut expected);
    assert_eq!(expected, process.stats());
}

#[test]
fn outcomes_are_counted_in_the_callers_process() {
    let [one, two] = processes(default_options);
    let lead = one.begin("k").lead();
    assert_counters(&one, |stats| (stats.leads, stats.in_flight) = (1, 1));
    thread::scope(|scope| {
        let waiting = [follow(scope, &one, "k"), watch(scope, &two, "k"), follow(scope, &two, "k")];
        assert_counters(&one, |stats| (stats.leads, stats.in_flight, stats.waiting) = (1, 1, 1));
        assert_counters(&two, |stats| stats.waiting = 1);
        lead.complete(response(1)).unwrap();
        for follower in waiting {
            assert_eq!(1, follower.join().unwrap().shared());
        }
    });
    assert_eq!(1, two.begin_now("k").replayed());
    assert_counters(&one, |stats| (stats.leads, stats.shared) = (1, 1));
    assert_counters(&two, |stats| (stats.shared, stats.replayed) = (2, 1));
}

#[test]
fn timeouts_are_counted() {
    let [one, two] = processes(default_options);
    let lead = one.begin("k").lead();
    for process in [&one, &two] {
        assert_eq!(ErrorKind::Timeout, kind(process.begin_now("k")));
        assert_eq!(ErrorKind::Timeout, kind(process.begin_timeout("k", SHORT)));
    }
    assert_counters(&two, |stats| stats.timeouts = 2);
    lead.complete(response(1)).unwrap();
    assert_counters(&one, |stats| (stats.leads, stats.timeouts) = (1, 2));
}

#[test]
fn promotions_and_takeovers_are_counted_separately() {
    let [one, two] = processes(default_options);
    let first = one.begin("k").lead();
    thread::scope(|scope| {
        let follower = follow(scope, &one, "k");
        first.cancel().unwrap();
        follower.join().unwrap().lead().abandon().unwrap();
    });
    assert_counters(&one, |stats| (stats.leads, stats.cancels, stats.promotions) = (2, 1, 1));
    two.begin("k").lead().complete(response(1)).unwrap();
    assert_counters(&two, |stats| (stats.leads, stats.takeovers) = (1, 1));
}

#[test]
fn bypasses_are_counted() {
    let [one] = processes(default_options);
    let lead = one.begin("k").lead();
    thread::scope(|scope| {
        let follower = follow(scope, &one, "k");
        lead.decline().unwrap();
        follower.join().unwrap().bypassed();
    });
    assert_counters(&one, |stats| (stats.leads, stats.bypassed) = (1, 1));
}

#[test]
fn each_stale_settlement_is_counted_once() {
    let [one, two] = processes(default_options);
    let evicted = |key: &'static str| {
        let lead = one.begin(key).lead();
        assert!(two.evict(key).unwrap());
        lead
    };
    assert_eq!(ErrorKind::Stale, kind(evicted("checkpoint").set_checkpoint(b"late")));
    assert_eq!(1, one.stats().stale);
    assert_eq!(ErrorKind::Stale, kind(evicted("renew").renew(LONG)));
    assert_eq!(2, one.stats().stale);
    assert_eq!(ErrorKind::Stale, kind(evicted("complete").complete(response(1))));
    assert_eq!(3, one.stats().stale);
    assert_counters(&one, |stats| (stats.leads, stats.stale) = (3, 3));
}

#[test]
fn rejected_requests_are_not_counted() {
    let [one] = processes(default_options);
    let lead = one.request("k").fingerprint("a").begin().lead();
    assert_eq!(ErrorKind::Mismatch, kind(one.begin_now("k")));
    lead.cancel().unwrap();
    one.flaky.next(Operation::Claim, Fault::Fail);
    assert_eq!(ErrorKind::Store, kind(one.begin_now("k")));
    assert_counters(&one, |stats| (stats.leads, stats.cancels) = (1, 1));
}
