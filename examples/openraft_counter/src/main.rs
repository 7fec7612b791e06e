//! A counter on a three-node openraft cluster that executes each increment once, although clients
//! retry and nodes fail. The program checks its own result.
//!
//!     cargo run --manifest-path examples/openraft_counter/Cargo.toml --example counter
//!
//! With `-- --without-sessions`, retries are executed again and the check fails.
//!
//! The session code is in `counter.rs`, `clock.rs` and `client.rs`. The folder `raft` contains what
//! any openraft application needs.

mod client;
mod clock;
mod counter;
mod raft;
#[cfg(test)]
mod tests;

use anyhow::{Result, bail, ensure};

use crate::client::Client;
use crate::raft::{Cluster, NODES};

/// The number of increments that are sent during each failure.
const CONCURRENT_INCREMENTS: usize = 10;

#[tokio::main]
async fn main() -> Result<()> {
    let use_sessions = match std::env::args().nth(1).as_deref() {
        None => true,
        Some("--without-sessions") => false,
        Some(other) => bail!("unknown argument {other}; the only option is --without-sessions"),
    };
    let cluster = Cluster::new(use_sessions).await?;
    let mut ann = Client::register(&cluster, "ann").await?;
    let mut bob = Client::register(&cluster, "bob").await?;

    // Before each failure, Ann sends an increment. Afterwards she retries it, as if the response had
    // been lost. Bob keeps sending increments during the failure.
    let first = ann.increment().await?;
    let old_leader = cluster.leader().await?;
    increment_during(&mut bob, cluster.stop(old_leader)).await?;
    check_retry("a lost leader", &ann, first, use_sessions).await?;

    // The old leader can learn of this increment only from a snapshot.
    let first = ann.increment().await?;
    cluster.compact_logs().await?;
    increment_during(&mut bob, cluster.start(old_leader)).await?;
    cluster.wait_for_snapshot(old_leader).await?;
    check_retry("an installed snapshot", &ann, first, use_sessions).await?;
    cluster.agreed_state().await?;

    let first = ann.increment().await?;
    cluster.compact_logs().await?;
    increment_during(&mut bob, restart_all(&cluster)).await?;
    check_retry("a full restart", &ann, first, use_sessions).await?;

    // Ann has acknowledged her first response, so the table rejects this request.
    match ann.send(1).await {
        Ok(value) => println!("a delayed copy of request 1 got {value}"),
        Err(error) => println!("a delayed copy of request 1 got {:?}", error.kind()),
    }

    let increments = ann.seq + bob.seq;
    let value = cluster.agreed_state().await?.value;
    println!("{increments} increments were sent, and every replica has counted {value}");
    ensure!(value == increments, "the count is wrong");
    Ok(())
}

async fn increment_during(
    client: &mut Client,
    failure: impl Future<Output = Result<()>>,
) -> Result<()> {
    let increments = async {
        for _ in 0..CONCURRENT_INCREMENTS {
            client.increment().await?;
        }
        Ok(())
    };
    tokio::try_join!(increments, failure)?;
    Ok(())
}

async fn restart_all(cluster: &Cluster) -> Result<()> {
    for node in NODES {
        cluster.stop(node).await?;
    }
    for node in NODES {
        cluster.start(node).await?;
    }
    Ok(())
}

/// Sends the client's latest request again. With sessions, it must get the first response.
async fn check_retry(failure: &str, client: &Client, first: u64, use_sessions: bool) -> Result<()> {
    let retry = client.send(client.seq).await?;
    println!("request {} got {first}, and its retry after {failure} got {retry}", client.seq);
    ensure!(retry == first || !use_sessions, "the retry got another response");
    Ok(())
}
