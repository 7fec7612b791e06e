use std::sync::Arc;
use std::time::Duration;

use super::*;
use crate::idempotency::IdempotencyTable;
use crate::store::{MemoryStore, Response};
use crate::table::Role;

const HOUR: Duration = Duration::from_secs(3600);

/// Otherwise a file would grow, because an idle hour has stretched the purge interval.
#[test]
fn many_records_that_expire_soon_are_purged_soon() {
    let table = IdempotencyTable::over(Arc::new(MemoryStore::new())).unwrap();
    let housekeeper = &table.shared.housekeeper.state;
    let complete = |ttl| {
        for number in 0..SHORT_LIVED_THRESHOLD {
            let request =
                table.request(&number.to_le_bytes()).ttl(ttl).run(|| Response::new(1, b""));
            assert_eq!(Role::Led, request.unwrap().role);
            table.evict(number.to_le_bytes()).unwrap();
        }
        housekeeper.lock().purge_at
    };
    drop(table.begin("k").unwrap());
    let hour = from_now(HOUR);
    housekeeper.lock().purge_at = hour;
    assert_eq!(hour, complete(HOUR));
    let soon = complete(Duration::from_secs(1));
    assert!(soon <= from_now(Duration::from_secs(5)), "{}", hour - soon);
}

#[test]
fn requested_purge_survives_an_earlier_purge() {
    let table = IdempotencyTable::over(Arc::new(MemoryStore::new())).unwrap();
    let hours = |count: u32| from_now(count * HOUR);
    let housekeeper = &table.shared.housekeeper;
    let early = hours(1);
    let requested = hours(2);
    housekeeper.purge_by(early);
    housekeeper.purge_by(requested);
    let mut state = housekeeper.state.lock();
    assert_eq!(early, state.purge_at);
    state.schedule_next_purge(hours(3), early);
    assert_eq!(requested, state.purge_at);
}
