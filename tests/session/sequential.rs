//! Sequential clients: a number above the highest so far is executed, and any other is a retry.

use std::collections::HashMap;

use onceflight::ErrorKind::{Conflict, Invalid, SeqStale, TooLarge};
use onceflight::SessionTable;
use onceflight::session::{SEQUENTIAL, SessionRequest};

use crate::support::{A, Calls, Random, add, kind, seed, table, with};

fn request(seq: u64) -> SessionRequest<'static> {
    SessionRequest::sequential(A, seq)
}

#[test]
fn any_first_seq_is_executed_and_lower_ones_replay() {
    let mut table = table();
    table.lead(&request(10), b"ten");
    assert_eq!(b"ten", table.replay(&request(10)).data());
    assert_eq!(b"ten", table.replay(&request(5)).data());
    table.lead(&request(12), b"twelve");
    // A retry gets its own response if that is cached, and otherwise the latest one.
    assert_eq!(b"ten", table.replay(&request(10)).data());
    assert_eq!(b"twelve", table.replay(&request(11)).data());
    table.lead(&request(1000), b"thousand");
    assert_eq!(b"thousand", table.replay(&request(10)).data());
    assert_eq!(b"thousand", table.peek(A, SEQUENTIAL, 12).unwrap().unwrap().data());
    assert_eq!(None, table.peek(A, SEQUENTIAL, 1001).unwrap());
}

/// The sequence numbers come from a clock that goes backwards. No request may get the response to a
/// different one.
#[test]
fn lower_seq_with_digest_conflicts_unless_retry() {
    let mut table = table();
    let refund = request(1_000).digest([1; 16]);
    table.lead(&refund, b"refund of 500");
    for order in
        [request(999).digest([2; 16]), request(999).digest([1; 16]), request(1_000).digest([2; 16])]
    {
        assert_eq!(Conflict, table.rejection(&order));
        assert_eq!(Conflict, kind(table.peek_request(&order)));
    }
    assert_eq!(b"refund of 500", table.replay(&refund).data());
    assert_eq!(b"refund of 500", table.peek_request(&refund).unwrap().unwrap().data());
    table.lead(&request(1_001).digest([2; 16]), b"3 chairs");
    assert_eq!(b"refund of 500", table.replay(&refund).data());
    table.lead(&request(9_000).digest([3; 16]), b"a table");
    assert_eq!(Conflict, table.rejection(&refund)); // Its response was discarded.
}

/// The client started sending digests between the original request and its retry.
#[test]
fn response_without_digest_matches_only_its_seq() {
    let mut table = table();
    table.lead(&request(1_000), b"refund of 500");
    let retry = request(1_000).digest([1; 16]);
    assert_eq!(b"refund of 500", table.replay(&retry).data());
    assert_eq!(b"refund of 500", table.peek_request(&retry).unwrap().unwrap().data());
    let lower = table.begin_now(&request(999).digest([1; 16])).unwrap_err();
    assert_eq!(Conflict, lower.kind());
    assert!(lower.to_string().contains("may have been executed"), "{lower}");
}

#[test]
fn request_after_expiry_creates_session() {
    let mut table = with(|builder| builder.timeout_ms(100));
    let mut sum = 0;
    assert!(!add(&mut table, &request(7), 0, &mut sum).unwrap().replayed);
    assert!(add(&mut table, &request(7), 99, &mut sum).unwrap().replayed);
    assert!(!add(&mut table, &request(8), 199, &mut sum).unwrap().replayed);
    assert_eq!((2, 1), (sum, table.len()));
}

#[test]
fn restarted_client_registers_to_reset_seq() {
    let mut table = table();
    table.lead(&request(7), b"of its first life");
    assert_eq!(b"of its first life", table.replay(&request(1)).data());
    let incarnation = table.open_session(A);
    table.lead(&request(1), b"of its second life");
    table.lead(&SessionRequest::new(A, incarnation, 2), b"by incarnation");
    assert_eq!(b"by incarnation", table.replay(&request(2)).data());
    // The reply was acknowledged and discarded, so it cannot be replayed.
    table.lead(&SessionRequest::new(A, incarnation, 4).ack(4), b"");
    assert_eq!(SeqStale, table.rejection(&SessionRequest::new(A, incarnation, 3)));
    let incarnation = table.register(A, "another nonce", 0).unwrap();
    assert_eq!(Ok(onceflight::session::SessionBegin::Lead), table.begin_now(&request(3)));
    table.record(&request(3), 0, b"").unwrap();
    assert_eq!(table.sessions().next().unwrap().incarnation, incarnation);
}

#[test]
fn abandoned_request_is_never_executed_again() {
    let mut table = table();
    for request in [request(3), SessionRequest::implicit(b"b", 1)] {
        assert_eq!(Invalid, kind(table.abandon(&request)));
        assert_eq!(Ok(onceflight::session::SessionBegin::Lead), table.begin_now(&request));
        table.abandon(&request).unwrap();
        assert_eq!(TooLarge, table.rejection(&request));
        assert_eq!(Invalid, kind(table.record(&request, 0, b"")));
    }
    table.lead(&request(4), b"four");
    assert_eq!(b"four", table.replay(&request(2)).data());
}

/// Compares the table, across snapshots, with a list of executed requests per client.
#[test]
fn random_sequences_match_reference() {
    const WINDOW: u64 = 4;
    let mut random = Random(seed());
    let mut table = table();
    let mut executed: HashMap<u8, Vec<(u64, u64)>> = HashMap::new();
    for step in 0..4_000 {
        let client = u8::try_from(random.below(3)).unwrap();
        let seq = 1 + step / 40 + random.below(8);
        let before = executed.entry(client).or_default();
        let highest = before.last().copied();
        let expected = match highest {
            Some((highest, latest)) if seq <= highest => {
                let own = before.iter().find(|(own, _)| *own == seq && seq + WINDOW > highest);
                own.map_or(latest, |(_, response)| *response)
            }
            _ => {
                before.push((seq, step));
                step
            }
        };
        let name = [client];
        let request = SessionRequest::sequential(&name, seq);
        let applied = table.apply(&request, 0, || (0, step.to_string())).unwrap();
        assert_eq!(expected.to_string().as_bytes(), applied.response.data(), "{client} {seq}");
        assert_eq!(applied.replayed, expected != step);
        if step % 500 == 0 {
            table = SessionTable::restore(&table.bytes()).unwrap();
        }
    }
}
