//! `insert` and `clear` racing with flights and readers.

use crate::harness::{A, B, Fixture, LONG_TTL, check, threads};

/// A flight that began before the insert never overwrites it, whichever of them ends first.
#[test]
fn insert_wins_over_a_running_flight() {
    check(|| {
        let fixture = Fixture::new(|table| table.completed_ttl(LONG_TTL));
        let f = &fixture;
        let lead = f.lead(A);
        threads(|s| {
            s.spawn(|| f.table.insert(&A, f.value(1)).unwrap());
            f.complete(lead, 0);
        });
        assert_eq!(f.table.get(&A).unwrap().map(|value| value.made_by), Some(1));
        fixture.assert_no_leak();
    });
}

/// Overwriting the only value of a full table never leaves the key vacant.
#[test]
fn reader_sees_the_old_or_the_new_value() {
    check(|| {
        let fixture = Fixture::new(|table| table.completed_ttl(LONG_TTL).max_completed(1));
        let f = &fixture;
        f.table.insert(&A, f.value(0)).unwrap();
        threads(|s| {
            s.spawn(|| f.table.insert(&A, f.value(1)).unwrap());
            s.spawn(|| f.table.insert(&A, f.value(2)).unwrap());
            assert!(f.table.get(&A).unwrap().is_some());
        });
        fixture.assert_no_leak();
    });
}

/// Nothing that began before a clear is cached after it, and the capacity stays consistent.
#[test]
fn clear_hides_running_flights() {
    check(|| {
        let fixture = Fixture::new(|table| table.completed_ttl(LONG_TTL).max_completed(1));
        let f = &fixture;
        let lead = f.lead(A);
        threads(|s| {
            s.spawn(|| f.table.clear().unwrap());
            s.spawn(|| f.table.insert(&B, f.value(1)).unwrap());
            f.complete(lead, 0);
        });
        assert!(f.table.get(&A).unwrap().is_none());
        fixture.assert_no_leak();
    });
}
