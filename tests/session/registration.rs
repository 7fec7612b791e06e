//! Registration, incarnations and fencing.

use onceflight::ErrorKind::{Expired, Fenced, Malformed, TooLarge};
use onceflight::session::{MAX_NAME, SessionRequest};

use onceflight::SessionTable;

use crate::support::{A, B, Calls, kind, table, untagged, with};

#[test]
fn client_without_session_is_rejected() {
    let mut table = table();
    assert_eq!(Expired, table.rejection(&SessionRequest::new(A, 1, 1)));
    assert_eq!(Expired, kind(table.keep_alive(A, 1, 0)));
    assert_eq!(Expired, kind(table.unregister(A)));
    assert_eq!(Expired, kind(table.peek(A, 1, 1)));
    assert!(table.is_empty());
}

/// A client retries its registration if the response is lost.
#[test]
fn same_nonce_returns_same_session() {
    let mut table = table();
    let incarnation = table.register(A, "n", 10).unwrap();
    let request = SessionRequest::new(A, incarnation, 1);
    table.lead(&request, b"one");
    assert_eq!(incarnation, table.register(A, "n", 20).unwrap());
    assert_eq!(b"one", table.replay(&request).data());
    assert_eq!(1, table.len());
}

#[test]
fn repeated_registration_refreshes_session() {
    let mut table = with(|builder| builder.timeout_ms(100));
    table.register(A, "n", 10).unwrap();
    table.register(B, "n", 10).unwrap();
    table.register(A, "n", 50).unwrap();
    assert_eq!(["b", "a"], *table.names());
    assert_eq!(50, table.sessions().last().unwrap().last_used_ms);
    assert_eq!(1, table.expire(110).unwrap());
    assert_eq!(["a"], *table.names());
}

#[test]
fn new_nonce_starts_empty_session() {
    let mut table = table();
    let first = table.register(A, "n", 0).unwrap();
    table.lead(&SessionRequest::new(A, first, 1), b"of the first");
    let second = table.register(A, "m", 0).unwrap();
    assert!(second > first);
    assert_eq!((1, 0), (table.len(), table.response_bytes()));
    // Delayed requests from the first incarnation are fenced.
    assert_eq!(Fenced, table.rejection(&SessionRequest::new(A, first, 1)));
    assert_eq!(Fenced, table.rejection(&SessionRequest::new(A, first, 2)));
    assert_eq!(Fenced, kind(table.keep_alive(A, first, 0)));
    assert_eq!(Fenced, kind(table.peek(A, first, 1)));
    table.lead(&SessionRequest::new(A, second, 1), b"of the second");
}

/// An incarnation that this table has not issued comes from another cluster or a lost log.
#[test]
fn unissued_incarnation_is_expired() {
    let mut table = table();
    let incarnation = table.open_session(A);
    assert_eq!(Expired, table.rejection(&SessionRequest::new(A, incarnation + 1, 1)));
    assert_eq!(Expired, kind(table.keep_alive(A, incarnation + 1, 0)));
    assert_eq!(Expired, kind(table.peek(A, incarnation + 1, 1)));
    table.lead(&SessionRequest::new(A, incarnation, 1), b"");
}

/// The backup does not contain the first session. Its client is still running and must be rejected
/// rather than get the second session's response.
#[test]
fn incarnations_are_not_reissued_after_restore() {
    let backup = table().bytes();
    let register = |client, nonce: &str| {
        let mut table = SessionTable::restore(&backup).unwrap();
        let incarnation = table.register(client, nonce, 1_000).unwrap();
        (table, incarnation)
    };
    let (_, old) = register(A, "first");
    assert_ne!(old, register(B, "first").1);
    let (mut table, new) = register(A, "second");
    table.lead(&SessionRequest::new(A, new, 1), b"refund of 500");
    assert!(matches!(table.rejection(&SessionRequest::new(A, old, 1)), Expired | Fenced));
    assert!(matches!(kind(table.peek(A, old, 1)), Expired | Fenced));
}

/// Incarnations must survive a round trip through JSON.
#[test]
fn incarnation_fits_in_53_bits() {
    let mut table = table();
    for nonce in 0..10_000_u32 {
        assert!(table.register(A, nonce.to_le_bytes(), 0).unwrap() < 1 << 53);
    }
}

/// A stored log may have the incarnations 1, 2, 3, and so on. Applying it to a new table must give
/// the same state as applying it to a snapshot of format 1.
#[test]
fn untagged_log_gives_same_state() {
    let apply = |mut table: SessionTable| {
        assert_ne!(table.open_session(A), table.open_session(B));
        table.lead(&SessionRequest::new(B, 2, 1), b"of b");
        table.lead(&SessionRequest::new(A, 1, 1), b"of a");
        table.keep_alive(A, 1, 5).unwrap();
        assert_eq!(3, table.register(A, "another", 5).unwrap());
        assert_eq!(Fenced, table.rejection(&SessionRequest::new(A, 1, 2)));
        table.lead(&SessionRequest::new(A, 3, 1), b"of a's second life");
        table
    };
    let new = apply(table()).bytes();
    assert_eq!(apply(untagged(&table())).bytes(), new);
    assert_eq!(1_u32.to_le_bytes(), new[8..12], "the snapshot keeps format 1");
}

/// An implicit first request could also begin a log of untagged incarnations.
#[test]
fn implicit_first_request_selects_untagged_incarnations() {
    let mut table = table();
    let early = table.open_session(A);
    table.lead(&SessionRequest::implicit(B, 1), b"");
    assert_eq!(1_u32.to_le_bytes(), table.bytes()[8..12]);
    assert_eq!(3, table.open_session(b"c"));
    // A tagged incarnation proves that this is no such log.
    table.lead(&SessionRequest::new(A, early, 1), b"");
    assert!(table.open_session(b"d") > 4);
    table.lead(&SessionRequest::new(b"c", 3, 1), b"");
}

#[test]
fn new_log_can_start_with_upgrade() {
    let mut table = table();
    table.upgrade().unwrap();
    table.lead(&SessionRequest::implicit(B, 1), b"");
    let incarnation = table.open_session(A);
    assert_eq!(Expired, table.rejection(&SessionRequest::new(A, 2, 1)));
    table.lead(&SessionRequest::new(A, incarnation, 1), b"");
}

/// A replica that restores a snapshot of format 1 must apply the rest of its log as the others did.
#[test]
fn format_1_table_is_untagged_until_upgraded() {
    let mut table = untagged(&table());
    assert_eq!((1, 2), (table.open_session(A), table.open_session(B)));
    let mut table = SessionTable::restore(&table.bytes()).unwrap();
    assert_eq!(3, table.open_session(b"c"));
    table.upgrade().unwrap();
    let mut table = SessionTable::restore(&table.bytes()).unwrap();
    // Clients that registered before the upgrade may use either form.
    for (client, count) in [(A, 1), (B, 2), (b"c", 3)] {
        table.lead(&SessionRequest::new(client, count, 1), b"");
        let incarnation = table.open_session(client);
        table.lead(&SessionRequest::new(client, incarnation, 2), b"");
    }
    let incarnation = table.open_session(b"d");
    assert_eq!(Expired, table.rejection(&SessionRequest::new(b"d", 4, 1)));
    table.lead(&SessionRequest::new(b"d", incarnation, 1), b"");
}

#[test]
fn incarnations_are_unique() {
    let mut table = with(|builder| builder.max_sessions(2));
    let mut incarnations =
        vec![table.open_session(A), table.open_session(B), table.open_session(b"c")];
    table.unregister(b"c").unwrap();
    incarnations.push(table.open_session(b"c"));
    table.upgrade().unwrap();
    table.lead(&SessionRequest::implicit(b"d", 1), b"");
    incarnations.push(table.sessions().last().unwrap().incarnation);
    let again = SessionTable::restore(&table.bytes());
    incarnations.push(again.unwrap().register(b"c", "another", 0).unwrap());
    assert!(incarnations.is_sorted_by(|one, next| one < next), "{incarnations:?}");
}

#[test]
fn unregister_removes_session_and_replies() {
    let mut table = table();
    let incarnation = table.open_session(A);
    table.lead(&SessionRequest::new(A, incarnation, 1), b"one");
    table.unregister(A).unwrap();
    assert_eq!((0, 0), (table.len(), table.response_bytes()));
    assert_eq!(Expired, table.rejection(&SessionRequest::new(A, incarnation, 1)));
    assert_eq!(Expired, kind(table.unregister(A)));
    let next = table.open_session(A);
    assert_eq!(Fenced, table.rejection(&SessionRequest::new(A, incarnation, 2)));
    assert!(next > incarnation);
}

#[test]
fn nonce_is_discarded_with_session() {
    let mut table = table();
    let incarnation = table.open_session(A);
    table.unregister(A).unwrap();
    assert!(table.open_session(A) > incarnation);
}

#[test]
fn names_are_arbitrary_bytes_up_to_max_length() {
    let mut table = table();
    let longest = [0xff; MAX_NAME];
    // The lengths straddle the limit for inline storage.
    let names = [&longest[..0], &longest[..22], &longest[..23], &longest, b"\0", "ü".as_bytes()];
    for client in names {
        for nonce in names {
            let incarnation = table.register(client, nonce, 0).unwrap();
            assert_eq!(incarnation, table.register(client, nonce, 0).unwrap());
            table.lead(&SessionRequest::new(client, incarnation, 1), b"");
        }
    }
    assert_eq!(names.len(), table.len());
    assert_eq!(table.bytes(), onceflight::SessionTable::restore(&table.bytes()).unwrap().bytes());

    let longer = [0xff; MAX_NAME + 1];
    assert_eq!(TooLarge, kind(table.register(longer, "n", 0)));
    assert_eq!(TooLarge, kind(table.register("a", longer, 0)));
    // For a request, `TooLarge` would imply that it was executed.
    assert_eq!(Malformed, table.rejection(&SessionRequest::new(&longer, 1, 1)));
    assert_eq!(Malformed, table.rejection(&SessionRequest::implicit(&longer, 1)));
    assert_eq!(names.len(), table.len());
}

#[test]
fn prefix_of_name_is_different_client() {
    let mut table = table();
    let (a, ab) = (table.open_session(b"a"), table.open_session(b"ab"));
    table.lead(&SessionRequest::new(b"a", a, 1), b"a's");
    assert_eq!(Ok(None), table.peek(b"ab", ab, 1));
}
