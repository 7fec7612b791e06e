//! SQL claims: their round trips, and the notes that listings show.

use onceflight::store::{Claim, RecordKey, Release, Settled};
use test_support::proxy::Proxy;

use crate::deadlines::ProxiedStore;
use crate::harness::*;

/// Returns the number of round trips for a new key and for a replay.
fn round_trips(world: &World) -> [u64; 2] {
    let line = ProxiedStore::to(world);
    let sent = || line.proxies.iter().map(Proxy::messages_received).sum::<u64>();
    let count = |name: &str| {
        let (key, start) = (world.key(name), sent());
        let held = line.store.lead(&key, &claim()).held;
        let new = sent() - start;
        assert_eq!(line.store.complete(&key, held, b"done", LONG), Settled::Done);
        let start = sent();
        completed(line.store.claim(&key, &claim()));
        [new, sent() - start]
    };
    count("the statements are prepared");
    count("k")
}

#[cfg(feature = "postgres")]
#[test]
fn postgres_takes_one_round_trip_for_a_new_key_and_one_for_a_replay() {
    assert_eq!(round_trips(&World::new(&POSTGRES)), [1, 1]);
}

#[cfg(feature = "mysql")]
#[test]
fn mysql_takes_one_round_trip_for_a_new_key_and_two_for_a_replay() {
    assert_eq!(round_trips(&World::new(&MYSQL)), [1, 2]);
}

/// Operators need to know whose request it was. Checkpoints in other scopes are not notes.
fn notes_are_listed(world: &World) {
    let keys =
        [RecordKey::new("onceflight: routes", unique()).expect("a short scope"), world.key("k")];
    let notes = keys.map(|key| {
        let store = world.store();
        let held = store.lead(&key, &Claim { keep: None, ..claim() }).held;
        assert_eq!(store.checkpoint(&key, held, b"hPOST /pay, user 5"), Settled::Done);
        assert_eq!(store.release(&key, held, Release::Abandon), Settled::Done);
        let all = eventually("a list", || store.0.undecided(100_000, soon()).ok());
        assert!(store.evict(&key));
        all.into_iter().find(|it| it.key == key).expect("it is listed").note
    });
    assert_eq!(notes, [Some("POST /pay, user 5".into()), None]);
}

#[test]
fn listing_includes_notes_of_views() {
    #[cfg(feature = "sqlite")]
    notes_are_listed(&World::new(&SQLITE));
    #[cfg(feature = "postgres")]
    notes_are_listed(&World::new(&POSTGRES));
    #[cfg(feature = "mysql")]
    notes_are_listed(&World::new(&MYSQL));
}
