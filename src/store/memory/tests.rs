//! Tests of size accounting and of the cleanup of removed records.

use super::state::MAX_OUTDATED_EXPIRIES;
use super::*;

const LONG: Duration = Duration::from_secs(3600);

fn claim(store: &MemoryStore, name: u32) -> Result<Claimed, Error> {
    store.claim(&key(name), &Claim::for_test(), Instant::now())
}

fn lead(store: &MemoryStore, name: u32) -> Held {
    assert!(matches!(claim(store, name), Ok(Claimed::Lead(_))), "the key is new");
    store.with(|state| state.rows[&RowId::of(&key(name))].held).unwrap()
}

fn key(name: u32) -> RecordKey {
    RecordKey::new(b"", name.to_le_bytes()).unwrap()
}

#[test]
fn eviction_frees_all_accounted_bytes() {
    let store = MemoryStore::bounded(1 << 20);
    for name in 0..100 {
        claim(&store, name).unwrap();
        store.evict(&key(name), Instant::now()).unwrap();
    }
    let bytes = store.with(|state| (state.bytes, state.rows.len())).unwrap();
    assert_eq!((0, 0), bytes);
}

/// The limit holds however many leads started while there was capacity.
#[test]
fn responses_never_exceed_the_limit() {
    let limit = 100_000;
    let store = MemoryStore::bounded(limit);
    let begun: Vec<_> = (0..10).map(|name| (name, lead(&store, name))).collect();
    let response = Response::new(200, &vec![b'x'; 30_000]);
    let complete = |(name, held): (u32, Held), response: &Response| {
        store.complete(&key(name), held, response, LONG, Instant::now())
    };
    let done: Vec<_> = begun.iter().map(|it| complete(*it, &response).is_ok()).collect();
    assert_eq!([true, true, true, false], done[..4]);
    assert!(store.with(|state| state.bytes).unwrap() <= limit);
    assert_eq!(ErrorKind::Overloaded, claim(&store, 10).unwrap_err().kind());
    // A marker that the work was done always fits.
    assert!(matches!(complete(begun[5], &Response::unkept(200)), Ok(Settled::Done)));
    store.evict(&key(0), Instant::now()).unwrap();
    claim(&store, 10).unwrap();
}

#[test]
fn expiries_of_records_that_are_gone_are_dropped() {
    let store = MemoryStore::new();
    for _ in 0..10 * MAX_OUTDATED_EXPIRIES {
        claim(&store, 1).unwrap();
        store.evict(&key(1), Instant::now()).unwrap();
    }
    assert!(store.with(|state| state.expiries.len()).unwrap() <= MAX_OUTDATED_EXPIRIES + 2);
}

/// A response above the limit must not block new keys in an empty store, even if its leader was
/// superseded.
#[test]
fn oversized_response_does_not_block_new_keys() {
    let store = MemoryStore::bounded(100_000);
    let large = Response::new(200, &vec![b'x'; 200_000]);
    let complete = |held| store.complete(&key(0), held, &large, LONG, Instant::now());
    let held = lead(&store, 0);
    assert_eq!(ErrorKind::TooLarge, complete(held).unwrap_err().kind());
    claim(&store, 1).unwrap();
    store.evict(&key(0), Instant::now()).unwrap();
    assert_eq!(Ok(Settled::Stale), complete(held));
    lead(&store, 0);
}
