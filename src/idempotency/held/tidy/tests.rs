use std::sync::Arc;
use std::time::Duration;

use super::*;
use crate::idempotency::IdempotencyTable;
use crate::store::{MemoryStore, Response};
use crate::table::Role;

const HOUR: Duration = Duration::from_secs(3600);

/// Catches a file that grows while many records expire, because there was nothing to drop for an hour.
#[test]
fn many_records_that_expire_soon_are_purged_soon() {
    let table = IdempotencyTable::over(Arc::new(MemoryStore::new())).unwrap();
    let tidy = &table.shared.tidy.state;
    let complete = |ttl| {
        for number in 0..MANY {
            let request =
                table.request(&number.to_le_bytes()).ttl(ttl).run(|| Response::new(1, b""));
            assert_eq!(Role::Led, request.unwrap().role);
            table.evict(number.to_le_bytes()).unwrap();
        }
        tidy.lock().purge_at
    };
    drop(table.begin("k").unwrap());
    let hour = from_now(HOUR);
    tidy.lock().purge_at = hour;
    assert_eq!(hour, complete(HOUR));
    let soon = complete(Duration::from_secs(1));
    assert!(soon <= from_now(Duration::from_secs(5)), "{}", hour - soon);
}

/// Catches a log that says that Redis answers again while it is stopped.
#[test]
fn a_purge_that_asked_nobody_does_not_say_that_the_store_answers() {
    let table = IdempotencyTable::over(Arc::new(MemoryStore::new())).unwrap();
    let (tidy, health) = (&table.shared.tidy, &table.shared.health);
    let is_away_after = |purged| {
        health.note(&Err::<(), _>(Error::store("it is stopped")));
        tidy.note_purge(&purged);
        health.is_away_for(Duration::ZERO)
    };
    assert!(is_away_after(Ok(0)));
    assert!(!is_away_after(Ok(1)));
    assert!(is_away_after(Err(Error::store("it is stopped"))));
    assert!(!is_away_after(Ok(0)), "this store asks its server");
}

/// Catches records that stay for a minute after they have expired, because a purge came just before.
#[test]
fn a_purge_that_was_asked_for_comes_after_an_earlier_one_too() {
    let table = IdempotencyTable::over(Arc::new(MemoryStore::new())).unwrap();
    let hours = |count: u32| from_now(count * HOUR);
    let (tidy, early, wish) = (&table.shared.tidy, hours(1), hours(2));
    tidy.purge_by(early);
    tidy.purge_by(wish);
    let mut state = tidy.state.lock();
    assert_eq!(early, state.purge_at);
    state.purged(hours(3), early);
    assert_eq!(wish, state.purge_at);
}

/// Catches orders that stay locked for an hour, because thousands of others wait for a server that is away, and each is tried first.
#[test]
fn a_server_that_is_away_holds_up_nothing_of_the_others() {
    let table = IdempotencyTable::over(Arc::new(MemoryStore::new())).unwrap();
    let mut state = table.shared.tidy.state.lock();
    for server in [1, 2] {
        let queue = [remainder(NEVER), remainder(NEVER)].into();
        state.remainders.insert(server, Remainders { queue, at: 0 });
    }
    let mut next = || match state.next() {
        TidyStep::Remainder(server, remainder) => {
            if server == 1 {
                state.refused(server, remainder, false);
            }
            Some(server)
        }
        _ => None,
    };
    let mut tried = [next(), next(), next(), next()];
    tried.sort();
    assert_eq!([None, Some(1), Some(2), Some(2)], tried);
}

/// Catches orders that stay locked because other servers hang: each was due again after the next one's try, or at once.
#[test]
fn servers_that_hang_are_tried_in_turn() {
    let table = IdempotencyTable::over(Arc::new(MemoryStore::new())).unwrap();
    let mut state = table.shared.tidy.state.lock();
    for server in 0..20 {
        // The leases of every other one's have passed.
        let queue = [server % 2 * NEVER, NEVER].map(remainder).into();
        state.remainders.insert(server, Remainders { queue, at: server });
    }
    for server in 0..20 {
        let TidyStep::Remainder(tried, remainder) = state.next() else { panic!("all are due") };
        assert_eq!(server, tried);
        state.refused(server, remainder, false);
    }
    assert!(matches!(state.next(), TidyStep::Wait(_)));
}

fn remainder(until: Moment) -> Remainder {
    let key = Arc::new(RecordKey::new("", "k").unwrap());
    Remainder {
        key,
        end: LeadEnd::Withdrawn(Token::NOBODY),
        until,
        was_tried: false,
        is_note: false,
    }
}

#[test]
fn a_claim_that_was_tried_stays_ahead_of_notes() {
    let mut remainders = Remainders::default();
    for (name, was_tried, is_note) in
        [("note", true, true), ("tried", true, false), ("new", false, false)]
    {
        let key = Arc::new(RecordKey::new("", name).unwrap());
        remainders.put(Remainder { key, end: LeadEnd::Evicted, until: NEVER, was_tried, is_note });
    }
    let names: Vec<_> = remainders.queue.iter().map(|it| it.key.key()).collect();
    assert_eq!(names, [&b"new"[..], b"tried", b"note"]);
}
