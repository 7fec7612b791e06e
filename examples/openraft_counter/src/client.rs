//! A client registers once, numbers its requests, and reuses the number for every retry.

use std::time::Duration;

use anyhow::Result;
use tokio::time::{sleep, timeout};

use crate::counter::{Command, Reply};
use crate::raft::{Cluster, NODES};

const REQUEST_TIMEOUT: Duration = Duration::from_secs(2);
const BACKOFF: Duration = Duration::from_millis(50);

pub struct Client {
    cluster: Cluster,
    name: String,
    incarnation: u64,
    /// The number of the latest request.
    pub seq: u64,
}

impl Client {
    pub async fn register(cluster: &Cluster, name: &str) -> Result<Self> {
        // A new nonce tells the cluster that this client's numbers begin at 1 again.
        let mut nonce = [0; 16];
        getrandom::fill(&mut nonce)?;
        let incarnation = call(cluster, Command::Register { client: name.into(), nonce }).await?;
        Ok(Self { cluster: cluster.clone(), name: name.into(), incarnation, seq: 0 })
    }

    /// Increments the counter, and returns its new value.
    pub async fn increment(&mut self) -> Reply {
        self.seq += 1;
        self.send(self.seq).await
    }

    /// Sends the increment with this number, which may have been sent before.
    pub async fn send(&self, seq: u64) -> Reply {
        let client = self.name.clone();
        call(&self.cluster, Command::Increment { client, incarnation: self.incarnation, seq }).await
    }
}

/// Sends a command to one node after another, until one responds. An attempt without a response may
/// still reach the log, so the log can contain the command several times.
async fn call(cluster: &Cluster, command: Command) -> Reply {
    loop {
        for node in NODES {
            let attempt = timeout(REQUEST_TIMEOUT, cluster.send(node, command.clone()));
            if let Ok(Some(reply)) = attempt.await {
                return reply;
            }
        }
        sleep(BACKOFF).await;
    }
}
