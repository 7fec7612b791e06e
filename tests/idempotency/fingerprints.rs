//! Reusing a key with another payload fails with `Mismatch`, before any other error. The
//! fingerprint that reaches the store first counts.

use std::sync::Barrier;
use std::thread;
use std::time::Duration;

use onceflight::idempotency::Begin;
use onceflight::store::RecordState;
use onceflight::{Error, ErrorKind, OnLeaseExpired};

use crate::support::*;

fn begin<'t>(process: &'t Process, fingerprint: &str) -> Result<Begin<'t>, Error> {
    process.request("k").fingerprint(fingerprint).timeout(MAX_WAIT).begin()
}

fn begin_now<'t>(process: &'t Process, fingerprint: &str) -> Result<Begin<'t>, Error> {
    process.request("k").fingerprint(fingerprint).timeout(Duration::ZERO).begin()
}

#[test]
fn mismatch_takes_precedence_over_timeout() {
    let [one, two] = processes(default_options);
    let lead = begin(&one, "a").lead();
    for process in [&one, &two] {
        assert_eq!(ErrorKind::Mismatch, kind(begin_now(process, "b")));
        assert_eq!(ErrorKind::Mismatch, kind(begin(process, "b")));
        assert_eq!(ErrorKind::Timeout, kind(begin_now(process, "a")));
    }
    lead.complete(response(1)).unwrap();
}

#[test]
fn fingerprint_survives_completion() {
    let [one, two] = processes(default_options);
    begin(&one, "a").lead().complete(response(1)).unwrap();
    for process in [&one, &two] {
        assert_eq!(ErrorKind::Mismatch, kind(begin(process, "b")));
        assert_eq!(1, begin(process, "a").replayed());
    }
}

#[test]
fn mismatch_leaves_the_record_unchanged() {
    let [one, two] = processes(default_options);
    let lead = begin(&one, "a").lead();
    let before = one.record("k");
    assert_eq!(ErrorKind::Mismatch, kind(begin(&one, "b")));
    assert_eq!(ErrorKind::Mismatch, kind(begin_now(&two, "b")));
    let after = one.record("k");
    assert_eq!((before.epoch, before.attempt), (after.epoch, after.attempt));
    assert_eq!((RecordState::InProgress, before.fingerprint), (after.state, after.fingerprint));
    lead.complete(response(1)).unwrap();
    assert_eq!(1, begin(&two, "a").replayed());
}

#[test]
fn absent_fingerprint_differs_from_an_empty_one() {
    fn ask<'t>(
        process: &'t Process,
        fingerprint: Option<&str>,
        timeout: Duration,
    ) -> Result<Begin<'t>, Error> {
        let request = process.request("k").timeout(timeout);
        match fingerprint {
            Some(fingerprint) => request.fingerprint(fingerprint).begin(),
            None => request.begin(),
        }
    }
    for (mine, other) in [(None, Some("")), (Some(""), None)] {
        let [one, two] = processes(default_options);
        let lead = ask(&one, mine, MAX_WAIT).lead();
        for process in [&one, &two] {
            assert_eq!(ErrorKind::Mismatch, kind(ask(process, other, MAX_WAIT)));
            assert_eq!(ErrorKind::Timeout, kind(ask(process, mine, Duration::ZERO)));
        }
        lead.complete(response(1)).unwrap();
        for process in [&one, &two] {
            assert_eq!(ErrorKind::Mismatch, kind(ask(process, other, MAX_WAIT)));
            assert_eq!(1, ask(process, mine, MAX_WAIT).replayed());
        }
    }
}

#[test]
fn store_decides_between_concurrent_fingerprints() {
    let [one] = processes(default_options);
    let gate = one.flaky.hold_next(Operation::Claim);
    thread::scope(|scope| {
        let slow = scope.spawn(|| begin(&one, "a"));
        gate.wait_arrived(1);
        let follower = scope.spawn(|| begin(&one, "a"));
        wait_for_followers(&one, 1);
        let lead = begin(&one, "b").lead();
        gate.open();
        assert_eq!(ErrorKind::Mismatch, kind(slow.join().unwrap()));
        assert_eq!(ErrorKind::Mismatch, kind(follower.join().unwrap()));
        lead.complete(response(2)).unwrap();
    });
    // The follower began after the slow claim was sent, so it claims again.
    assert_eq!(3, one.flaky.begun(Operation::Claim));
    assert_eq!(2, begin(&one, "b").replayed());
}

#[test]
fn exactly_one_of_two_concurrent_fingerprints_leads() {
    for round in 0..100 {
        let [one, two] = processes(default_options);
        let (one, two) = if round % 2 == 0 { (&one, &one) } else { (&one, &two) };
        let both = Barrier::new(2);
        thread::scope(|scope| {
            let (both, mut leads) = (&both, 0);
            let callers = [(one, "a"), (two, "b")].map(|(process, fingerprint)| {
                scope.spawn(move || {
                    both.wait();
                    begin(process, fingerprint)
                })
            });
            // The lead is kept until both callers have an outcome.
            let outcomes = callers.map(|caller| caller.join().unwrap());
            for outcome in outcomes {
                match outcome {
                    Ok(Begin::Lead(lead)) => {
                        leads += 1;
                        lead.complete(response(1)).unwrap();
                    }
                    other => assert_eq!(ErrorKind::Mismatch, kind(other)),
                }
            }
            assert_eq!(1, leads);
        });
    }
}

#[test]
fn expired_lease_retains_the_fingerprint() {
    for policy in [OnLeaseExpired::TakeOver, OnLeaseExpired::Hold] {
        let [one, two] = processes(|table| short_lease(table).on_lease_expired(policy));
        let late = begin(&one, "a").lead();
        pass(SHORT);
        for process in [&one, &two] {
            assert_eq!(ErrorKind::Mismatch, kind(begin_now(process, "b")));
            let recovering = process.request("k").fingerprint("b").recover().begin();
            assert_eq!(ErrorKind::Mismatch, kind(recovering));
        }
        late.complete(response(1)).unwrap();
    }
}

#[test]
fn expired_lease_retains_the_fingerprint_with_zero_ttl() {
    let [one, two] = processes(|table| short_lease(table).lease(SHORT * 10).ttl(Duration::ZERO));
    let late = begin(&one, "a").lead();
    pass(SHORT * 10);
    assert_eq!(ErrorKind::Mismatch, kind(begin_now(&two, "b")));
    drop(late);
}

#[test]
fn cancel_frees_the_fingerprint() {
    let [one, two] = processes(default_options);
    begin(&one, "a").lead().cancel().unwrap();
    begin(&two, "b").lead().cancel().unwrap();
    let first = begin(&one, "a").lead();
    thread::scope(|scope| {
        let follower = scope.spawn(|| begin(&one, "a"));
        wait_for_followers(&one, 1);
        // The released record doesn't bind the fingerprint until the follower has claimed it.
        let gate = one.flaky.hold_next(Operation::Claim);
        first.cancel().unwrap();
        gate.wait_arrived(1);
        let other = begin(&two, "b").lead();
        assert_eq!(1, other.attempt());
        gate.open();
        assert_eq!(ErrorKind::Mismatch, kind(follower.join().unwrap()));
        other.complete(response(2)).unwrap();
    });
}
