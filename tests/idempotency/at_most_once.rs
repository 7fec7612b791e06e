//! With `at_most_once`, work that may have taken effect is repeated only by a request with
//! `recover`.

use std::task::{Context, Waker};
use std::thread;
use std::time::Duration;

use onceflight::idempotency::{Begin, Builder, Lead};
use onceflight::store::RecordState;
use onceflight::{ErrorKind, OnLeaseExpired};

use crate::support::*;

fn at_most_once(table: Builder) -> Builder {
    table.on_lease_expired(OnLeaseExpired::Hold)
}

#[test]
fn abandoned_lead_is_unknown_to_all_callers() {
    let [one, two] = processes(at_most_once);
    let lead = one.begin("k").lead();
    thread::scope(|scope| {
        let follower = follow(scope, &one, "k");
        let watcher = watch(scope, &two, "k");
        let behind = follow(scope, &two, "k");
        drop(lead);
        for waiting in [follower, watcher, behind] {
            assert_eq!(ErrorKind::Unknown, kind(waiting.join().unwrap()));
        }
    });
    for process in [&one, &two] {
        assert_eq!(ErrorKind::Unknown, kind(process.begin_now("k")));
        assert_eq!(RecordState::InProgress, process.record("k").state);
    }
}

#[test]
fn cancelled_lead_does_not_block_the_key() {
    let [one, two] = processes(at_most_once);
    one.begin("k").lead().cancel().unwrap();
    let second = two.begin("k").lead();
    thread::scope(|scope| {
        let follower = follow(scope, &two, "k");
        second.cancel().unwrap();
        assert_eq!(2, follower.join().unwrap().lead().attempt());
    });
}

#[test]
fn recovering_follower_does_not_share_unknown() {
    let [one] = processes(at_most_once);
    drop(one.begin("k").lead());
    let gate = one.flaky.hold_next(Operation::Claim);
    thread::scope(|scope| {
        let timid = scope.spawn(|| one.begin_waiting("k"));
        gate.wait_arrived(1);
        let bold = scope.spawn(|| one.request("k").timeout(MAX_WAIT).recover().begin());
        wait_for_followers(&one, 1);
        gate.open();
        assert_eq!(ErrorKind::Unknown, kind(timid.join().unwrap()));
        let lead = bold.join().unwrap().lead();
        assert_eq!(2, lead.attempt());
        lead.complete(response(2)).unwrap();
    });
    assert_eq!(2, one.begin("k").replayed());
}

#[test]
fn one_of_many_recovering_callers_leads() {
    let [one, two] = processes(at_most_once);
    drop(one.begin("k").lead());
    let recover = |process: &Process| {
        let work = || response(7);
        process.request("k").timeout(MAX_WAIT).recover().run(work).unwrap().role
    };
    thread::scope(|scope| {
        let callers: Vec<_> =
            [&one, &two].repeat(8).into_iter().map(|p| scope.spawn(move || recover(p))).collect();
        let led = |role| usize::from(role == onceflight::Role::Led);
        let leads: usize = callers.into_iter().map(|caller| led(caller.join().unwrap())).sum();
        assert_eq!(1, leads);
    });
}

#[test]
fn late_completion_unblocks_the_key_before_a_recovery() {
    let [one, two] = processes(|table| at_most_once(short_lease(table)));
    let late = one.begin("k").lead();
    assert_eq!(ErrorKind::Unknown, kind(two.begin_waiting("k")));
    late.complete(response(1)).unwrap();
    assert_eq!(1, two.begin("k").replayed());

    let late = one.begin("l").lead();
    assert_eq!(ErrorKind::Unknown, kind(two.begin_waiting("l")));
    let successor = two.request("l").recover().lease(LONG).begin().lead();
    assert_eq!(ErrorKind::Stale, kind(late.complete(response(1))));
    assert_eq!(ErrorKind::Timeout, kind(one.begin_now("l")));
    successor.complete(response(2)).unwrap();
}

#[test]
fn evict_unblocks_the_key() {
    let [one] = processes(at_most_once);
    drop(one.begin("k").lead());
    assert!(!one.forget("k").unwrap());
    assert_eq!(ErrorKind::Unknown, kind(one.begin_now("k")));
    assert!(one.evict("k").unwrap());
    assert_eq!(1, one.begin_now("k").lead().attempt());
}

/// Otherwise the next caller would repeat work that may have taken effect.
#[test]
fn withdrawn_recovery_leaves_the_key_blocked() {
    let [one, two] = processes(at_most_once);
    drop(one.begin("k").lead());
    two.flaky.next(Operation::Claim, Fault::LoseReply);
    assert_eq!(ErrorKind::Store, kind(two.request("k").recover().begin()));
    two.flaky.wait_ended(Operation::Withdraw, 1);
    assert_eq!(ErrorKind::Unknown, kind(one.begin_now("k")));
}

/// Waits until the key is released, and leads it.
fn lead_when_free<'t>(process: &'t Process, key: &str) -> Lead<'t> {
    eventually("somebody may lead", || match process.begin_now(key) {
        Ok(Begin::Lead(lead)) => Some(lead),
        _ => None,
    })
}

#[test]
fn claim_with_lost_reply_is_released_after_the_outage() {
    for (key, checkpoint) in [("new", None), ("second attempt", Some(&b"half"[..]))] {
        let [one, two] = processes(|table| at_most_once(short_lease(table)));
        let second = two.begin("second attempt").lead();
        second.set_checkpoint(b"half").unwrap();
        second.cancel().unwrap();
        let answer = one.flaky.hold_next_reply(Operation::Claim);
        one.flaky.next(Operation::Withdraw, Fault::Fail);
        one.flaky.next(Operation::Read, Fault::Fail);
        thread::scope(|scope| {
            let caller = scope.spawn(|| kind(one.begin(key)));
            answer.wait_arrived(1);
            wait_until("the end of the lease", || {
                two.record(key).lease_left == Some(Duration::ZERO)
            });
            answer.fail_all();
            assert_eq!(ErrorKind::Store, caller.join().unwrap());
        });
        let lead = lead_when_free(&two, key);
        assert_eq!(checkpoint, lead.checkpoint());
        lead.complete(response(1)).unwrap();
    }
}

#[test]
fn claim_that_may_be_in_transit_is_withdrawn() {
    let [one] = processes(at_most_once);
    one.flaky.next(Operation::Claim, Fault::Fail);
    assert_eq!(ErrorKind::Store, kind(one.begin("k")));
    one.flaky.wait_ended(Operation::Withdraw, 1);
}

#[test]
fn claim_that_commits_late_is_released() {
    let [one, two] = processes(at_most_once);
    let first = two.begin("k").lead();
    first.set_checkpoint(b"half").unwrap();
    first.cancel().unwrap();
    one.flaky.commit_late();
    assert_eq!(ErrorKind::Store, kind(one.begin("k")));
    one.flaky.wait_ended(Operation::Withdraw, 1);
    assert_eq!(Some(&b"half"[..]), lead_when_free(&two, "k").checkpoint());
}

#[test]
fn cancelled_lead_is_released_after_the_outage() {
    let [one, two] = processes(|table| at_most_once(table).store_timeout(SHORT * 10));
    for is_seen in [true, false] {
        let key = if is_seen { "cancelled" } else { "never seen" };
        let tries = one.flaky.ended(Operation::Release);
        one.flaky.every(Operation::Release, Fault::Fail);
        if is_seen {
            assert_eq!(ErrorKind::Store, kind(one.begin(key).lead().cancel()));
        } else {
            let answer = one.flaky.hold_next_reply(Operation::Claim);
            let mut begin = Box::pin(one.request(key).begin_async());
            assert!(begin.as_mut().poll(&mut Context::from_waker(Waker::noop())).is_pending());
            answer.wait_arrived(1);
            drop(begin);
            answer.open();
        }
        one.flaky.wait_ended(Operation::Release, tries + 1);
        wait_until("its process gives it up", || one.stats().in_flight == 0);
        one.flaky.clear_faults();
        lead_when_free(&two, key).complete(response(1)).unwrap();
    }
}

#[test]
fn cancelled_second_attempt_is_released_after_a_duplicate_claim() {
    let [one, two] = processes(at_most_once);
    let first = two.begin("k").lead();
    first.set_checkpoint(b"half").unwrap();
    first.cancel().unwrap();
    one.flaky.claim_twice();
    one.begin("k").lead().cancel().unwrap();
    assert_eq!(Some(&b"half"[..]), two.begin_now("k").lead().checkpoint());
}

fn assert_release_survives_many_failed_claims(failing: &[Operation]) {
    let [one, two] = processes(|table| at_most_once(table).store_timeout(SHORT * 10));
    let lead = one.begin("k").lead();
    for operation in failing {
        one.flaky.every(*operation, Fault::Fail);
    }
    for number in 0..5000 {
        // All these keys are on the same server as "k".
        assert_eq!(ErrorKind::Store, kind(one.begin(format!("k{number}"))));
    }
    assert_eq!(ErrorKind::Store, kind(lead.cancel()));
    wait_until("its process gives it up", || one.stats().in_flight == 0);
    one.flaky.clear_faults();
    lead_when_free(&two, "k").complete(response(1)).unwrap();
}

#[test]
fn long_outage_does_not_overflow_the_release_queue() {
    let all = [Operation::Claim, Operation::Read, Operation::Release, Operation::Withdraw];
    assert_release_survives_many_failed_claims(&all);
}

/// With a full disk, reads succeed and claims fail.
#[test]
fn full_disk_does_not_overflow_the_release_queue() {
    assert_release_survives_many_failed_claims(&[
        Operation::Claim,
        Operation::Release,
        Operation::Withdraw,
    ]);
}

#[test]
fn second_attempt_granted_during_close_is_released() {
    for is_unavailable in [false, true] {
        let [one, two] = processes(at_most_once);
        let first = two.begin("k").lead();
        first.set_checkpoint(b"half").unwrap();
        first.cancel().unwrap();
        let gate = one.flaky.hold_next(Operation::Claim);
        if is_unavailable {
            one.flaky.next(Operation::Read, Fault::Fail);
        }
        thread::scope(|scope| {
            let begun = scope.spawn(|| one.begin_waiting("k"));
            gate.wait_arrived(1);
            one.close();
            gate.open();
            assert_eq!(ErrorKind::Closed, kind(begun.join().unwrap()));
        });
        drop(one);
        assert_eq!(Some(&b"half"[..]), lead_when_free(&two, "k").checkpoint());
    }
}

#[test]
fn queued_release_gets_a_last_attempt_at_shutdown() {
    let [one, two] = processes(at_most_once);
    one.flaky.next(Operation::Claim, Fault::LoseReply);
    one.flaky.next(Operation::Read, Fault::Fail);
    assert_eq!(ErrorKind::Store, kind(one.begin("k")));
    one.flaky.wait_ended(Operation::Read, 1);
    drop(one);
    lead_when_free(&two, "k").complete(response(1)).unwrap();
}

#[test]
fn drop_waits_for_a_release_in_flight() {
    let [one, two] = processes(at_most_once);
    one.flaky.next(Operation::Claim, Fault::LoseReply);
    one.flaky.next(Operation::Read, Fault::Fail);
    let gate = one.flaky.hold_next(Operation::Read);
    assert_eq!(ErrorKind::Store, kind(one.begin("k")));
    one.flaky.wait_ended(Operation::Read, 1);
    thread::scope(|scope| {
        scope.spawn(|| {
            gate.wait_arrived(1);
            pass(SHORT);
            gate.open();
        });
        drop(one);
        two.begin_now("k").lead().complete(response(1)).unwrap();
    });
}

#[test]
fn expired_lead_can_renew_before_a_recovery() {
    let [one, two] = processes(|table| at_most_once(short_lease(table)));
    let late: Lead<'_> = one.begin("k").lead();
    assert_eq!(ErrorKind::Unknown, kind(two.begin_waiting("k")));
    late.renew(LONG).unwrap();
    assert_eq!(ErrorKind::Timeout, kind(two.begin_now("k")));
    late.complete(response(1)).unwrap();
}
