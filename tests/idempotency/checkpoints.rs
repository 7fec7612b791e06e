//! Checkpoints that a lead leaves for its successor.

use std::thread;
use std::time::Duration;

use onceflight::ErrorKind;
use onceflight::store::RecordState;

use crate::support::*;

#[test]
fn successor_gets_the_last_checkpoint() {
    let [one, two] = processes(short_lease);
    let first = one.request("k").lease(LONG).begin().lead();
    first.set_checkpoint(b"ordered").unwrap();
    first.set_checkpoint(b"ordered, paid").unwrap();
    assert_eq!(None, first.checkpoint());
    assert_eq!(b"ordered, paid", &*one.record("k").checkpoint.unwrap());
    thread::scope(|scope| {
        let follower = follow(scope, &one, "k");
        first.abandon().unwrap();
        let second = follower.join().unwrap().lead();
        assert_eq!((2, Some(&b"ordered, paid"[..])), (second.attempt(), second.checkpoint()));
        second.set_checkpoint(b"").unwrap();
        drop(second);
    });
    let third = two.begin("k").lead();
    assert_eq!((3, Some(&b""[..])), (third.attempt(), third.checkpoint()));
    // This lead expires without writing a checkpoint.
    let fourth = one.begin_waiting("k").lead();
    assert_eq!((4, Some(&b""[..])), (fourth.attempt(), fourth.checkpoint()));
    fourth.complete(response(1)).unwrap();
    assert_eq!(None, one.record("k").checkpoint);
    drop(third);
}

#[test]
fn cancel_after_checkpoint_retains_attempt_checkpoint_and_fingerprint() {
    let [one, two] = processes(default_options);
    let first = one.request("k").fingerprint("a").begin().lead();
    first.set_checkpoint(b"ordered").unwrap();
    first.cancel().unwrap();
    let record = two.record("k");
    assert_eq!((RecordState::Released, 1), (record.state, record.attempt));
    for process in [&one, &two] {
        let other = process.request("k").fingerprint("b").timeout(Duration::ZERO).begin();
        assert_eq!(ErrorKind::Mismatch, kind(other));
    }
    let second = two.request("k").fingerprint("a").begin().lead();
    assert_eq!((2, Some(&b"ordered"[..])), (second.attempt(), second.checkpoint()));
    second.complete(response(1)).unwrap();
}

#[test]
fn cancelled_record_expires_after_the_ttl() {
    let [one, two] = processes(|table| table.ttl(SHORT).lease(SHORT));
    let first = one.request("k").fingerprint("a").begin().lead();
    first.set_checkpoint(b"ordered").unwrap();
    first.cancel().unwrap();
    pass(SHORT);
    assert!(two.look_up("k").unwrap().is_none());
    let other = two.request("k").fingerprint("b").begin().lead();
    assert_eq!((1, None), (other.attempt(), other.checkpoint()));
    other.complete(response(1)).unwrap();
}

#[test]
fn zero_ttl_retains_the_checkpoint_for_a_follower() {
    let [one] = processes(|table| table.ttl(Duration::ZERO));
    let first = one.begin("k").lead();
    first.set_checkpoint(b"ordered").unwrap();
    thread::scope(|scope| {
        let follower = follow(scope, &one, "k");
        first.cancel().unwrap();
        let second = follower.join().unwrap().lead();
        assert_eq!((2, Some(&b"ordered"[..])), (second.attempt(), second.checkpoint()));
        second.complete(response(1)).unwrap();
    });
}

#[test]
fn zero_ttl_retains_the_checkpoint_of_a_lost_lead() {
    // The record must outlast the lease by a margin that suffices on a loaded machine.
    let [one, two] = processes(|table| short_lease(table).lease(SHORT * 10).ttl(Duration::ZERO));
    let late = one.begin("k").lead();
    late.set_checkpoint(b"ordered").unwrap();
    let second = two.begin_waiting("k").lead();
    assert_eq!((2, Some(&b"ordered"[..])), (second.attempt(), second.checkpoint()));
    drop(late);
}

#[test]
fn withdrawn_takeover_retains_the_checkpoint() {
    let [one, two] = processes(default_options);
    let first = one.request("k").fingerprint("a").begin().lead();
    first.set_checkpoint(b"ordered").unwrap();
    first.abandon().unwrap();
    one.flaky.next(Operation::Claim, Fault::LoseReply);
    assert_eq!(ErrorKind::Store, kind(one.request("k").fingerprint("a").begin()));
    one.flaky.wait_ended(Operation::Withdraw, 1);
    let other = two.request("k").fingerprint("b").timeout(Duration::ZERO).begin();
    assert_eq!(ErrorKind::Mismatch, kind(other));
    let next = two.request("k").fingerprint("a").begin().lead();
    assert_eq!(Some(&b"ordered"[..]), next.checkpoint());
    assert_eq!(2, next.attempt(), "nobody led in between");
}

#[test]
fn failed_checkpoint_is_retried() {
    let [one, two] = processes(default_options);
    let lead = one.begin("k").lead();
    one.flaky.next(Operation::Checkpoint, Fault::Fail);
    one.flaky.next(Operation::Checkpoint, Fault::LoseReply);
    lead.set_checkpoint(b"ordered").unwrap();
    assert_eq!(3, one.flaky.ended(Operation::Checkpoint));
    drop(lead);
    assert_eq!(Some(&b"ordered"[..]), two.begin("k").lead().checkpoint());
}

#[test]
fn oversized_checkpoint_is_rejected() {
    let [one] = processes(|table| table.max_response_len(8));
    let lead = one.begin("k").lead();
    lead.set_checkpoint(b"12345678").unwrap();
    let refused = error(lead.set_checkpoint(b"123456789"));
    assert_eq!(ErrorKind::TooLarge, refused.kind());
    assert!(refused.to_string().contains("max_response_len is 8"), "{refused}");
    drop(lead);
    assert_eq!(Some(&b"12345678"[..]), one.begin("k").lead().checkpoint());
}
