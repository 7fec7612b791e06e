//! Limits on the number of sessions and the size of responses.

use onceflight::ErrorKind::{Expired, Invalid, TooLarge};
use onceflight::session::{Builder, SessionBegin, SessionRequest};
use onceflight::{ErrorKind, SessionTable};

use crate::support::{A, B, Calls, kind, with};

#[test]
fn out_of_range_limits_are_rejected() {
    let rejected = |configure: fn(Builder) -> Builder| {
        configure(SessionTable::builder()).build().map_err(|error| error.kind()).err()
    };
    let invalid: [fn(Builder) -> Builder; 7] = [
        |builder| builder.window(0),
        |builder| builder.window(65),
        |builder| builder.max_sessions(0),
        |builder| builder.max_sessions(u32::MAX),
        |builder| builder.timeout_ms(0),
        |builder| builder.max_response_len((1 << 31) + 1),
        |builder| builder.max_session_bytes(2).max_bytes(1),
    ];
    for configure in invalid {
        assert_eq!(Some(Invalid), rejected(configure));
    }
    let valid: [fn(Builder) -> Builder; 5] = [
        |builder| builder,
        |builder| builder.window(1).max_sessions(1).timeout_ms(1),
        |builder| builder.window(64).max_sessions(u32::MAX - 1).timeout_ms(u64::MAX),
        |builder| {
            builder.max_response_len(1 << 31).max_bytes(usize::MAX).max_session_bytes(usize::MAX)
        },
        |builder| builder.max_response_len(0).max_session_bytes(0).max_bytes(0),
    ];
    for configure in valid {
        assert_eq!(None, rejected(configure));
    }
}

/// The tombstone records the execution, so the request is never executed again.
#[test]
fn oversized_response_becomes_tombstone() {
    let mut table = with(|builder| builder.max_response_len(3));
    let incarnation = table.open_session(A);
    let request = SessionRequest::new(A, incarnation, 1).digest([1; 16]);
    let mut executed = 0;
    for _ in 0..3 {
        let applied = table.apply(&request, 0, || {
            executed += 1;
            (0, "four")
        });
        assert_eq!(TooLarge, kind(applied));
    }
    assert_eq!((1, 0), (executed, table.response_bytes()));
    assert_eq!(TooLarge, kind(table.peek(A, incarnation, 1)));
    assert_eq!(ErrorKind::Conflict, table.rejection(&SessionRequest::new(A, incarnation, 1)));
    let mut restored = SessionTable::restore(&table.bytes()).unwrap();
    assert_eq!(TooLarge, restored.rejection(&request));
    // A response of exactly the maximum size is cached.
    table.lead(&SessionRequest::new(A, incarnation, 2), b"333");
    // A tombstone occupies the window like any reply, and an ack discards it.
    assert_eq!(2, table.sessions().next().unwrap().replies);
    table.lead(&SessionRequest::new(A, incarnation, 3).ack(3), b"");
    assert_eq!(1, table.sessions().next().unwrap().replies);
}

#[test]
fn response_beyond_session_limit_becomes_tombstone() {
    let mut table = with(|builder| builder.max_session_bytes(10));
    let (incarnation, other) = (table.open_session(A), table.open_session(B));
    let request = |seq| SessionRequest::new(A, incarnation, seq);
    table.lead(&request(1), b"sixsix");
    assert_eq!(Ok(SessionBegin::Lead), table.begin_now(&request(2)));
    assert_eq!(TooLarge, kind(table.record(&request(2), 0, b"five5")));
    table.lead(&request(3), b"four");
    assert_eq!(TooLarge, table.rejection(&request(2)));
    // The limit applies per session.
    table.lead(&SessionRequest::new(B, other, 1), b"ten bytes.");
    assert_eq!((2, 20), (table.len(), table.response_bytes()));
    // An ack frees capacity, but an existing tombstone stays a tombstone.
    table.lead(&request(4).ack(2), b"sixsix");
    assert_eq!(TooLarge, table.rejection(&request(2)));
}

#[test]
fn max_bytes_evicts_sessions_in_lru_order() {
    let mut table = with(|builder| builder.max_bytes(10).max_session_bytes(10));
    let [a, b, c] = [&b"a"[..], b"b", b"c"].map(|client| {
        let incarnation = table.open_session(client);
        table.lead(&SessionRequest::new(client, incarnation, 1), b"333");
        incarnation
    });
    table.keep_alive(A, a, 0).unwrap();
    table.lead(&SessionRequest::new(b"c", c, 2), b"4");
    assert_eq!((3, 10), (table.len(), table.response_bytes()));
    table.lead(&SessionRequest::new(A, a, 2), b"5");
    assert_eq!(["c", "a"], *table.names());
    assert_eq!(8, table.response_bytes());
    assert_eq!(Expired, table.rejection(&SessionRequest::new(b"b", b, 1)));
    // The session that has just recorded a response is evicted last, and fits on its own.
    table.lead(&SessionRequest::new(A, a, 3), b"666666");
    assert_eq!((vec!["a".to_owned()], 10), (table.names(), table.response_bytes()));
    // Empty sessions free no bytes but are still evicted in LRU order.
    table.open_session(B);
    table.keep_alive(A, a, 0).unwrap();
    table.open_session(b"d");
    table.lead(&SessionRequest::implicit(b"e", 1), b"1");
    assert_eq!(["d", "e"], *table.names());
}

#[test]
fn zero_byte_limit_caches_only_empty_responses() {
    let mut table = with(|builder| builder.max_session_bytes(0).max_bytes(0));
    let incarnation = table.open_session(A);
    table.lead(&SessionRequest::new(A, incarnation, 1), b"");
    table.replay(&SessionRequest::new(A, incarnation, 1));
    assert_eq!(Ok(SessionBegin::Lead), table.begin_now(&SessionRequest::new(A, incarnation, 2)));
    assert_eq!(TooLarge, kind(table.record(&SessionRequest::new(A, incarnation, 2), 0, b"1")));
    assert_eq!(1, table.len());
}

/// The total stays correct across acks, evictions, expiry and re-registration.
#[test]
fn response_bytes_matches_cached_responses() {
    let mut table = with(|builder| builder.timeout_ms(100).max_sessions(2));
    let sum = |table: &SessionTable| table.sessions().map(|session| session.bytes).sum::<u64>();
    let a = table.open_session(A);
    for (seq, ack) in [(1, 0), (2, 0), (3, 2), (4, 0)] {
        table.lead(&SessionRequest::new(A, a, seq).ack(ack), b"seven 7");
    }
    assert_eq!((21, 21), (table.response_bytes(), sum(&table)));
    table.lead(&SessionRequest::implicit(B, 1), b"six 66");
    assert_eq!((27, 27), (table.response_bytes(), sum(&table)));
    table.lead(&SessionRequest::implicit(b"c", 1), b"five5");
    assert_eq!((11, 11), (table.response_bytes(), sum(&table)));
    table.register(B, "another", 60).unwrap();
    assert_eq!((5, 5), (table.response_bytes(), sum(&table)));
    table.expire(100).unwrap();
    assert_eq!((0, 0, 1), (table.response_bytes(), sum(&table), table.len()));
}
