//! Eight threads send the same request through ureq, and the API receives it once. Run it with
//! `cargo run --example shared_requests --features ureq`.

use std::sync::atomic::{AtomicU32, Ordering::Relaxed};
use std::time::Duration;

use anyhow::Result;
use axum::{Router, routing::get};
use onceflight::client::Coalesce;
use tokio::net::TcpListener;
use tokio::task::spawn_blocking;
use ureq::Agent;

const CALLERS: usize = 8;

static RECEIVED: AtomicU32 = AtomicU32::new(0);

async fn slow_exchange_rate() -> &'static str {
    RECEIVED.fetch_add(1, Relaxed);
    tokio::time::sleep(Duration::from_millis(200)).await;
    "1.08"
}

#[tokio::main]
async fn main() -> Result<()> {
    let listener = TcpListener::bind("127.0.0.1:0").await?;
    let url = format!("http://{}/rate", listener.local_addr()?);
    let api = Router::new().route("/rate", get(slow_exchange_rate));
    tokio::spawn(async { axum::serve(listener, api).await });

    // With a TTL, a caller that arrives just after the response shares it too.
    let coalesce = Coalesce::builder().ttl(Duration::from_secs(100)).build();
    let agent: Agent = Agent::config_builder().middleware(coalesce).proxy(None).build().into();

    let callers = [(); CALLERS].map(|()| {
        let request = agent.get(&url);
        spawn_blocking(|| request.call()?.body_mut().read_to_string())
    });
    for caller in callers {
        assert_eq!(caller.await??, "1.08");
    }
    println!("{CALLERS} callers, {} request", RECEIVED.load(Relaxed));
    Ok(())
}
