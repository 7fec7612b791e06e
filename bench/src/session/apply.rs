//! The cost of applying a small write to a map, with and without sessions.

use std::collections::HashMap;
use std::hint::black_box;
use std::sync::Mutex;

use super::clients::Clients;
use crate::keys::{Short, uniform};
use crate::plan::Plan;
use crate::report::{Report, Table};
use crate::workers;

const BATCH: usize = 256;
const NO_SESSIONS: &str = "no sessions";

pub fn run(plan: &Plan, report: &mut Report) {
    let many = if plan.quick { 10_000 } else { 100_000 };
    for keys in [1000, many] {
        let contestants = [
            (NO_SESSIONS, None),
            ("1 session", Some((1, 1))),
            ("1 session, window 16", Some((1, 16))),
            ("1,000 sessions", Some((1000, 1))),
            ("1,000 sessions, window 16", Some((1000, 16))),
            ("100,000 sessions", Some((many, 1))),
            ("100,000 sessions, window 16", Some((many, 16))),
        ];
        let names = contestants.iter().map(|(name, _)| *name).collect();
        let instances: Vec<_> = contestants
            .iter()
            .map(|(_, sessions)| Mutex::new(StateMachine::new(keys, *sessions)))
            .collect();
        let rounds = workers::compare(plan, names, |contestant| {
            let machine = &instances[contestant];
            workers::turn(1, |_, _| machine.lock().expect("one thread").writes())
        });
        let table = Table {
            benchmark: "session-write",
            title: &format!("a write to a map of {keys} keys"),
            unit: "ns",
            threads: 1,
            n: keys,
            figure: 0,
            against: &[NO_SESSIONS],
        };
        report.table(&rounds, &table);
    }
}

/// A state machine with a byte map and, optionally, client sessions.
struct StateMachine {
    map: HashMap<Vec<u8>, Vec<u8>>,
    order: Vec<Short>,
    next: usize,
    clients: Option<Clients>,
}

impl StateMachine {
    fn new(keys: u64, sessions: Option<(u64, u32)>) -> Self {
        let clients = sessions.map(|(count, window)| {
            let mut clients = Clients::new(count, window);
            clients.fill(b"ok");
            clients
        });
        let order = uniform(keys, 1 << 16, 5);
        let mut machine = Self { map: HashMap::new(), order, next: 0, clients };
        for _ in 0..machine.order.len() / BATCH {
            machine.writes();
        }
        machine
    }

    fn writes(&mut self) -> u64 {
        let Self { map, order, next, clients } = self;
        for _ in 0..BATCH {
            *next = (*next + 1) % order.len();
            let key = &order[*next];
            match clients {
                // The reply is copied, because it is still being sent when the next entry is
                // applied.
                None => drop(black_box((0, write(map, key).to_vec()))),
                Some(clients) => drop(black_box(clients.apply(|| write(map, key)))),
            }
        }
        BATCH as u64
    }
}

/// Copies a key and value into the map and returns the reply.
#[inline]
fn write(map: &mut HashMap<Vec<u8>, Vec<u8>>, key: &Short) -> &'static [u8] {
    map.insert(key.to_vec(), black_box(b"a value of twenty-four b").to_vec());
    b"ok"
}
