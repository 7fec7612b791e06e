//! Messages between nodes: Raft's messages with their commands attached, and snapshots.

use super::log::{Entry, Position, Snapshot, raft_entries};
use noraft::{LogIndex, Message, NodeId, Term};
use serde::{Deserialize, Serialize};

/// A message between nodes. It may be lost, duplicated, delayed or reordered.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Packet<C> {
    pub from: u64,
    pub term: u64,
    pub body: Body<C>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Body<C> {
    /// Requests a vote for a candidate whose log ends at `last`.
    Vote {
        last: Position,
    },
    Voted {
        granted: bool,
    },
    /// Appends entries after `prev`. Without entries, this is a heartbeat.
    Append {
        commit: u64,
        prev: Position,
        entries: Vec<Entry<C>>,
    },
    /// Reports the end of the follower's log.
    Appended {
        last: Position,
    },
    /// Sends a snapshot to a follower that needs entries which have been compacted.
    Install(Snapshot),
}

impl<C> Packet<C> {
    /// Converts the packet to a noraft message. A snapshot becomes a heartbeat at its position.
    pub fn message(&self) -> Message {
        let (from, term) = (NodeId::new(self.from), Term::new(self.term));
        let append = |commit, prev, entries: &[Entry<C>]| Message::AppendEntriesCall {
            from,
            term,
            commit_index: LogIndex::new(commit),
            entries: raft_entries(prev, entries),
        };
        match &self.body {
            &Body::Vote { last } => {
                Message::RequestVoteCall { from, term, last_position: last.into() }
            }
            &Body::Voted { granted } => {
                Message::RequestVoteReply { from, term, vote_granted: granted }
            }
            Body::Append { commit, prev, entries } => append(*commit, *prev, entries),
            &Body::Appended { last } => {
                Message::AppendEntriesReply { from, term, last_position: last.into() }
            }
            Body::Install(snapshot) => append(0, snapshot.position, &[]),
        }
    }
}
