//! Snapshots restore an identical table and are isolated from later changes.

use std::io::{self, Write};
use std::sync::Barrier;
use std::thread;

use onceflight::ErrorKind::{Conflict, Format, SeqStale, TooLarge};
use onceflight::SessionTable;
use onceflight::session::{SessionBegin, SessionRequest, Snapshot};

use crate::support::{A, B, Calls, Random, add, kind, table, untagged, with};

/// The version 1 snapshot of [`sample_table`], which must remain readable. A table created by that
/// version must also produce exactly these bytes until it is upgraded.
const V1: &[u8] = include_bytes!("v1.snapshot");

/// Returns a table that covers the whole format: both kinds of session, short and long names,
/// replies with and without digests, and tombstones.
fn sample_table() -> SessionTable {
    let limits = SessionTable::builder().max_sessions(9).window(5).timeout_ms(1000);
    let limits = limits.max_response_len(20).max_session_bytes(50).max_bytes(200);
    let mut table = untagged(&limits.build().unwrap());
    table.lead(&SessionRequest::implicit(b"implicit", 1), b"one");
    let long = [b'l'; 255];
    let incarnation = table.register(long, long, 5).unwrap();
    table.lead(&SessionRequest::new(&long, incarnation, 3), b"three");
    table.lead(&SessionRequest::new(&long, incarnation, 1).digest([1; 16]), b"one");
    table.register("", "", 10).unwrap();
    let gone = table.register("gone", "", 10).unwrap();
    table.unregister("gone").unwrap();
    let incarnation = table.register("moved on", "nonce", 20).unwrap();
    assert_eq!(gone + 1, incarnation);
    for seq in [100, 103, 101] {
        table
            .lead(&SessionRequest::new(b"moved on", incarnation, seq).ack(100), &seq.to_le_bytes());
    }
    for (seq, digest) in [(102, None), (104, Some([4; 16]))] {
        let request = SessionRequest::new(b"moved on", incarnation, seq);
        let request = digest.map_or(request, |digest| request.digest(digest));
        assert_eq!(Ok(SessionBegin::Lead), table.begin(&request, 30));
        assert_eq!(TooLarge, kind(table.record(&request, -7, &[0; 21])));
    }
    table.keep_alive("implicit", 0, 40).unwrap();
    table
}

#[test]
fn version_1_round_trips() {
    assert_eq!(V1, sample_table().bytes());
    let mut table = SessionTable::restore(V1).unwrap();
    assert_eq!(V1, table.bytes());
    assert_eq!(sample_table().names(), table.names());
    assert_eq!(b"one", table.replay(&SessionRequest::implicit(b"implicit", 1)).data());
    let request = |seq| SessionRequest::new(b"moved on", 5, seq);
    assert_eq!(SeqStale, table.rejection(&request(99)));
    assert_eq!(103_u64.to_le_bytes(), table.replay(&request(103)).data());
    assert_eq!(TooLarge, table.rejection(&request(102)));
    assert_eq!(Conflict, table.rejection(&request(104)));
    assert_eq!(TooLarge, table.rejection(&request(104).digest([4; 16])));
    assert_eq!(6, table.register("new", "", 0).unwrap());
}

#[test]
fn flipped_bits_are_detected() {
    let mut bytes = V1.to_vec();
    for at in 0..bytes.len() {
        for bit in 0..8 {
            bytes[at] ^= 1 << bit;
            assert_eq!(Format, kind(SessionTable::restore(&bytes)), "bit {bit} of byte {at}");
            bytes[at] ^= 1 << bit;
        }
    }
    SessionTable::restore(&bytes).unwrap();
}

#[test]
fn truncated_or_extended_snapshot_is_rejected() {
    for len in 0..V1.len() {
        assert_eq!(Format, kind(SessionTable::restore(&V1[..len])), "the first {len} bytes");
        assert_eq!(Format, kind(SessionTable::restore(&V1[len + 1..])), "all but {}", len + 1);
    }
    for more in [&b"\0"[..], V1] {
        assert_eq!(Format, kind(SessionTable::restore(&[V1, more].concat())));
    }
}

/// `random` checks this property for all calls.
#[test]
fn restored_table_behaves_like_original() {
    let mut table = with(|builder| builder.max_sessions(3).timeout_ms(100));
    for client in [A, B, b"c"] {
        table.lead(&SessionRequest::implicit(client, 1), client);
    }
    table.keep_alive(A, 0, 10).unwrap();
    let mut restored = SessionTable::restore(&table.bytes()).unwrap();
    for table in [&mut table, &mut restored] {
        assert_eq!(b"b", table.replay(&SessionRequest::implicit(B, 1)).data());
        table.lead(&SessionRequest::implicit(b"d", 1), b"d");
        assert_eq!(["a", "b", "d"], *table.names());
        assert_eq!(0, table.expire(109).unwrap());
        assert_eq!(3, table.expire(110).unwrap());
    }
    assert_eq!(table.open_session(A), restored.open_session(A));
    assert_eq!(table.bytes(), restored.bytes());
}

/// The order of use determines the encoding, regardless of the order of registration.
#[test]
fn sessions_are_written_in_lru_order() {
    let bytes = |order: [&[u8]; 3]| {
        let mut table = table();
        for client in [A, B, b"c"] {
            table.open_session(client);
        }
        for client in order {
            table.keep_alive(client, table.incarnation_of(client), 0).unwrap();
        }
        table.bytes()
    };
    assert_eq!(bytes([A, B, b"c"]), bytes([A, B, b"c"]));
    assert_ne!(bytes([A, B, b"c"]), bytes([A, b"c", B]));
}

trait IncarnationOf {
    fn incarnation_of(&self, client: &[u8]) -> u64;
}

impl IncarnationOf for SessionTable {
    fn incarnation_of(&self, client: &[u8]) -> u64 {
        self.sessions().find(|session| session.client == client).unwrap().incarnation
    }
}

/// Applies random changes of every kind to a few hundred sessions.
fn churn(table: &mut SessionTable, random: &mut Random, times: usize) {
    for _ in 0..times {
        let client = random.within(0..300).to_le_bytes();
        let now = table.now_ms() + random.within(0..3);
        match random.within(0..10) {
            0 => drop(table.unregister(client)),
            1 => drop(table.register(client, [0], now)),
            2 => drop(table.register(client, now.to_le_bytes(), now)),
            3 => drop(table.expire(now)),
            _ => {
                let seq = 1 + random.within(0..6);
                let request = SessionRequest::implicit(&client, seq).ack(random.within(0..seq));
                let _ = add(table, &request, now, &mut 0);
            }
        }
    }
}

fn populated() -> (SessionTable, Random) {
    let (mut table, mut random) = (with(|builder| builder.timeout_ms(2000)), Random(1));
    churn(&mut table, &mut random, 2000);
    assert!(table.len() > 100);
    (table, random)
}

#[test]
fn snapshot_is_isolated_from_changes() {
    let (mut table, mut random) = populated();
    let mut frozen: Vec<(Snapshot, Vec<u8>)> = Vec::new();
    for _ in 0..20 {
        // Keep several snapshots alive, so that they share unchanged chunks.
        let before = table.bytes();
        let snapshot = table.freeze().unwrap();
        assert_eq!((table.len(), table.is_empty()), (snapshot.len(), snapshot.is_empty()));
        frozen.push((snapshot, before));
        churn(&mut table, &mut random, 100);
        for (snapshot, before) in &frozen {
            assert_eq!(*before, snapshot.to_bytes());
        }
    }
    drop(table);
    for (snapshot, before) in frozen {
        assert_eq!(before, snapshot.to_bytes());
    }
}

/// One thread writes the snapshot while another applies entries.
#[test]
fn snapshot_is_written_concurrently() {
    let (mut table, mut random) = populated();
    let both = Barrier::new(2);
    for _ in 0..20 {
        let before = table.bytes();
        let snapshot = table.freeze().unwrap();
        thread::scope(|scope| {
            let written = scope.spawn(|| {
                both.wait();
                let bytes = snapshot.to_bytes();
                drop(snapshot);
                bytes
            });
            both.wait();
            churn(&mut table, &mut random, 300);
            assert_eq!(before, written.join().unwrap());
        });
    }
}

/// A writer that accepts only a limited number of bytes.
struct Full(usize);

impl Write for Full {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        if self.0 == 0 {
            return Err(io::ErrorKind::StorageFull.into());
        }
        let taken = bytes.len().min(self.0).min(7);
        self.0 -= taken;
        Ok(taken)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

#[test]
fn writer_errors_are_propagated() {
    let snapshot = sample_table().freeze().unwrap();
    for capacity in [0, 1, V1.len() - 1] {
        let error = snapshot.write_to(Full(capacity)).unwrap_err();
        assert_eq!(io::ErrorKind::StorageFull, error.kind());
    }
    snapshot.write_to(Full(V1.len())).unwrap();
}

/// Both the snapshot and a single response exceed the write buffer.
#[test]
fn large_snapshot_round_trips() {
    let mut table = table();
    for client in 0_u32..2000 {
        let client = client.to_le_bytes();
        table.lead(&SessionRequest::implicit(&client, 1), &[1; 100]);
    }
    table.lead(&SessionRequest::implicit(A, 1), &vec![7; 300_000]);
    let bytes = table.bytes();
    let mut restored = SessionTable::restore(&bytes).unwrap();
    assert_eq!(bytes, restored.bytes());
    assert_eq!(vec![7; 300_000], restored.replay(&SessionRequest::implicit(A, 1)).data());
}

#[test]
fn empty_snapshot_preserves_limits() {
    let table = with(|builder| builder.window(1).max_sessions(1).timeout_ms(5).max_response_len(2));
    let mut table = SessionTable::restore(&table.bytes()).unwrap();
    assert!(table.freeze().unwrap().is_empty());
    table.lead(&SessionRequest::implicit(A, 1), b"22");
    table.open_session(B);
    assert_eq!(["b"], *table.names());
    assert_eq!(1, table.expire(5).unwrap());
}
