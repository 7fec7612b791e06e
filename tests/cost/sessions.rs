//! The workloads of sessions: a small write to a map, without a session and with one.

use std::collections::HashMap;
use std::hint::black_box;

use onceflight::SessionTable;
use onceflight::session::{SessionBegin, SessionRequest};

use crate::meter::{counted, keys};
use crate::{Workload, with_goal, workload};

/// The goals are one and a half times the write without a session.
pub const WORKLOADS: &[Workload] = &[
    workload("kv_write", plain),
    with_goal(1125, "session_write_w1", write::<1, 1>),
    with_goal(1125, "session_write_w16", write::<16, 1>),
    with_goal(1125, "session_write_100", write::<16, 100>),
    workload("session_begin_record", begin_record),
    workload("session_replay", replay),
    workload("session_peek", peek),
];

/// The number of keys in the map.
const KEYS: usize = 1000;

/// A key-value state machine.
struct Map {
    map: HashMap<Vec<u8>, Vec<u8>>,
    keys: Vec<[u8; 16]>,
}

impl Map {
    fn new() -> Self {
        Self { map: HashMap::new(), keys: keys() }
    }

    fn write(&mut self, round: usize) -> &'static [u8] {
        let key = self.keys[round % KEYS].to_vec();
        self.map.insert(key, black_box(b"a value of twenty-four b").to_vec());
        b"ok"
    }
}

/// Writes without a session. The reply is copied, as it is with a session, because it must outlive
/// the next log entry.
fn plain(rounds: usize) -> usize {
    let mut map = Map::new();
    counted(rounds, |round| {
        black_box((0, map.write(round).to_vec()));
    })
}

/// Clients that take turns, each with up to `W` outstanding requests.
struct Clients<const W: u64> {
    table: SessionTable,
    /// The ID and incarnation of each client.
    names: Vec<([u8; 16], u64)>,
    turn: usize,
    seq: u64,
}

impl<const W: u64> Clients<W> {
    fn new(count: usize) -> Self {
        let window = u32::try_from(W).expect("the window fits in 32 bits");
        let mut table = SessionTable::builder().window(window).build().expect("limits");
        let mut names = keys();
        names.truncate(count);
        let register = |client| (client, table.register(client, b"nonce", 0).expect("a session"));
        let names = names.into_iter().map(register).collect();
        Self { table, names, turn: 0, seq: 1 }
    }

    /// Returns the next request, which acknowledges all but the last `W`.
    fn next(&mut self) -> (&mut SessionTable, SessionRequest<'_>) {
        if self.turn == self.names.len() {
            (self.turn, self.seq) = (0, self.seq + 1);
        }
        let (client, incarnation) = &self.names[self.turn];
        self.turn += 1;
        let request = SessionRequest::new(client, *incarnation, self.seq);
        (&mut self.table, request.ack((self.seq + 1).saturating_sub(W)))
    }
}

fn write<const W: u64, const CLIENTS: usize>(rounds: usize) -> usize {
    let mut map = Map::new();
    let mut clients = Clients::<W>::new(CLIENTS);
    counted(rounds, |round| {
        let (table, request) = clients.next();
        let applied = table.apply(&request, round as u64, || (0, map.write(round))).unwrap();
        assert!(!black_box(applied).replayed);
    })
}

/// Calls `begin` and `record` separately, without executing anything between them.
fn begin_record(rounds: usize) -> usize {
    let mut clients = Clients::<1>::new(1);
    counted(rounds, |round| {
        let (table, request) = clients.next();
        assert_eq!(SessionBegin::Lead, table.begin(&request, round as u64).unwrap());
        black_box(table.record(&request, 0, b"ok").unwrap());
    })
}

/// Returns a table with one recorded reply per client.
fn replied() -> Clients<1> {
    let mut clients = Clients::new(KEYS);
    for _ in 0..KEYS {
        let (table, request) = clients.next();
        table.apply(&request, 0, || (0, b"ok")).unwrap();
    }
    clients.turn = 0;
    clients
}

/// A retry that reaches the log.
fn replay(rounds: usize) -> usize {
    let mut clients = replied();
    counted(rounds, |round| {
        clients.turn = round % KEYS;
        let (table, request) = clients.next();
        let begun = table.begin(&request, round as u64).unwrap();
        assert!(matches!(begun, SessionBegin::Replayed(_)));
    })
}

/// A retry that is answered without reaching the log.
fn peek(rounds: usize) -> usize {
    let Clients { table, names, .. } = replied();
    counted(rounds, |round| {
        let (client, incarnation) = names[round % KEYS];
        assert!(table.peek(client, incarnation, 1).unwrap().is_some());
    })
}
