//! A shop that takes each order exactly once, despite client retries and server restarts.
//! `docs/http/axum.md` explains it.
//!
//! ```sh
//! export DATABASE_URL=postgres://localhost/postgres
//! cargo run --example axum --features postgres,tower
//! curl -i localhost:3000/orders -H 'Authorization: Bearer 5e55104' -H 'Idempotency-Key: 4f2c81' -d tea   # send it twice
//! ```

use std::env;
use std::error::Error;

use axum::extract::{Request, State};
use axum::http::header::{AUTHORIZATION, CONTENT_TYPE};
use axum::http::{HeaderMap, HeaderName, HeaderValue, Method, StatusCode};
use axum::middleware::{Next, from_fn_with_state};
use axum::response::Response;
use axum::{Router, routing::post};
use deadpool_postgres::{Config, Pool, Runtime};
use onceflight::{IdempotencyTable, http::Idempotency, layers::IdempotencyLayer};
use tokio::net::TcpListener;
use tokio::signal::unix::{SignalKind, signal};
use tokio_postgres::NoTls;
use tower_http::cors::CorsLayer;

/// The header that identifies the authenticated customer. `log_in` overwrites any value sent by the
/// client.
const CUSTOMER: &str = "x-customer";

const TABLES: &str = "
    CREATE TABLE IF NOT EXISTS sessions (token text PRIMARY KEY, customer text NOT NULL);
    CREATE TABLE IF NOT EXISTS orders (id serial PRIMARY KEY, customer text NOT NULL, what text NOT NULL);
    INSERT INTO sessions VALUES ('5e55104', 'ada') ON CONFLICT DO NOTHING";

/// Logs an internal error and converts it to a 500.
fn failed(error: impl Error) -> StatusCode {
    eprintln!("{error}");
    StatusCode::INTERNAL_SERVER_ERROR
}

async fn log_in(
    State(db): State<Pool>,
    mut request: Request,
    next: Next,
) -> Result<Response, StatusCode> {
    let token = request
        .headers()
        .get(AUTHORIZATION)
        .and_then(|value| value.to_str().ok()?.strip_prefix("Bearer "));
    let token = token.ok_or(StatusCode::UNAUTHORIZED)?.to_owned();
    let db = db.get().await.map_err(failed)?;
    let found = db
        .query_opt("SELECT customer FROM sessions WHERE token = $1", &[&token])
        .await
        .map_err(failed)?;
    let customer: String = found.ok_or(StatusCode::UNAUTHORIZED)?.get(0);
    request.headers_mut().insert(CUSTOMER, HeaderValue::try_from(customer).map_err(failed)?);
    drop(db);
    Ok(next.run(request).await)
}

async fn order(
    State(db): State<Pool>,
    headers: HeaderMap,
    what: String,
) -> Result<(StatusCode, String), StatusCode> {
    let customer = headers[CUSTOMER].to_str().map_err(failed)?;
    let db = db.get().await.map_err(failed)?;
    let insert = "INSERT INTO orders (customer, what) VALUES ($1, $2) RETURNING id";
    let number: i32 = db.query_one(insert, &[&customer, &what]).await.map_err(failed)?.get(0);
    Ok((StatusCode::CREATED, format!("order {number}: {what}\n")))
}

/// Completes when the process receives SIGTERM or SIGINT.
async fn stop() {
    let mut terminate = signal(SignalKind::terminate()).expect("a signal handler");
    let mut interrupt = signal(SignalKind::interrupt()).expect("a signal handler");
    tokio::select! {
        _ = terminate.recv() => {}
        _ = interrupt.recv() => {}
    }
}

#[tokio::main]
async fn main() -> Result<(), Box<dyn Error>> {
    // The library logs what no call returns as an error, such as a lease that has expired.
    env_logger::init_from_env(env_logger::Env::new().default_filter_or("warn"));
    let url = env::var("DATABASE_URL")?;
    let mut config = Config::new();
    config.url = Some(url.clone());
    let db = config.create_pool(Some(Runtime::Tokio1), NoTls)?;
    db.get().await?.batch_execute(TABLES).await?;

    let keys = Idempotency::builder()
        .at_most_once(true) // Never risk taking an order twice.
        .verified_principal(|headers| headers[CUSTOMER].as_bytes().to_vec())
        .over(IdempotencyTable::open(&url)?);
    let cors = CorsLayer::new()
        .allow_origin(HeaderValue::from_static("https://shop.example"))
        .allow_methods([Method::POST])
        .allow_headers([AUTHORIZATION, CONTENT_TYPE, HeaderName::from_static("idempotency-key")])
        .expose_headers(
            ["retry-after", "idempotent-replayed", "onceflight-problem"]
                .map(HeaderName::from_static),
        );
    let app = Router::new()
        .route("/orders", post(order))
        .layer(IdempotencyLayer::new(keys))
        .layer(from_fn_with_state(db.clone(), log_in))
        .layer(cors) // The layer added last sees a request first.
        .with_state(db);

    let address = env::var("ADDRESS").unwrap_or("127.0.0.1:3000".into());
    let listener = TcpListener::bind(address).await?;
    println!("listening on {}", listener.local_addr()?);
    axum::serve(listener, app).with_graceful_shutdown(stop()).await?;
    onceflight::layers::finished().await; // Wait for orders whose clients have disconnected.
    Ok(())
}
