//! Retention of flights whose leader was lost.

use onceflight::{DedupTable, ErrorKind};

use crate::support::*;

const KEYS: u64 = 3000;

#[test]
fn only_recent_lost_flights_are_retained_and_none_is_in_flight() {
    let live = LiveCount::default();
    let table = DedupTable::<Counted, u64>::new();
    let lose = |key| table.begin(&live.track(key)).lead().attempt();
    assert!((0..KEYS).all(|key| lose(key) == 1));
    assert_eq!((table.stats().in_flight, live.alive()), (0, 1024));
    assert_eq!((lose(KEYS - 1000), lose(0)), (2, 1));

    let successor = table.begin(&live.track(0)).lead();
    assert_eq!(table.stats().in_flight, 1);
    successor.complete(1).unwrap();
    assert_eq!(table.stats().in_flight, 0);
}

#[test]
fn key_that_keeps_failing_keeps_its_attempt_number() {
    let table = Table::new();
    assert!((1..=KEYS).all(|attempt| u64::from(table.begin("k").lead().attempt()) == attempt));
}

#[test]
fn blocked_keys_and_checkpoints_are_never_dropped() {
    let table = Table::new();
    table.begin("k").lead().set_checkpoint(b"packed").unwrap();
    (0..KEYS).for_each(|key| drop(table.begin(&key.to_string())));
    assert_eq!(table.stats().in_flight, 1);
    assert_eq!(table.begin("k").lead().checkpoint().unwrap().as_deref(), Some(&b"packed"[..]));

    let table = Table::builder().at_most_once().completed_ttl(LONG).build();
    (0..KEYS).for_each(|key| drop(table.begin(&key.to_string())));
    assert_eq!((table.stats().in_flight, kind(table.begin("0"))), (KEYS, ErrorKind::Unknown));
}

#[test]
fn fingerprints_of_lost_flights_are_limited_by_max_bytes() {
    let live = LiveCount::default();
    let table = DedupTable::<Counted, u64>::builder().max_bytes(16 * 4000).build();
    for key in 0..100 {
        drop(table.request(&live.track(key)).fingerprint(&[0; 1000]).begin());
    }
    assert_eq!(live.alive(), 4);
}
