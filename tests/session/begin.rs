//! The order in which `begin` validates a request, and its side effects.

use onceflight::ErrorKind::{
    Conflict, Expired, Fenced, Invalid, Malformed, SeqStale, TooLarge, WindowFull,
};
use onceflight::session::{SessionBegin, SessionRequest};
use onceflight::{ErrorKind, SessionTable};

use crate::support::{A, B, Calls, table, with};

/// A request with several errors gets the one that is checked first. Each step below also violates
/// as many of the later checks as it can.
#[test]
fn checks_run_in_documented_order() {
    let mut table = with(|builder| builder.timeout_ms(100).max_response_len(3));
    let first = table.register(A, "n", 0).unwrap();
    let incarnation = table.register(A, "m", 0).unwrap();
    let request = |seq| SessionRequest::new(A, incarnation, seq);
    let digest = [7; 16];
    table.lead(&request(1), b"one");
    assert_eq!(Ok(SessionBegin::Lead), table.begin_now(&request(2)));
    table.record(&request(2), 0, b"long").unwrap_err();

    // A request in progress is reported before the new request is validated.
    assert_eq!(Ok(SessionBegin::Lead), table.begin_now(&request(3)));
    assert_eq!(Invalid, table.rejection(&request(0)));
    table.record(&request(3), 0, b"").unwrap();
    // Validation precedes the session lookup.
    assert_eq!(Malformed, table.rejection(&SessionRequest::new(B, 1, 0)));
    assert_eq!(Malformed, table.rejection(&SessionRequest::new(B, 1, 1).ack(2)));
    assert_eq!(Malformed, table.rejection(&SessionRequest::new(A, first, u64::MAX)));
    // The session is checked before the sequence number.
    assert_eq!(Expired, table.rejection(&SessionRequest::new(B, incarnation, 99)));
    assert_eq!(Expired, table.rejection(&SessionRequest::new(A, incarnation + 1, 99)));
    assert_eq!(Fenced, table.rejection(&SessionRequest::new(A, first, 99)));
    // The window is checked before the digest.
    assert_eq!(WindowFull, table.rejection(&request(5).digest(digest)));
    // The digest is checked before the response or tombstone is returned.
    assert_eq!(Conflict, table.rejection(&request(1).digest(digest)));
    assert_eq!(Conflict, table.rejection(&request(2).digest(digest)));
    assert_eq!(TooLarge, table.rejection(&request(2)));
    assert_eq!(b"one", table.replay(&request(1)).data());
    // The ack moves the window before the sequence number is checked against it.
    assert_eq!(Ok(SessionBegin::Lead), table.begin_now(&request(5).ack(2)));
    table.record(&request(5), 0, b"").unwrap();
    assert_eq!(SeqStale, table.rejection(&request(1).digest(digest)));
    // Expiry precedes the session lookup.
    assert_eq!(Expired, table.begin(&request(1), 100).unwrap_err().kind());
    assert!(table.is_empty());
}

/// A rejected request is still a log entry, so every replica applies its time, use and ack.
#[test]
fn rejected_request_updates_time_use_and_ack() {
    let leaves = |request: fn(u64) -> SessionRequest<'static>, rejected: ErrorKind| {
        let mut table = table();
        let incarnation = table.open_session(A);
        let other = table.open_session(B);
        table.lead(&SessionRequest::new(A, incarnation, 2), b"two");
        table.lead(&SessionRequest::new(A, incarnation, 3).ack(2), b"three");
        table.keep_alive(B, other, 0).unwrap();
        assert_eq!(rejected, table.begin(&request(incarnation), 50).unwrap_err().kind());
        let a = table.sessions().find(|session| session.client == A).unwrap();
        (table.now_ms(), a.last_used_ms, table.names() == ["b", "a"], a.floor)
    };
    // The time, the use and the ack are all applied before the rejection.
    assert_eq!(
        (50, 50, true, 2),
        leaves(|incarnation| SessionRequest::new(A, incarnation, 1), SeqStale)
    );
    assert_eq!(
        (50, 50, true, 3),
        leaves(|incarnation| SessionRequest::new(A, incarnation, 7).ack(3), WindowFull)
    );
    let other_payload = |incarnation| SessionRequest::new(A, incarnation, 3).ack(3).digest([1; 16]);
    assert_eq!((50, 50, true, 3), leaves(other_payload, Conflict));
    // A request with the wrong incarnation only advances the time.
    assert_eq!(
        (50, 0, false, 2),
        leaves(|incarnation| SessionRequest::new(A, incarnation + 9, 3), Expired)
    );
    assert_eq!((50, 0, false, 2), leaves(|_| SessionRequest::new(A, 0, 3), Fenced));
    // A malformed request changes nothing.
    assert_eq!(
        (0, 0, false, 2),
        leaves(|incarnation| SessionRequest::new(A, incarnation, 3).ack(4), Malformed)
    );
}

/// Other replicas do not see the leader's lookups, so they must have no side effects.
#[test]
fn peek_changes_nothing() {
    let mut table = with(|builder| builder.timeout_ms(100).max_response_len(3));
    let incarnation = table.open_session(A);
    let other = table.open_session(B);
    for (seq, data) in [(1, &b"one"[..]), (2, b"two"), (3, b"long")] {
        assert_eq!(
            Ok(SessionBegin::Lead),
            table.begin_now(&SessionRequest::new(A, incarnation, seq).ack(seq / 2))
        );
        let _ = table.record(&SessionRequest::new(A, incarnation, seq), 7, data);
    }
    table.lead(&SessionRequest::new(A, incarnation, 4).ack(2), b"");
    table.keep_alive(B, other, 0).unwrap();
    let before = (table.bytes(), table.names());

    let peek = |seq| table.peek(A, incarnation, seq);
    assert_eq!(SeqStale, peek(1).unwrap_err().kind());
    let two = peek(2).unwrap().unwrap();
    assert_eq!((7, &b"two"[..]), (two.status(), two.data()));
    assert_eq!(TooLarge, peek(3).unwrap_err().kind());
    // Neither was executed. 6 is beyond the window, but an unapplied ack may have moved it.
    assert_eq!([Ok(None), Ok(None)], [peek(5), peek(6)]);
    assert_eq!(Expired, table.peek(b"c", 1, 1).unwrap_err().kind());
    assert_eq!(before, (table.bytes(), table.names()));
}

#[test]
fn concurrent_peeks_work_during_open_request() {
    let mut table = table();
    let incarnation = table.open_session(A);
    table.lead(&SessionRequest::new(A, incarnation, 1), b"one");
    assert_eq!(Ok(SessionBegin::Lead), table.begin_now(&SessionRequest::new(A, incarnation, 2)));
    let table: &SessionTable = &table;
    std::thread::scope(|scope| {
        let looks = [(); 4].map(|()| {
            scope.spawn(|| {
                assert_eq!(b"one", table.peek(A, incarnation, 1).unwrap().unwrap().data());
                assert_eq!(Ok(None), table.peek(A, incarnation, 2));
            })
        });
        for look in looks {
            look.join().unwrap();
        }
    });
}

/// An application error is a response like any other.
#[test]
fn application_errors_are_replayed() {
    let mut table = table();
    let incarnation = table.open_session(A);
    for (seq, status) in [(1, i32::MIN), (2, -1), (3, 0), (4, i32::MAX)] {
        let request = SessionRequest::new(A, incarnation, seq);
        let first = table.apply(&request, 0, || (status, "insufficient funds")).unwrap();
        let again =
            table.apply(&request, 0, || -> (i32, &str) { panic!("executed twice") }).unwrap();
        assert_eq!((false, true), (first.replayed, again.replayed));
        assert_eq!(first.response, again.response);
        assert_eq!(
            (status, &b"insufficient funds"[..]),
            (again.response.status(), again.response.data())
        );
    }
}
