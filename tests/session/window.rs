//! Sequence numbers, acknowledgements and digests.

use onceflight::ErrorKind::{Conflict, Malformed, SeqStale, WindowFull};
use onceflight::session::{SessionBegin, SessionRequest};
use onceflight::{Fingerprint, SessionTable};

use crate::support::{A, B, Calls, add, table, with};

/// For every window size, each sequence number is executed once, in either direction.
#[test]
fn window_accepts_gaps_and_any_order() {
    for window in 1..=64 {
        let width = u64::from(window);
        for backwards in [false, true] {
            let mut table = with(|builder| builder.window(window));
            let incarnation = table.open_session(A);
            let request = |seq| SessionRequest::new(A, incarnation, seq).ack(1);
            let numbers = |step: u64| if backwards { width + 1 - step } else { step };
            for seq in (1..=width).map(numbers) {
                table.lead(&request(seq), &seq.to_le_bytes());
            }
            assert_eq!(WindowFull, table.rejection(&request(width + 1)));
            for seq in 1..=width {
                assert_eq!(seq.to_le_bytes(), table.replay(&request(seq)).data());
            }
        }
    }
}

/// For every window size, only acks move the window, and cached replies stay valid as it moves.
#[test]
fn acks_move_window() {
    for window in 1..=64 {
        let mut table = with(|builder| builder.window(window));
        let width = u64::from(window);
        let incarnation = table.open_session(A);
        let request = |seq| SessionRequest::new(A, incarnation, seq);
        table.lead(&request(1), b"1");
        for seq in 2..3 * width {
            let floor = seq.saturating_sub(width - 1).max(1);
            if floor > 1 {
                assert_eq!(WindowFull, table.rejection(&request(seq).ack(floor - 1)));
            }
            table.lead(&request(seq).ack(floor), seq.to_string().as_bytes());
            assert_eq!(floor, table.sessions().next().unwrap().floor);
            for seq in floor..=seq {
                assert_eq!(seq.to_string().as_bytes(), table.replay(&request(seq)).data());
            }
            if floor > 1 {
                assert_eq!(SeqStale, table.rejection(&request(floor - 1)));
            }
        }
    }
}

/// The ring buffer grows as the client uses more of its window.
#[test]
fn growing_ring_retains_replies() {
    let mut table = with(|builder| builder.window(63));
    let incarnation = table.open_session(A);
    let request = |seq| SessionRequest::new(A, incarnation, seq);
    table.lead(&request(60).ack(58), b"60");
    for (known, seq) in [(60, 61), (61, 62), (62, 66), (66, 75), (75, 91), (91, 120)] {
        table.lead(&request(seq), seq.to_string().as_bytes());
        assert_eq!(known.to_string().as_bytes(), table.replay(&request(known)).data());
    }
    let session = table.sessions().next().unwrap();
    assert_eq!((58, 7, 15), (session.floor, session.replies, session.bytes));
    assert_eq!(WindowFull, table.rejection(&request(121)));
}

#[test]
fn floor_never_decreases() {
    let mut table = table();
    let incarnation = table.open_session(A);
    let request = |seq| SessionRequest::new(A, incarnation, seq);
    table.lead(&request(4).ack(4), b"four");
    // A delayed older request must not lower the floor.
    for ack in [0, 1, 2, 3] {
        assert_eq!(SeqStale, table.rejection(&request(3).ack(ack)));
        assert_eq!(b"four", table.replay(&request(4).ack(ack)).data());
        assert_eq!(4, table.sessions().next().unwrap().floor);
    }
}

/// An ack is exclusive and cannot exceed the request's own sequence number.
#[test]
fn ack_is_exclusive() {
    let mut table = table();
    let incarnation = table.open_session(A);
    let request = |seq| SessionRequest::new(A, incarnation, seq);
    for seq in 1..=3 {
        table.lead(&request(seq), b"kept");
    }
    assert_eq!(Malformed, table.rejection(&request(3).ack(4)));
    assert_eq!(3, table.sessions().next().unwrap().replies);
    assert_eq!(b"kept", table.replay(&request(3).ack(3)).data());
    let session = table.sessions().next().unwrap();
    assert_eq!((3, 1, 4), (session.floor, session.replies, session.bytes));
    assert_eq!(4, table.response_bytes());
}

/// An ack also covers sequence numbers that were never sent.
#[test]
fn ack_beyond_window_empties_it() {
    let mut table = table();
    let incarnation = table.open_session(A);
    for seq in 1..=4 {
        table.lead(&SessionRequest::new(A, incarnation, seq), b"kept");
    }
    table.lead(&SessionRequest::new(A, incarnation, 1 << 40).ack((1 << 40) - 3), b"far");
    let session = table.sessions().next().unwrap();
    assert_eq!(((1 << 40) - 3, 1, 3), (session.floor, session.replies, session.bytes));
    for seq in [1, 4, 5, (1 << 40) - 4] {
        assert_eq!(SeqStale, table.rejection(&SessionRequest::new(A, incarnation, seq)));
    }
}

#[test]
fn seq_excludes_zero_and_max() {
    let mut table = table();
    let incarnation = table.open_session(A);
    let request = |seq| SessionRequest::new(A, incarnation, seq);
    let last = u64::MAX - 1;
    assert_eq!(Malformed, table.rejection(&request(0)));
    assert_eq!(Malformed, table.rejection(&request(u64::MAX)));
    assert_eq!(Malformed, table.rejection(&request(u64::MAX).ack(u64::MAX)));
    table.lead(&request(1), b"first");
    table.lead(&request(last).ack(last), b"last");
    assert_eq!(b"last", table.replay(&request(last)).data());
    let again = SessionTable::restore(&table.bytes()).unwrap().bytes();
    assert_eq!(table.bytes(), again);
    // The same bounds apply to an implicit client without acks.
    table.lead(&SessionRequest::implicit(B, 1), b"first");
    table.lead(&SessionRequest::implicit(B, last), b"last");
    table.lead(&SessionRequest::implicit(B, last - 3), b"last of the window");
    assert_eq!(SeqStale, table.rejection(&SessionRequest::implicit(B, last - 4)));
}

/// A naive implementation would replay the latest response.
#[test]
fn stale_seq_never_gets_later_response() {
    let mut table = with(|builder| builder.window(1));
    let incarnation = table.open_session(A);
    table.lead(&SessionRequest::new(A, incarnation, 1), b"one");
    table.lead(&SessionRequest::new(A, incarnation, 2).ack(2), b"two");
    assert_eq!(SeqStale, table.rejection(&SessionRequest::new(A, incarnation, 1)));
    assert_eq!(b"two", table.replay(&SessionRequest::new(A, incarnation, 2)).data());
}

#[test]
fn request_beyond_window_executes_after_ack() {
    let mut table = table();
    let incarnation = table.open_session(A);
    let (mut sum, request) = (0, |seq| SessionRequest::new(A, incarnation, seq));
    assert_eq!(WindowFull, add(&mut table, &request(5), 0, &mut sum).unwrap_err().kind());
    assert_eq!(0, sum);
    assert_eq!(Ok(None), table.peek(A, incarnation, 5));
    add(&mut table, &request(5).ack(2), 0, &mut sum).unwrap();
    assert_eq!(1, sum);
}

/// A missing digest matches only another missing digest.
#[test]
fn same_seq_with_different_digest_conflicts() {
    let mut table = table();
    let incarnation = table.open_session(A);
    let digests = [None, Some([0; 16]), Some([1; 16]), Some(*b"sixteen bytes it")];
    for (seq, of_first) in (1..).zip(digests) {
        let request = |digest: Option<[u8; 16]>| {
            let request = SessionRequest::new(A, incarnation, seq);
            digest.map_or(request, |digest| request.digest(digest))
        };
        table.lead(&request(of_first), b"");
        for digest in digests {
            let result = table.begin_now(&request(digest)).map_err(|error| error.kind());
            if digest == of_first {
                assert!(matches!(result, Ok(SessionBegin::Replayed(_))));
            } else {
                assert_eq!(Err(Conflict), result);
            }
        }
    }
}

#[test]
fn fingerprint_works_as_digest() {
    let mut table = table();
    let incarnation = table.open_session(A);
    let of = |payload| Fingerprint::of([payload]);
    let request = SessionRequest::new(A, incarnation, 1);
    table.lead(&request.digest(of("pay 5")), b"");
    table.replay(&request.digest(of("pay 5")));
    assert_eq!(Conflict, table.rejection(&request.digest(of("pay 6"))));
}

#[test]
fn ack_discards_digest() {
    let mut table = with(|builder| builder.window(1));
    let incarnation = table.open_session(A);
    table.lead(&SessionRequest::new(A, incarnation, 1).digest([1; 16]), b"");
    table.lead(&SessionRequest::new(A, incarnation, 2).ack(2).digest([2; 16]), b"");
    table.replay(&SessionRequest::new(A, incarnation, 2).digest([2; 16]));
}
