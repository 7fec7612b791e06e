//! `forget` removes a cached response or detaches a flight from its key.

use std::thread;
use std::time::Duration;

use onceflight::{Begin, DedupTable, ErrorKind, OnCancel};

use crate::support::*;

#[test]
fn forget_of_vacant_key_returns_false() {
    let table = Table::new();
    assert!(!table.forget("k").unwrap());
}

#[test]
fn forget_drops_cached_response() {
    let live = LiveCount::default();
    let table: DedupTable<u64, Counted> = DedupTable::builder().completed_ttl(LONG).build();
    table.begin(&1).lead().complete(live.track(1)).unwrap();
    assert_eq!(1, live.alive());
    assert!(table.forget(&1).unwrap());
    assert_eq!(0, live.alive());
    let stats = table.stats();
    assert_eq!((0, 0), (stats.completed, stats.evictions));
    assert!(!table.forget(&1).unwrap());
    assert_eq!(1, table.begin(&1).lead().attempt());
}

/// An expired response counts as absent even before it is swept. The first value's destructor
/// blocks the sweep.
#[test]
fn forget_ignores_expired_response() {
    struct Slow(crossbeam_channel::Sender<()>, crossbeam_channel::Receiver<()>);
    impl Drop for Slow {
        fn drop(&mut self) {
            let _ = self.0.send(());
            let _ = self.1.recv_timeout(MAX_WAIT);
        }
    }

    let (entered, reaping) = crossbeam_channel::unbounded();
    let (resume, may_go_on) = crossbeam_channel::unbounded::<()>();
    let slow: DedupTable<u64, Dropped> = DedupTable::new();
    let table = Table::builder().completed_ttl(SHORT).build();
    match slow.begin(&1).unwrap() {
        Begin::Lead(lead) => {
            let value = std::sync::Arc::new(Slow(entered, may_go_on));
            lead.complete_for(value, Duration::from_millis(1)).unwrap();
        }
        _ => panic!(),
    }
    reaping.recv_timeout(MAX_WAIT).unwrap();
    table.begin("k").lead().complete(1).unwrap();
    pass(SHORT);
    let forgotten = table.forget("k");
    drop(resume);
    assert!(!forgotten.unwrap());
}

#[test]
fn followers_of_a_detached_flight_still_get_its_outcome() {
    let table = Table::builder().completed_ttl(LONG).build();
    let lead = table.begin("k").lead();
    thread::scope(|scope| {
        let followers: Vec<_> =
            (0..3).map(|_| scope.spawn(|| table.begin_timeout("k", MAX_WAIT).shared())).collect();
        wait_for_followers(&table, 3);
        assert!(table.forget("k").unwrap());
        lead.complete(4).unwrap();
        for follower in followers {
            assert_eq!(4, follower.join().unwrap());
        }
    });
    // The detached flight's value is not cached.
    assert_eq!(0, table.stats().completed);
    assert_eq!(1, table.begin("k").lead().attempt());
}

#[test]
fn begin_after_forget_starts_new_flight() {
    let table = Table::builder().completed_ttl(LONG).build();
    let old = table.request("k").fingerprint(b"old").begin().lead();
    let mut old_follower = follower(table.request("k").fingerprint(b"old").try_begin());
    assert!(table.forget("k").unwrap());
    assert!(!table.forget("k").unwrap());
    let new = table.request("k").fingerprint(b"new").begin().lead();
    assert_eq!(1, new.attempt());
    assert!(new.fence() > old.fence());
    let mut new_follower = follower(table.request("k").fingerprint(b"new").try_begin());
    assert_eq!(2, table.stats().in_flight);
    // The leads settle independently, and only the new flight's value is cached.
    new.complete(2).unwrap();
    old.complete(1).unwrap();
    assert_eq!(1, old_follower.wait_timeout(MAX_WAIT).shared());
    assert_eq!(2, new_follower.wait_timeout(MAX_WAIT).shared());
    assert_eq!(2, table.request("k").fingerprint(b"new").begin().replayed());
    assert_eq!(0, table.stats().in_flight);
}

/// However a detached flight fails, its followers begin again and one of them leads.
#[test]
fn followers_of_a_detached_flight_that_fails_begin_again() {
    for on_cancel in [OnCancel::Promote, OnCancel::FailAll] {
        for cancels in [true, false] {
            let table: Table =
                DedupTable::builder().on_cancel(on_cancel).completed_ttl(LONG).build();
            let lead = table.request("k").fingerprint(b"f").begin().lead();
            thread::scope(|scope| {
                let followers: Vec<_> = (0..4)
                    .map(|_| {
                        scope.spawn(|| {
                            match table.request("k").fingerprint(b"f").timeout(MAX_WAIT).begin() {
                                Ok(Begin::Lead(lead)) => {
                                    assert_eq!(1, lead.attempt());
                                    lead.complete(5).unwrap();
                                    true
                                }
                                Ok(Begin::Shared(5) | Begin::Replayed(5)) => false,
                                other => panic!("{other:?}"),
                            }
                        })
                    })
                    .collect();
                wait_for_followers(&table, 4);
                table.forget("k").unwrap();
                if cancels {
                    lead.cancel().unwrap();
                } else {
                    drop(lead);
                }
                let joined = followers.into_iter().map(|follower| follower.join().unwrap());
                assert_eq!(1, joined.filter(|led| *led).count());
            });
            assert_eq!(5, table.request("k").fingerprint(b"f").begin().replayed());
            let stats = table.stats();
            assert_eq!((0, 0, 2), (stats.in_flight, stats.waiting, stats.leads));
        }
    }
}

#[test]
fn followers_that_begin_again_join_the_current_flight() {
    let table = Table::new();
    let old = table.begin("k").lead();
    let mut waiting = follower(table.try_begin("k"));
    waiting.receiver();
    table.forget("k").unwrap();
    let new = table.begin("k").lead();
    old.cancel().unwrap();
    waiting.receiver().recv_timeout(MAX_WAIT).unwrap();
    assert_eq!(ErrorKind::Timeout, kind(waiting.wait_timeout(Duration::ZERO)));
    assert_eq!(1, table.stats().waiting);
    new.complete(6).unwrap();
    waiting.receiver().recv_timeout(MAX_WAIT).unwrap();
    assert_eq!(6, waiting.wait_timeout(Duration::ZERO).shared());
}

#[test]
fn followers_that_begin_again_may_find_another_fingerprint() {
    let table = Table::new();
    let old = table.request("k").fingerprint(b"old").begin().lead();
    let mut waiting = follower(table.request("k").fingerprint(b"old").try_begin());
    table.forget("k").unwrap();
    let _new = table.request("k").fingerprint(b"new").begin().lead();
    old.cancel().unwrap();
    assert_eq!(ErrorKind::Mismatch, kind(waiting.wait_timeout(MAX_WAIT)));
}

/// A detached flight has no successor: its followers begin again, and its lead can still settle.
#[test]
fn expired_detached_flight_releases_followers_but_can_settle() {
    let table = Table::builder().completed_ttl(LONG).build();
    let late = table.request("k").lease(LONG).begin().lead();
    let mut waiting = follower(table.try_begin("k"));
    table.forget("k").unwrap();
    late.renew(SHORT).unwrap();
    let fresh = waiting.wait_timeout(MAX_WAIT).lead();
    assert_eq!((1, 2), (fresh.attempt(), table.stats().in_flight));
    late.renew(LONG).unwrap();
    late.complete(1).unwrap();
    assert_eq!((0, 1), (table.stats().completed, table.stats().in_flight));
    fresh.complete(2).unwrap();
    assert_eq!(2, table.begin("k").replayed());
}

/// Otherwise the follower and the next caller would both do the work.
#[test]
fn flight_forgotten_during_offer_gets_no_successor() {
    let table = Table::builder().completed_ttl(LONG).build();
    let lead = table.begin("k").lead();
    let mut offered = follower(table.try_begin("k"));
    let mut behind = follower(table.try_begin("k"));
    lead.cancel().unwrap();
    table.forget("k").unwrap();
    let next = table.begin("k").lead();
    for follower in [&mut offered, &mut behind] {
        assert_eq!(ErrorKind::Timeout, kind(follower.wait_timeout(SHORT)));
    }
    next.complete(3).unwrap();
    for mut follower in [offered, behind] {
        assert_eq!(3, follower.wait_timeout(MAX_WAIT).shared());
    }
}

#[test]
fn a_follower_dropped_with_the_offer_of_a_detached_flight_ends_it() {
    let table = Table::new();
    let lead = table.begin("k").lead();
    let offered = follower(table.try_begin("k"));
    let mut behind = follower(table.try_begin("k"));
    lead.cancel().unwrap();
    table.forget("k").unwrap();
    drop(offered);
    assert!(behind.wait_timeout(MAX_WAIT).is_ok());
    drop(behind);
    table.forget("k").unwrap();
    assert_eq!((0, 0), (table.stats().waiting, table.stats().in_flight));
}

#[test]
fn follower_keeps_deadline_when_it_begins_again() {
    let table = Table::new();
    let old = table.begin("k").lead();
    thread::scope(|scope| {
        let follower = scope.spawn(|| kind(table.begin_timeout("k", Duration::from_millis(300))));
        wait_for_followers(&table, 1);
        table.forget("k").unwrap();
        let _new = table.begin("k").lead();
        old.cancel().unwrap();
        assert_eq!(ErrorKind::Timeout, follower.join().unwrap());
    });
}
