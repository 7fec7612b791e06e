//! A caller that begins after `forget` has returned doesn't get the forgotten response, from a
//! reply in transit or from memory.

use std::task::{Context, Waker};
use std::thread;
use std::time::Duration;

use onceflight::idempotency::{Begin, Lead};
use onceflight::{Error, ErrorKind, OnCancel};

use crate::support::*;

/// Returns the outcomes of two local callers, which begin before and after another process forgets
/// the key. The reply to `operation` is in transit meanwhile.
fn outcomes_before_and_after_forget(operation: Operation) -> [Result<u32, i32>; 2] {
    let [one, two] = processes(default_options);
    let completes = |lead: Lead<'_>| lead.complete(response(1)).unwrap();
    let outcome = |begun: Result<Begin<'_>, Error>| match begun {
        Ok(Begin::Lead(lead)) => Ok(lead.attempt()),
        other => Err(other.status()),
    };
    thread::scope(|scope| {
        let gate = two.flaky.hold_next_reply(operation);
        let before = if operation == Operation::Claim {
            completes(one.begin("k").lead());
            scope.spawn(|| two.begin_waiting("k"))
        } else {
            let lead = two.begin("k").lead();
            let before = follow(scope, &two, "k");
            scope.spawn(move || completes(lead));
            before
        };
        gate.wait_arrived(1);
        assert!(one.forget("k").unwrap());
        let later = follow(scope, &two, "k");
        gate.open();
        [before, later].map(|caller| outcome(caller.join().unwrap()))
    })
}

#[test]
fn later_caller_does_not_share_a_replay_in_transit() {
    assert_eq!([Err(1), Ok(1)], outcomes_before_and_after_forget(Operation::Claim));
}

#[test]
fn later_caller_does_not_share_a_completion_in_transit() {
    assert_eq!([Err(1), Ok(1)], outcomes_before_and_after_forget(Operation::Complete));
}

/// It has waited for that response, and would otherwise repeat the work.
#[test]
fn caller_that_joins_during_completion_shares_an_uncached_response() {
    let [one] = processes(|table| table.ttl(Duration::ZERO));
    let lead = one.begin("k").lead();
    let gate = one.flaky.hold_next_reply(Operation::Complete);
    thread::scope(|scope| {
        scope.spawn(|| lead.complete(response(1)).unwrap());
        gate.wait_arrived(1);
        let late = follow(scope, &one, "k");
        gate.open();
        assert_eq!(1, late.join().unwrap().shared());
    });
}

#[test]
fn forget_discards_an_unacknowledged_response() {
    let [one] = processes(|table| table.store_timeout(SHORT));
    let lead = one.begin("k").lead();
    one.flaky.every(Operation::Complete, Fault::LoseReply);
    let refused = lead.complete(response(1)).unwrap_err();
    assert_eq!(ErrorKind::Store, refused.error.kind());
    assert!(one.forget("k").unwrap());
    one.flaky.every(Operation::Complete, Fault::Fail);
    drop(refused); // Its process would keep retrying the write.
    assert_eq!(1, one.begin("k").lead().attempt());
}

fn forget_during_work(is_remote: bool) {
    let [one, other] = processes(default_options);
    let leader = if is_remote { &other } else { &one };
    let old = leader.begin("price").lead();
    thread::scope(|scope| {
        let before = if is_remote {
            let before = watch(scope, &one, "price");
            one.flaky.wait_ended(Operation::Claim, 2); // The second claim follows the subscription.
            before
        } else {
            follow(scope, &one, "price")
        };
        assert!(!one.forget("price").unwrap());
        let later = follow(scope, &one, "price");
        old.complete(response(3)).unwrap();
        assert_eq!(3, before.join().unwrap().shared());
        later.join().unwrap().lead().complete(response(4)).unwrap();
    });
    assert_eq!([4, 4], [one.begin("price").replayed(), other.begin("price").replayed()]);
}

#[test]
fn response_forgotten_in_flight_reaches_only_earlier_callers() {
    forget_during_work(false);
    forget_during_work(true);
}

#[test]
fn forget_stays_in_effect_when_the_permit_is_passed_on() {
    let [other, one] = processes(default_options);
    let old = other.begin("price").lead();
    thread::scope(|scope| {
        let first = scope.spawn(|| one.begin_timeout("price", Duration::from_secs(2)));
        one.flaky.wait_ended(Operation::Claim, 1);
        let before = follow(scope, &one, "price");
        one.flaky.wait_ended(Operation::Claim, one.flaky.begun(Operation::Claim) + 1);
        assert!(!one.forget("price").unwrap());
        let later = follow(scope, &one, "price");
        assert_eq!(ErrorKind::Timeout, kind(first.join().unwrap()));
        one.flaky.wait_ended(Operation::Claim, one.flaky.begun(Operation::Claim) + 1); // The next holder claims.
        old.complete(response(3)).unwrap();
        assert_eq!(3, before.join().unwrap().shared());
        later.join().unwrap().lead().complete(response(4)).unwrap();
    });
}

#[test]
fn later_permit_holder_does_not_follow_the_forgotten_lead() {
    let [other, one] = processes(default_options);
    let old = other.begin("price").lead();
    let mut first = Box::pin(one.request("price").begin_async());
    assert!(first.as_mut().poll(&mut Context::from_waker(Waker::noop())).is_pending());
    one.flaky.wait_ended(Operation::Claim, 2); // The second claim follows the subscription.
    assert!(!one.forget("price").unwrap());
    thread::scope(|scope| {
        let later = follow(scope, &one, "price");
        drop(first);
        wait_for_followers(&one, 0);
        one.flaky.wait_ended(Operation::Claim, one.flaky.begun(Operation::Claim) + 1); // The new holder claims.
        old.complete(response(3)).unwrap();
        later.join().unwrap().lead().complete(response(4)).unwrap();
    });
}

#[test]
fn forgotten_unrecorded_response_is_not_replayed() {
    let [one] = processes(|table| table.store_timeout(SHORT));
    let lead = one.begin("price").lead();
    assert!(!one.forget("price").unwrap());
    one.flaky.every(Operation::Complete, Fault::Fail);
    drop(lead.complete(response(3)).unwrap_err());
    assert_eq!(ErrorKind::Store, kind(one.begin("price")));
    one.flaky.clear_faults();
    one.begin("price").lead().complete(response(4)).unwrap();
}

/// The forgetting process holds an unrecorded response of a lead that was taken over.
#[test]
fn forget_does_not_release_another_processes_lead() {
    let [one, two] = processes(|table| short_lease(table).store_timeout(SHORT));
    let lost = one.begin("k").lead();
    one.flaky.every(Operation::Complete, Fault::Fail);
    drop(lost.complete(response(1)).unwrap_err());
    let work = two.request("k").lease(LONG).timeout(MAX_WAIT).begin().lead();
    one.forget("k").unwrap();
    assert_eq!(ErrorKind::Timeout, kind(two.begin_now("k")));
    work.complete(response(2)).unwrap();
}

#[test]
fn later_caller_does_not_share_the_forgotten_successor_of_the_awaited_lead() {
    let [one, two] = processes(|table| table.store_timeout(MAX_WAIT));
    let first = two.begin("k").lead();
    thread::scope(|scope| {
        let watcher = watch(scope, &one, "k");
        let claim = one.flaky.hold_next(Operation::Claim);
        claim.wait_arrived(1);
        first.abandon().unwrap();
        let successor = two.begin("k").lead();
        one.forget("k").unwrap();
        let later = follow(scope, &one, "k");
        successor.complete(response(2)).unwrap();
        claim.open();
        assert_eq!(watcher.join().unwrap().shared(), 2);
        later.join().unwrap().lead().cancel().unwrap();
    });
}

#[test]
fn second_forget_does_not_undo_the_first() {
    let [one, two] = processes(default_options);
    for (key, leader) in [("local", &one), ("remote", &two)] {
        let lead = leader.begin(key).lead();
        thread::scope(|scope| {
            let earlier = (key == "remote").then(|| {
                // The watcher has subscribed by the end of its second claim.
                let claims = one.flaky.ended(Operation::Claim);
                let watcher = watch(scope, &one, key);
                one.flaky.wait_ended(Operation::Claim, claims + 2);
                watcher
            });
            one.forget(key).unwrap();
            let later = follow(scope, &one, key);
            one.forget(key).unwrap();
            lead.complete(response(1)).unwrap();
            if let Some(earlier) = earlier {
                assert_eq!(earlier.join().unwrap().shared(), 1);
            }
            later.join().unwrap().lead().cancel().unwrap();
        });
    }
}

#[test]
fn later_caller_does_not_share_a_response_forgotten_before_the_subscription() {
    let [one, two] = processes(|table| table.store_timeout(MAX_WAIT));
    let lead = two.begin("k").lead();
    thread::scope(|scope| {
        let first_claim = one.flaky.hold_next_reply(Operation::Claim);
        let earlier = scope.spawn(|| one.begin_waiting("k"));
        first_claim.wait_arrived(1);
        one.forget("k").unwrap();
        let later = follow(scope, &one, "k");
        lead.complete(response(1)).unwrap();
        first_claim.open();
        assert_eq!(earlier.join().unwrap().shared(), 1);
        later.join().unwrap().lead().cancel().unwrap();
    });
}

fn forget_many_other_keys(process: &Process) {
    for number in 0..16_384_u32 {
        process.forget(number.to_le_bytes()).unwrap();
    }
}

#[test]
fn forget_stays_in_effect_after_many_others() {
    let [one] = processes(default_options);
    let lead = one.begin("k").lead();
    one.forget("k").unwrap();
    forget_many_other_keys(&one);
    thread::scope(|scope| {
        let later = follow(scope, &one, "k");
        lead.complete(response(1)).unwrap();
        later.join().unwrap().lead().cancel().unwrap();
    });
}

#[test]
fn forgetting_other_keys_does_not_affect_followers() {
    let [one] = processes(|table| table.ttl(Duration::ZERO));
    let lead = one.begin("k").lead();
    forget_many_other_keys(&one);
    thread::scope(|scope| {
        let follower = follow(scope, &one, "k");
        lead.complete(response(1)).unwrap();
        assert_eq!(1, follower.join().unwrap().shared());
    });
}

#[test]
fn forgetting_other_keys_does_not_affect_an_unrecorded_response() {
    let [one] = processes(|table| table.store_timeout(SHORT).lease(LONG));
    let lead = one.begin("k").lead();
    forget_many_other_keys(&one);
    one.flaky.every(Operation::Complete, Fault::Fail);
    drop(lead.complete(response(1)).unwrap_err());
    assert_eq!(1, one.begin("k").replayed());
}

/// Forgets a key during its lead, and checks that a caller that begins afterwards leads. Returns
/// the outcome of a caller that began before the `forget`.
fn settle_after_forget(process: &Process, settle: fn(Lead<'_>)) -> Result<Begin<'_>, Error> {
    let lead = process.begin("k").lead();
    thread::scope(|scope| {
        let earlier = follow(scope, process, "k");
        process.forget("k").unwrap();
        let later = follow(scope, process, "k");
        settle(lead);
        later.join().unwrap().lead().cancel().unwrap();
        earlier.join().unwrap()
    })
}

#[test]
fn later_caller_does_not_share_the_response_of_a_forgotten_release() {
    let releases: [fn(Lead<'_>); 2] = [
        |lead| lead.cancel_with(response(1)).unwrap(),
        |lead| lead.abandon_with(response(1)).unwrap(),
    ];
    for release in releases {
        let [one] = processes(default_options);
        assert_eq!(1, settle_after_forget(&one, release).shared());
    }
}

#[test]
fn later_caller_does_not_share_a_forgotten_cancellation() {
    let [one] = processes(|table| table.on_cancel(OnCancel::FailAll));
    let earlier = settle_after_forget(&one, |lead| lead.cancel().unwrap());
    assert_eq!(ErrorKind::Cancelled, kind(earlier));
}

#[test]
fn follower_of_an_at_most_once_lead_does_not_repeat_it_after_a_remote_forget() {
    let [one, two] = processes(|table| table.ttl(LONG).at_most_once());
    let lead = one.begin("charge").lead();
    thread::scope(|scope| {
        let duplicate = follow(scope, &one, "charge");
        two.forget("charge").unwrap();
        lead.complete(response(1)).unwrap();
        assert_eq!(1, duplicate.join().unwrap().shared());
    });
}
