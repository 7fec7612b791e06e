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

#[test]
fn unavailable_server_does_not_delay_the_others() {
    let table = IdempotencyTable::over(Arc::new(MemoryStore::new())).unwrap();
    let mut state = table.shared.housekeeper.state.lock();
    for server in [1, 2] {
        let queue = [release(NEVER), release(NEVER)].into();
        state.queues.insert(server, ServerQueue { queue, at: 0 });
    }
    let mut next = || match state.next() {
        Step::Release(server, release) => {
            if server == 1 {
                state.requeue_failed(server, release, false);
            }
            Some(server)
        }
        _ => None,
    };
    let mut tried = [next(), next(), next(), next()];
    tried.sort();
    assert_eq!([None, Some(1), Some(2), Some(2)], tried);
}

#[test]
fn hanging_servers_are_tried_round_robin() {
    let table = IdempotencyTable::over(Arc::new(MemoryStore::new())).unwrap();
    let mut state = table.shared.housekeeper.state.lock();
    for server in 0..20 {
        // The first release of every second server has already expired.
        let queue = [server % 2 * NEVER, NEVER].map(release).into();
        state.queues.insert(server, ServerQueue { queue, at: server });
    }
    for server in 0..20 {
        let Step::Release(tried, release) = state.next() else { panic!("all are due") };
        assert_eq!(server, tried);
        state.requeue_failed(server, release, false);
    }
    assert!(matches!(state.next(), Step::Wait(_)));
}

fn release(expires_at: Timestamp) -> PendingRelease {
    let key = Arc::new(RecordKey::new("", "k").unwrap());
    PendingRelease {
        key,
        cleanup: Cleanup::Withdraw(Token::NOBODY),
        expires_at,
        was_tried: false,
        is_note: false,
    }
}

#[test]
fn retried_claim_stays_ahead_of_notes() {
    let mut pending = ServerQueue::default();
    for (name, was_tried, is_note) in
        [("note", true, true), ("tried", true, false), ("new", false, false)]
    {
        let key = Arc::new(RecordKey::new("", name).unwrap());
        let cleanup = Cleanup::Evict;
        pending.insert(PendingRelease { key, cleanup, was_tried, is_note, ..release(NEVER) });
    }
    let names: Vec<_> = pending.queue.iter().map(|it| it.key.key()).collect();
    assert_eq!(names, [&b"new"[..], b"tried", b"note"]);
}
