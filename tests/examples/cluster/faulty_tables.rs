//! Deliberately faulty session tables, each with a common mistake. The simulation must detect all
//! of them, or it could not detect such bugs in the real table.

use super::kv::Sessions;
use super::plan::Plan;
use super::replica_checker::{Clock, Table, sessions};
use super::world::{Violation, run};
use onceflight::session::{Applied, Node, SessionRequest};
use onceflight::{Error, ErrorKind, Response};
use std::collections::BTreeMap;
use std::sync::Arc;

/// Number of seeds within which each fault must be detected.
const SEEDS: u64 = 20;

/// Returns the first violation that any seed produces.
fn first_violation(fault: Fault) -> Violation {
    let sessions = move |plan: &Plan, clock: &Clock| FaultyTable::new(fault, plan, clock);
    let mut runs = (1..=SEEDS).map(|seed| run(seed, sessions).1);
    runs.find_map(Result::err).expect("a violation")
}

#[test]
fn missing_table_is_detected() {
    let violation = first_violation(Fault::NoTable);
    assert!(matches!(violation, Violation::NotLinearizable(_)), "{violation:?}");
}

#[test]
fn table_outside_snapshot_is_detected() {
    let violation = first_violation(Fault::NotInSnapshot);
    assert!(matches!(violation, Violation::Diverged(_)), "{violation:?}");
}

#[test]
fn local_clock_is_detected() {
    let violation = first_violation(Fault::OwnClock);
    assert!(matches!(violation, Violation::Diverged(_)), "{violation:?}");
}

#[test]
fn replaying_latest_reply_is_detected() {
    let violation = first_violation(Fault::LatestReply);
    assert!(matches!(violation, Violation::NotLinearizable(_)), "{violation:?}");
}

#[derive(Clone, Copy)]
enum Fault {
    /// Every logged request is executed.
    NoTable,
    /// Snapshots omit the sessions.
    NotInSnapshot,
    /// Sessions expire by each node's local clock.
    OwnClock,
    /// Only the latest reply is cached, and every older request gets it.
    LatestReply,
}

struct FaultyTable {
    fault: Fault,
    table: Arc<Node>,
    /// The snapshot of the empty table.
    fresh: Vec<u8>,
    /// The latest incarnation, sequence number, status and data of each client.
    latest: BTreeMap<Vec<u8>, (u64, u64, i32, Vec<u8>)>,
    clock: Clock,
}

impl FaultyTable {
    fn new(fault: Fault, plan: &Plan, clock: &Clock) -> Self {
        let table = sessions(plan);
        let fresh = table.save();
        Self { fault, table, fresh, latest: BTreeMap::new(), clock: Clock::clone(clock) }
    }

    fn time(&self, now_ms: u64) -> u64 {
        if matches!(self.fault, Fault::OwnClock) { self.clock.get() } else { now_ms }
    }

    fn latest_or(
        &mut self,
        request: &SessionRequest<'_>,
        execute: impl FnOnce() -> (i32, Vec<u8>),
    ) -> Applied {
        let now = (request.incarnation(), request.seq());
        let latest = self.latest.get(request.client());
        if let Some((_, _, status, data)) = latest.filter(|&&(i, seq, ..)| now <= (i, seq)) {
            return Applied { response: Response::new(*status, data), replayed: true };
        }
        let (status, data) = execute();
        let response = Response::new(status, &data);
        self.latest.insert(request.client().to_vec(), (now.0, now.1, status, data));
        Applied { response, replayed: false }
    }
}

impl Sessions for FaultyTable {
    fn apply(
        &mut self,
        request: &SessionRequest<'_>,
        now_ms: u64,
        execute: impl FnOnce() -> (i32, Vec<u8>),
    ) -> Result<Applied, Error> {
        match self.fault {
            Fault::NoTable => {
                let (status, data) = execute();
                Ok(Applied { response: Response::new(status, &data), replayed: false })
            }
            Fault::LatestReply => Ok(self.latest_or(request, execute)),
            Fault::NotInSnapshot => Sessions::apply(&mut self.table, request, now_ms, execute),
            Fault::OwnClock => {
                let now_ms = self.time(now_ms);
                Sessions::apply(&mut self.table, request, now_ms, execute)
            }
        }
    }

    fn register(&mut self, client: &str, nonce: &str, now_ms: u64) -> Result<u64, Error> {
        let now_ms = self.time(now_ms);
        Sessions::register(&mut self.table, client, nonce, now_ms)
    }

    fn keep_alive(&mut self, client: &str, incarnation: u64, now_ms: u64) -> Result<(), Error> {
        let now_ms = self.time(now_ms);
        Sessions::keep_alive(&mut self.table, client, incarnation, now_ms)
    }

    fn unregister(&mut self, client: &str) -> Result<(), Error> {
        Sessions::unregister(&mut self.table, client)
    }

    fn expire(&mut self, now_ms: u64) -> Result<u64, Error> {
        let now_ms = self.time(now_ms);
        Sessions::expire(&mut self.table, now_ms)
    }

    fn save(&self) -> Vec<u8> {
        let table = match self.fault {
            Fault::NotInSnapshot => self.fresh.clone(),
            _ => self.table.save(),
        };
        postcard::to_vec(&(table, &self.latest)).expect("memory to write into")
    }

    fn load(&mut self, data: &[u8]) -> Result<(), Error> {
        let (table, latest): (Vec<u8>, _) =
            postcard::from_bytes(data).map_err(|_| ErrorKind::Format)?;
        self.latest = latest;
        self.table.load(&table)
    }
}

/// Faulty tables never respond without the log.
impl Table for FaultyTable {}
