//! Somebody sets the clock of a device that has a SQLite file. Here the dates in the file are moved instead.

use std::time::Duration;

use onceflight::store::{Claim, RecordKey, Release, Settled};

use crate::harness::*;
use crate::sqlite_file::connect;

/// A response, a lost lead and what a cancelled one has left, each remembered for so long. Then the clock is set so many days ahead.
fn written_before_the_clock_is_set(world: &World, keep: Duration, days: i64) -> [RecordKey; 3] {
    let (store, keys) =
        (world.store(), ["completed", "abandoned", "cancelled"].map(|it| world.key(it)));
    let [completed, abandoned, cancelled] =
        keys.each_ref().map(|key| store.lead(key, &Claim { keep: Some(keep), ..claim() }).held);
    assert_eq!(store.complete(&keys[0], completed, b"opened", keep), Settled::Done);
    assert_eq!(store.release(&keys[1], abandoned, Release::Abandon), Settled::Done);
    assert_eq!(
        store.release(&keys[2], cancelled, Release::Cancel { successor: true, keep }),
        Settled::Done
    );
    let set = "UPDATE onceflight_records SET expires = expires - ?1 * 86400000";
    assert_eq!(connect(world).execute(set, [days]), Ok(3));
    keys
}

/// Catches a valve that opens twice because the network has set the clock between two deliveries.
#[test]
fn a_clock_that_is_set_ahead_forgets_nothing() {
    let world = World::new(&SQLITE);
    let keys = written_before_the_clock_is_set(&world, LONG, 60);
    let are_there = || {
        completed(world.store().claim(&keys[0], &claim()));
        unknown(&world.store().claim(&keys[1], &Claim { take_over: false, ..claim() }));
        assert!(keys.iter().all(|key| world.store().record(key).expires_in > Some(LONG / 2)));
    };
    are_there();
    assert_eq!(world.store().purge(100), 0);
    // The purge has corrected their dates, and after a boot there are no others.
    connect(&world)
        .execute("UPDATE onceflight_records SET boot = zeroblob(16)", [])
        .expect("a boot");
    are_there();
}

#[test]
fn a_clock_that_is_set_back_keeps_nothing() {
    let world = World::new(&SQLITE);
    for key in written_before_the_clock_is_set(&world, Duration::ZERO, -60) {
        assert!(world.store().read(&key).is_none());
        let led = world.store().lead(&key, &Claim { take_over: false, ..claim() });
        assert_eq!(led.grant.attempt, 1);
    }
}
