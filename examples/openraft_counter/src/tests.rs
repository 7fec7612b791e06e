//! Tests the cluster with clients that the main program does not have.

use anyhow::Result;
use futures_util::FutureExt;
use futures_util::future::try_join_all;

use crate::client::Client;
use crate::raft::Cluster;
use crate::restart_all;

const BURST: u64 = 60;

#[tokio::test]
async fn rejected_entry_stops_no_replica_even_after_a_restart() -> Result<()> {
    let cluster = Cluster::new(true).await?;
    assert!(Client::register(&cluster, &"x".repeat(300)).await.is_err());
    restart_all(&cluster).await?;
    Client::register(&cluster, "ann").await?.increment().await?;
    assert_eq!(cluster.agreed_state().await?.value, 1);
    Ok(())
}

#[tokio::test]
async fn burst_of_clients_is_counted_once_while_the_leader_stops() -> Result<()> {
    let cluster = Cluster::new(true).await?;
    let names: Vec<_> = (0..BURST).map(|number| format!("client {number}")).collect();
    let mut clients =
        try_join_all(names.iter().map(|name| Client::register(&cluster, name))).await?;
    let leader = cluster.leader().await?;
    let increments = try_join_all(clients.iter_mut().map(Client::increment));
    let (values, stopped) = tokio::join!(increments, cluster.stop(leader));
    stopped?;
    let mut values = values?;
    values.sort_unstable();
    assert_eq!(values, (1..=BURST).collect::<Vec<_>>());
    assert_eq!(cluster.agreed_state().await?.value, BURST);
    Ok(())
}

#[tokio::test]
async fn client_continues_after_giving_up_on_a_request() -> Result<()> {
    let cluster = Cluster::new(true).await?;
    let mut ann = Client::register(&cluster, "ann").await?;
    // The nodes run on this thread, so they cannot respond before the request is dropped.
    assert!(ann.increment().now_or_never().is_none());
    let first = ann.increment().await?;
    for later in 1..=BURST {
        assert_eq!(ann.increment().await?, first + later);
    }
    Ok(())
}
