//! The state machine: a counter, and the sessions of its clients. This file does not use openraft.

use onceflight::session::SessionRequest;
use onceflight::{Error, SessionTable};

/// The status that is stored with each response. This application has no other.
const OK: i32 = 0;

/// What a client sends.
#[derive(Clone, Debug)]
pub enum Command {
    Register { client: String, nonce: [u8; 16] },
    Increment { client: String, incarnation: u64, seq: u64 },
}

/// What a client receives: its incarnation, the counter's new value, or a rejection.
pub type Reply = Result<u64, Error>;

/// What the log stores: a command, and the time at which the leader proposed it.
#[derive(Clone, Debug)]
pub struct Proposal {
    pub command: Command,
    pub now_ms: u64,
}

/// A snapshot. Without the sessions, a restored replica could not recognize a retry.
#[derive(Clone, Debug, PartialEq)]
pub struct CounterSnapshot {
    pub value: u64,
    sessions: Vec<u8>,
}

pub struct Counter {
    pub value: u64,
    sessions: SessionTable,
}

impl Counter {
    pub fn new() -> Result<Self, Error> {
        let mut sessions = SessionTable::builder().build()?;
        // Every replica starts with this table, so the upgrade needs no log entry.
        sessions.upgrade()?;
        Ok(Self { value: 0, sessions })
    }

    /// Applies a committed entry. An error is the client's response, and the log continues.
    pub fn apply(&mut self, proposal: &Proposal) -> Reply {
        let now_ms = proposal.now_ms;
        match &proposal.command {
            Command::Register { client, nonce } => self.sessions.register(client, nonce, now_ms),
            Command::Increment { client, incarnation, seq } => {
                let request = SessionRequest::new(client.as_bytes(), *incarnation, *seq).ack(*seq);
                let applied = self.sessions.apply(&request, now_ms, || {
                    self.value += 1;
                    (OK, self.value.to_le_bytes())
                })?;
                Ok(decode(applied.response.data()))
            }
        }
    }

    pub fn snapshot(&self) -> Result<CounterSnapshot, Error> {
        let sessions = self.sessions.freeze()?.to_bytes();
        Ok(CounterSnapshot { value: self.value, sessions })
    }

    pub fn restore(snapshot: &CounterSnapshot) -> Result<Self, Error> {
        let sessions = SessionTable::restore(&snapshot.sessions)?;
        Ok(Self { value: snapshot.value, sessions })
    }

    /// Returns the highest timestamp of the applied entries.
    pub fn log_ms(&self) -> u64 {
        self.sessions.now_ms()
    }
}

fn decode(response: &[u8]) -> u64 {
    u64::from_le_bytes(response.try_into().expect("every response has eight bytes"))
}
