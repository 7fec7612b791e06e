//! Each caller has its own deadline, and its timeout doesn't affect the others.

use std::thread;
use std::time::{Duration, Instant};

use onceflight::ErrorKind;

use crate::support::*;

#[test]
fn zero_timeout_queries_the_store_once() {
    let [one, two] = processes(default_options);
    let lead = one.begin_now("k").lead();
    assert_eq!((1, 1), (one.flaky.begun(Operation::Claim), one.flaky.all_begun()));
    assert_eq!(ErrorKind::Timeout, kind(two.begin_now("k")));
    lead.complete(response(1)).unwrap();
    assert_eq!(1, two.begin_now("k").replayed());
    assert_eq!((2, 2), (two.flaky.begun(Operation::Claim), two.flaky.all_begun()));
    assert_eq!(0, two.flaky.begun(Operation::Listen));
}

#[test]
fn zero_timeout_does_not_join_the_queue() {
    let [one, two] = processes(default_options);
    let lead = one.begin("k").lead();
    for _ in 0..3 {
        assert_eq!(ErrorKind::Timeout, kind(two.begin_now("k")));
        assert_eq!(ErrorKind::Timeout, kind(one.begin_now("k")));
    }
    assert_eq!((3, 0), (one.stats().timeouts, one.stats().waiting));
    lead.complete(response(1)).unwrap();
}

#[test]
fn zero_timeout_does_not_wait_for_a_local_claim() {
    let [one, two] = processes(default_options);
    two.begin("done").lead().complete(response(1)).unwrap();
    for key in ["done", "new"] {
        let gate = one.flaky.hold_next(Operation::Claim);
        thread::scope(|scope| {
            let claiming = scope.spawn(|| one.begin_waiting(key).map(drop));
            gate.wait_arrived(1);
            if key == "done" {
                assert_eq!(1, one.begin_now(key).replayed());
            } else {
                assert_eq!(ErrorKind::Timeout, kind(one.begin_now(key)));
            }
            gate.open();
            claiming.join().unwrap().unwrap();
        });
    }
}

#[test]
fn each_follower_times_out_at_its_own_deadline() {
    let [one, two] = processes(default_options);
    let lead = one.begin("k").lead();
    thread::scope(|scope| {
        for process in [&one, &two] {
            let short_timeout = scope.spawn(|| {
                let start = Instant::now();
                let left = kind(process.begin_timeout("k", SHORT));
                (left, start.elapsed())
            });
            let (left, after) = short_timeout.join().unwrap();
            assert_eq!(ErrorKind::Timeout, left);
            assert!(after >= SHORT);
        }
        let here = follow(scope, &one, "k");
        let there = scope.spawn(|| two.begin_waiting("k"));
        assert_eq!(ErrorKind::Timeout, kind(one.begin_timeout("k", SHORT)));
        lead.complete(response(1)).unwrap();
        assert_eq!(1, here.join().unwrap().shared());
        assert_eq!(1, there.join().unwrap().status());
    });
}

#[test]
fn deadline_applies_across_changes_of_leader() {
    let [one, two] = processes(default_options);
    let mut lead = one.begin("k").lead();
    thread::scope(|scope| {
        let short_timeout = scope.spawn(|| two.begin_timeout("k", SHORT * 5).map(drop));
        while !short_timeout.is_finished() {
            // The lead passes from one local leader to the next.
            let next = follow(scope, &one, "k");
            lead.abandon().unwrap();
            lead = next.join().unwrap().lead();
        }
        // It may have led briefly, but it has returned in either case.
        if let Err(error) = short_timeout.join().unwrap() {
            assert_eq!(ErrorKind::Timeout, error.kind());
        }
    });
}

#[test]
fn maximum_timeout_does_not_overflow() {
    let [one, two] = processes(default_options);
    let lead = one.begin("k").lead();
    thread::scope(|scope| {
        let waiting = scope.spawn(|| two.begin_timeout("k", Duration::MAX));
        two.flaky.wait_ended(Operation::Claim, 1);
        let behind = scope.spawn(|| two.begin_timeout("k", Duration::from_nanos(u64::MAX)));
        wait_for_followers(&two, 1);
        lead.complete(response(1)).unwrap();
        assert_eq!(1, waiting.join().unwrap().shared());
        assert_eq!(1, behind.join().unwrap().shared());
    });
}

#[test]
fn short_timeout_does_not_fail_other_callers() {
    let [one] = processes(default_options);
    one.flaky.every(Operation::Withdraw, Fault::Fail);
    one.flaky.next(Operation::Claim, Fault::Fail);
    assert_eq!(ErrorKind::Store, kind(one.begin("k"))); // Callers now read before they claim.
    let gate = one.flaky.hold_next(Operation::Read);
    thread::scope(|scope| {
        let hurried = scope.spawn(|| one.begin_timeout("k", SHORT));
        gate.wait_arrived(1);
        let patient = follow(scope, &one, "k");
        pass(SHORT);
        gate.fail_all();
        assert_eq!(ErrorKind::Store, kind(hurried.join().unwrap()));
        patient.join().unwrap().lead().complete(response(1)).unwrap();
    });
}

/// While the store is failing, a caller reads before it claims. That must not double its wait.
#[test]
fn probe_and_claim_share_one_deadline() {
    let [one] = processes(default_options);
    one.flaky.every(Operation::Withdraw, Fault::Fail);
    one.flaky.next(Operation::Claim, Fault::Fail);
    assert_eq!(ErrorKind::Store, kind(one.begin_now("k")));
    let _lead = one.begin_now("k").lead();
    let claims = one.flaky.deadlines(Operation::Claim);
    assert!(one.flaky.deadlines(Operation::Read).contains(&claims[1]));
}

/// Returns the errors of a blocking, an asynchronous and a batch caller with a short timeout.
fn errors_of_hurried_callers(process: &Process) -> [ErrorKind; 3] {
    let request = || process.request("k").timeout(SHORT);
    let batch = || process.try_run_many([request()], |_| Err("the key is not vacant"));
    thread::scope(|scope| {
        let callers = [
            scope.spawn(|| kind(request().begin())),
            scope.spawn(|| kind(pollster::block_on(request().begin_async()))),
            scope.spawn(|| kind(batch().unwrap().remove(0))),
        ];
        callers.map(|caller| caller.join().unwrap())
    })
}

#[test]
fn followers_of_an_unanswered_claim_get_a_store_error() {
    let [one] = processes(|table| table.store_timeout(LONG));
    let gate = one.flaky.hold_next(Operation::Claim);
    thread::scope(|scope| {
        let holder = scope.spawn(|| one.begin_waiting("k"));
        gate.wait_arrived(1);
        let errors = errors_of_hurried_callers(&one);
        gate.open();
        holder.join().unwrap().lead().complete(response(1)).unwrap();
        assert_eq!([ErrorKind::Store; 3], errors);
    });
}

#[test]
fn followers_of_a_known_leader_time_out_although_the_store_is_silent() {
    let [one, two] = processes(|table| table.store_timeout(LONG));
    let lead = one.begin("k").lead();
    thread::scope(|scope| {
        let watcher = scope.spawn(|| two.begin_waiting("k"));
        two.flaky.wait_ended(Operation::Claim, 2); // The second claim follows the subscription.
        let gates = [&one, &two].map(|process| process.flaky.freeze());
        let errors = [&one, &two].map(errors_of_hurried_callers);
        for gate in gates {
            gate.open();
        }
        lead.complete(response(1)).unwrap();
        assert_eq!(1, watcher.join().unwrap().shared());
        assert_eq!([[ErrorKind::Timeout; 3]; 2], errors);
    });
}

/// A store that is only slower than the timeout has not failed.
#[test]
fn late_follower_times_out_once_a_slow_claim_is_granted() {
    let [one] = processes(|table| table.store_timeout(LONG));
    // A stalled machine can use up the store's extra time, so the test may need another attempt.
    wait_until("a timeout", || {
        let gate = one.flaky.hold_next(Operation::Claim);
        thread::scope(|scope| {
            let holder = scope.spawn(|| one.begin_waiting("k"));
            gate.wait_arrived(1);
            let hurried = scope.spawn(|| kind(one.begin_timeout("k", SHORT)));
            pass(SHORT * 3);
            gate.open();
            let lead = holder.join().unwrap().lead();
            let error = hurried.join().unwrap();
            lead.cancel().unwrap();
            error == ErrorKind::Timeout
        })
    });
}
