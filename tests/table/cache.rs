//! `get`, `insert` and `clear`.

use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::Duration;

use onceflight::{DedupTable, ErrorKind};

use crate::support::*;

fn caching() -> Table {
    Table::builder().completed_ttl(LONG).build()
}

#[test]
fn get_neither_waits_nor_leads() {
    let table = caching();
    assert_eq!((table.get("k"), table.stats().leads), (Ok(None), 0));
    let lead = table.begin("k").lead();
    assert_eq!((table.get("k"), table.stats().waiting), (Ok(None), 0));
    lead.complete(1).unwrap();
    assert_eq!(table.get("k"), Ok(Some(1)));
    table.close();
    assert_eq!(kind(table.get("k")), ErrorKind::Closed);
    assert_eq!(kind(table.insert("k", 2)), ErrorKind::Closed);
}

#[test]
fn inserted_value_expires_and_turns_stale_like_a_computed_one() {
    let instant = Duration::from_nanos(1);
    let expiring = Table::builder().completed_ttl(instant).build();
    let stale = Table::builder().completed_ttl(instant).stale_for(LONG).build();
    expiring.insert("k", 1).unwrap();
    stale.insert("k", 1).unwrap();
    pass(SHORT);
    assert_eq!((expiring.get("k"), stale.get("k")), (Ok(None), Ok(Some(1))));
    let refresh = stale.begin("k").lead();
    assert_eq!(refresh.stale(), Some(1));
    refresh.complete(2).unwrap();
    assert_eq!((stale.get("k"), stale.stats().completed), (Ok(Some(2)), 1));
}

#[test]
fn insert_resolves_a_blocked_key_and_clear_releases_it() {
    let table = Table::builder().at_most_once().completed_ttl(LONG).build();
    drop((table.begin("paid").lead(), table.begin("unpaid").lead()));
    table.insert("paid", 1).unwrap();
    assert_eq!((table.begin("paid").replayed(), table.stats().in_flight), (1, 1));
    table.clear().unwrap();
    assert_eq!(table.begin("unpaid").lead().attempt(), 1);
}

#[test]
fn insert_rejects_a_value_that_cannot_be_cached() {
    let error = Table::new().insert("k", 1).unwrap_err();
    assert!(error.kind() == ErrorKind::Invalid && error.to_string().contains("completed_ttl"));

    let weight = |_: &String, value: &u64| usize::try_from(*value).unwrap();
    let table = Table::builder().completed_ttl(LONG).weigher(weight).max_bytes(10).build();
    table.insert("k", 10).unwrap();
    assert_eq!((kind(table.insert("k", 11)), table.get("k")), (ErrorKind::TooLarge, Ok(Some(10))));
}

#[test]
fn insert_evicts_only_when_the_table_would_overflow() {
    let weight = |_: &String, value: &u64| usize::try_from(*value).unwrap();
    let builder = Table::builder().completed_ttl(LONG).weigher(weight);
    let table = builder.max_completed(2).max_bytes(10).build();
    let contents = || (table.stats().completed, table.stats().completed_bytes);
    for (key, value) in [("a", 5), ("b", 5), ("a", 3), ("b", 7)] {
        table.insert(key, value).unwrap();
    }
    assert_eq!((contents(), table.stats().evictions), ((2, 10), 0));
    table.insert("b", 9).unwrap();
    assert_eq!((contents(), table.get("a"), table.get("b")), ((1, 9), Ok(None), Ok(Some(9))));
}

#[test]
fn clear_drops_every_value() {
    let live = LiveCount::default();
    let table = DedupTable::<u64, Counted>::builder().completed_ttl(LONG).build();
    (0..1000).for_each(|key| table.insert(&key, live.track(key)).unwrap());
    table.clear().unwrap();
    assert_eq!((live.alive(), table.stats().completed), (0, 0));
}

#[test]
fn no_insert_is_lost_to_a_concurrent_run() {
    let (table, done) = (caching(), AtomicBool::new(false));
    let lost = thread::scope(|scope| {
        scope.spawn(|| {
            while !done.load(Ordering::Relaxed) {
                table.run("k", || 0).unwrap();
            }
        });
        let is_lost = |value: &u64| {
            table.clear().unwrap();
            table.insert("k", *value).unwrap();
            table.get("k") != Ok(Some(*value))
        };
        let lost = (1..=500).filter(is_lost).count();
        done.store(true, Ordering::Relaxed);
        lost
    });
    assert_eq!(lost, 0);
}
