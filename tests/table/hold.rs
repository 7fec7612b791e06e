//! The `Hold` policy, which blocks a key whose work may have taken effect.

use std::time::Duration;

use onceflight::{DedupTable, ErrorKind, OnLeaseExpired};

use crate::support::*;

fn hold() -> Table {
    DedupTable::builder().on_lease_expired(OnLeaseExpired::Hold).completed_ttl(LONG).build()
}

#[test]
fn abandoned_flight_blocks_its_key() {
    let table = hold();
    drop(table.begin("k").lead());
    assert_eq!(ErrorKind::Unknown, kind(table.begin("k")));
    assert_eq!(ErrorKind::Unknown, kind(table.begin_timeout("k", Duration::ZERO)));
    assert_eq!(ErrorKind::Unknown, kind(table.try_begin("k")));
    assert_eq!(ErrorKind::Unknown, kind(table.run("k", || unreachable!())));
    assert_eq!(1, table.stats().in_flight);
}

#[test]
fn lease_expiry_fails_followers_without_another_call() {
    let table = hold();
    let lead = table.request("k").lease(SHORT).begin().lead();
    assert_eq!(ErrorKind::Unknown, kind(table.begin_timeout("k", MAX_WAIT)));
    // The lead stays valid because no caller has recovered the key.
    lead.complete(1).unwrap();
    assert_eq!(1, table.begin("k").replayed());
}

#[test]
fn a_request_that_recovers_leads_the_next_attempt() {
    let table = hold();
    let first = table.begin("k").lead();
    first.set_checkpoint(b"half").unwrap();
    let fence = first.fence();
    drop(first);
    let lead = table.request("k").recover().begin().lead();
    assert_eq!(2, lead.attempt());
    assert!(lead.fence() > fence);
    assert_eq!(b"half", &*lead.checkpoint().unwrap().unwrap());
    // During the recovery, the key is in flight like any other.
    assert_eq!(ErrorKind::Timeout, kind(table.begin_timeout("k", Duration::ZERO)));
    lead.complete(7).unwrap();
    assert_eq!(7, table.begin("k").replayed());
}

#[test]
fn recovering_follower_leads_while_others_keep_waiting() {
    let table = hold();
    let lead = table.begin("k").lead();
    let mut plain = follower(table.try_begin("k"));
    let mut recovering = follower(table.request("k").recover().try_begin());
    drop(lead);
    assert_eq!(ErrorKind::Timeout, kind(plain.wait_timeout(Duration::ZERO)));
    let second = recovering.wait_timeout(MAX_WAIT).lead();
    assert_eq!(2, second.attempt());
    second.complete(3).unwrap();
    assert_eq!(3, plain.wait_timeout(MAX_WAIT).shared());
}

#[test]
fn recovering_follower_leads_after_lease_expiry() {
    let table = hold();
    let late = table.request("k").lease(SHORT).begin().lead();
    let lead = table.request("k").recover().lease(LONG).timeout(MAX_WAIT).begin().lead();
    assert_eq!(2, lead.attempt());
    assert_eq!(ErrorKind::Stale, late.complete(1).unwrap_err().error.kind());
    lead.complete(2).unwrap();
}

#[test]
fn expired_leader_can_still_cancel() {
    let table = hold();
    let old = table.request("k").lease(Duration::ZERO).begin().lead();
    assert_eq!(ErrorKind::Unknown, kind(table.begin("k")));
    old.cancel().unwrap();
    assert_eq!(1, table.begin("k").lead().attempt());
}

#[test]
fn renewal_ends_the_unknown_state() {
    let table = hold();
    let lead = table.request("k").lease(Duration::ZERO).begin().lead();
    assert_eq!(ErrorKind::Unknown, kind(table.begin("k")));
    lead.renew(LONG).unwrap();
    assert_eq!(ErrorKind::Timeout, kind(table.begin_timeout("k", Duration::ZERO)));
    lead.complete(1).unwrap();
}

/// An expired offer to a recovering follower does not resolve the lost attempt, so only another
/// recovering request may lead.
#[test]
fn expired_recovery_offer_still_requires_recover() {
    let offer = Duration::from_millis(1);
    let table: Table = DedupTable::builder()
        .on_lease_expired(OnLeaseExpired::Hold)
        .completed_ttl(LONG)
        .offer(offer)
        .build();
    let lead = table.begin("k").lead();
    let recovering = follower(table.request("k").recover().try_begin());
    drop(lead);
    wait_until("the offer lapses", || {
        match kind(table.begin_timeout("k", Duration::ZERO)) {
            // The offer is still pending.
            ErrorKind::Timeout => false,
            kind => kind == ErrorKind::Unknown,
        }
    });
    assert_eq!(2, table.request("k").recover().begin().lead().attempt());
    drop(recovering);
}

/// The leader's cancellation still counts if the promoted follower is slow to accept.
#[test]
fn offer_after_cancel_does_not_block_the_key() {
    let table = hold();
    let lead = table.begin("k").lead();
    let mut offered = follower(table.request("k").lease(SHORT).try_begin());
    lead.cancel().unwrap();
    pass(SHORT);
    assert_eq!(ErrorKind::Timeout, kind(table.begin_timeout("k", Duration::ZERO)));
    assert_eq!(2, offered.wait_timeout(MAX_WAIT).lead().attempt());
}

/// Reclaiming the flight would let the next caller repeat work that may still be running.
#[test]
fn expired_leader_is_not_reclaimed() {
    let table = Table::builder()
        .on_lease_expired(OnLeaseExpired::Hold)
        .completed_ttl(LONG)
        .max_in_flight(1)
        .build();
    let late = table.request("a").lease(Duration::ZERO).begin().lead();
    assert_eq!(ErrorKind::Overloaded, kind(table.begin("b")));
    assert_eq!(ErrorKind::Unknown, kind(table.begin("a")));
    late.complete(1).unwrap();
    table.begin("b").lead().complete(2).unwrap();
}
