//! Delayed log entries, `refuse_when_full` and changes to the limits.

use onceflight::ErrorKind::{
    Conflict, Expired, Fenced, Invalid, Malformed, Overloaded, TooLarge, WindowFull,
};
use onceflight::SessionTable;
use onceflight::session::{SEQUENTIAL, SessionRequest};

use crate::rows::Rows;
use crate::support::{A, B, Calls, add, kind, table, with};

#[test]
fn delayed_unregister_does_not_end_next_incarnation() {
    let (mut table, mut sum) = (table(), 0);
    let first = table.register(A, "1", 0).unwrap();
    table.unregister_incarnation(A, first).unwrap();
    assert_eq!(Expired, kind(table.unregister_incarnation(A, first)));
    let second = table.register(A, "2", 0).unwrap();
    let request = SessionRequest::new(A, second, 1);
    add(&mut table, &request, 0, &mut sum).unwrap();
    assert_eq!(Fenced, kind(table.unregister_incarnation(A, first)));
    assert!(add(&mut table, &request, 0, &mut sum).unwrap().replayed);
    assert_eq!(Expired, kind(table.unregister_incarnation(A, second + 1)));
    assert_eq!((1, 1), (sum, table.len()));
}

/// An implicit session must be left to expire, so that delayed duplicates are still recognized.
#[test]
fn implicit_session_cannot_be_unregistered_by_incarnation() {
    let mut table = table();
    table.lead(&SessionRequest::implicit(A, 1), b"");
    for none in [0, SEQUENTIAL] {
        assert_eq!(Malformed, kind(table.unregister_incarnation(A, none)));
    }
    table.replay(&SessionRequest::implicit(A, 1));
}

#[test]
fn peek_request_compares_digest() {
    let mut table = table();
    let incarnation = table.open_session(A);
    let request = SessionRequest::new(A, incarnation, 1);
    assert_eq!(Ok(None), table.peek_request(&request));
    table.lead(&request.digest([1; 16]), b"one");
    let known = table.peek_request(&request.digest([1; 16])).unwrap();
    assert_eq!(b"one", known.unwrap().data());
    for other in [request, request.digest([2; 16])] {
        assert_eq!(Conflict, kind(table.peek_request(&other)));
        assert_eq!(Conflict, table.rejection(&other));
    }
    // A sequential request without a digest matches any payload.
    assert!(table.peek_request(&SessionRequest::sequential(A, 1)).unwrap().is_some());
}

#[test]
fn full_table_rejects_new_clients_until_session_ends() {
    let full = |table: &SessionTable| SessionTable::restore(&table.bytes()).unwrap();
    let mut table = with(|it| it.max_sessions(2).timeout_ms(100).refuse_when_full());
    table.lead(&SessionRequest::implicit(A, 1), b"one");
    let incarnation = table.register(B, "n", 50).unwrap();
    // Both snapshots and rows preserve the option.
    let mut rows = Rows::default();
    table.save(&mut rows).unwrap();
    for mut table in [full(&table), rows.load().unwrap()] {
        let rejected = table.register("c", "n", 99).unwrap_err();
        assert_eq!(Overloaded, rejected.kind());
        assert!(rejected.to_string().contains("max_sessions is 2"), "{rejected}");
        assert_eq!(Overloaded, kind(table.begin(&SessionRequest::implicit(b"c", 1), 99)));
        assert_eq!(Overloaded, kind(table.begin(&SessionRequest::sequential(b"c", 7), 99)));
        table.replay(&SessionRequest::implicit(A, 1));
        // A new incarnation of an existing client reuses its capacity.
        let next = table.register(B, "m", 99).unwrap();
        assert!(next > incarnation);
        table.unregister_incarnation(B, next).unwrap();
        table.register("c", "n", 99).unwrap();
        assert_eq!(Overloaded, kind(table.register("d", "n", 198)));
        table.register("d", "n", 199).unwrap();
        assert_eq!(["d"], *table.names());
    }
}

/// Evicting a session to free bytes would lose the record of its executed requests.
#[test]
fn refuse_when_full_does_not_cache_beyond_max_bytes() {
    let mut table = with(|it| it.max_bytes(5).max_session_bytes(5).refuse_when_full());
    table.lead(&SessionRequest::implicit(A, 1), b"four");
    let theirs = SessionRequest::implicit(B, 1);
    let _leads = table.begin_now(&theirs).unwrap();
    assert_eq!(TooLarge, kind(table.record(&theirs, 0, b"2.")));
    assert_eq!(TooLarge, table.rejection(&theirs));
    assert_eq!((2, 4), (table.len(), table.response_bytes()));
    table.lead(&SessionRequest::implicit(B, 2), b"1");
}

#[test]
fn set_limits_retains_replies_and_evicts_sessions() {
    let mut table = with(|it| it.window(8).max_sessions(4).max_response_len(9));
    let incarnation = table.open_session(A);
    let request = |seq| SessionRequest::new(A, incarnation, seq);
    for seq in [1, 8] {
        table.lead(&request(seq), b"nine long");
    }
    table.open_session(B);
    assert_eq!(Invalid, kind(table.set_limits(table.limits().window(65))));
    table.set_limits(table.limits().window(2).max_response_len(1)).unwrap();
    // Replies cached under the old limits are still replayed after a restore or a load.
    let mut rows = Rows::default();
    table.save(&mut rows).unwrap();
    for mut table in [SessionTable::restore(&table.bytes()).unwrap(), rows.load().unwrap()] {
        assert_eq!(b"nine long", table.replay(&request(8)).data());
        assert_eq!(WindowFull, table.rejection(&request(7)));
        table.lead(&request(2), b"2");
        table.set_limits(table.limits().window(8)).unwrap();
        table.lead(&request(7), b"7");
        assert_eq!(b"nine long", table.replay(&request(1)).data());
    }
    // Lower limits evict sessions in LRU order, or are rejected with `refuse_when_full`.
    table.open_session(b"c");
    let one = table.limits().max_sessions(1);
    assert_eq!(Invalid, kind(table.set_limits(one.refuse_when_full())));
    assert_eq!(3, table.len());
    table.set_limits(one).unwrap();
    assert_eq!(["c"], *table.names());
    table.set_limits(table.limits().timeout_ms(10)).unwrap();
    assert_eq!(1, table.expire(10).unwrap());
}
