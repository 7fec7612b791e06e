//! A simulated client that follows the session protocol. It numbers its updates, acknowledges
//! responses, retries at any node, and registers again when its session is gone.

use super::history::{History, LIST_END, Observed, Operation};
use super::kv::{Command, Op, Reply, Update, status};
use super::node::Outcome;
use super::plan::Plan;
use onceflight::{Error, ErrorKind, Response};
use std::collections::BTreeMap;
use test_support::random::Random;

/// A request to a node. The network may duplicate it.
#[derive(Clone, Debug)]
pub struct Request {
    pub from: Tag,
    pub command: Command,
}

/// Identifies the client and call that a response belongs to.
#[derive(Clone, Copy, Debug)]
pub struct Tag {
    pub client: usize,
    generation: u64,
    call: CallId,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum CallId {
    Registration,
    /// A request whose response is ignored.
    FireAndForget,
    Read(u64),
    Update(u64),
}

pub type Answer = Outcome<Result<Reply, Error>>;

/// A client is either registering or has a session with calls in flight. `generation` counts its
/// sessions.
pub struct Client {
    me: usize,
    generation: u64,
    incarnation: Option<u64>,
    /// When to retry the registration.
    register_at: u64,
    next_seq: u64,
    open: BTreeMap<CallId, Call>,
    /// The responses to this session's updates, by sequence number.
    responses: BTreeMap<u64, Response>,
    /// Number of calls still to make.
    left: u32,
    /// The client is idle until this time.
    asleep_until: u64,
    /// The presumed leader.
    leader: u64,
    /// The last value seen for the compare-and-set key.
    seen: String,
    pub restarts: u64,
    pub identical_replays: u64,
}

struct Call {
    /// The call's index in the history.
    at: usize,
    key: String,
    operation: Operation,
    send_at: u64,
}

/// How long a client waits for a response before it retries.
const TIMEOUT_MS: u64 = 150;

impl Client {
    pub fn new(me: usize, plan: &Plan) -> Self {
        Self {
            me,
            generation: 1,
            incarnation: None,
            register_at: 0,
            next_seq: 1,
            open: BTreeMap::new(),
            responses: BTreeMap::new(),
            left: plan.calls,
            asleep_until: 0,
            leader: 1,
            seen: String::new(),
            restarts: 0,
            identical_replays: 0,
        }
    }

    pub fn is_done(&self) -> bool {
        self.left == 0 && self.open.is_empty()
    }

    /// Performs the client's due actions and returns the requests to send, with their destinations.
    pub fn act(
        &mut self,
        now: u64,
        plan: &Plan,
        random: &mut Random,
        history: &mut History,
    ) -> Vec<(u64, Request)> {
        let mut sends = Vec::new();
        if now < self.asleep_until || self.is_done() {
            return sends;
        }
        let Some(incarnation) = self.incarnation else {
            if self.register_at <= now {
                self.register_at = now + TIMEOUT_MS;
                let (client, nonce) = (self.name(), self.generation.to_string());
                let command = Command::Register { client, nonce };
                sends.push(self.send(CallId::Registration, command, random, plan));
            }
            return sends;
        };
        if self.left > 0 && self.has_capacity(plan, random) && random.one_in(8) {
            self.begin(random, history);
        }
        let due: Vec<_> =
            self.open.iter().filter(|(_, call)| call.send_at <= now).map(|(&n, _)| n).collect();
        for number in due {
            let command = self.command(number, incarnation);
            sends.push(self.send(number, command, random, plan));
            self.open.get_mut(&number).expect("it is open").send_at =
                now + TIMEOUT_MS + random.within(0..TIMEOUT_MS);
        }
        match random.within(0..1_000) {
            // Simulate a restart that loses all state while old requests are still in flight.
            0 => self.restart(),
            1 => {
                let command = Command::Unregister { client: self.name() };
                sends.push(self.send(CallId::FireAndForget, command, random, plan));
                self.restart();
            }
            2 => self.asleep_until = now + random.within(500..3_000),
            3..30 => {
                let command = Command::KeepAlive { client: self.name(), incarnation };
                sends.push(self.send(CallId::FireAndForget, command, random, plan));
            }
            _ => {}
        }
        sends
    }

    /// Handles a response, which may belong to a call that finished long ago.
    ///
    /// # Errors
    ///
    /// The response violates the protocol.
    pub fn on_response(
        &mut self,
        now: u64,
        tag: Tag,
        answer: Answer,
        random: &mut Random,
        plan: &Plan,
        history: &mut History,
    ) -> Result<(), String> {
        if tag.generation != self.generation {
            return Ok(());
        }
        let reply = match answer {
            Outcome::Done(Ok(reply)) => reply,
            Outcome::Done(Err(error)) => return self.rejected(now, tag.call, &error),
            Outcome::NotLeader(leader) => {
                self.leader = leader.unwrap_or_else(|| 1 + random.within(0..plan.nodes));
                self.retry(tag.call, now + random.within(5..40));
                return Ok(());
            }
            Outcome::Lost => {
                self.retry(tag.call, now);
                return Ok(());
            }
        };
        match (tag.call, reply) {
            (CallId::Registration, Reply::Registered(incarnation)) => {
                self.incarnation.get_or_insert(incarnation);
            }
            (CallId::Read(_), Reply::Value(value)) => {
                if let Some(call) = self.open.remove(&tag.call) {
                    if call.key.starts_with("cell") {
                        self.seen = value.clone().unwrap_or_default();
                    }
                    history.answer(call.at, Observed::Value(value));
                }
            }
            (CallId::Update(seq), Reply::Updated(applied)) => {
                self.updated(tag.call, seq, applied.response, history)?;
            }
            (CallId::FireAndForget, _) => {}
            (call, reply) => return Err(format!("{call:?} was answered {reply:?}")),
        }
        Ok(())
    }

    fn updated(
        &mut self,
        number: CallId,
        seq: u64,
        response: Response,
        history: &mut History,
    ) -> Result<(), String> {
        let Some(call) = self.open.remove(&number) else {
            self.identical_replays += 1;
            let first = &self.responses[&seq];
            return if (first.status(), first.data()) == (response.status(), response.data()) {
                Ok(())
            } else {
                Err(format!("client {} seq {seq}: {first:?}, and then {response:?}", self.me))
            };
        };
        let data = String::from_utf8_lossy(response.data()).into_owned();
        history.answer(call.at, Observed::Updated(response.status(), data));
        if let (status::OK, Operation::Update(Op::Write(value) | Op::Cas { to: value, .. })) =
            (response.status(), call.operation)
        {
            self.seen = value;
        }
        self.responses.insert(seq, response);
        Ok(())
    }

    fn rejected(&mut self, now: u64, number: CallId, error: &Error) -> Result<(), String> {
        match (number, error.kind()) {
            // The outcome of the calls in flight is now permanently unknown.
            (_, ErrorKind::Expired | ErrorKind::Fenced) => self.restart(),
            (CallId::Update(_), ErrorKind::WindowFull) => self.retry(number, now + TIMEOUT_MS),
            // A delayed duplicate was rejected after the original had been acknowledged.
            (CallId::Update(_), ErrorKind::SeqStale) if !self.open.contains_key(&number) => {}
            (number, kind) => return Err(format!("client {} {number:?}: {kind:?}", self.me)),
        }
        Ok(())
    }

    fn restart(&mut self) {
        self.restarts += 1;
        self.generation += 1;
        self.incarnation = None;
        self.register_at = 0;
        self.next_seq = 1;
        self.open.clear();
        self.responses.clear();
    }

    /// Occasionally allows one request beyond the window, which must be rejected without harm.
    fn has_capacity(&self, plan: &Plan, random: &mut Random) -> bool {
        let too_far = u64::from(random.one_in(20));
        self.next_seq < self.ack() + u64::from(plan.window) + too_far
    }

    /// Returns the lowest sequence number without a response.
    fn ack(&self) -> u64 {
        let mut updates = self.open.keys().filter_map(|number| match number {
            CallId::Update(seq) => Some(*seq),
            _ => None,
        });
        updates.next().unwrap_or(self.next_seq)
    }

    fn begin(&mut self, random: &mut Random, history: &mut History) {
        let unique = history.len() as u64;
        let mut key =
            format!("{}{}", ["sum", "list", "cell"][random.index(3)], random.within(0..2));
        let power = history.calls_on(&key);
        if key.starts_with("sum") && power > 61 {
            key = format!("list{}", random.within(0..2));
        }
        let (number, operation) = if random.one_in(4) {
            (CallId::Read(unique), Operation::Read)
        } else {
            self.next_seq += 1;
            let op = match key.as_bytes()[0] {
                b's' => Op::Add(1 << power),
                b'l' => Op::Append(format!("{unique}{LIST_END}")),
                _ if random.one_in(2) => Op::Write(format!("v{unique}")),
                _ => Op::Cas { from: self.seen.clone(), to: format!("v{unique}") },
            };
            (CallId::Update(self.next_seq - 1), Operation::Update(op))
        };
        let at = history.begin(&key, operation.clone());
        self.left -= 1;
        self.open.insert(number, Call { at, key, operation, send_at: 0 });
    }

    fn command(&self, number: CallId, incarnation: u64) -> Command {
        let Call { key, operation, .. } = &self.open[&number];
        match (number, operation) {
            (CallId::Update(seq), Operation::Update(op)) => Command::Update(Update {
                client: self.name(),
                incarnation,
                seq,
                // A request beyond the window sends the same ack as the others.
                ack: self.ack(),
                key: key.clone(),
                op: op.clone(),
            }),
            _ => Command::Read { key: key.clone() },
        }
    }

    fn send(
        &self,
        call: CallId,
        command: Command,
        random: &mut Random,
        plan: &Plan,
    ) -> (u64, Request) {
        let anywhere = 1 + random.within(0..plan.nodes);
        let to = if random.one_in(4) { anywhere } else { self.leader };
        (to, Request { from: Tag { client: self.me, generation: self.generation, call }, command })
    }

    fn retry(&mut self, number: CallId, at: u64) {
        if number == CallId::Registration {
            self.register_at = at;
        } else if let Some(call) = self.open.get_mut(&number) {
            call.send_at = at;
        }
    }

    fn name(&self) -> String {
        format!("client {}", self.me)
    }
}
