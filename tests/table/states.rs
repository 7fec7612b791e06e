//! The state transitions of a key under the default policies. See `hold.rs` for the `Hold` policy.

use std::thread;
use std::time::Duration;

use onceflight::{Begin, DedupTable, ErrorKind, OnCancel, TryBegin};

use crate::support::*;

// ---- vacant ----

#[test]
fn begin_of_a_vacant_key_leads() {
    let table = Table::new();
    let lead = table.begin("k").lead();
    assert_eq!(1, lead.attempt());
    assert_eq!(1, table.stats().in_flight);
    lead.complete(1).unwrap();
}

#[test]
fn every_form_of_begin_leads_a_vacant_key() {
    let table = Table::new();
    table.begin("k").lead().complete(1).unwrap();
    table.begin_timeout("k", Duration::ZERO).lead().complete(1).unwrap();
    let Ok(TryBegin::Lead(lead)) = table.try_begin("k") else { panic!() };
    lead.complete(1).unwrap();
    assert_eq!(7, table.run("k", || 7).unwrap().value);
}

// ---- in flight ----

#[test]
fn begin_of_a_key_in_flight_waits_and_shares() {
    let table = Table::new();
    let lead = table.begin("k").lead();
    thread::scope(|scope| {
        let followers: Vec<_> =
            (0..4).map(|_| scope.spawn(|| table.begin_timeout("k", MAX_WAIT).shared())).collect();
        wait_for_followers(&table, 4);
        lead.complete(42).unwrap();
        for follower in followers {
            assert_eq!(42, follower.join().unwrap());
        }
    });
    assert_eq!(1, table.stats().leads);
}

#[test]
fn zero_timeout_begin_fails_immediately() {
    let table = Table::new();
    let lead = table.begin("k").lead();
    assert_eq!(ErrorKind::Timeout, kind(table.begin_timeout("k", Duration::ZERO)));
    lead.complete(1).unwrap();
}

#[test]
fn completion_without_a_ttl_leaves_the_key_vacant() {
    let table = Table::new();
    table.begin("k").lead().complete(1).unwrap();
    let stats = table.stats();
    assert_eq!((0, 0), (stats.in_flight, stats.completed));
    let again = table.begin("k").lead();
    assert_eq!(1, again.attempt());
    again.complete(2).unwrap();
}

#[test]
fn completion_with_a_ttl_is_replayed() {
    let table = Table::builder().completed_ttl(LONG).build();
    table.begin("k").lead().complete(1).unwrap();
    assert_eq!(1, table.begin("k").replayed());
    let Ok(TryBegin::Replayed(1)) = table.try_begin("k") else { panic!() };
    let stats = table.stats();
    assert_eq!((0, 1), (stats.in_flight, stats.completed));
}

#[test]
fn completion_overrides_ttl() {
    let table = Table::builder().completed_ttl(LONG).build();
    table.begin("k").lead().complete_for(1, Duration::ZERO).unwrap();
    table.begin("k").lead().cancel().unwrap();

    let table = Table::new();
    table.begin("k").lead().complete_for(1, LONG).unwrap();
    assert_eq!(1, table.begin("k").replayed());
}

#[test]
fn request_overrides_ttl() {
    let table = Table::new();
    table.request("k").ttl(LONG).begin().lead().complete(1).unwrap();
    assert_eq!(1, table.begin("k").replayed());
}

#[test]
fn ttl_of_completing_leader_applies() {
    let table = Table::new();
    let first = table.request("k").ttl(LONG).begin().lead();
    let mut second = follower(table.try_begin("k"));
    first.cancel().unwrap();
    second.wait_timeout(MAX_WAIT).lead().complete(1).unwrap();
    assert_eq!(0, table.stats().completed);
}

#[test]
fn cancel_promotes_first_follower() {
    let table = Table::new();
    let first = table.begin("k").lead();
    let fence = first.fence();
    thread::scope(|scope| {
        let follower = scope.spawn(|| {
            let lead = table.begin_timeout("k", MAX_WAIT).lead();
            assert_eq!(2, lead.attempt());
            assert!(lead.fence() > fence);
            lead.complete(1).unwrap();
        });
        wait_for_followers(&table, 1);
        first.cancel().unwrap();
        follower.join().unwrap();
    });
    assert_eq!(1, table.stats().promotions);
}

#[test]
fn cancel_may_fail_all_followers() {
    let table: Table = DedupTable::builder().on_cancel(OnCancel::FailAll).build();
    let lead = table.begin("k").lead();
    thread::scope(|scope| {
        let followers: Vec<_> =
            (0..3).map(|_| scope.spawn(|| kind(table.begin_timeout("k", MAX_WAIT)))).collect();
        wait_for_followers(&table, 3);
        lead.cancel().unwrap();
        for follower in followers {
            assert_eq!(ErrorKind::Cancelled, follower.join().unwrap());
        }
    });
    assert_eq!(1, table.begin("k").lead().attempt());
}

/// This lets followers receive a value that must not be cached.
#[test]
fn cancel_with_and_abandon_with_share_a_value() {
    for (cancels, attempt) in [(true, 1), (false, 2)] {
        let table: Table = DedupTable::builder().completed_ttl(LONG).build();
        let lead = table.begin("k").lead();
        thread::scope(|scope| {
            let followers: Vec<_> = (0..3)
                .map(|_| scope.spawn(|| table.begin_timeout("k", MAX_WAIT).shared()))
                .collect();
            wait_for_followers(&table, 3);
            if cancels { lead.cancel_with(7) } else { lead.abandon_with(7) }.unwrap();
            for follower in followers {
                assert_eq!(7, follower.join().unwrap());
            }
        });
        assert_eq!(0, table.stats().completed);
        assert_eq!(attempt, table.begin("k").lead().attempt());
    }
}

#[test]
fn abandon_promotes_first_follower() {
    let table = Table::new();
    let first = table.begin("k").lead();
    thread::scope(|scope| {
        let follower = scope.spawn(|| {
            let lead = table.begin_timeout("k", MAX_WAIT).lead();
            assert_eq!(2, lead.attempt());
            lead.complete(1).unwrap();
        });
        wait_for_followers(&table, 1);
        first.abandon().unwrap();
        follower.join().unwrap();
    });
    let stats = table.stats();
    assert_eq!((1, 0), (stats.takeovers, stats.promotions));
}

#[test]
fn next_begin_takes_over_abandoned_flight() {
    let table = Table::new();
    let first = table.begin("k").lead();
    let fence = first.fence();
    first.abandon().unwrap();
    assert_eq!(0, table.stats().in_flight);
    let second = table.begin("k").lead();
    assert_eq!(2, second.attempt());
    assert!(second.fence() > fence);
    second.complete(1).unwrap();
    assert_eq!(1, table.begin("k").lead().attempt());
}

#[test]
fn a_dropped_lead_abandons() {
    let table = Table::new();
    drop(table.begin("k").lead());
    assert_eq!(2, table.begin("k").lead().attempt());
}

#[test]
fn decline_makes_all_followers_bypass() {
    let table = Table::builder().completed_ttl(LONG).build();
    let lead = table.begin("k").lead();
    thread::scope(|scope| {
        let followers: Vec<_> =
            (0..3).map(|_| scope.spawn(|| table.begin_timeout("k", MAX_WAIT))).collect();
        wait_for_followers(&table, 3);
        lead.decline().unwrap();
        for follower in followers {
            assert!(matches!(follower.join().unwrap(), Ok(Begin::Bypass)));
        }
    });
    let stats = table.stats();
    assert_eq!((3, 0, 0), (stats.bypassed, stats.in_flight, stats.completed));
    assert_eq!(1, table.begin("k").lead().attempt());
}

// ---- completed ----

// ---- fences ----

#[test]
fn fence_increases_across_leaders_and_flights() {
    let table: Table = DedupTable::builder().lease(Duration::ZERO).build();
    let mut last = 0;
    for round in 0..500 {
        let lead = table.begin("k").lead();
        assert!(lead.fence() > last, "round {round}");
        last = lead.fence();
        match round % 6 {
            0 => lead.complete(1).unwrap(),
            1 => lead.cancel().unwrap(),
            2 => lead.abandon().unwrap(),
            3 => lead.decline().unwrap(),
            // The lease has expired, so the next begin takes over while the old lead exists.
            4 => std::mem::forget(lead),
            _ => {
                table.forget("k").unwrap();
                lead.complete(1).unwrap();
            }
        }
    }
}

#[test]
fn lead_ids_are_unique_within_process() {
    let tables = [Table::new(), Table::new()];
    let mut ids: Vec<u64> = thread::scope(|scope| {
        let threads: Vec<_> = (0..4)
            .map(|number| {
                let table = &tables[number % 2];
                scope.spawn(move || {
                    (0..2_000)
                        .map(|i| {
                            let lead = table.begin(&format!("{number}-{}", i % 50)).lead();
                            let id = lead.fence();
                            lead.cancel().unwrap();
                            id
                        })
                        .collect::<Vec<_>>()
                })
            })
            .collect();
        threads.into_iter().flat_map(|thread| thread.join().unwrap()).collect()
    });
    let count = ids.len();
    ids.sort_unstable();
    ids.dedup();
    assert_eq!(count, ids.len());
}
