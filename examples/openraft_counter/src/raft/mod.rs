//! The parts that openraft requires of an application. The nodes share one process, and their disks
//! and network are in memory.

mod cluster;
mod disk;
mod machine;
mod network;
mod server;

use std::fmt;

use openraft::alias::SnapshotOf;

pub use self::cluster::{Cluster, NODES};
use crate::counter::{CounterSnapshot, Proposal, Reply};

openraft::declare_raft_types!(
    /// The entries that openraft itself appends have no reply.
    pub Types: D = Proposal, R = Option<Reply>, Node = ()
);

type NodeId = u64;
type Raft = openraft::Raft<Types, machine::Machine>;
type Snapshot = SnapshotOf<Types, CounterSnapshot>;

impl fmt::Display for Proposal {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "{:?} at {} ms", self.command, self.now_ms)
    }
}
