//! `insert` and `clear` racing with flights and readers.

use crate::harness::{A, B, KEPT, World, check, threads};

/// A flight that began before the insert never overwrites it, whichever of them ends first.
#[test]
fn insert_wins_over_a_running_flight() {
    check(|| {
        let world = World::new(|table| table.completed_ttl(KEPT));
        let w = &world;
        let lead = w.lead(A);
        threads(|s| {
            s.spawn(|| w.table.insert(&A, w.value(1)).unwrap());
            w.complete(lead, 0);
        });
        assert_eq!(w.table.get(&A).unwrap().map(|value| value.made_by), Some(1));
        world.nothing_left();
    });
}

/// Overwriting the only value of a full table never leaves the key vacant.
#[test]
fn reader_sees_the_old_or_the_new_value() {
    check(|| {
        let world = World::new(|table| table.completed_ttl(KEPT).max_completed(1));
        let w = &world;
        w.table.insert(&A, w.value(0)).unwrap();
        threads(|s| {
            s.spawn(|| w.table.insert(&A, w.value(1)).unwrap());
            s.spawn(|| w.table.insert(&A, w.value(2)).unwrap());
            assert!(w.table.get(&A).unwrap().is_some());
        });
        world.nothing_left();
    });
}

/// Nothing that began before a clear is cached after it, and the capacity stays consistent.
#[test]
fn clear_hides_running_flights() {
    check(|| {
        let world = World::new(|table| table.completed_ttl(KEPT).max_completed(1));
        let w = &world;
        let lead = w.lead(A);
        threads(|s| {
            s.spawn(|| w.table.clear().unwrap());
            s.spawn(|| w.table.insert(&B, w.value(1)).unwrap());
            w.complete(lead, 0);
        });
        assert!(w.table.get(&A).unwrap().is_none());
        world.nothing_left();
    });
}
