//! The policy HOLD: what may have happened isn't done again unless somebody says so.

use std::task::{Context, Waker};
use std::thread;
use std::time::Duration;

use onceflight::idempotency::{Begin, Builder, Lead};
use onceflight::store::RecordState;
use onceflight::{ErrorKind, OnLeaseExpired};

use crate::support::*;

fn holding(table: Builder) -> Builder {
    table.on_lease_expired(OnLeaseExpired::Hold)
}

/// Catches a takeover of what was abandoned, and a follower that waits for what nobody leads.
#[test]
fn an_abandoned_lead_is_unknown_to_all() {
    let [one, two] = processes(holding);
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
        assert_eq!(ErrorKind::Unknown, kind(process.look("k")));
        assert_eq!(RecordState::InProgress, process.record("k").state);
    }
}

/// Catches a cancelled lead that is held: nothing happened, so the next may lead.
#[test]
fn a_cancelled_lead_is_not_held() {
    let [one, two] = processes(holding);
    one.begin("k").lead().cancel().unwrap();
    let second = two.begin("k").lead();
    thread::scope(|scope| {
        let follower = follow(scope, &two, "k");
        second.cancel().unwrap();
        assert_eq!(2, follower.join().unwrap().lead().attempt());
    });
}

/// Catches a recovery that is refused because a follower that may not recover asked for both.
#[test]
fn a_follower_that_may_recover_leads_though_another_asked() {
    let [one] = processes(holding);
    drop(one.begin("k").lead());
    let gate = one.wire.hold_next(Verb::Claim);
    thread::scope(|scope| {
        let timid = scope.spawn(|| one.begin_patiently("k"));
        gate.wait_arrived(1);
        let bold = scope.spawn(|| one.request("k").timeout(MAX_WAIT).recover().begin());
        in_line(&one, 1);
        gate.open();
        assert_eq!(ErrorKind::Unknown, kind(timid.join().unwrap()));
        let lead = bold.join().unwrap().lead();
        assert_eq!(2, lead.attempt());
        lead.complete(response(2)).unwrap();
    });
    assert_eq!(2, one.begin("k").replayed());
}

/// Catches two recoveries at once that both lead, and a recovery of what is alive.
#[test]
fn of_many_who_recover_one_leads() {
    let [one, two] = processes(holding);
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

/// Catches a late response that doesn't resolve what is unknown; those who ask then have it.
#[test]
fn a_late_response_resolves_the_unknown_until_somebody_recovers() {
    let [one, two] = processes(|table| holding(fleeting(table)));
    let late = one.begin("k").lead();
    assert_eq!(ErrorKind::Unknown, kind(two.begin_patiently("k")));
    late.complete(response(1)).unwrap();
    assert_eq!(1, two.begin("k").replayed());

    let late = one.begin("l").lead();
    assert_eq!(ErrorKind::Unknown, kind(two.begin_patiently("l")));
    let successor = two.request("l").recover().lease(LONG).begin().lead();
    assert_eq!(ErrorKind::Stale, kind(late.complete(response(1))));
    assert_eq!(ErrorKind::Timeout, kind(one.look("l")));
    successor.complete(response(2)).unwrap();
}

/// Catches an unknown outcome that is forgotten as if it were done, or can't be got rid of.
#[test]
fn an_operator_evicts_what_is_unknown() {
    let [one] = processes(holding);
    drop(one.begin("k").lead());
    assert!(!one.forget("k").unwrap());
    assert_eq!(ErrorKind::Unknown, kind(one.look("k")));
    assert!(one.evict("k").unwrap());
    assert_eq!(1, one.look("k").lead().attempt());
}

/// Catches a claim whose answer was lost and that, withdrawn, takes with it what it had recovered:
/// the next caller would do again what may have happened.
#[test]
fn a_recovery_whose_answer_is_lost_leaves_the_unknown_unknown() {
    let [one, two] = processes(holding);
    drop(one.begin("k").lead());
    two.wire.next(Verb::Claim, Fault::LoseAnswer);
    assert_eq!(ErrorKind::Store, kind(two.request("k").recover().begin()));
    two.wire.wait_ended(Verb::Withdraw, 1);
    assert_eq!(ErrorKind::Unknown, kind(one.look("k")));
}

/// The lead of a key, once somebody may have it.
fn free<'t>(process: &'t Process, key: &str) -> Lead<'t> {
    eventually("somebody may lead", || match process.look(key) {
        Ok(Begin::Lead(lead)) => Some(lead),
        _ => None,
    })
}

/// Catches an order that nobody has executed, and nobody can: its claim was granted to nobody, and the store was away until the lease had ended.
#[test]
fn a_claim_whose_answer_is_lost_is_free_once_the_store_is_back() {
    for (key, checkpoint) in [("new", None), ("second attempt", Some(&b"half"[..]))] {
        let [one, two] = processes(|table| holding(fleeting(table)));
        let second = two.begin("second attempt").lead();
        second.set_checkpoint(b"half").unwrap();
        second.cancel().unwrap();
        let answer = one.wire.hold_next_answer(Verb::Claim);
        one.wire.next(Verb::Withdraw, Fault::Fail);
        one.wire.next(Verb::Read, Fault::Fail);
        thread::scope(|scope| {
            let caller = scope.spawn(|| kind(one.begin(key)));
            answer.wait_arrived(1);
            wait_until("the end of the lease", || {
                two.record(key).lease_left == Some(Duration::ZERO)
            });
            answer.send_back();
            assert_eq!(ErrorKind::Store, caller.join().unwrap());
        });
        let lead = free(&two, key);
        assert_eq!(checkpoint, lead.checkpoint());
        lead.complete(response(1)).unwrap();
    }
}

/// Catches a claim that reaches the store late, and is granted to nobody for ever: stores refuse it if they have been told.
#[test]
fn a_claim_that_may_be_on_its_way_is_withdrawn() {
    let [one] = processes(holding);
    one.wire.next(Verb::Claim, Fault::Fail);
    assert_eq!(ErrorKind::Store, kind(one.begin("k")));
    one.wire.wait_ended(Verb::Withdraw, 1);
}

/// Catches an order that nobody can send again: its claim was still being committed, over what an earlier attempt had left.
#[test]
fn a_claim_that_is_committed_late_is_given_back() {
    let [one, two] = processes(holding);
    let first = two.begin("k").lead();
    first.set_checkpoint(b"half").unwrap();
    first.cancel().unwrap();
    one.wire.commit_late();
    assert_eq!(ErrorKind::Store, kind(one.begin("k")));
    one.wire.wait_ended(Verb::Withdraw, 1);
    assert_eq!(Some(&b"half"[..]), free(&two, "k").checkpoint());
}

/// Catches an order that stays locked though its caller has said that nothing happened, or has gone before it saw it.
#[test]
fn a_lead_that_did_nothing_is_free_once_the_store_is_back() {
    let [one, two] = processes(|table| holding(table).store_timeout(SHORT * 10));
    for is_seen in [true, false] {
        let key = if is_seen { "cancelled" } else { "never seen" };
        let tries = one.wire.ended(Verb::Release);
        one.wire.every(Verb::Release, Fault::Fail);
        if is_seen {
            assert_eq!(ErrorKind::Store, kind(one.begin(key).lead().cancel()));
        } else {
            let answer = one.wire.hold_next_answer(Verb::Claim);
            let mut begin = Box::pin(one.request(key).begin_async());
            assert!(begin.as_mut().poll(&mut Context::from_waker(Waker::noop())).is_pending());
            answer.wait_arrived(1);
            drop(begin);
            answer.open();
        }
        one.wire.wait_ended(Verb::Release, tries + 1);
        wait_until("its process gives it up", || one.stats().in_flight == 0);
        one.wire.mend();
        free(&two, key).complete(response(1)).unwrap();
    }
}

/// Catches an order that nobody can send again, though its second attempt did nothing, either: its claim was sent twice.
#[test]
fn a_second_attempt_that_did_nothing_is_free_though_its_claim_was_sent_twice() {
    let [one, two] = processes(holding);
    let first = two.begin("k").lead();
    first.set_checkpoint(b"half").unwrap();
    first.cancel().unwrap();
    one.wire.claim_twice();
    one.begin("k").lead().cancel().unwrap();
    assert_eq!(Some(&b"half"[..]), two.look("k").lead().checkpoint());
}

/// Catches an order that stays locked after an outage, because there was no room to remember it: thousands of others came meanwhile, and each
/// claim had to be given back.
fn leaves_room_for_what_has_to_be_given_back(failing: &[Verb]) {
    let [one, two] = processes(|table| holding(table).store_timeout(SHORT * 10));
    let lead = one.begin("k").lead();
    for verb in failing {
        one.wire.every(*verb, Fault::Fail);
    }
    for number in 0..5000 {
        // All on the server of "k".
        assert_eq!(ErrorKind::Store, kind(one.begin(format!("k{number}"))));
    }
    assert_eq!(ErrorKind::Store, kind(lead.cancel()));
    wait_until("its process gives it up", || one.stats().in_flight == 0);
    one.wire.mend();
    free(&two, "k").complete(response(1)).unwrap();
}

#[test]
fn a_long_outage_leaves_room_for_what_has_to_be_given_back() {
    let all = [Verb::Claim, Verb::Read, Verb::Release, Verb::Withdraw];
    leaves_room_for_what_has_to_be_given_back(&all);
}

/// There callers can read, and claim in vain.
#[test]
fn a_full_disk_leaves_room_for_what_has_to_be_given_back() {
    leaves_room_for_what_has_to_be_given_back(&[Verb::Claim, Verb::Release, Verb::Withdraw]);
}

/// Catches an order that nobody can send again, and nobody has executed: its second attempt was granted while the table closed.
#[test]
fn a_second_attempt_that_is_granted_during_a_close_is_free() {
    for is_away in [false, true] {
        let [one, two] = processes(holding);
        let first = two.begin("k").lead();
        first.set_checkpoint(b"half").unwrap();
        first.cancel().unwrap();
        let gate = one.wire.hold_next(Verb::Claim);
        if is_away {
            one.wire.next(Verb::Read, Fault::Fail);
        }
        thread::scope(|scope| {
            let begun = scope.spawn(|| one.begin_patiently("k"));
            gate.wait_arrived(1);
            one.close();
            gate.open();
            assert_eq!(ErrorKind::Closed, kind(begun.join().unwrap()));
        });
        drop(one);
        assert_eq!(Some(&b"half"[..]), free(&two, "k").checkpoint());
    }
}

/// Catches an order that stays locked, because its program ended just after the store was back.
#[test]
fn what_has_to_be_given_back_is_tried_once_more_at_the_end() {
    let [one, two] = processes(holding);
    one.wire.next(Verb::Claim, Fault::LoseAnswer);
    one.wire.next(Verb::Read, Fault::Fail);
    assert_eq!(ErrorKind::Store, kind(one.begin("k")));
    one.wire.wait_ended(Verb::Read, 1);
    drop(one);
    free(&two, "k").complete(response(1)).unwrap();
}

/// Catches an order that stays locked, because its program ended while a thread was telling the store that it is free.
#[test]
fn a_dropped_table_has_given_back_what_it_had_to() {
    let [one, two] = processes(holding);
    one.wire.next(Verb::Claim, Fault::LoseAnswer);
    one.wire.next(Verb::Read, Fault::Fail);
    let gate = one.wire.hold_next(Verb::Read);
    assert_eq!(ErrorKind::Store, kind(one.begin("k")));
    one.wire.wait_ended(Verb::Read, 1);
    thread::scope(|scope| {
        scope.spawn(|| {
            gate.wait_arrived(1);
            pass(SHORT);
            gate.open();
        });
        drop(one);
        two.look("k").lead().complete(response(1)).unwrap();
    });
}

/// Catches a policy that binds a lead's holder: it may renew what only it knows to be going on.
#[test]
fn the_old_lead_may_renew_while_nobody_has_recovered() {
    let [one, two] = processes(|table| holding(fleeting(table)));
    let late: Lead<'_> = one.begin("k").lead();
    assert_eq!(ErrorKind::Unknown, kind(two.begin_patiently("k")));
    late.renew(LONG).unwrap();
    assert_eq!(ErrorKind::Timeout, kind(two.look("k")));
    late.complete(response(1)).unwrap();
}
