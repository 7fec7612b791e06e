//! Keys that share a shard, whose cached responses move when one is removed.
//!
//! Models have two shards, for even and odd keys, and the expiry tree has blocks of two
//! responses.

use std::time::Duration;

use crate::harness::{Fixture, LONG_TTL, Observed, SECOND, check, threads};

/// Callers find their keys in flight or cached, never vacant, while other keys are added and
/// removed.
#[test]
fn responses_are_neither_lost_nor_duplicated() {
    const KEYS: [u64; 4] = [2, 4, 6, 8];
    check(|| {
        let fixture = Fixture::new(|table| table.completed_ttl(LONG_TTL));
        let f = &fixture;
        assert_eq!(f.call(2, 0), Observed::Led);
        let leads = [4, 6, 8].map(|key| f.lead(key));
        threads(|s| {
            for key in [4, 8] {
                s.spawn(move || assert_eq!(f.call(key, 9).value(), Some(0)));
            }
            s.spawn(|| {
                assert!(f.table.forget(&2).unwrap(), "the key must be cached");
                assert_eq!(f.call(2, 2), Observed::Led);
            });
            for lead in leads {
                assert_eq!(f.complete(lead, 0), Observed::Led);
            }
        });
        fixture.assert_quiescent(&KEYS);
        for key in &KEYS {
            assert!(f.table.forget(key).unwrap(), "{key} was lost");
            assert!(!f.table.forget(key).unwrap(), "{key} was cached twice");
        }
        fixture.assert_empty();
    });
}

/// A response that moves during a sweep is still removed, without any further completion.
#[test]
fn response_moved_during_sweep_expires() {
    check(|| {
        let fixture = Fixture::new(|table| table.completed_ttl(SECOND));
        let f = &fixture;
        for key in [2, 4, 6, 8] {
            assert_eq!(f.call(key, 0), Observed::Led);
        }
        threads(|s| {
            s.spawn(|| f.advance(SECOND * 2));
            s.spawn(|| f.table.forget(&2).unwrap());
        });
        f.advance(SECOND * 100);
        fixture.assert_quiescent(&[]);
        fixture.assert_empty();
    });
}

/// A response that moves into a block of long-lived responses is still removed when it expires.
#[test]
fn response_moved_to_later_block_expires() {
    check(|| {
        let fixture = Fixture::new(|table| table.completed_ttl(LONG_TTL));
        let f = &fixture;
        for key in [2, 4] {
            assert_eq!(f.call(key, 0), Observed::Led);
        }
        f.lead(6).complete_for(f.value(0), SECOND).unwrap();
        threads(|s| {
            s.spawn(|| f.advance(SECOND * 2));
            s.spawn(|| f.table.forget(&2).unwrap());
        });
        f.advance(SECOND * 100);
        assert_eq!(fixture.assert_quiescent(&[]).completed, 1);
        assert!(f.table.forget(&4).unwrap());
        fixture.assert_empty();
    });
}

/// A response that is cached during a sweep is removed, whether or not the sweep has passed its
/// shard.
#[test]
fn response_cached_during_sweep_expires() {
    check(|| {
        let fixture = Fixture::new(|table| table.completed_ttl(SECOND));
        let f = &fixture;
        assert_eq!(f.call(1, 0), Observed::Led);
        onceflight::model::advance(SECOND * 2);
        threads(|s| {
            s.spawn(|| f.advance(Duration::ZERO));
            s.spawn(|| assert_eq!(f.call(2, 1), Observed::Led));
        });
        f.advance(SECOND * 100);
        fixture.assert_quiescent(&[]);
        fixture.assert_empty();
    });
}

/// A lost flight among active ones is reclaimed for a key in another shard.
#[test]
fn lost_flight_is_reclaimed_among_active_ones() {
    check(|| {
        let fixture = Fixture::new(|table| table.max_in_flight(3));
        let f = &fixture;
        let others = [3, 5].map(|key| f.lead(key));
        drop(f.lead(7));
        threads(|s| {
            s.spawn(|| {
                assert_eq!(f.call(2, 1), Observed::Led, "the lost flight must be reclaimed")
            });
            for lead in others {
                assert_eq!(f.complete(lead, 0), Observed::Led);
            }
        });
        fixture.assert_quiescent(&[2, 3, 5, 7]);
        fixture.assert_no_leak();
    });
}
