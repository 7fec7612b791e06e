//! Leases, their renewal by heartbeats, and takeovers after they expire.

use std::thread;
use std::time::{Duration, Instant};

use onceflight::idempotency::{Begin, Lead};
use onceflight::{ErrorKind, OnLeaseExpired};

use crate::support::*;

/// Returns a superseded lead and its successor.
fn overtaken<'t>(one: &'t Process, two: &'t Process, key: &str) -> [Lead<'t>; 2] {
    let late = one.begin(key).lead();
    let successor = two.request(key).timeout(MAX_WAIT).lease(LONG).begin().lead();
    assert_eq!(2, successor.attempt());
    [late, successor]
}

#[test]
fn heartbeat_renews_after_a_quarter_of_the_lease() {
    let [one, two] = processes(|table| table.lease(HEARTBEAT_LEASE));
    let gate = one.flaky.hold_next(Operation::Renew);
    let start = Instant::now();
    let leads = ["k", "l"].map(|key| one.begin(key).lead());
    gate.wait_arrived(1);
    assert!(start.elapsed() >= HEARTBEAT_LEASE / 4);
    assert_ne!(Some(Duration::ZERO), one.record("k").lease_left);
    gate.open();
    one.flaky.wait_ended(Operation::Renew, 6);
    assert!(start.elapsed() >= HEARTBEAT_LEASE / 4 * 3);
    for key in ["k", "l"] {
        assert_eq!(ErrorKind::Timeout, kind(two.begin_now(key)));
    }
    for lead in leads {
        assert_eq!(1, lead.attempt());
        lead.complete(response(1)).unwrap();
    }
}

#[test]
fn short_lease_is_renewed_among_longer_ones() {
    let [one] = processes(|table| table.lease(HEARTBEAT_LEASE));
    let awake = one.begin("k").lead();
    one.flaky.wait_ended(Operation::Renew, 1);
    awake.complete(response(1)).unwrap();
    let long = one.request("l").lease(LONG).begin().lead();
    let short = one.begin("m").lead();
    one.flaky.wait_ended(Operation::Renew, 2);
    for lead in [long, short] {
        lead.complete(response(1)).unwrap();
    }
}

#[test]
fn failed_heartbeat_is_retried() {
    let [one, two] = processes(|table| table.lease(HEARTBEAT_LEASE));
    one.flaky.next(Operation::Renew, Fault::Fail);
    let second = one.flaky.hold_next(Operation::Renew);
    let start = Instant::now();
    let lead = one.begin("k").lead();
    // At 1/4, 3/8, and 5/8 of the lease.
    second.wait_arrived(1);
    assert_ne!(Some(Duration::ZERO), one.record("k").lease_left);
    second.open();
    one.flaky.wait_ended(Operation::Renew, 3);
    assert!(start.elapsed() >= HEARTBEAT_LEASE / 8 * 5);
    assert_eq!(ErrorKind::Timeout, kind(two.begin_now("k")));
    lead.complete(response(1)).unwrap();
}

#[test]
fn hung_heartbeat_does_not_delay_other_leads() {
    let [one, two] = processes(|table| table.lease(HEARTBEAT_LEASE));
    let gate = one.flaky.hold_next(Operation::Renew);
    let leads = ["k", "l", "m"].map(|key| one.begin(key).lead());
    gate.wait_arrived(1);
    one.flaky.wait_ended(Operation::Renew, 7);
    for key in ["k", "l", "m"] {
        assert_eq!(ErrorKind::Timeout, kind(two.begin_now(key)));
    }
    for lead in leads {
        lead.complete(response(1)).unwrap();
    }
}

#[test]
fn lead_granted_during_a_heartbeat_is_renewed() {
    let [one] = processes(|table| table.lease(HEARTBEAT_LEASE * 2));
    let [slow, next] = [(); 2].map(|()| one.flaky.hold_next(Operation::Renew));
    let long = one.request("k").lease(HEARTBEAT_LEASE * 4).begin().lead();
    let claim = one.flaky.hold_next(Operation::Claim);
    thread::scope(|scope| {
        let short = scope.spawn(|| one.begin("l").lead());
        claim.wait_arrived(1);
        // The heartbeat is delayed for a quarter of its lease. By then the other lead, which was
        // claimed earlier, is due.
        slow.wait_arrived(1);
        claim.open();
        let short = short.join().unwrap();
        next.wait_arrived(1);
        assert_eq!(0, one.flaky.ended(Operation::Renew));
        next.open();
        slow.open();
        short.complete(response(1)).unwrap();
    });
    long.complete(response(1)).unwrap();
}

#[test]
fn heartbeats_stop_after_settlement() {
    let [one] = processes(|table| table.lease(SHORT));
    let settles: [fn(Lead<'_>); 5] = [
        |lead| lead.complete(response(1)).unwrap(),
        |lead| lead.cancel().unwrap(),
        |lead| lead.abandon().unwrap(),
        |lead| lead.decline().unwrap(),
        |lead| drop(lead),
    ];
    for (number, settle) in settles.into_iter().enumerate() {
        let renewals = one.flaky.ended(Operation::Renew);
        let lead = one.begin(format!("k{number}")).lead();
        one.flaky.wait_ended(Operation::Renew, renewals + 1);
        settle(lead);
        // One heartbeat may still be in transit, but no other may follow.
        wait_until("the heart's end", || {
            let renewals = one.flaky.begun(Operation::Renew);
            pass(SHORT * 3);
            renewals == one.flaky.begun(Operation::Renew)
        });
    }
}

#[test]
fn heartbeats_stop_after_max_lead() {
    let [one, two] = processes(|table| table.lease(SHORT * 5).max_lead(SHORT * 10));
    let late = one.begin("k").lead();
    one.flaky.wait_ended(Operation::Renew, 1);
    thread::scope(|scope| {
        // On a loaded machine, the lease may end before the local caller has joined the queue.
        let [here, there] = [&one, &two].map(|process| {
            scope.spawn(|| process.request("k").lease(LONG).timeout(MAX_WAIT).begin())
        });
        // One follower takes over and completes, and the other gets its response.
        for waiting in [here, there] {
            scope.spawn(|| match waiting.join().unwrap() {
                Ok(Begin::Lead(lead)) => {
                    lead.complete(response(2)).unwrap();
                }
                other => assert_eq!(2, other.status()),
            });
        }
    });
    assert_eq!(ErrorKind::Stale, kind(late.complete(response(1))));
}

#[test]
fn no_heartbeat_is_sent_if_disabled_or_the_lease_is_infinite() {
    let [one] = processes(short_lease);
    let late = one.begin("k").lead();
    let endless = one.request("l").lease(Duration::MAX).begin().lead();
    assert_eq!(None, one.record("l").lease_left);
    assert_eq!(2, one.begin_waiting("k").lead().attempt());
    assert_eq!(ErrorKind::Timeout, kind(one.begin_now("l")));
    assert_eq!(0, one.flaky.begun(Operation::Renew));
    endless.complete(response(1)).unwrap();
    drop(late);
}

#[test]
fn local_follower_takes_over_an_expired_lease() {
    let [one] = processes(short_lease);
    let late = one.begin("k").lead();
    let successor = one.begin_waiting("k").lead();
    assert_eq!(2, successor.attempt());
    assert!(successor.fence() > late.fence());
    assert_eq!(1, one.stats().takeovers);
    drop((late, successor));
}

#[test]
fn superseded_completion_returns_the_response() {
    let [one, two] = processes(short_lease);
    let [late, successor] = overtaken(&one, &two, "k");
    let refused = late.complete(response(1)).unwrap_err();
    assert_eq!(ErrorKind::Stale, refused.error.kind());
    assert_eq!(response(1), refused.response);
    assert!(refused.lead.is_none());
    successor.complete(response(2)).unwrap();
    assert_eq!(2, one.begin("k").replayed());
}

#[test]
fn every_operation_of_a_superseded_lead_is_stale() {
    let [one, two] = processes(short_lease);
    let operations: [fn(Lead<'_>) -> ErrorKind; 6] = [
        |lead| kind(lead.renew(LONG)),
        |lead| kind(lead.set_checkpoint(b"late")),
        |lead| kind(lead.complete_for(response(1), LONG)),
        |lead| kind(lead.cancel()),
        |lead| kind(lead.abandon()),
        |lead| kind(lead.decline()),
    ];
    for (number, operation) in operations.into_iter().enumerate() {
        let key = format!("k{number}");
        let [late, successor] = overtaken(&one, &two, &key);
        assert_eq!(ErrorKind::Stale, operation(late), "operation {number}");
        let record = one.record(&key);
        assert_eq!((successor.fence(), 2, None), (record.epoch, record.attempt, record.checkpoint));
        assert!(record.lease_left.unwrap() > SHORT);
        successor.complete(response(2)).unwrap();
        // The response is shared if the expired flight is just being passed on.
        assert_eq!(2, one.begin(&key).status());
    }
}

#[test]
fn dropping_a_superseded_lead_does_not_affect_its_successor() {
    let [one, two] = processes(short_lease);
    let [late, successor] = overtaken(&one, &two, "k");
    drop(late);
    assert_eq!(ErrorKind::Timeout, kind(one.begin_now("k")));
    successor.complete(response(2)).unwrap();
}

#[test]
fn followers_of_a_superseded_lead_get_the_successors_response() {
    let [one, two] = processes(short_lease);
    let late = one.request("k").lease(LONG).begin().lead();
    thread::scope(|scope| {
        let follower = follow(scope, &one, "k");
        assert!(two.evict("k").unwrap());
        let successor = two.request("k").lease(LONG).begin().lead();
        assert_eq!(ErrorKind::Stale, kind(late.complete(response(1))));
        // The released follower queries the store like any other caller.
        one.flaky.wait_ended(Operation::Claim, 2);
        successor.complete(response(2)).unwrap();
        assert_eq!(2, follower.join().unwrap().shared());
    });
}

#[test]
fn expired_lead_renews_and_completes_without_a_takeover() {
    for policy in [OnLeaseExpired::TakeOver, OnLeaseExpired::Hold] {
        let [one, two] = processes(|table| short_lease(table).on_lease_expired(policy));
        let late = one.begin("k").lead();
        pass(SHORT);
        late.set_checkpoint(b"still here").unwrap();
        late.complete(response(1)).unwrap();
        assert_eq!(1, two.begin("k").replayed());

        let late = one.begin("l").lead();
        pass(SHORT);
        late.renew(LONG).unwrap();
        assert_eq!(ErrorKind::Timeout, kind(two.begin_now("l")));
        assert_eq!(ErrorKind::Timeout, kind(one.begin_now("l")));
        late.complete(response(1)).unwrap();
    }
}

#[test]
fn released_follower_gets_the_late_response() {
    let [one] = processes(short_lease);
    let late = one.request("k").lease(SHORT * 5).begin().lead();
    thread::scope(|scope| {
        let gate = one.flaky.hold_next(Operation::Claim);
        let follower = scope.spawn(|| one.begin_waiting("k"));
        gate.wait_arrived(1);
        late.complete(response(1)).unwrap();
        gate.open();
        assert_eq!(1, follower.join().unwrap().status());
    });
}

#[test]
fn heartbeat_does_not_undo_a_renewal() {
    let [one] = processes(|table| table.lease(HEARTBEAT_LEASE));
    let gate = one.flaky.hold_next(Operation::Renew);
    let lead = one.begin("k").lead();
    gate.wait_arrived(1);
    lead.renew(LONG).unwrap();
    gate.open();
    one.flaky.wait_ended(Operation::Renew, 2);
    // An extra renewal restores the lease immediately, before the next heartbeat.
    wait_until("the holder's own lease", || one.record("k").lease_left.unwrap() > HEARTBEAT_LEASE);
    lead.complete(response(1)).unwrap();
}

/// A heartbeat that is in transit would otherwise block the key for a whole lease.
#[test]
fn heartbeat_does_not_restore_an_abandoned_lease() {
    let settles: [fn(Lead<'_>); 2] = [|lead| drop(lead), |lead| lead.abandon().unwrap()];
    for settle in settles {
        let [one, two] = processes(|table| table.lease(HEARTBEAT_LEASE));
        let gate = one.flaky.hold_next(Operation::Renew);
        let lead = one.begin("k").lead();
        gate.wait_arrived(1);
        settle(lead);
        gate.open();
        one.flaky.wait_ended(Operation::Renew, 1);
        assert_eq!(2, two.begin_now("k").lead().attempt());
    }
}

#[test]
fn rejected_heartbeat_releases_the_followers() {
    let [one, two] = processes(|table| table.lease(HEARTBEAT_LEASE));
    let late = one.begin("k").lead();
    thread::scope(|scope| {
        let follower = follow(scope, &one, "k");
        assert!(two.evict("k").unwrap());
        let next = follower.join().unwrap().lead();
        assert_eq!(ErrorKind::Stale, kind(late.complete(response(1))));
        next.complete(response(2)).unwrap();
    });
}

#[test]
fn rejected_heartbeat_releases_the_followers_during_a_failing_completion() {
    let [one, two] =
        processes(|table| table.lease(HEARTBEAT_LEASE).store_timeout(HEARTBEAT_LEASE * 2));
    let late = one.begin("k").lead();
    for operation in [Operation::Complete, Operation::Read] {
        one.flaky.every(operation, Fault::Fail);
    }
    thread::scope(|scope| {
        let follower = follow(scope, &one, "k");
        assert!(two.evict("k").unwrap());
        // The heartbeat is due after half a lease, while the completion is being retried.
        let refused = late.complete(response(1)).unwrap_err();
        assert!(one.flaky.ended(Operation::Renew) >= 1);
        one.flaky.clear_faults();
        follower.join().unwrap().lead().complete(response(2)).unwrap();
        drop(refused);
    });
}

#[test]
fn heartbeat_restores_an_expired_lease() {
    let [one, two] = processes(|table| table.lease(SHORT * 5));
    one.flaky.every(Operation::Renew, Fault::Fail);
    let lead = one.begin("k").lead();
    pass(SHORT * 6);
    one.flaky.clear_faults();
    let failed = one.flaky.begun(Operation::Renew);
    one.flaky.wait_ended(Operation::Renew, failed + 2);
    wait_until("the lead is held again", || {
        two.record("k").lease_left.is_some_and(|left| !left.is_zero())
    });
    lead.complete(response(1)).unwrap();
    assert_eq!(1, two.begin("k").replayed());
}

#[test]
fn shortened_lease_releases_the_followers_sooner() {
    let [one, two] = processes(|table| table.heartbeat(false).lease(LONG));
    let late = one.begin("k").lead();
    thread::scope(|scope| {
        let follower = follow(scope, &one, "k");
        late.renew(SHORT).unwrap();
        assert_eq!(2, follower.join().unwrap().lead().attempt());
    });
    let late = one.begin("l").lead();
    thread::scope(|scope| {
        let watcher = watch(scope, &two, "l");
        late.renew(SHORT).unwrap();
        assert_eq!(2, watcher.join().unwrap().lead().attempt());
    });
}

#[test]
fn heartbeat_interval_has_a_minimum() {
    for lease in [Duration::ZERO, Duration::from_nanos(1)] {
        let [one] = processes(|table| table.lease(LONG));
        let start = Instant::now();
        let lead = one.begin("k").lead();
        match lead.renew(lease) {
            Ok(()) => {}
            Err(error) => assert_eq!(ErrorKind::Invalid, error.kind()),
        }
        pass(SHORT * 5);
        let renewals = one.flaky.begun(Operation::Renew);
        let pauses = start.elapsed().as_millis();
        assert!(renewals as u128 <= pauses + 2, "{renewals} in {pauses} ms");
        drop(lead);
    }
}

/// Heartbeats to the hung server could otherwise occupy all threads.
#[test]
fn hung_server_does_not_delay_heartbeats_to_other_servers() {
    let [one, two] = processes(|table| table.lease(HEARTBEAT_LEASE));
    one.flaky.hang("hung");
    let begin = |name: &str, count: usize| -> Vec<_> {
        (0..count).map(|number| one.begin(format!("{name} {number}")).lead()).collect()
    };
    let (hung, fine) = (begin("hung", 60), begin("fine", 10));
    // A caller that waits throughout would take over as soon as a lease expired.
    thread::scope(|scope| {
        let waits = |number| {
            let two = &two;
            scope.spawn(move || {
                kind(two.begin_timeout(format!("fine {number}"), HEARTBEAT_LEASE * 2))
            })
        };
        let waiting: Vec<_> = (0..fine.len()).map(waits).collect();
        for caller in waiting {
            assert_eq!(ErrorKind::Timeout, caller.join().unwrap());
        }
    });
    drop((hung, fine));
}
