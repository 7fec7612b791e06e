//! Requests that exceed a limit are rejected, with an error that names the remedy.

use std::thread;
use std::time::Duration;

use onceflight::idempotency::{Begin, Builder};
use onceflight::store::Response;
use onceflight::{Error, ErrorKind, IdempotencyTable};

use crate::support::*;

#[track_caller]
fn assert_error(refused: &Error, kind: ErrorKind, words: &[&str]) {
    assert_eq!(kind, refused.kind());
    for word in words {
        assert!(refused.to_string().contains(word), "no {word:?} in {refused:?}");
    }
}

#[test]
fn keys_in_flight_are_limited() {
    let [one] = processes(|table| table.max_in_flight(2));
    for _ in 0..3 {
        let leads = ["a", "b"].map(|key| one.request(key).ttl(Duration::ZERO).begin().lead());
        let refused = error(one.begin_now("c"));
        assert_error(&refused, ErrorKind::Overloaded, &["max_in_flight", "later"]);
        // A follower doesn't count towards the limit.
        assert_eq!(ErrorKind::Timeout, kind(one.begin_timeout("a", SHORT)));
        for lead in leads {
            lead.complete(response(1)).unwrap();
        }
    }
    one.begin("c").lead().complete(response(1)).unwrap();
    assert_eq!(3 + 6 - 2, one.flaky.begun(Operation::Claim));
}

#[test]
fn followers_per_key_are_limited() {
    let [one] = processes(|table| table.max_waiters(2));
    let lead = one.begin("k").lead();
    thread::scope(|scope| {
        let line = [follow(scope, &one, "k"), follow(scope, &one, "k")];
        assert_error(&error(one.begin("k")), ErrorKind::Overloaded, &["later"]);
        assert_eq!(ErrorKind::Timeout, kind(one.begin_now("k")));
        lead.complete(response(1)).unwrap();
        for follower in line {
            assert_eq!(1, follower.join().unwrap().shared());
        }
    });
}

#[test]
fn key_and_fingerprint_lengths_are_limited() {
    let [one] = processes(|table| table.max_key_len(4));
    one.request("1234").fingerprint("1234").begin().lead().cancel().unwrap();
    let calls = one.flaky.all_begun();
    assert_error(
        &error(one.begin("12345")),
        ErrorKind::TooLarge,
        &["key", "5", "max_key_len is 4"],
    );
    let refused = error(one.request("k").fingerprint("12345").begin());
    assert_error(&refused, ErrorKind::TooLarge, &["fingerprint", "5", "max_key_len is 4"]);
    assert_eq!(calls, one.flaky.all_begun());
    one.begin("").lead().cancel().unwrap();
}

#[test]
fn oversized_response_leaves_the_lead_live() {
    let [one, two] = processes(|table| table.max_response_len(4));
    let lead = one.begin("k").lead();
    let refused = lead.complete(Response::new(1, b"12345")).unwrap_err();
    assert_error(&refused.error, ErrorKind::TooLarge, &["5", "max_response_len is 4"]);
    assert_eq!(Response::new(1, b"12345"), refused.response);
    assert_eq!(0, one.flaky.begun(Operation::Complete));
    refused.lead.expect("it is live").complete(Response::new(1, b"1234")).unwrap();
    assert_eq!(b"1234", two.record("k").response.unwrap().data());
}

#[test]
fn any_status_and_body_round_trip() {
    let [one, two] = processes(default_options);
    let all: Vec<u8> = (0..=255).collect();
    for (key, made) in [
        ("all", Response::new(i32::MIN, &all)),
        ("empty", Response::new(0, b"")),
        ("large", Response::new(-1, &vec![7; 1 << 20])),
    ] {
        one.begin(key).lead().complete(made.clone()).unwrap();
        match two.begin(key).unwrap() {
            Begin::Replayed(response) => assert_eq!(made, response),
            other => panic!("{other:?}"),
        }
    }
}

#[test]
fn invalid_options_are_rejected() {
    let [one] = processes(default_options);
    let over = |setup: fn(Builder) -> Builder| {
        setup(IdempotencyTable::builder()).over(one.flaky.clone()).map(drop)
    };
    assert_error(&error(over(|table| table.lease(Duration::ZERO))), ErrorKind::Invalid, &["lease"]);
    let refused = error(over(|table| table.store_timeout(Duration::ZERO)));
    assert_error(&refused, ErrorKind::Invalid, &["store_timeout"]);
    let refused = error(one.request("k").lease(Duration::ZERO).begin());
    assert_error(&refused, ErrorKind::Invalid, &["lease"]);
    assert_eq!(0, one.flaky.all_begun());
}

#[test]
fn maximum_durations_do_not_overflow() {
    for ever in [Duration::MAX, Duration::from_nanos(u64::MAX)] {
        let [one, two] = processes(|table| table.ttl(ever).lease(ever).max_lead(ever));
        let lead = one.request("k").ttl(ever).lease(ever).timeout(ever).begin().lead();
        thread::scope(|scope| {
            let here = scope.spawn(|| one.begin_timeout("k", ever));
            let there = scope.spawn(|| two.begin_timeout("k", ever));
            wait_for_followers(&one, 1);
            lead.renew(ever).unwrap();
            lead.complete_for(response(1), ever).unwrap();
            assert_eq!(1, here.join().unwrap().status());
            assert_eq!(1, there.join().unwrap().status());
        });
    }
}

#[test]
fn maximum_store_timeout_does_not_overflow() {
    let [one] = processes(|table| table.store_timeout(Duration::MAX));
    let lead = one.begin("k").lead();
    assert_eq!(ErrorKind::Timeout, kind(one.begin_now("k")));
    lead.complete(response(1)).unwrap();
    assert_eq!(1, one.begin("k").replayed());
    assert!(one.forget("k").unwrap());
}
