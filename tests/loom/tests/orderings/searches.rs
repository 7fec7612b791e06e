//! A search records when the next one is due, and must not overwrite an earlier time that another
//! thread records meanwhile.

use onceflight::Begin;
use onceflight::model::advance;

use crate::harness::{Builder, KEY, SECOND, check_with, elapse, join, lead, spawn};

#[test]
fn sweep_misses_no_concurrent_insertion() {
    let configure = |builder: Builder| builder.completed_ttl(SECOND);
    check_with(configure, |table| {
        table.insert(KEY, 0).unwrap();
        advance(2 * SECOND);
        let sweep = spawn(|| table.tick());
        table.insert(&1, 1).unwrap();
        join(sweep);
        elapse(table, 2 * SECOND);
        assert_eq!(0, table.stats().completed);
    });
}

#[test]
fn search_for_capacity_misses_no_lost_flight() {
    let configure = |builder: Builder| builder.max_in_flight(1).lease(SECOND);
    check_with(configure, |table| {
        // The first lease has passed, so the next caller searches, but the flight is not yet lost.
        let first = lead(table);
        first.renew(10 * SECOND).unwrap();
        advance(2 * SECOND);
        let search = spawn(|| drop(table.begin(&1)));
        drop(first);
        join(search);
        assert!(matches!(table.begin(&2), Ok(Begin::Lead(_))));
    });
}
