//! Closing a table, and dropping it.

use std::thread;
use std::time::Duration;

use onceflight::{DedupTable, ErrorKind};

use crate::support::*;

#[test]
fn closed_table_rejects_begins() {
    let table = Table::builder().completed_ttl(LONG).build();
    table.begin("done").lead().complete(1).unwrap();
    table.close();
    table.close();
    for key in ["done", "new"] {
        assert_eq!(ErrorKind::Closed, kind(table.begin(key)));
        assert_eq!(ErrorKind::Closed, kind(table.begin_timeout(key, Duration::ZERO)));
        assert_eq!(ErrorKind::Closed, kind(table.try_begin(key)));
        assert_eq!(ErrorKind::Closed, kind(table.run(key, || unreachable!())));
    }
}

#[test]
fn close_wakes_every_waiter() {
    let table = Table::new();
    let [plain, detached, cancelled] = ["a", "b", "c"].map(|key| table.begin(key).lead());
    let mut object = follower(table.try_begin("a"));
    object.receiver();
    let mut offered = follower(table.try_begin("c"));
    offered.receiver();
    thread::scope(|scope| {
        let waiters: Vec<_> = ["a", "a", "b", "c"]
            .into_iter()
            .map(|key| scope.spawn(|| kind(table.begin_timeout(key, MAX_WAIT))))
            .collect();
        wait_for_followers(&table, 6);
        table.forget("b").unwrap();
        cancelled.cancel().unwrap();
        table.close();
        for waiter in waiters {
            assert_eq!(ErrorKind::Closed, waiter.join().unwrap());
        }
    });
    for mut follower in [object, offered] {
        follower.receiver().recv_timeout(MAX_WAIT).unwrap();
        assert_eq!(ErrorKind::Closed, kind(follower.wait()));
    }
    let stats = table.stats();
    // The offered flight has no leader and is removed. The other two can still settle.
    assert_eq!((0, 2), (stats.waiting, stats.in_flight));
    plain.complete(1).unwrap();
    detached.complete(1).unwrap();
    assert_eq!(0, table.stats().in_flight);
}

#[test]
fn leads_settle_after_close() {
    let table = Table::builder().completed_ttl(LONG).build();
    let [first, second, third, fourth, fifth] =
        ["a", "b", "c", "d", "e"].map(|key| table.begin(key).lead());
    table.close();
    first.renew(LONG).unwrap();
    first.set_checkpoint(b"late").unwrap();
    first.complete(1).unwrap();
    second.cancel().unwrap();
    third.decline().unwrap();
    fourth.complete_for(1, LONG).unwrap();
    fifth.abandon().unwrap();
    // A closed table caches nothing, because no caller could receive it.
    assert_eq!(0, table.stats().completed);
    assert_eq!(0, table.stats().stale);
}

#[test]
fn close_frees_memory() {
    let live = LiveCount::default();
    let table: DedupTable<Counted, Counted> = DedupTable::builder().completed_ttl(LONG).build();
    for id in 0..20 {
        table.begin(&live.track(id)).lead().complete(live.track(id)).unwrap();
    }
    drop(table.begin(&live.track(20)).lead());
    assert_eq!(41, live.alive());
    table.close();
    assert_eq!(0, live.alive());
    let stats = table.stats();
    assert_eq!((0, 0, 0), (stats.completed, stats.completed_bytes, stats.in_flight));
    assert_eq!(0, stats.evictions);
}

#[test]
fn drop_frees_memory_including_lost_flights() {
    let live = LiveCount::default();
    let table: DedupTable<Counted, Counted> = DedupTable::builder().completed_ttl(LONG).build();
    table.begin(&live.track(1)).lead().complete(live.track(1)).unwrap();
    drop(table.begin(&live.track(2)).lead());
    std::mem::forget(table.begin(&live.track(3)).lead());
    std::mem::forget(table.request(&live.track(4)).lease(LONG).begin().lead());
    assert_eq!(5, live.alive());
    drop(table);
    wait_until("the memory", || live.alive() == 0);
}

/// Dropping the last table stops the timer threads, and the next table restarts them.
#[test]
fn timer_threads_restart_with_next_table() {
    for _ in 0..30 {
        let table = Table::builder().completed_ttl(Duration::from_millis(1)).build();
        table.begin("k").lead().complete(1).unwrap();
        let late = table.request("l").lease(Duration::from_millis(1)).begin().lead();
        let lead = table.begin_timeout("l", MAX_WAIT).lead();
        wait_until("the window", || table.stats().completed == 0);
        lead.complete(1).unwrap();
        drop(late);
    }
}

#[test]
fn close_races_with_begins() {
    for _ in 0..50 {
        let table = Table::new();
        thread::scope(|scope| {
            for _ in 0..4 {
                scope.spawn(|| {
                    loop {
                        match table.run("k", || 1) {
                            Ok(outcome) => assert_eq!(1, outcome.value),
                            Err(error) => break assert_eq!(ErrorKind::Closed, error.kind()),
                        }
                    }
                });
            }
            table.close();
        });
        let stats = table.stats();
        assert_eq!((0, 0), (stats.waiting, stats.in_flight));
    }
}
