//! A replica: Raft, its log and the state machine. It uses no threads, clocks or randomness, and no
//! I/O except through [`Disk`].
//!
//! ```text
//!   packets, proposals, timeouts → Raft → persist → send → apply → reply, compact
//! ```
//!
//! Each call runs this pipeline once, so every [`Output`] is backed by durable state. A single
//! thread calls [`receive`](Replica::receive), [`propose`](Replica::propose) and
//! [`timeout`](Replica::timeout), and performs the [`outputs`](Replica::outputs) after each.
//!
//! Each command carries its leader's timestamp, so all replicas apply it at the same log time and
//! none reads its own clock. Membership is fixed, and a snapshot is sent as one packet.

use super::disk::Disk;
use super::log::{Ballot, Entry, Log, Position, Recovered, Snapshot, Suffix, Write, raft_entries};
use super::packet::{Body, Packet};
use noraft::{
    Action, ClusterConfig, LogEntries, LogEntry, LogIndex, LogPosition, Message, NodeId, Term,
};
use serde::Serialize;
use serde::de::DeserializeOwned;
use std::collections::BTreeMap;
use std::{io, mem};

/// A deterministic state machine.
pub trait Machine {
    type Command: Clone + Serialize + DeserializeOwned;
    type Reply;

    /// Applies the next command, with the timestamp assigned by its leader.
    fn apply(&mut self, now_ms: u64, command: &Self::Command) -> Self::Reply;

    /// Called at startup and on becoming the leader, when committed commands may be unapplied.
    fn catching_up(&mut self) {}

    /// Called when this leader has applied everything committed before its term.
    fn caught_up(&mut self) {}

    /// Serializes the state. Replicas that have applied the same entries must return the same
    /// bytes.
    fn save(&self) -> Vec<u8>;

    /// Replaces the state with one [saved](Self::save) by this or another replica.
    fn load(&mut self, data: &[u8]) -> Result<(), onceflight::Error>;
}

/// An action that the replica's driver must perform.
#[derive(Debug)]
pub enum Output<C, R> {
    /// Send a packet. It may be lost, duplicated or delayed.
    Send { to: u64, packet: Packet<C> },
    /// Reset the timer that calls [`Replica::timeout`]: to the heartbeat interval on the leader,
    /// and otherwise to a random multiple of it.
    Timer { leads: bool },
    /// Report the outcome of a proposal.
    Reply { ticket: u64, outcome: Outcome<R> },
    /// This node has lost leadership. Its pending proposals have already been reported as lost.
    SteppedDown,
}

/// The outcome of a proposal.
#[derive(Clone, Debug)]
pub enum Outcome<R> {
    /// The command was applied with this result.
    Done(R),
    /// This node is not the leader, so nothing was logged. Contains the leader's ID if known.
    NotLeader(Option<u64>),
    /// The command was logged but leadership was lost, so it may or may not be applied.
    Lost,
}

/// Options that may differ between replicas.
#[derive(Clone, Copy, Debug)]
pub struct Options {
    /// Number of applied entries after which the log is compacted into a snapshot.
    pub compact_after: u64,
}

/// A command and its leader's timestamp.
struct Stamped<C> {
    now_ms: u64,
    command: C,
}

/// One node's copy of the state machine.
pub struct Replica<M: Machine, D> {
    raft: noraft::Node,
    log: Log<D, M::Command>,
    /// The commands in Raft's log, by index. It may hold obsolete ones, because Raft does not
    /// report truncation.
    commands: BTreeMap<u64, Stamped<M::Command>>,
    /// The snapshot at which Raft's log starts.
    snapshot: Snapshot,
    machine: M,
    /// The index of the last applied entry.
    applied: u64,
    /// The tickets of the proposals made in the current term, by log index.
    waiting: BTreeMap<u64, u64>,
    /// The current term, if this node is the leader.
    leader_term: Option<Term>,
    outputs: Vec<Output<M::Command, M::Reply>>,
    options: Options,
    installed: u64,
}

/// Limits on the entries in one packet. The remainder is sent in the next packet.
const MAX_PACKET_ENTRIES: usize = 256;
const MAX_PACKET_BYTES: usize = 1 << 20;

impl<M: Machine, D: Disk> Replica<M, D> {
    /// Recovers a replica from its disk. `machine` must be in its initial state. `voters` includes
    /// this node and must be the same on every node and at every start.
    pub fn open(
        id: u64,
        voters: &[u64],
        mut machine: M,
        disk: D,
        options: Options,
    ) -> io::Result<Self> {
        let (log, Recovered { ballot, snapshot, entries, .. }) = Log::open(disk)?;
        if snapshot.position != Position::default() {
            machine.load(&snapshot.data).map_err(io::Error::other)?;
        }
        let mut members = ClusterConfig::new();
        members.voters.extend(voters.iter().copied().map(NodeId::new));
        let raft = noraft::Node::restart(
            NodeId::new(id),
            Term::new(ballot.term),
            ballot.voted_for.map(NodeId::new),
            noraft::Log::new(members, raft_entries(snapshot.position, &entries)),
        );
        let mut replica = Self {
            raft,
            log,
            commands: BTreeMap::new(),
            applied: snapshot.position.index,
            snapshot,
            machine,
            waiting: BTreeMap::new(),
            leader_term: None,
            outputs: Vec::new(),
            options,
            installed: 0,
        };
        replica.machine.catching_up();
        replica.store_commands(replica.applied, entries);
        replica.advance()?;
        Ok(replica)
    }

    /// Handles a packet from a peer.
    ///
    /// # Errors
    ///
    /// A disk error, or a contradiction between the replicas' persistent states. Both are fatal.
    pub fn receive(&mut self, packet: Packet<M::Command>) -> io::Result<()> {
        self.raft.handle_message(&packet.message()).map_err(io::Error::other)?;
        match packet.body {
            Body::Append { prev, entries, .. } => self.adopt(prev, entries),
            Body::Install(snapshot) if packet.term == self.raft.current_term().get() => {
                self.install(snapshot)?;
            }
            _ => {}
        }
        self.advance()
    }

    /// Proposes a batch of `(ticket, timestamp, command)`, which is persisted in one write. The
    /// ticket identifies the reply.
    ///
    /// # Errors
    ///
    /// See [`receive`](Self::receive).
    pub fn propose(
        &mut self,
        batch: impl IntoIterator<Item = (u64, u64, M::Command)>,
    ) -> io::Result<()> {
        for (ticket, now_ms, command) in batch {
            let position = self.raft.propose_command();
            if position.is_invalid() {
                let outcome = Outcome::NotLeader(self.leader_hint());
                self.outputs.push(Output::Reply { ticket, outcome });
            } else {
                self.commands.insert(position.index.get(), Stamped { now_ms, command });
                self.waiting.insert(position.index.get(), ticket);
            }
        }
        self.advance()
    }

    /// Handles the expiry of the timer set by [`Output::Timer`].
    ///
    /// # Errors
    ///
    /// See [`receive`](Self::receive).
    pub fn timeout(&mut self) -> io::Result<()> {
        self.raft.handle_election_timeout();
        self.advance()
    }

    /// Takes the pending outputs, which must be performed in order.
    pub fn outputs(&mut self) -> Vec<Output<M::Command, M::Reply>> {
        mem::take(&mut self.outputs)
    }

    pub fn term(&self) -> u64 {
        self.raft.current_term().get()
    }

    /// Returns the index of the last entry in the log, whether or not it is committed.
    pub fn logged(&self) -> u64 {
        self.raft.log().last_position().index.get()
    }

    /// Returns the number of snapshots installed from a leader.
    pub fn installed(&self) -> u64 {
        self.installed
    }

    pub fn leads(&self) -> bool {
        self.leader_term.is_some()
    }

    /// Returns the presumed leader.
    pub fn leader_hint(&self) -> Option<u64> {
        let voted_for = self.raft.voted_for().map(NodeId::get);
        voted_for.filter(|&id| self.leads() || id != self.raft.id().get())
    }

    /// Returns the index of the last applied entry.
    pub fn applied(&self) -> u64 {
        self.applied
    }

    pub fn machine(&self) -> &M {
        &self.machine
    }

    /// Runs the pipeline for Raft's pending actions.
    fn advance(&mut self) -> io::Result<()> {
        self.update_leader_term();
        self.persist()?;
        self.send();
        self.apply();
        if self.applied - self.snapshot.position.index >= self.options.compact_after {
            self.compact()?;
        }
        Ok(())
    }

    fn update_leader_term(&mut self) {
        let leader_term = self.raft.role().is_leader().then(|| self.raft.current_term());
        if self.leader_term.is_some() && self.leader_term != leader_term {
            for (_, ticket) in mem::take(&mut self.waiting) {
                self.outputs.push(Output::Reply { ticket, outcome: Outcome::Lost });
            }
            self.outputs.push(Output::SteppedDown);
        }
        if leader_term.is_some() && self.leader_term != leader_term {
            self.machine.catching_up();
        }
        self.leader_term = leader_term;
    }

    fn persist(&mut self) -> io::Result<()> {
        let actions = self.raft.actions_mut();
        let voted =
            mem::take(&mut actions.save_current_term) | mem::take(&mut actions.save_voted_for);
        let appended = actions.append_log_entries.take();
        if !voted && appended.is_none() {
            return Ok(());
        }
        let suffix = appended.map(|entries| self.suffix(&entries));
        self.log.append(&Write { ballot: self.ballot(), suffix })
    }

    fn send(&mut self) {
        while let Some(action) = self.raft.actions_mut().next() {
            match action {
                Action::SetElectionTimeout => {
                    self.outputs.push(Output::Timer { leads: self.leads() });
                }
                Action::BroadcastMessage(message) => {
                    let packet = self.packet(message);
                    let peers = self.raft.peers().map(NodeId::get);
                    let copies = peers.map(|to| Output::Send { to, packet: packet.clone() });
                    self.outputs.extend(copies);
                }
                Action::SendMessage(to, message) => {
                    let packet = self.packet(message);
                    self.outputs.push(Output::Send { to: to.get(), packet });
                }
                Action::InstallSnapshot(to) => {
                    let (from, term) = (self.raft.id().get(), self.raft.current_term().get());
                    let packet = Packet { from, term, body: Body::Install(self.snapshot.clone()) };
                    self.outputs.push(Output::Send { to: to.get(), packet });
                }
                Action::SaveCurrentTerm | Action::SaveVotedFor | Action::AppendLogEntries(_) => {
                    unreachable!("persisted before anything is sent")
                }
            }
        }
    }

    fn apply(&mut self) {
        while self.applied < self.raft.commit_index().get() {
            self.applied += 1;
            let entry = self.raft.log().entries().get_entry(LogIndex::new(self.applied));
            match entry {
                Some(LogEntry::Command) => {}
                // Each leader starts its term with this entry.
                Some(LogEntry::Term(term)) if self.leader_term == Some(term) => {
                    self.machine.caught_up();
                    continue;
                }
                _ => continue,
            }
            let Stamped { now_ms, command } = &self.commands[&self.applied];
            let reply = self.machine.apply(*now_ms, command);
            if let Some(ticket) = self.waiting.remove(&self.applied) {
                self.outputs.push(Output::Reply { ticket, outcome: Outcome::Done(reply) });
            }
        }
    }

    /// Replaces the applied entries with a snapshot.
    fn compact(&mut self) -> io::Result<()> {
        let applied = LogIndex::new(self.applied);
        let at = self.raft.log().get_position_and_config(applied);
        let (position, members) = at.expect("what is applied stands in the log");
        let (position, members) = (position, members.clone());
        let snapshot = Snapshot { position: position.into(), data: self.machine.save() };
        assert!(self.raft.handle_snapshot_installed(position, members), "it is committed");
        self.begin_at(snapshot)
    }

    /// Installs a leader's snapshot if it is ahead of the applied state.
    fn install(&mut self, snapshot: Snapshot) -> io::Result<()> {
        let members = self.raft.config().clone();
        if snapshot.position.index <= self.applied
            || !self.raft.handle_snapshot_installed(snapshot.position.into(), members)
        {
            return Ok(());
        }
        self.machine.load(&snapshot.data).map_err(io::Error::other)?;
        self.applied = snapshot.position.index;
        self.installed += 1;
        self.begin_at(snapshot)
    }

    fn begin_at(&mut self, snapshot: Snapshot) -> io::Result<()> {
        self.commands = self.commands.split_off(&(snapshot.position.index + 1));
        self.snapshot = snapshot;
        let suffix = Some(self.suffix(self.raft.log().entries()));
        self.log.compact(&self.snapshot, &Write { ballot: self.ballot(), suffix })
    }

    /// Stores the commands of the entries that Raft has just accepted from a packet.
    fn adopt(&mut self, prev: Position, mut entries: Vec<Entry<M::Command>>) {
        let Some(taken) = &self.raft.actions().append_log_entries else { return };
        let first = taken.prev_position().index.get();
        let known = usize::try_from(first - prev.index).expect("the packet's length");
        self.store_commands(first, entries.drain(known..));
    }

    fn store_commands(&mut self, prev: u64, entries: impl IntoIterator<Item = Entry<M::Command>>) {
        for (index, entry) in (prev + 1..).zip(entries) {
            if let Entry::Command { now_ms, command } = entry {
                self.commands.insert(index, Stamped { now_ms, command });
            }
        }
    }

    fn ballot(&self) -> Ballot {
        let voted_for = self.raft.voted_for().map(NodeId::get);
        Ballot { term: self.raft.current_term().get(), voted_for }
    }

    fn suffix(&self, entries: &LogEntries) -> Suffix<M::Command> {
        let whole = entries.iter_with_positions().map(|(position, entry)| match entry {
            LogEntry::Term(term) => Entry::Term(term.get()),
            LogEntry::Command => {
                let Stamped { now_ms, command } = &self.commands[&position.index.get()];
                Entry::Command { now_ms: *now_ms, command: command.clone() }
            }
            LogEntry::ClusterConfig(_) => unreachable!("members are fixed"),
        });
        Suffix { prev: entries.prev_position().into(), entries: whole.collect() }
    }

    /// Returns the number of entries that fit in one packet, which is at least one.
    fn packet_capacity(&self, entries: &LogEntries) -> usize {
        let mut bytes = 0;
        let mut fits = |position: LogPosition| {
            let command = self.commands.get(&position.index.get()).map(|it| &it.command);
            bytes += postcard::to_vec(&command).map_or(0, |it| it.len());
            bytes <= MAX_PACKET_BYTES
        };
        let positions = entries.iter_with_positions().map(|(position, _)| position);
        positions.take(MAX_PACKET_ENTRIES).take_while(|&it| fits(it)).count().max(1)
    }

    fn packet(&self, message: Message) -> Packet<M::Command> {
        let (from, term) = (message.from().get(), message.term().get());
        let body = match message {
            Message::RequestVoteCall { last_position, .. } => {
                Body::Vote { last: last_position.into() }
            }
            Message::RequestVoteReply { vote_granted, .. } => Body::Voted { granted: vote_granted },
            Message::AppendEntriesCall { commit_index, mut entries, .. } => {
                entries.truncate(self.packet_capacity(&entries));
                let Suffix { prev, entries } = self.suffix(&entries);
                Body::Append { commit: commit_index.get(), prev, entries }
            }
            Message::AppendEntriesReply { last_position, .. } => {
                Body::Appended { last: last_position.into() }
            }
        };
        Packet { from, term, body }
    }
}
