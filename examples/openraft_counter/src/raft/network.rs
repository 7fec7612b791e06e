//! Delivers openraft's messages by calling the receiving node directly.

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;

use openraft::alias::VoteOf;
use openraft::errors::{RPCError, ReplicationClosed, StreamingError, Unreachable};
use openraft::network::{RPCOption, RaftNetworkFactory, RaftNetworkV2};
use openraft::raft::{
    AppendEntriesRequest, AppendResult, SnapshotResponse, VoteRequest, VoteResponse,
};
use parking_lot::Mutex;

use super::server::Server;
use super::{NodeId, Snapshot, Types};
use crate::counter::CounterSnapshot;

/// The nodes that are running.
#[derive(Clone, Default)]
pub struct Network(Arc<Mutex<BTreeMap<NodeId, Arc<Server>>>>);

impl Network {
    pub fn attach(&self, id: NodeId, server: Server) {
        self.0.lock().insert(id, Arc::new(server));
    }

    pub fn detach(&self, id: NodeId) {
        self.0.lock().remove(&id);
    }

    pub fn server(&self, id: NodeId) -> Result<Arc<Server>, Unreachable<Types>> {
        let server = self.0.lock().get(&id).cloned();
        server.ok_or_else(|| Unreachable::new(&io::Error::other(format!("node {id} has stopped"))))
    }

    pub fn servers(&self) -> Vec<Arc<Server>> {
        self.0.lock().values().cloned().collect()
    }
}

impl RaftNetworkFactory<Types> for Network {
    type Network = Connection;

    async fn new_client(&mut self, peer: NodeId, _address: &()) -> Connection {
        Connection { network: self.clone(), peer }
    }
}

pub struct Connection {
    network: Network,
    peer: NodeId,
}

impl RaftNetworkV2<Types> for Connection {
    type SnapshotData = CounterSnapshot;

    async fn append_entries(
        &mut self,
        request: AppendEntriesRequest<Types>,
        _option: RPCOption,
    ) -> Result<AppendResult<Types>, RPCError<Types>> {
        let response = self.network.server(self.peer)?.raft.append_entries(request).await;
        response.map_err(|error| Unreachable::new(&error).into())
    }

    async fn vote(
        &mut self,
        request: VoteRequest<Types>,
        _option: RPCOption,
    ) -> Result<VoteResponse<Types>, RPCError<Types>> {
        let response = self.network.server(self.peer)?.raft.vote(request).await;
        response.map_err(|error| Unreachable::new(&error).into())
    }

    async fn full_snapshot(
        &mut self,
        vote: VoteOf<Types>,
        snapshot: Snapshot,
        _cancel: impl Future<Output = ReplicationClosed> + Send + 'static,
        _option: RPCOption,
    ) -> Result<SnapshotResponse<Types>, StreamingError<Types>> {
        let server = self.network.server(self.peer)?;
        let response = server.raft.install_full_snapshot(vote, snapshot).await;
        response.map_err(|error| Unreachable::new(&error).into())
    }
}
