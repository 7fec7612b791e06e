//! How long responses are replayed. Followers get a response however short its TTL is.

use std::thread;
use std::time::{Duration, Instant};

use onceflight::ErrorKind;

use crate::support::*;

#[test]
fn zero_ttl_response_is_shared() {
    for ttl in [Duration::ZERO, Duration::from_millis(1)] {
        let [one, two] = processes(|table| table.ttl(ttl));
        let lead = one.begin("k").lead();
        thread::scope(|scope| {
            let here = follow(scope, &one, "k");
            let there = watch(scope, &two, "k");
            let behind = follow(scope, &two, "k");
            lead.complete(response(1)).unwrap();
            pass(ttl);
            for waiting in [here, there, behind] {
                assert_eq!(1, waiting.join().unwrap().shared());
            }
        });
        assert_eq!(1, two.begin_now("k").lead().attempt());
    }
}

/// Such a response looks like a forgotten one, but repeating the work could charge a declined card.
#[test]
fn last_remote_follower_shares_a_zero_ttl_response() {
    let [one, two] = processes(default_options);
    let lead = one.begin("k").lead();
    thread::scope(|scope| {
        let first = watch(scope, &two, "k");
        two.flaky.wait_ended(Operation::Claim, 2);
        let last = follow(scope, &two, "k");
        lead.complete_for(response(1), Duration::ZERO).unwrap();
        for waiting in [first, last] {
            assert_eq!(1, waiting.join().unwrap().shared());
        }
    });
}

#[test]
fn slow_watcher_gets_an_expired_response() {
    let [one, two] = processes(default_options);
    let lead = one.begin("k").lead();
    thread::scope(|scope| {
        two.flaky.set_listener_mode(ListenerMode::Disconnected);
        let watcher = watch(scope, &two, "k");
        let gate = two.flaky.hold_next(Operation::Claim);
        gate.wait_arrived(1);
        lead.complete_for(response(1), Duration::ZERO).unwrap();
        pass(SHORT);
        assert_eq!(0, one.purge(10).unwrap());
        assert!(one.look_up("k").unwrap().is_none());
        gate.open();
        assert_eq!(1, watcher.join().unwrap().shared());
    });
}

#[test]
fn completing_leader_decides_the_ttl() {
    let [one, two] = processes(|table| table.ttl(LONG));
    let left = |key| two.record(key).expires_in.unwrap();
    one.begin("table").lead().complete(response(1)).unwrap();
    assert!(left("table") > LONG / 2);
    one.request("request").ttl(LONG * 10).begin().lead().complete(response(1)).unwrap();
    assert!(left("request") > LONG * 9);
    let lead = one.request("lead").ttl(LONG * 10).begin().lead();
    lead.complete_for(response(1), LONG * 100).unwrap();
    assert!(left("lead") > LONG * 99);
    one.request("ever").begin().lead().complete_for(response(1), Duration::MAX).unwrap();
    assert_eq!(None, two.record("ever").expires_in);

    let first = one.request("promoted").ttl(Duration::ZERO).begin().lead();
    thread::scope(|scope| {
        let follower = follow(scope, &one, "promoted");
        first.cancel().unwrap();
        follower.join().unwrap().lead().complete(response(2)).unwrap();
    });
    assert_eq!(2, two.begin("promoted").replayed());
}

#[test]
fn ttl_starts_at_completion() {
    let [one, two] = processes(|table| table.ttl(LONG));
    let lead = one.begin("k").lead();
    pass(SHORT);
    let completed = Instant::now();
    lead.complete(response(1)).unwrap();
    let left = two.record("k").expires_in.unwrap();
    assert!(left + completed.elapsed() >= LONG);
}

#[test]
fn lost_lead_expires_after_its_ttl() {
    let [one, two] = processes(|table| short_lease(table).ttl(SHORT));
    let late = one.request("k").fingerprint("a").begin().lead();
    late.set_checkpoint(b"half").unwrap();
    pass(SHORT * 2);
    let next = two.request("k").fingerprint("b").timeout(Duration::ZERO).begin().lead();
    assert_eq!((1, None), (next.attempt(), next.checkpoint()));
    assert!(next.fence() > late.fence());
    assert_eq!(ErrorKind::Stale, kind(late.complete(response(1))));
}
