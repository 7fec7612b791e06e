//! One running node, which proposes the commands of clients.

use std::sync::Arc;

use anyhow::Result;
use openraft::async_runtime::WatchReceiver;
use openraft::{Config, SnapshotPolicy};
use parking_lot::Mutex;

use super::disk::Disk;
use super::machine::Machine;
use super::network::Network;
use super::{NodeId, Raft};
use crate::clock::LeaderClock;
use crate::counter::{Command, Counter, Proposal, Reply};

pub struct Server {
    pub raft: Raft,
    pub counter: Arc<Mutex<Counter>>,
    clock: Mutex<LeaderClock>,
}

impl Server {
    /// Starts with an empty counter. openraft rebuilds it from the disk's snapshot and log.
    pub async fn start(
        id: NodeId,
        disk: Disk,
        network: Network,
        use_sessions: bool,
    ) -> Result<Self> {
        let config = Config {
            heartbeat_interval: 150,
            election_timeout_min: 500,
            election_timeout_max: 1_000,
            // `Cluster::compact_logs` takes the snapshots, and each one replaces the whole log.
            snapshot_policy: SnapshotPolicy::Never,
            max_in_snapshot_log_to_keep: 0,
            ..Config::default()
        };
        let counter = Arc::new(Mutex::new(Counter::new()?));
        let machine = Machine::new(counter.clone(), disk.clone(), use_sessions);
        let raft = Raft::new(id, Arc::new(config.validate()?), network, disk, machine).await?;
        Ok(Self { raft, counter, clock: Mutex::new(LeaderClock::new()) })
    }

    /// Returns the result of applying the command, or `None` if this node is not the leader or has
    /// stopped. The command may then have been executed or not.
    pub async fn serve(&self, command: Command) -> Option<Reply> {
        let term = self.raft.metrics().borrow_watched().current_term;
        let log_ms = self.counter.lock().log_ms();
        let now_ms = self.clock.lock().now_ms(term, log_ms);
        self.raft.client_write(Proposal { command, now_ms }).await.ok()?.data
    }
}
