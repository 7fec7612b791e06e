//! After `forget` has returned, nobody who begins is given what it dropped: not by a response that is on its way, and not by one
//! that a process has in memory.

use std::task::{Context, Waker};
use std::thread;
use std::time::Duration;

use onceflight::idempotency::Begin;
use onceflight::{Error, ErrorKind};

use crate::support::*;

/// Two callers of a process, of which one began before the other process forgot the key, and the other after it: while
/// the answer to that verb was on its way.
fn before_and_since(verb: Verb) -> [Result<u32, i32>; 2] {
    let [one, two] = processes(usual);
    let completes = |lead: onceflight::idempotency::Lead<'_>| lead.complete(response(1)).unwrap();
    let outcome = |begun: Result<Begin<'_>, Error>| match begun {
        Ok(Begin::Lead(lead)) => Ok(lead.attempt()),
        other => Err(other.status()),
    };
    thread::scope(|scope| {
        let gate = two.wire.hold_next_answer(verb);
        let before = if verb == Verb::Claim {
            completes(one.begin("k").lead());
            scope.spawn(|| two.begin_patiently("k"))
        } else {
            let lead = two.begin("k").lead();
            let before = follow(scope, &two, "k");
            scope.spawn(move || completes(lead));
            before
        };
        gate.wait_arrived(1);
        assert!(one.forget("k").unwrap());
        let since = follow(scope, &two, "k");
        gate.open();
        [before, since].map(|caller| outcome(caller.join().unwrap()))
    })
}

/// Catches a caller that joins a claim of its process which was answered before the key was forgotten elsewhere.
#[test]
fn a_replay_on_its_way_is_not_told_to_who_came_since() {
    assert_eq!([Err(1), Ok(1)], before_and_since(Verb::Claim));
}

/// Catches a caller that joins a flight whose response the store has had, and forgotten, before its process knows.
#[test]
fn a_completion_on_its_way_is_not_told_to_who_came_since() {
    assert_eq!([Err(1), Ok(1)], before_and_since(Verb::Complete));
}

/// Catches work that is done again for a caller that came while its leader was completing: it has waited for that response,
/// which isn't kept.
#[test]
fn who_joins_during_a_completion_gets_what_is_not_kept() {
    let [one] = processes(|table| table.ttl(Duration::ZERO));
    let lead = one.begin("k").lead();
    let gate = one.wire.hold_next_answer(Verb::Complete);
    thread::scope(|scope| {
        scope.spawn(|| lead.complete(response(1)).unwrap());
        gate.wait_arrived(1);
        let late = follow(scope, &one, "k");
        gate.open();
        assert_eq!(1, late.join().unwrap().shared());
    });
}

/// Catches a response that is replayed from memory though it was forgotten: the store had it, and its leader didn't know.
#[test]
fn a_response_that_a_leader_could_not_confirm_is_forgotten_too() {
    let [one] = processes(|table| table.store_timeout(SHORT));
    let lead = one.begin("k").lead();
    one.wire.every(Verb::Complete, Fault::LoseAnswer);
    let refused = lead.complete(response(1)).unwrap_err();
    assert_eq!(ErrorKind::Store, refused.error.kind());
    assert!(one.forget("k").unwrap());
    one.wire.every(Verb::Complete, Fault::Fail);
    drop(refused); // its process would go on storing the response
    assert_eq!(1, one.begin("k").lead().attempt());
}

/// Catches an old price that stays, since it was loaded while the new one was written. Callers that came before have it; who
/// comes after waits until it is loaded, and loads the new one. `there`: who loads is another process.
fn changes_while_it_is_loaded(there: bool) {
    let [one, other] = processes(usual);
    let leader = if there { &other } else { &one };
    let old = leader.begin("price").lead();
    thread::scope(|scope| {
        let before = if there {
            let before = watch(scope, &one, "price");
            one.wire.wait_ended(Verb::Claim, 2); // the look after it has subscribed
            before
        } else {
            follow(scope, &one, "price")
        };
        assert!(!one.forget("price").unwrap());
        let since = follow(scope, &one, "price");
        old.complete(response(3)).unwrap();
        assert_eq!(3, before.join().unwrap().shared());
        since.join().unwrap().lead().complete(response(4)).unwrap();
    });
    assert_eq!([4, 4], [one.begin("price").replayed(), other.begin("price").replayed()]);
}

#[test]
fn a_response_that_is_forgotten_while_its_leader_works_is_for_who_came_before() {
    changes_while_it_is_loaded(false);
    changes_while_it_is_loaded(true);
}

/// Catches a price that was forgotten before a caller came: others had waited for it, and whoever asked for them has left since.
#[test]
fn who_speaks_next_for_callers_knows_since_when_the_key_is_forgotten() {
    let [other, one] = processes(usual);
    let old = other.begin("price").lead();
    thread::scope(|scope| {
        let first = scope.spawn(|| one.begin_timeout("price", Duration::from_secs(2)));
        one.wire.wait_ended(Verb::Claim, 1);
        let before = follow(scope, &one, "price");
        one.wire.wait_ended(Verb::Claim, one.wire.begun(Verb::Claim) + 1);
        assert!(!one.forget("price").unwrap());
        let since = follow(scope, &one, "price");
        assert_eq!(ErrorKind::Timeout, kind(first.join().unwrap()));
        one.wire.wait_ended(Verb::Claim, one.wire.begun(Verb::Claim) + 1); // the next one's look
        old.complete(response(3)).unwrap();
        assert_eq!(3, before.join().unwrap().shared());
        since.join().unwrap().lead().complete(response(4)).unwrap();
    });
}

/// Catches a price that was forgotten before a caller came: whoever it had followed has left, and it waits on in that one's place.
#[test]
fn who_takes_over_a_wait_gets_nothing_that_was_forgotten_before() {
    let [other, one] = processes(usual);
    let old = other.begin("price").lead();
    let mut first = Box::pin(one.request("price").begin_async());
    assert!(first.as_mut().poll(&mut Context::from_waker(Waker::noop())).is_pending());
    one.wire.wait_ended(Verb::Claim, 2); // the look after it has subscribed
    assert!(!one.forget("price").unwrap());
    thread::scope(|scope| {
        let since = follow(scope, &one, "price");
        drop(first);
        in_line(&one, 0);
        one.wire.wait_ended(Verb::Claim, one.wire.begun(Verb::Claim) + 1); // its look
        old.complete(response(3)).unwrap();
        since.join().unwrap().lead().complete(response(4)).unwrap();
    });
}

/// Catches a price that was forgotten while it was loaded, and is replayed since the store hasn't taken it.
#[test]
fn what_is_forgotten_while_it_is_made_is_not_replayed_from_memory() {
    let [one] = processes(|table| table.store_timeout(SHORT));
    let lead = one.begin("price").lead();
    assert!(!one.forget("price").unwrap());
    one.wire.every(Verb::Complete, Fault::Fail);
    drop(lead.complete(response(3)).unwrap_err());
    assert_eq!(ErrorKind::Store, kind(one.begin("price")));
    one.wire.mend();
    one.begin("price").lead().complete(response(4)).unwrap();
}

/// Catches two that do the same work, because a third had a response that the store hadn't taken, and forgot the key.
#[test]
fn a_forget_leaves_another_process_its_lead() {
    let [one, two] = processes(|table| fleeting(table).store_timeout(SHORT));
    let lost = one.begin("k").lead();
    one.wire.every(Verb::Complete, Fault::Fail);
    drop(lost.complete(response(1)).unwrap_err());
    let work = two.request("k").lease(LONG).timeout(MAX_WAIT).begin().lead();
    one.forget("k").unwrap();
    assert_eq!(ErrorKind::Timeout, kind(two.look("k")));
    work.complete(response(2)).unwrap();
}

#[test]
fn later_caller_does_not_share_the_forgotten_successor_of_the_awaited_lead() {
    let [one, two] = processes(|table| table.store_timeout(MAX_WAIT));
    let first = two.begin("k").lead();
    thread::scope(|scope| {
        let watcher = watch(scope, &one, "k");
        let claim = one.wire.hold_next(Verb::Claim);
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
    let [one, two] = processes(usual);
    for (key, leader) in [("local", &one), ("remote", &two)] {
        let lead = leader.begin(key).lead();
        thread::scope(|scope| {
            let earlier = (key == "remote").then(|| {
                // The watcher has subscribed by the end of its second claim.
                let claims = one.wire.ended(Verb::Claim);
                let watcher = watch(scope, &one, key);
                one.wire.wait_ended(Verb::Claim, claims + 2);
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
        let first_claim = one.wire.hold_next_answer(Verb::Claim);
        let earlier = scope.spawn(|| one.begin_patiently("k"));
        first_claim.wait_arrived(1);
        one.forget("k").unwrap();
        let later = follow(scope, &one, "k");
        lead.complete(response(1)).unwrap();
        first_claim.open();
        assert_eq!(earlier.join().unwrap().shared(), 1);
        later.join().unwrap().lead().cancel().unwrap();
    });
}

/// A table remembers only a limited number of keys that it has forgotten.
#[test]
fn forget_stays_in_effect_after_many_others() {
    let [one] = processes(usual);
    let lead = one.begin("k").lead();
    one.forget("k").unwrap();
    for number in 0..16_384_u32 {
        one.forget(number.to_le_bytes()).unwrap();
    }
    thread::scope(|scope| {
        let later = follow(scope, &one, "k");
        lead.complete(response(1)).unwrap();
        later.join().unwrap().lead().cancel().unwrap();
    });
}
