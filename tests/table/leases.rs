//! Lease expiry, renewal and takeover.

use std::thread;
use std::time::{Duration, Instant};

use onceflight::{ErrorKind, Lead};

use crate::support::*;

/// Returns a superseded lead and its successor.
fn superseded_and_successor<'t>(table: &'t Table, key: &str) -> [Lead<'t, String, u64>; 2] {
    let late = table.request(key).lease(Duration::ZERO).begin().lead();
    let successor = table.request(key).lease(LONG).begin().lead();
    assert_eq!(2, successor.attempt());
    assert!(successor.fence() > late.fence());
    [late, successor]
}

#[test]
fn next_begin_takes_over_expired_lease() {
    let table = Table::builder().lease(SHORT).build();
    let late = table.begin("k").lead();
    pass(SHORT);
    assert_eq!(2, table.begin_timeout("k", Duration::ZERO).lead().attempt());
    assert_eq!(1, table.stats().takeovers);
    drop(late);
}

#[test]
fn follower_takes_over_expired_lease_without_another_call() {
    let table = Table::builder().lease(SHORT).build();
    let start = Instant::now();
    let late = table.begin("k").lead();
    let lead = table.request("k").lease(LONG).timeout(MAX_WAIT).begin().lead();
    assert!(start.elapsed() >= SHORT);
    assert_eq!(2, lead.attempt());
    lead.complete(2).unwrap();
    assert_eq!(ErrorKind::Stale, late.complete(1).unwrap_err().error.kind());
}

#[test]
fn superseded_lead_is_rejected_and_gets_its_value_back() {
    let table = Table::builder().completed_ttl(LONG).build();
    let [late, successor] = superseded_and_successor(&table, "k");
    let refused = late.complete(13).unwrap_err();
    assert_eq!((ErrorKind::Stale, 13), (refused.error.kind(), refused.value));
    assert!(refused.lead.is_none());
    successor.complete(42).unwrap();
    assert_eq!(42, table.begin("k").replayed());
}

#[test]
fn every_operation_of_superseded_lead_is_stale() {
    let table = Table::new();
    let [late, successor] = superseded_and_successor(&table, "k");
    assert_eq!(ErrorKind::Stale, kind(late.renew(LONG)));
    assert_eq!(ErrorKind::Stale, kind(late.checkpoint()));
    assert_eq!(ErrorKind::Stale, kind(late.set_checkpoint(b"late")));
    assert_eq!(None, successor.checkpoint().unwrap());
    assert_eq!(ErrorKind::Stale, kind(late.cancel()));
    let [late, _second] = superseded_and_successor(&table, "l");
    assert_eq!(ErrorKind::Stale, kind(late.abandon()));
    let [late, _third] = superseded_and_successor(&table, "m");
    assert_eq!(ErrorKind::Stale, kind(late.decline()));
    assert_eq!(6, table.stats().stale);
    successor.complete(1).unwrap();
}

#[test]
fn dropping_superseded_lead_does_not_affect_successor() {
    let table = Table::new();
    let [late, successor] = superseded_and_successor(&table, "k");
    thread::scope(|scope| {
        let follower = scope.spawn(|| table.begin_timeout("k", MAX_WAIT).shared());
        wait_for_followers(&table, 1);
        drop(late);
        successor.complete(42).unwrap();
        assert_eq!(42, follower.join().unwrap());
    });
}

#[test]
fn expired_lead_completes_unless_taken_over() {
    let table = Table::builder().lease(SHORT).completed_ttl(LONG).build();
    let late = table.begin("k").lead();
    pass(SHORT);
    late.complete(1).unwrap();
    assert_eq!(1, table.begin("k").replayed());
}

#[test]
fn renewal_keeps_a_waiting_follower_waiting() {
    let lease = Duration::from_millis(100);
    let table = Table::new();
    // A slow machine may miss the whole lease, in which case the test retries.
    wait_until("a renewal in time", || {
        let lead = table.request("k").lease(LONG).begin().lead();
        let mut waiting = follower(table.try_begin("k"));
        let start = Instant::now();
        lead.renew(lease).unwrap();
        let renewed = lead.renew(LONG);
        if start.elapsed() >= lease {
            return false;
        }
        renewed.unwrap();
        pass(lease);
        assert_eq!(ErrorKind::Timeout, kind(waiting.wait_timeout(SHORT)));
        lead.complete(1).unwrap();
        waiting.wait_timeout(MAX_WAIT).shared() == 1
    });
}

#[test]
fn renewal_to_a_shorter_lease_wakes_the_follower_sooner() {
    let table = Table::new();
    let late = table.request("k").lease(LONG).begin().lead();
    thread::scope(|scope| {
        let follower = scope.spawn(|| {
            table.request("k").timeout(MAX_WAIT).begin().lead().complete(2).unwrap();
        });
        wait_for_followers(&table, 1);
        late.renew(SHORT).unwrap();
        follower.join().unwrap();
    });
    assert_eq!(ErrorKind::Stale, late.complete(1).unwrap_err().error.kind());
}

#[test]
fn a_promoted_follower_leads_under_its_own_requests_lease() {
    let table = Table::new();
    let first = table.begin("k").lead();
    let mut second = follower(table.request("k").lease(SHORT).try_begin());
    first.cancel().unwrap();
    let late = second.wait_timeout(MAX_WAIT).lead();
    assert_eq!(3, table.begin_timeout("k", MAX_WAIT).lead().attempt());
    drop(late);
}

/// The successor needs its own timer, although one was already set for its predecessor.
#[test]
fn lease_of_promoted_leader_expires_for_followers() {
    let table = Table::builder().lease(LONG).build();
    let first = table.begin("k").lead();
    let mut second = follower(table.request("k").lease(SHORT).try_begin());
    let mut third = follower(table.try_begin("k"));
    first.cancel().unwrap();
    let late = second.wait_timeout(MAX_WAIT).lead();
    assert_eq!(3, third.wait_timeout(MAX_WAIT).lead().attempt());
    drop(late);
}

#[test]
fn lease_of_successor_expires_for_followers() {
    let table = Table::builder().lease(LONG).build();
    let first = table.begin("k").lead();
    let mut second = follower(table.request("k").lease(SHORT).try_begin());
    let mut third = follower(table.try_begin("k"));
    drop(first);
    let late = second.wait_timeout(MAX_WAIT).lead();
    assert_eq!(3, third.wait_timeout(MAX_WAIT).lead().attempt());
    drop(late);
}

#[test]
fn successive_expired_leases_are_each_taken_over() {
    let table = Table::builder().lease(SHORT).build();
    let first = table.request("k").lease(LONG).begin().lead();
    let mut followers: Vec<_> = (0..4).map(|_| follower(table.try_begin("k"))).collect();
    first.renew(SHORT).unwrap();
    let mut late = vec![first];
    for (number, follower) in followers.iter_mut().enumerate() {
        let lead = follower.wait_timeout(MAX_WAIT).lead();
        assert_eq!(number + 2, lead.attempt() as usize);
        late.push(lead);
    }
    late.pop().unwrap().complete(1).unwrap();
    for lead in late {
        assert_eq!(ErrorKind::Stale, kind(lead.cancel()));
    }
}

#[test]
fn heartbeat_extends_lease_up_to_max_lead() {
    let table = Table::builder().lease(SHORT).heartbeat(true).max_lead(LONG).build();
    let lead = table.begin("k").lead();
    pass(SHORT);
    assert_eq!(ErrorKind::Timeout, kind(table.begin_timeout("k", Duration::ZERO)));
    lead.complete(1).unwrap();

    let bounded = Duration::from_millis(60);
    let table = Table::builder().lease(SHORT).heartbeat(true).max_lead(bounded).build();
    let start = Instant::now();
    let late = table.begin("k").lead();
    assert_eq!(2, table.begin_timeout("k", MAX_WAIT).lead().attempt());
    assert!(start.elapsed() >= bounded);
    drop(late);
}
