//! A tokio service in which eight concurrent requests for a price cause one database query. Run it
//! with `cargo run --example tokio_service`.

use std::sync::atomic::{AtomicU32, Ordering::Relaxed};
use std::{io, sync::Arc, time::Duration};

use axum::extract::{Path, State};
use axum::{Router, http::StatusCode, routing::get};
use onceflight::{DedupTable, RunError};

type Prices = Arc<DedupTable<String, u32>>;

static QUERIES: AtomicU32 = AtomicU32::new(0);

async fn ask_database(product: String) -> io::Result<u32> {
    QUERIES.fetch_add(1, Relaxed);
    tokio::time::sleep(Duration::from_millis(50)).await;
    if product == "tea" { Ok(300) } else { Err(io::ErrorKind::NotFound.into()) }
}

async fn price(State(prices): State<Prices>, Path(name): Path<String>) -> (StatusCode, String) {
    // The query runs while any client is waiting for it, and is cancelled when the last one
    // disconnects.
    match prices.try_run_async(&name, ask_database(name.clone())).await {
        Ok(cents) => (StatusCode::OK, format!("{} cents", cents.value)),
        Err(RunError::Work(error)) if error.kind() == io::ErrorKind::NotFound => {
            (StatusCode::NOT_FOUND, format!("we don't sell {name}"))
        }
        Err(error) => (StatusCode::SERVICE_UNAVAILABLE, error.to_string()),
    }
}

#[tokio::main]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let prices = DedupTable::builder().completed_ttl(Duration::from_secs(3600)).build();
    let app = Router::new().route("/{name}", get(price)).with_state(Arc::new(prices));
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await?;
    let address = listener.local_addr()?;
    tokio::spawn(async { axum::serve(listener, app).await });

    let fetch = |name: &str| {
        let request = ureq::get(format!("http://{address}/{name}")).config().proxy(None).build();
        tokio::task::spawn_blocking(|| request.call()?.body_mut().read_to_string())
    };
    for client in ["tea"; 8].map(fetch) {
        assert_eq!(client.await??, "300 cents");
    }
    assert_eq!(QUERIES.load(Relaxed), 1);
    assert!(matches!(fetch("milk").await?, Err(ureq::Error::StatusCode(404))));
    println!("8 clients, 1 query");
    Ok(())
}
