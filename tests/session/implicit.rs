//! Implicit sessions, which a client creates with its first request instead of registering.

use onceflight::ErrorKind::{Conflict, Expired, Fenced, SeqStale};
use onceflight::session::{SessionBegin, SessionRequest};

use crate::support::{A, B, Calls, add, kind, table, with};

fn request(seq: u64) -> SessionRequest<'static> {
    SessionRequest::implicit(A, seq)
}

/// The minimal usage needs only a client name, a sequence number and a time.
#[test]
fn begin_record_replay_and_expire() {
    let mut table = with(|builder| builder.timeout_ms(300));
    assert_eq!(Ok(SessionBegin::Lead), table.begin(&request(1), 0));
    table.record(&request(1), 0, b"one").unwrap();
    assert_eq!(b"one", table.replay(&request(1)).data());
    assert_eq!(1, table.expire(300).unwrap());
}

#[test]
fn only_first_request_creates_session() {
    let mut table = table();
    assert_eq!(Expired, table.rejection(&request(2)));
    assert_eq!(Expired, table.rejection(&request(u64::MAX - 1)));
    assert!(table.is_empty());
    table.lead(&request(1), b"");
    table.lead(&request(2), b"");
}

/// An expired session cannot be resumed in the middle of its sequence.
#[test]
fn only_first_request_recreates_expired_session() {
    let mut table = with(|builder| builder.timeout_ms(100));
    let mut sum = 0;
    add(&mut table, &request(1), 0, &mut sum).unwrap();
    assert_eq!(Expired, kind(add(&mut table, &request(2), 100, &mut sum)));
    assert_eq!(1, sum);
    // Request 1 is executed again, which is the documented weakness of implicit sessions.
    assert!(!add(&mut table, &request(1), 100, &mut sum).unwrap().replayed);
    assert_eq!((2, 2), (sum, table.sessions().next().unwrap().incarnation));
}

/// Without acks, a client that waits for each reply never fills its window.
#[test]
fn window_slides_with_highest_seq() {
    for window in [1, 4, 64] {
        let mut table = with(|builder| builder.window(window));
        let width = u64::from(window);
        for seq in 1..=3 * width {
            table.lead(&request(seq), &seq.to_le_bytes());
            let floor = (seq + 1).saturating_sub(width).max(1);
            assert_eq!(floor, table.sessions().next().unwrap().floor);
            assert_eq!(floor.to_le_bytes(), table.replay(&request(floor)).data());
        }
        assert_eq!(SeqStale, table.rejection(&request(2 * width)));
        // Jumping ahead by more than the window discards all older replies.
        table.lead(&request(1000), b"far");
        assert_eq!(1, table.sessions().next().unwrap().replies);
    }
}

#[test]
fn explicit_ack_disables_sliding() {
    let mut table = table();
    table.lead(&request(1), b"one");
    table.lead(&request(4).ack(1), b"four");
    assert_eq!(b"one", table.replay(&request(1)).data());
    assert_eq!(onceflight::ErrorKind::WindowFull, table.rejection(&request(5).ack(1)));
    table.lead(&request(5).ack(4), b"five");
    assert_eq!(SeqStale, table.rejection(&request(3)));
}

#[test]
fn digests_are_compared() {
    let mut table = table();
    table.lead(&request(1).digest([1; 16]), b"");
    assert_eq!(Conflict, table.rejection(&request(1).digest([2; 16])));
    assert_eq!(Conflict, table.rejection(&request(1)));
}

/// An implicit session has an incarnation too. Incarnation 0 refers to the current one.
#[test]
fn session_is_addressable_by_incarnation() {
    let mut table = table();
    // Request 1 would create the session, so a missing session is not an error.
    assert_eq!(Ok(None), table.peek(A, 0, 1));
    assert_eq!(Expired, kind(table.peek(A, 0, 2)));
    table.lead(&request(1), b"one");
    let incarnation = table.sessions().next().unwrap().incarnation;
    assert_eq!(b"one", table.replay(&SessionRequest::new(A, incarnation, 1)).data());
    table.keep_alive(A, 0, 0).unwrap();
    table.keep_alive(A, incarnation, 0).unwrap();
    assert_eq!(b"one", table.peek(A, 0, 1).unwrap().unwrap().data());
    assert_eq!(Expired, table.rejection(&SessionRequest::new(A, incarnation + 1, 1)));
}

#[test]
fn registration_fences_implicit_session() {
    let mut table = table();
    table.lead(&request(1), b"of the implicit one");
    let incarnation = table.register(A, "", 0).unwrap();
    assert_ne!(1, incarnation, "an empty nonce isn't none");
    for seq in [1, 2] {
        assert_eq!(Fenced, table.rejection(&request(seq)));
    }
    assert_eq!(Fenced, kind(table.peek(A, 0, 1)));
    table.lead(&SessionRequest::new(A, incarnation, 1), b"of the registered one");
}

#[test]
fn registered_window_does_not_slide() {
    let mut table = with(|builder| builder.window(1));
    let incarnation = table.open_session(B);
    table.lead(&SessionRequest::new(B, incarnation, 1), b"");
    assert_eq!(
        onceflight::ErrorKind::WindowFull,
        table.rejection(&SessionRequest::new(B, incarnation, 2))
    );
}
