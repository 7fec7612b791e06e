//! Starts, stops and inspects the three nodes.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use anyhow::{Result, ensure};
use futures_util::future::select_ok;
use openraft::alias::LogIdOf;

use super::disk::Disk;
use super::network::Network;
use super::server::Server;
use super::{NodeId, Types};
use crate::counter::{Command, CounterSnapshot, Reply};

pub const NODES: [NodeId; 3] = [1, 2, 3];

/// Only a cluster that has stopped making progress reaches this timeout.
const TIMEOUT: Option<Duration> = Some(Duration::from_secs(100));

#[derive(Clone)]
pub struct Cluster {
    network: Network,
    disks: BTreeMap<NodeId, Disk>,
    use_sessions: bool,
}

impl Cluster {
    pub async fn new(use_sessions: bool) -> Result<Self> {
        let disks = NODES.map(|id| (id, Disk::default())).into();
        let cluster = Self { network: Network::default(), disks, use_sessions };
        for id in NODES {
            cluster.start(id).await?;
        }
        cluster.network.server(NODES[0])?.raft.initialize(BTreeSet::from(NODES)).await?;
        Ok(cluster)
    }

    pub async fn start(&self, id: NodeId) -> Result<()> {
        let disk = self.disks[&id].clone();
        let server = Server::start(id, disk, self.network.clone(), self.use_sessions).await?;
        self.network.attach(id, server);
        Ok(())
    }

    /// Stops a node, which loses everything except its disk.
    pub async fn stop(&self, id: NodeId) -> Result<()> {
        let server = self.network.server(id)?;
        self.network.detach(id);
        Ok(server.raft.shutdown().await?)
    }

    /// Delivers a client's command. Returns `None` if the client has to try again.
    pub async fn send(&self, id: NodeId, command: Command) -> Option<Reply> {
        self.network.server(id).ok()?.serve(command).await
    }

    /// Waits until a node is the leader.
    pub async fn leader(&self) -> Result<NodeId> {
        let elections = self.network.servers().into_iter().map(|server| {
            let wait = server.raft.wait(TIMEOUT);
            Box::pin(async move { wait.leader_with_quorum_acked(None, "an election").await })
        });
        let (metrics, _) = select_ok(elections).await?;
        Ok(metrics.id)
    }

    /// Replaces the log of each running node with a snapshot.
    pub async fn compact_logs(&self) -> Result<()> {
        let last = self.synchronize().await?;
        for server in self.network.servers() {
            server.raft.trigger().snapshot().await?;
            let wait = server.raft.wait(TIMEOUT);
            wait.metrics(|metrics| metrics.purged >= Some(last), "the purge of the log").await?;
        }
        Ok(())
    }

    /// Waits until a node that has taken no snapshot itself has received one from the leader.
    pub async fn wait_for_snapshot(&self, id: NodeId) -> Result<()> {
        let wait = self.network.server(id)?.raft.wait(TIMEOUT);
        wait.metrics(|metrics| metrics.snapshot.is_some(), "the leader's snapshot").await?;
        Ok(())
    }

    /// Returns the replicas' state. Fails if their counters or sessions differ.
    pub async fn agreed_state(&self) -> Result<CounterSnapshot> {
        self.synchronize().await?;
        let mut states = Vec::new();
        for server in self.network.servers() {
            states.push(server.counter.lock().snapshot()?);
        }
        states.dedup();
        ensure!(states.len() == 1, "the replicas differ: {states:?}");
        Ok(states.remove(0))
    }

    /// Commits an empty entry, and waits until every running node has applied it.
    async fn synchronize(&self) -> Result<LogIdOf<Types>> {
        let last = loop {
            let leader = self.network.server(self.leader().await?)?;
            if let Ok(written) = leader.raft.write_blank().await {
                break written.log_id;
            }
        };
        for server in self.network.servers() {
            let wait = server.raft.wait(TIMEOUT);
            wait.applied_index_at_least(Some(last.index), "the empty entry").await?;
        }
        Ok(last)
    }
}
