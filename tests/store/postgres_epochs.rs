//! Postgres epochs increase regardless of what happens to the table or the sequence.

use std::collections::HashSet;

use onceflight::store::{PostgresStore, RecordKey, Response, Settled, Store};

use crate::harness::*;
use crate::postgres_server::{Schema, key};

#[test]
fn epochs_outlive_truncation() {
    let schema = Schema::new();
    let store = schema.open();
    let first = claim();
    let before = led(&first, store.claim(&key(), &first, soon()).expect("a claim")).held.epoch;
    schema.run("TRUNCATE onceflight_records RESTART IDENTITY");
    let second = claim();
    let after = led(&second, store.claim(&key(), &second, soon()).expect("a claim")).held.epoch;
    assert!(after > before, "{before} {after}");
}

/// Logical replication copies the records and not the sequence.
#[test]
fn epochs_increase_across_failover() {
    let schema = Schema::new();
    let store = schema.open();
    let lead = |store: &PostgresStore, key: &RecordKey| {
        let claim = claim();
        led(&claim, store.claim(key, &claim, soon()).expect("a claim")).held.epoch
    };
    let gone = RecordKey::new("scope", "gone").expect("a short scope");
    let kept = lead(&store, &key());
    let before = lead(&store, &gone);
    assert!(before > kept && store.evict(&gone, soon()).expect("a reply"));
    schema.run("ALTER SEQUENCE onceflight_epochs RESTART");
    schema.end_sessions();
    let after = concurrently(8, |number| {
        let key = RecordKey::new("scope", number.to_string()).expect("a short scope");
        let another = schema.open();
        lead(if number < 4 { &store } else { &another }, &key)
    });
    assert!(after.iter().all(|epoch| *epoch > before), "{before} {after:?}");
    assert_eq!(after.iter().collect::<HashSet<_>>().len(), 8);
}

/// A pooler keeps connections open across the failover, so no new connection checks the sequence.
#[test]
fn epochs_increase_across_failover_with_open_connections() {
    let schema = Schema::new();
    let (store, idle) = (schema.open(), schema.open());
    let lead = |store: &PostgresStore, name: String| {
        let key = RecordKey::new("scope", name).expect("a short scope");
        let claim = claim();
        let led = led(&claim, store.claim(&key, &claim, soon()).expect("a claim"));
        assert_eq!(led.grant.attempt, 1);
        let response = Response::new(200, b"done");
        let settled = store.complete(&key, led.held, &response, LONG, soon());
        assert_eq!(settled.expect("a reply"), Settled::Done);
        led.held.epoch
    };
    let mut before = lead(&store, "before".into());
    for round in 0..2 {
        schema.run("ALTER SEQUENCE onceflight_epochs RESTART");
        // The idle store has not led any key yet.
        let after = concurrently(8, |number| {
            lead(if number < 4 { &store } else { &idle }, format!("{round}, {number}"))
        });
        assert!(after.iter().all(|epoch| *epoch > before), "{before} {after:?}");
        assert_eq!(after.iter().collect::<HashSet<_>>().len(), 8);
        before = after.into_iter().max().expect("eight");
    }
}

/// The replica has no record from which to infer the last epoch.
#[test]
fn epochs_increase_across_failover_without_records() {
    let schema = Schema::new();
    let lead = || {
        let (store, claim) = (schema.open(), claim());
        let led = led(&claim, store.claim(&key(), &claim, soon()).expect("a claim"));
        assert!(store.evict(&key(), soon()).expect("a reply"));
        led.held.epoch
    };
    let before = lead();
    schema.run("ALTER SEQUENCE onceflight_epochs RESTART");
    let after = lead();
    assert!(after > before, "{before} {after}");
}
