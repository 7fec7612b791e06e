//! Keys that share a shard, whose cached responses move when one is removed.
//!
//! Models have two shards, for even and odd keys, and the expiry tree has blocks of two
//! responses.

use std::time::Duration;

use crate::harness::{Got, KEPT, SECOND, World, check, threads};

/// Callers find their keys in flight or cached, never vacant, while other keys are added and
/// removed.
#[test]
fn never_lost_and_never_twice() {
    const KEYS: [u64; 4] = [2, 4, 6, 8];
    check(|| {
        let world = World::new(|table| table.completed_ttl(KEPT));
        let w = &world;
        assert_eq!(w.call(2, 0), Got::Led);
        let leads = [4, 6, 8].map(|key| w.lead(key));
        threads(|s| {
            for key in [4, 8] {
                s.spawn(move || assert_eq!(w.call(key, 9).value(), Some(0)));
            }
            s.spawn(|| {
                assert!(w.table.forget(&2).unwrap(), "it is there");
                assert_eq!(w.call(2, 2), Got::Led);
            });
            for lead in leads {
                assert_eq!(w.complete(lead, 0), Got::Led);
            }
        });
        world.settled(&KEYS);
        for key in &KEYS {
            assert!(w.table.forget(key).unwrap(), "kept: {key}");
            assert!(!w.table.forget(key).unwrap(), "kept once: {key}");
        }
        world.empty();
    });
}

/// A response that moves during a sweep is still removed, without any further completion.
#[test]
fn moved_during_a_sweep() {
    check(|| {
        let world = World::new(|table| table.completed_ttl(SECOND));
        let w = &world;
        for key in [2, 4, 6, 8] {
            assert_eq!(w.call(key, 0), Got::Led);
        }
        threads(|s| {
            s.spawn(|| w.pass(SECOND * 2));
            s.spawn(|| w.table.forget(&2).unwrap());
        });
        w.pass(SECOND * 100);
        world.settled(&[]);
        world.empty();
    });
}

/// A response that moves into a block of long-lived responses is still removed when it expires.
#[test]
fn moved_into_a_block_that_expires_later() {
    check(|| {
        let world = World::new(|table| table.completed_ttl(KEPT));
        let w = &world;
        for key in [2, 4] {
            assert_eq!(w.call(key, 0), Got::Led);
        }
        w.lead(6).complete_for(w.value(0), SECOND).unwrap();
        threads(|s| {
            s.spawn(|| w.pass(SECOND * 2));
            s.spawn(|| w.table.forget(&2).unwrap());
        });
        w.pass(SECOND * 100);
        assert_eq!(world.settled(&[]).completed, 1);
        assert!(w.table.forget(&4).unwrap());
        world.empty();
    });
}

/// A response that is cached during a sweep is removed, whether or not the sweep has passed its
/// shard.
#[test]
fn cached_during_a_sweep() {
    check(|| {
        let world = World::new(|table| table.completed_ttl(SECOND));
        let w = &world;
        assert_eq!(w.call(1, 0), Got::Led);
        onceflight::model::advance(SECOND * 2);
        threads(|s| {
            s.spawn(|| w.pass(Duration::ZERO));
            s.spawn(|| assert_eq!(w.call(2, 1), Got::Led));
        });
        w.pass(SECOND * 100);
        world.settled(&[]);
        world.empty();
    });
}

/// A lost flight among active ones is reclaimed for a key in another shard.
#[test]
fn reclaimed_among_others() {
    check(|| {
        let world = World::new(|table| table.max_in_flight(3));
        let w = &world;
        let others = [3, 5].map(|key| w.lead(key));
        drop(w.lead(7));
        threads(|s| {
            s.spawn(|| assert_eq!(w.call(2, 1), Got::Led, "there is one to make room"));
            for lead in others {
                assert_eq!(w.complete(lead, 0), Got::Led);
            }
        });
        world.settled(&[2, 3, 5, 7]);
        world.nothing_left();
    });
}
