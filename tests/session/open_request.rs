//! A request in progress, between `begin` and `record`, excludes all other changes.

use onceflight::ErrorKind::{Invalid, TooLarge};
use onceflight::session::{Save, SessionBegin, SessionRequest};
use onceflight::{Error, SessionTable};

use crate::support::{A, B, Calls, kind, table, with};

/// A database that must never be called.
struct UnreachableDatabase;

impl Save for UnreachableDatabase {
    type Error = Error;

    fn put_table(&mut self, _: &[u8]) -> Result<(), Error> {
        unreachable!("nothing is saved")
    }

    fn put_session(&mut self, _: &[u8], _: &[u8]) -> Result<(), Error> {
        unreachable!("nothing is saved")
    }

    fn delete_session(&mut self, _: &[u8]) -> Result<(), Error> {
        unreachable!("nothing is saved")
    }
}

/// Returns a table at time 10 with A's request 2 in progress. B also has a session.
fn open() -> (SessionTable, SessionRequest<'static>) {
    let mut table = with(|builder| builder.timeout_ms(100));
    let incarnation = table.open_session(A);
    table.open_session(B);
    table.lead(&SessionRequest::new(A, incarnation, 1), b"one");
    let request = SessionRequest::new(A, incarnation, 2).digest([1; 16]);
    assert_eq!(Ok(SessionBegin::Lead), table.begin(&request, 10));
    (table, request)
}

#[test]
fn other_changes_are_rejected_without_effect() {
    let (mut table, request) = open();
    let incarnation = request.incarnation();
    let late = 1_000_000;
    assert_eq!(Invalid, kind(table.register(B, "another", late)));
    assert_eq!(Invalid, kind(table.register(A, "nonce", late)));
    assert_eq!(Invalid, kind(table.begin(&request, late)));
    assert_eq!(Invalid, kind(table.begin(&SessionRequest::new(A, incarnation, 1), late)));
    assert_eq!(Invalid, kind(table.begin(&SessionRequest::implicit(b"c", 1), late)));
    assert_eq!(Invalid, kind(table.apply(&request, late, || -> (i32, &str) { unreachable!() })));
    assert_eq!(Invalid, kind(table.keep_alive(A, incarnation, late)));
    assert_eq!(Invalid, kind(table.unregister(A)));
    assert_eq!(Invalid, kind(table.unregister(B)));
    assert_eq!(Invalid, kind(table.expire(late)));
    assert_eq!(Invalid, kind(table.freeze()));
    assert_eq!(Invalid, kind(table.save(&mut UnreachableDatabase)));
    assert_eq!((2, 10), (table.len(), table.now_ms()));

    // The rejected calls left no trace in the table.
    table.record(&request, 0, b"two").unwrap();
    let (mut undisturbed, _) = open();
    undisturbed.record(&request, 0, b"two").unwrap();
    assert_eq!(undisturbed.bytes(), table.bytes());
}

#[test]
fn record_requires_matching_request() {
    let (mut table, request) = open();
    let incarnation = request.incarnation();
    let others = [
        SessionRequest::new(A, incarnation, 1),
        SessionRequest::new(A, incarnation, 3),
        SessionRequest::new(A, incarnation + 1, 2),
        SessionRequest::new(B, incarnation, 2),
        SessionRequest::implicit(A, 2),
    ];
    for other in others {
        assert_eq!(Invalid, kind(table.record(&other, 0, b"not mine")));
    }
    assert_eq!(Invalid, kind(table.expire(10)), "it is still open");
    // `record` ignores the request's ack and digest, and uses those given to `begin`.
    table
        .record(&SessionRequest::new(A, incarnation, 2).ack(2).digest([9; 16]), 0, b"mine")
        .unwrap();
    assert_eq!(b"mine", table.replay(&request).data());
    assert_eq!(1, table.sessions().last().unwrap().floor);
}

#[test]
fn record_requires_begin() {
    let mut table = table();
    let incarnation = table.open_session(A);
    let request = SessionRequest::new(A, incarnation, 1);
    assert_eq!(Invalid, kind(table.record(&request, 0, b"")));
    table.lead(&request, b"");
    assert_eq!(Invalid, kind(table.record(&request, 0, b"twice")));
    table.replay(&request);
    assert_eq!(Invalid, kind(table.record(&request, 0, b"of a replay")));
    assert_eq!(b"", table.replay(&request).data());
}

#[test]
fn rejection_and_replay_leave_no_request_open() {
    let mut table = table();
    let incarnation = table.open_session(A);
    table.lead(&SessionRequest::new(A, incarnation, 1), b"");
    table.replay(&SessionRequest::new(A, incarnation, 1));
    table.expire(0).unwrap();
    table.rejection(&SessionRequest::new(A, incarnation, 5));
    table.expire(0).unwrap();
}

#[test]
fn oversized_record_closes_request() {
    let mut table = with(|builder| builder.max_response_len(3));
    let incarnation = table.open_session(A);
    let request = SessionRequest::new(A, incarnation, 1);
    assert_eq!(Ok(SessionBegin::Lead), table.begin_now(&request));
    assert_eq!(TooLarge, kind(table.record(&request, 0, b"four")));
    table.freeze().unwrap();
    assert_eq!(TooLarge, table.rejection(&request));
}

/// Response data that panics when it is read.
struct Panics;

impl AsRef<[u8]> for Panics {
    fn as_ref(&self) -> &[u8] {
        panic!("in the machine's data")
    }
}

/// The state machine may be partially updated, so the table must reject further changes.
#[test]
fn panic_leaves_request_open() {
    let executes: [fn() -> (i32, Panics); 2] = [|| panic!("in the machine"), || (0, Panics)];
    for execute in executes {
        let mut table = table();
        let incarnation = table.open_session(A);
        let request = SessionRequest::new(A, incarnation, 1);
        let panics = || table.apply(&request, 0, execute);
        std::panic::catch_unwind(std::panic::AssertUnwindSafe(panics)).unwrap_err();
        assert_eq!(Invalid, kind(table.freeze()));
        assert_eq!(Invalid, table.rejection(&request));
    }
}
