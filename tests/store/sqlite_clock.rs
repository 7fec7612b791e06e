//! Wall clock adjustments on a machine with a SQLite store, simulated by shifting the stored
//! timestamps.

use std::time::Duration;

use onceflight::store::{Claim, RecordKey, Release, Settled};

use crate::harness::*;
use crate::sqlite_file::connect;

/// Writes a response, a lost lead and a released record with the given retention, then advances the
/// clock by the given number of days.
fn write_then_shift_clock(world: &World, keep: Duration, days: i64) -> [RecordKey; 3] {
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

/// A clock synchronization between two deliveries must not let the work run twice.
#[test]
fn forward_clock_jump_expires_nothing() {
    let world = World::new(&SQLITE);
    let keys = write_then_shift_clock(&world, LONG, 60);
    let exist = || {
        completed(world.store().claim(&keys[0], &claim()));
        unknown(&world.store().claim(&keys[1], &Claim { take_over: false, ..claim() }));
        assert!(keys.iter().all(|key| world.store().record(key).expires_in > Some(LONG / 2)));
    };
    exist();
    assert_eq!(world.store().purge(100), 0);
    // The purge has corrected the wall-clock timestamps, which are all that remains after a reboot.
    connect(&world)
        .execute("UPDATE onceflight_records SET boot = zeroblob(16)", [])
        .expect("a boot");
    exist();
}

#[test]
fn backward_clock_jump_extends_nothing() {
    let world = World::new(&SQLITE);
    for key in write_then_shift_clock(&world, Duration::ZERO, -60) {
        assert!(world.store().read(&key).is_none());
        let led = world.store().lead(&key, &Claim { take_over: false, ..claim() });
        assert_eq!(led.grant.attempt, 1);
    }
}
