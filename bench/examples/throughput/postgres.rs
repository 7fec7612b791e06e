//! The hand-written client for Postgres: two prepared statements, each in its own transaction.
//!
//! The driver pipelines the statements of all callers that share a connection.

use std::sync::atomic::{AtomicUsize, Ordering};

use tokio::task::JoinSet;
use tokio_postgres::{NoTls, Statement};

use crate::{BODY, Fallible, LEASE, Order, TTL};

/// One connection commits its transactions serially, whereas several share a sync of the log.
const CONNECTIONS: usize = 16;

const SCHEMA: &str = "
    CREATE TABLE hand_written (
        key text PRIMARY KEY, token bigint NOT NULL, fence bigserial,
        expires_at timestamptz NOT NULL, body bytea
    );
    CREATE INDEX ON hand_written (expires_at)";
/// A plan that is cached while the table is still empty could otherwise scan all rows.
const SETTINGS: &str = "SET enable_seqscan TO off";
const CLAIM: &str = "
    INSERT INTO hand_written (key, token, expires_at)
    VALUES ($1, $2, now() + make_interval(secs => $3))
    ON CONFLICT (key) DO NOTHING RETURNING fence";
const SAVE: &str = "
    UPDATE hand_written SET body = $3, expires_at = now() + make_interval(secs => $4)
    WHERE key = $1 AND token = $2";

pub struct Client {
    connections: Vec<Connection>,
    calls: AtomicUsize,
}

impl Client {
    pub async fn connect(url: &str) -> Fallible<Self> {
        connect_driver(url).await?.batch_execute(SCHEMA).await?;
        let opening: JoinSet<_> =
            (0..CONNECTIONS).map(|_| Connection::open(url.to_owned())).collect();
        let connections = opening.join_all().await.into_iter().collect::<Fallible<_>>()?;
        Ok(Self { connections, calls: AtomicUsize::new(0) })
    }

    /// Returns whether this call claimed the key and saved its response.
    pub async fn claim_and_save(&self, order: &Order) -> Fallible<bool> {
        let index = self.calls.fetch_add(1, Ordering::Relaxed) % CONNECTIONS;
        let Connection { driver, claim, save } = &self.connections[index];
        let Order { key, token } = order;
        let fence = driver.query_opt(claim, &[key, token, &LEASE.as_secs_f64()]).await?;
        if fence.is_none() {
            return Ok(false);
        }
        let saved_rows = driver.execute(save, &[key, token, &BODY, &TTL.as_secs_f64()]).await?;
        Ok(saved_rows == 1)
    }
}

struct Connection {
    driver: tokio_postgres::Client,
    claim: Statement,
    save: Statement,
}

impl Connection {
    async fn open(url: String) -> Fallible<Self> {
        let driver = connect_driver(&url).await?;
        driver.batch_execute(SETTINGS).await?;
        let claim = driver.prepare(CLAIM).await?;
        let save = driver.prepare(SAVE).await?;
        Ok(Self { driver, claim, save })
    }
}

async fn connect_driver(url: &str) -> Fallible<tokio_postgres::Client> {
    let (driver, socket_task) = tokio_postgres::connect(url, NoTls).await?;
    tokio::spawn(socket_task);
    Ok(driver)
}
