//! Scenarios that other implementations test, named after their tests.
//!
//! - Dragonboat (`statemachine`, `session`): duplicated and responded updates, unregistered
//!   clients, LRU order and eviction, save and restore.
//! - `LogCabin` (`Server/StateMachine`): `expireResponses`, `expireSessions`, `openSession` and
//!   snapshots of an unknown version.
//! - Ratis (`RetryCache`): a retry on a new leader.

use onceflight::ErrorKind::{Expired, Format, SeqStale};
use onceflight::SessionTable;
use onceflight::session::SessionRequest;

use crate::support::{A, B, Calls, Random, add, kind, table, untagged, with};

#[test]
fn dragonboat_duplicated_update_will_not_be_applied_twice() {
    let (mut table, mut sum) = (table(), 0);
    let incarnation = table.open_session(A);
    let request = SessionRequest::new(A, incarnation, 1);
    let first = add(&mut table, &request, 1, &mut sum).unwrap();
    for later in 2..10 {
        let again = add(&mut table, &request, later, &mut sum).unwrap();
        assert_eq!((1, true), (sum, again.replayed));
        assert_eq!(first.response, again.response);
    }
}

/// An acknowledged update is not applied again. Dragonboat sends no response in this case.
#[test]
fn dragonboat_responded_update_will_not_be_applied_twice() {
    let (mut table, mut sum) = (table(), 0);
    let incarnation = table.open_session(A);
    add(&mut table, &SessionRequest::new(A, incarnation, 1), 1, &mut sum).unwrap();
    add(&mut table, &SessionRequest::new(A, incarnation, 2).ack(2), 2, &mut sum).unwrap();
    assert_eq!(
        SeqStale,
        kind(add(&mut table, &SessionRequest::new(A, incarnation, 1), 3, &mut sum))
    );
    assert_eq!(2, sum);
}

#[test]
fn dragonboat_update_from_an_unregistered_client_is_reported() {
    let (mut table, mut sum) = (table(), 0);
    assert_eq!(Expired, kind(add(&mut table, &SessionRequest::new(A, 12, 1), 1, &mut sum)));
    let incarnation = table.open_session(A);
    table.unregister(A).unwrap();
    assert_eq!(
        Expired,
        kind(add(&mut table, &SessionRequest::new(A, incarnation, 1), 2, &mut sum))
    );
    assert_eq!(0, sum);
}

/// A retried registration succeeds here, whereas Dragonboat rejects it.
#[test]
fn dragonboat_retried_registration_returns_same_session() {
    let mut table = table();
    assert_eq!(table.open_session(A), table.open_session(A));
    assert_eq!(1, table.len());
}

/// The least recently used session is evicted, and a use makes a session the most recent.
#[test]
fn dragonboat_lru_evicts_in_order() {
    const CAPACITY: u32 = 64;
    let mut table = untagged(&with(|builder| builder.max_sessions(CAPACITY)));
    let name = |client: u32| client.to_le_bytes();
    for client in 0..CAPACITY {
        table.open_session(&name(client));
    }
    // Use every second session, so that the others are evicted first.
    for client in (0..CAPACITY).step_by(2) {
        table.keep_alive(name(client), u64::from(client) + 1, 0).unwrap();
    }
    let order: Vec<u32> = (1..CAPACITY).step_by(2).chain((0..CAPACITY).step_by(2)).collect();
    for (new, gone) in (CAPACITY..).zip(order) {
        assert!(table.peek(name(gone), u64::from(gone) + 1, 1).is_ok());
        table.open_session(&name(new));
        assert_eq!(Expired, kind(table.peek(name(gone), u64::from(gone) + 1, 1)));
    }
}

/// A restored table has the same LRU order, so both copies evolve identically.
#[test]
fn dragonboat_lru_is_saved_and_restored_with_its_order() {
    let mut table = with(|builder| builder.max_sessions(20));
    let mut random = Random(4);
    let mut step = move || (random.within(0..40).to_le_bytes(), random.one_in(3));
    let apply = |table: &mut SessionTable, (client, anew): ([u8; 8], bool)| {
        if anew { table.register(client, "n", 0).map(drop) } else { table.keep_alive(client, 0, 0) }
    };
    for _ in 0..100 {
        let _ = apply(&mut table, step());
    }
    let mut copy = SessionTable::restore(&table.bytes()).unwrap();
    for _ in 0..200 {
        let step = step();
        assert_eq!(apply(&mut table, step), apply(&mut copy, step));
        assert_eq!(table.names(), copy.names());
        assert_eq!(table.bytes(), copy.bytes());
    }
}

/// Acknowledged responses are discarded, and the floor never decreases.
#[test]
fn logcabin_expire_responses() {
    let mut table = with(|builder| builder.window(8));
    let incarnation = table.open_session(A);
    let request = |seq| SessionRequest::new(A, incarnation, seq);
    for seq in [1, 2, 5] {
        table.lead(&request(seq), b"r");
    }
    table.lead(&request(6).ack(4), b"r");
    let known = |table: &SessionTable| {
        let session = table.sessions().next().unwrap();
        (session.floor, session.replies)
    };
    assert_eq!((4, 2), known(&table));
    table.lead(&request(7).ack(3), b"r");
    table.lead(&request(8), b"r");
    assert_eq!((4, 4), known(&table));
    table.replay(&request(8).ack(8));
    assert_eq!((8, 1), known(&table));
}

/// Only sessions that have been idle for the whole timeout expire.
#[test]
fn logcabin_expire_sessions() {
    let mut table = with(|builder| builder.timeout_ms(3600));
    for (client, at) in [(&b"1"[..], 0), (b"2", 2), (b"3", 4)] {
        table.register(client, "n", at).unwrap();
    }
    assert_eq!(2, table.expire(3602).unwrap());
    assert_eq!(["3"], *table.names());
    assert_eq!(0, table.expire(3602).unwrap());
}

/// Each session starts empty with its own number. In `LogCabin`, a retry leaks a session.
#[test]
fn logcabin_open_session() {
    let mut table = table();
    let [a, again, b, _] = [A, A, B, B].map(|client| table.open_session(client));
    assert!(a == again && a != b);
    assert_eq!(2, table.len());
    assert!(table.sessions().all(|session| (session.floor, session.replies) == (1, 0)));
}

/// An unknown snapshot version is an error here, whereas `LogCabin` exits.
#[test]
fn logcabin_load_snapshot_of_an_unknown_version() {
    let mut bytes = table().bytes();
    bytes[8] = 3;
    let error = SessionTable::restore(&bytes).unwrap_err();
    assert_eq!(Format, error.kind());
    assert!(error.to_string().contains("version 3"), "{error}");
}

/// After Ratis's `testRetryOnNewLeader`. Both logs contain the request twice, and the new leader
/// replays the original response.
#[test]
fn ratis_retry_on_a_new_leader() {
    let (mut old, mut new) = (table(), table());
    let (mut sums, mut responses) = ([0; 2], vec![]);
    for (table, sum) in [&mut old, &mut new].into_iter().zip(&mut sums) {
        let incarnation = table.register(A, "n", 1).unwrap();
        let request = SessionRequest::new(A, incarnation, 1);
        add(table, &SessionRequest::new(A, incarnation, 2), 2, sum).unwrap();
        for now in [3, 4] {
            responses.push(add(table, &request, now, sum).unwrap().response);
        }
    }
    assert_eq!([2, 2], sums);
    assert!(responses.iter().all(|response| response.data() == b"2"));
    assert_eq!(old.bytes(), new.bytes());
}

/// A follower that installed a snapshot replays the same response. Ratis does not include its retry
/// cache in snapshots.
#[test]
fn ratis_retry_on_a_new_leader_that_had_a_snapshot() {
    let (mut old, mut sum) = (table(), 0);
    let incarnation = old.open_session(A);
    let request = SessionRequest::new(A, incarnation, 1);
    let first = add(&mut old, &request, 2, &mut sum).unwrap();
    let mut new = SessionTable::restore(&old.bytes()).unwrap();
    let again = add(&mut new, &request, 3, &mut sum).unwrap();
    assert_eq!((1, true, first.response), (sum, again.replayed, again.response));
}
