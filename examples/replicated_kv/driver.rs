//! The thread that drives the replica. It owns the clock, the timers and the links to the peers.
//!
//! ```text
//!   connections → inputs → this thread → replica → links to the peers
//!                                              ↘ proposers
//! ```
//!
//! Queued proposals are batched into one disk write. The thread never waits for a peer; messages to
//! one that is slow or unavailable are dropped.

use std::collections::HashMap;
use std::collections::hash_map::RandomState;
use std::convert::Infallible;
use std::hash::BuildHasher;
use std::io;
use std::sync::Arc;
use std::time::{Duration, Instant};

use crossbeam_channel::{Receiver, RecvTimeoutError, Sender};
use onceflight::session::Node;
use onceflight::{Error, Fingerprint};

use super::disk::FileDisk;
use super::kv::{Command, Reply, Store};
use super::net::Link;
use super::node::{Machine, Outcome, Output, Replica};
use super::packet::{Body, Packet};
use super::protocol::Status;

/// Upper bound on the interval at which a leader expires sessions.
const MAX_EXPIRE_INTERVAL: Duration = Duration::from_secs(3600);

/// Maximum number of extra inputs handled in one batch, so that timers are not starved.
const BATCH: usize = 256;

pub enum Input {
    /// A message from a peer.
    Packet(Packet<Command>),
    /// A command for the log, and a channel that receives its progress.
    Propose(Command, Sender<Progress>),
    Status(Sender<Status>),
}

/// The progress of a proposal.
pub enum Progress {
    /// The command is in this leader's log. Another message follows.
    Accepted,
    /// The command was not logged.
    NotLeader(Option<u64>),
    Applied(Result<Reply, Error>),
    /// The command was logged, but this node lost leadership, so it may or may not be applied.
    Lost,
}

pub struct Driver {
    replica: Replica<Store<Arc<Node>>, FileDisk>,
    sessions: Arc<Node>,
    links: HashMap<u64, Link>,
    inputs: Receiver<Input>,
    /// The proposers' channels, by ticket.
    waiting: HashMap<u64, Sender<Progress>>,
    tickets: u64,
    heartbeat: Duration,
    timer: Instant,
    /// When the leader next proposes `Expire`, so that sessions expire even without traffic.
    expire: Instant,
    expire_every: Duration,
    leader: Option<u64>,
}

impl Driver {
    pub fn new(
        replica: Replica<Store<Arc<Node>>, FileDisk>,
        sessions: Arc<Node>,
        links: HashMap<u64, Link>,
        inputs: Receiver<Input>,
        heartbeat: Duration,
        session_timeout: Duration,
    ) -> Self {
        let now = Instant::now();
        Self {
            replica,
            sessions,
            links,
            inputs,
            waiting: HashMap::new(),
            tickets: 0,
            heartbeat,
            timer: now,
            expire: now,
            expire_every: (session_timeout / 4).min(MAX_EXPIRE_INTERVAL),
            leader: None,
        }
    }

    /// Runs until the disk fails. Only a restart can determine which writes were durable.
    pub fn run(mut self) -> io::Result<Infallible> {
        self.process_outputs();
        loop {
            match self.inputs.recv_deadline(self.timer) {
                Ok(first) => self.handle_batch(first)?,
                Err(RecvTimeoutError::Timeout) => {}
                Err(RecvTimeoutError::Disconnected) => unreachable!("the listener never ends"),
            }
            let now = Instant::now();
            if now >= self.timer {
                self.replica.timeout()?;
                self.process_outputs();
            }
            if now >= self.expire && self.replica.leads() {
                self.expire = now + self.expire_every;
                self.propose([Command::Expire])?;
            }
        }
    }

    fn handle_batch(&mut self, first: Input) -> io::Result<()> {
        let more: Vec<_> = self.inputs.try_iter().take(BATCH).collect();
        let (mut proposed, mut commands) = (Vec::new(), Vec::new());
        for input in std::iter::once(first).chain(more) {
            match input {
                Input::Packet(packet) if self.links.contains_key(&packet.from) => {
                    self.replica.receive(packet)?;
                    self.process_outputs();
                }
                Input::Packet(packet) => {
                    eprintln!("node {} is not a member of this cluster", packet.from);
                }
                Input::Propose(command, listener) => {
                    proposed.push(listener);
                    commands.push(command);
                }
                Input::Status(listener) => drop(listener.send(self.status())),
            }
        }
        if proposed.is_empty() {
            return Ok(());
        }
        let first = self.tickets;
        self.waiting.extend((first..).zip(proposed.iter().cloned()));
        self.propose(commands)?;
        // Every proposal that is still waiting is now in the log.
        for (ticket, listener) in (first..).zip(proposed) {
            if self.waiting.contains_key(&ticket) {
                let _ = listener.send(Progress::Accepted);
            }
        }
        Ok(())
    }

    fn propose(&mut self, commands: impl IntoIterator<Item = Command>) -> io::Result<()> {
        let now = self.sessions.now_ms();
        let mut tickets = self.tickets..;
        let batch: Vec<_> = commands
            .into_iter()
            .zip(&mut tickets)
            .map(|(command, ticket)| (ticket, now, command))
            .collect();
        self.tickets += batch.len() as u64;
        self.replica.propose(batch)?;
        self.process_outputs();
        Ok(())
    }

    /// Performs the replica's pending outputs.
    fn process_outputs(&mut self) {
        for output in self.replica.outputs() {
            match output {
                // Raft requests a snapshot at every heartbeat, so skip it while the previous one is
                // still being sent.
                Output::Send { to, packet }
                    if matches!(packet.body, Body::Install(_)) && self.links[&to].is_busy() => {}
                Output::Send { to, packet } => {
                    let frame = postcard::to_vec(&packet).expect("memory to write into");
                    self.links[&to].send(frame);
                }
                Output::Timer { leads } => {
                    let beats = if leads { 1.0 } else { 5.0 + 5.0 * jitter() };
                    self.timer = Instant::now() + self.heartbeat.mul_f64(beats);
                }
                Output::Reply { ticket, outcome } => {
                    let progress = match outcome {
                        Outcome::Done(reply) => Progress::Applied(reply),
                        Outcome::NotLeader(leader) => Progress::NotLeader(leader),
                        Outcome::Lost => Progress::Lost,
                    };
                    // `Expire` has no proposer, and other proposers may have timed out.
                    if let Some(listener) = self.waiting.remove(&ticket) {
                        let _ = listener.send(progress);
                    }
                }
                Output::SteppedDown => self.sessions.step_down(),
            }
        }
        let leader = self.replica.leader_hint();
        if leader != self.leader {
            self.leader = leader;
            match leader {
                Some(leader) => eprintln!("node {leader} leads"),
                None => eprintln!("no leader is known"),
            }
        }
    }

    fn status(&self) -> Status {
        Status {
            term: self.replica.term(),
            leader: self.replica.leader_hint(),
            logged: self.replica.logged(),
            applied: self.replica.applied(),
            state: Fingerprint::of([self.replica.machine().save()]).to_string(),
            installed: self.replica.installed(),
        }
    }
}

/// Returns a value in `[0, 1)` that is random enough to break ties between candidates.
fn jitter() -> f64 {
    let [byte, ..] = RandomState::new().hash_one(()).to_ne_bytes();
    f64::from(byte) / 256.0
}
