//! The state machine: a string map and the client sessions, which are saved in the same snapshot.
//!
//! Updates go through the [session table](onceflight::SessionTable) when they are *applied*. A
//! retry that is logged a second time, by this leader or the next, therefore changes nothing and
//! gets the original response. Every replica has that response, so any of them can become the
//! leader.

use super::node::Machine;
pub use super::op::{Op, status};
use onceflight::session::{Applied, Node, SessionRequest};
use onceflight::{Error, ErrorKind, Fingerprint, SessionTable};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::sync::Arc;

/// A command in the log.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Command {
    /// Starts a session. A retry with the same nonce finds the same session.
    Register {
        client: String,
        nonce: String,
    },
    KeepAlive {
        client: String,
        incarnation: u64,
    },
    Unregister {
        client: String,
    },
    /// Advances the log time while there is no other traffic.
    Expire,
    /// Reads the latest value. Reads are idempotent, so they need no session.
    Read {
        key: String,
    },
    /// Updates a value once, however often it is sent.
    Update(Update),
}

/// An update with its session fields.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Update {
    pub client: String,
    pub incarnation: u64,
    pub seq: u64,
    /// The client's lowest sequence number without a response.
    pub ack: u64,
    pub key: String,
    pub op: Op,
}

/// The result of a command.
#[derive(Clone, Debug)]
pub enum Reply {
    /// The session's incarnation.
    Registered(u64),
    Value(Option<String>),
    Updated(Applied),
    Ok,
}

impl Update {
    /// Returns the corresponding request for the session table.
    pub fn request(&self) -> SessionRequest<'_> {
        let op = postcard::to_vec(&self.op).expect("memory to write into");
        let digest = Fingerprint::of([self.key.as_bytes(), &op]);
        SessionRequest::new(self.client.as_bytes(), self.incarnation, self.seq)
            .ack(self.ack)
            .digest(digest)
    }
}

/// The session operations that the store needs. Tests substitute faulty implementations.
pub trait Sessions {
    fn register(&mut self, client: &str, nonce: &str, now_ms: u64) -> Result<u64, Error>;

    fn apply(
        &mut self,
        request: &SessionRequest<'_>,
        now_ms: u64,
        execute: impl FnOnce() -> (i32, Vec<u8>),
    ) -> Result<Applied, Error>;

    fn keep_alive(&mut self, client: &str, incarnation: u64, now_ms: u64) -> Result<(), Error>;
    fn unregister(&mut self, client: &str) -> Result<(), Error>;
    fn expire(&mut self, now_ms: u64) -> Result<u64, Error>;
    fn save(&self) -> Vec<u8>;
    fn load(&mut self, data: &[u8]) -> Result<(), Error>;
    fn catching_up(&mut self) {}
    fn caught_up(&mut self) {}
}

/// The production implementation. Connection threads wait for their entries on the same `Node`.
impl Sessions for Arc<Node> {
    fn register(&mut self, client: &str, nonce: &str, now_ms: u64) -> Result<u64, Error> {
        self.apply_registration(client.as_bytes(), nonce.as_bytes(), now_ms)
    }

    fn apply(
        &mut self,
        request: &SessionRequest<'_>,
        now_ms: u64,
        execute: impl FnOnce() -> (i32, Vec<u8>),
    ) -> Result<Applied, Error> {
        Node::apply(self, request, now_ms, execute)
    }

    fn keep_alive(&mut self, client: &str, incarnation: u64, now_ms: u64) -> Result<(), Error> {
        Node::keep_alive(self, client.as_bytes(), incarnation, now_ms)
    }

    fn unregister(&mut self, client: &str) -> Result<(), Error> {
        Node::unregister(self, client.as_bytes())
    }

    fn expire(&mut self, now_ms: u64) -> Result<u64, Error> {
        Node::expire(self, now_ms)
    }

    fn save(&self) -> Vec<u8> {
        self.freeze().expect("between two entries none is open").to_bytes()
    }

    fn catching_up(&mut self) {
        Node::catching_up(self);
    }

    fn caught_up(&mut self) {
        Node::caught_up(self);
    }

    fn load(&mut self, data: &[u8]) -> Result<(), Error> {
        let sessions = SessionTable::restore(data)?;
        // This snapshot supersedes the log to which any waiting callers proposed.
        self.step_down();
        self.install(sessions);
        Ok(())
    }
}

/// The values and the sessions.
pub struct Store<S> {
    values: BTreeMap<String, String>,
    sessions: S,
}

impl<S: Sessions> Store<S> {
    /// Creates an empty store. `sessions` must be empty too.
    pub fn new(sessions: S) -> Self {
        Self { values: BTreeMap::new(), sessions }
    }

    pub fn sessions(&self) -> &S {
        &self.sessions
    }
}

impl<S: Sessions> Machine for Store<S> {
    type Command = Command;
    type Reply = Result<Reply, Error>;

    fn apply(&mut self, now_ms: u64, command: &Command) -> Result<Reply, Error> {
        let Self { values, sessions } = self;
        match command {
            Command::Register { client, nonce } => {
                sessions.register(client, nonce, now_ms).map(Reply::Registered)
            }
            Command::KeepAlive { client, incarnation } => {
                sessions.keep_alive(client, *incarnation, now_ms).map(|()| Reply::Ok)
            }
            Command::Unregister { client } => sessions.unregister(client).map(|()| Reply::Ok),
            Command::Expire => sessions.expire(now_ms).map(|_| Reply::Ok),
            Command::Read { key } => Ok(Reply::Value(values.get(key).cloned())),
            Command::Update(update) => {
                let execute = || execute(values, &update.key, &update.op);
                sessions.apply(&update.request(), now_ms, execute).map(Reply::Updated)
            }
        }
    }

    fn catching_up(&mut self) {
        self.sessions.catching_up();
    }

    fn caught_up(&mut self) {
        self.sessions.caught_up();
    }

    fn save(&self) -> Vec<u8> {
        let parts = (&self.values, self.sessions.save());
        postcard::to_vec(&parts).expect("memory to write into")
    }

    fn load(&mut self, data: &[u8]) -> Result<(), Error> {
        let (values, sessions): (_, Vec<u8>) =
            postcard::from_bytes(data).map_err(|_| ErrorKind::Format)?;
        self.sessions.load(&sessions)?;
        self.values = values;
        Ok(())
    }
}

fn execute(values: &mut BTreeMap<String, String>, key: &str, op: &Op) -> (i32, Vec<u8>) {
    let old = values.get(key);
    let new = match op {
        Op::Write(value) => value.clone(),
        Op::Cas { from, to } => match old {
            None => return (status::NO_SUCH_KEY, Vec::new()),
            Some(old) if old != from => return (status::PRECONDITION_FAILED, Vec::new()),
            Some(_) => to.clone(),
        },
        Op::Add(by) => {
            let sum = old.map_or("0", String::as_str).parse::<i64>().ok();
            let Some(sum) = sum.and_then(|sum| sum.checked_add(*by)) else {
                return (status::PRECONDITION_FAILED, Vec::new());
            };
            sum.to_string()
        }
        Op::Append(more) => old.cloned().unwrap_or_default() + more,
    };
    let response = match op {
        Op::Write(_) | Op::Cas { .. } => Vec::new(),
        Op::Add(_) | Op::Append(_) => new.clone().into_bytes(),
    };
    values.insert(key.to_owned(), new);
    (status::OK, response)
}
