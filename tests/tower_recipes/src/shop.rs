//! The guide's router, with the handlers and layers that the guide leaves to its reader.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering::SeqCst};
use std::time::Duration;

use axum::extract::{Request, State};
use axum::http::StatusCode;
use axum::middleware::{Next, from_fn, from_fn_with_state};
use axum::response::{IntoResponse, Response};
use axum::routing::{get, post};
use axum::{Extension, Router};
use onceflight::layers::{CoalesceLayer, IdempotencyLayer};
use tower_http::timeout::TimeoutLayer;
use tower_sessions::session::{Id, Record};
use tower_sessions::{MemoryStore, Session, SessionManagerLayer, SessionStore, session_store};

use crate::support::{Bank, CUSTOMER, keys};

/// This length exceeds the 16 MiB that a store holds.
const UNSTORABLE_LEN: usize = 17 << 20;

#[derive(Default)]
pub struct Shop {
    pub bank: Bank,
    pub sessions: Sessions,
    pub committed_orders: AtomicUsize,
    pub fails_commits: AtomicBool,
    pub has_unstorable_receipts: AtomicBool,
    pub rejects_api_token: AtomicBool,
}

pub fn router(shop: &Arc<Shop>) -> Router {
    let keys = keys().unwrap();
    let transaction = from_fn_with_state(Arc::clone(shop), transaction);
    let session_store = shop.sessions.clone();
    let sessions = SessionManagerLayer::new(session_store.clone());
    let check_api_token = from_fn_with_state(Arc::clone(shop), check_api_token);
    let app = include!(concat!(env!("OUT_DIR"), "/app.rs"));
    app.with_state(Arc::clone(shop))
}

/// The number of orders that a request has inserted, but not yet committed.
#[derive(Clone, Default)]
struct Uncommitted(Arc<AtomicUsize>);

/// Commits after the handler. Like a database's transaction, it rolls back if it is cancelled.
async fn transaction(State(shop): State<Arc<Shop>>, mut request: Request, next: Next) -> Response {
    let uncommitted = Uncommitted::default();
    request.extensions_mut().insert(uncommitted.clone());
    let response = next.run(request).await;
    let orders = uncommitted.0.load(SeqCst);
    if orders > 0 && shop.fails_commits.load(SeqCst) {
        return StatusCode::INTERNAL_SERVER_ERROR.into_response();
    }
    shop.committed_orders.fetch_add(orders, SeqCst);
    response
}

async fn check_api_token(State(shop): State<Arc<Shop>>, request: Request, next: Next) -> Response {
    if shop.rejects_api_token.load(SeqCst) {
        return StatusCode::FORBIDDEN.into_response();
    }
    next.run(request).await
}

/// Logs in the customer whose ID is the body, and fills the cart.
async fn start_session(session: Session, customer: String) {
    session.insert("customer", customer.parse::<u64>().unwrap()).await.unwrap();
    session.insert("cart", "tea").await.unwrap();
}

async fn cart(session: Session) -> String {
    session.get("cart").await.unwrap().unwrap_or_default()
}

async fn order(
    State(shop): State<Arc<Shop>>,
    Extension(uncommitted): Extension<Uncommitted>,
    session: Session,
) -> (StatusCode, String) {
    if session.remove_value("cart").await.unwrap().is_none() {
        return (StatusCode::BAD_REQUEST, "the cart is empty".into());
    }
    uncommitted.0.fetch_add(1, SeqCst);
    let number = shop.bank.charge().await;
    if shop.has_unstorable_receipts.load(SeqCst) {
        return (StatusCode::CREATED, "x".repeat(UNSTORABLE_LEN));
    }
    (StatusCode::CREATED, format!("order {number}"))
}

/// A session store whose writes can fail.
#[derive(Clone, Debug, Default)]
pub struct Sessions {
    records: MemoryStore,
    pub is_read_only: Arc<AtomicBool>,
}

#[tonic::async_trait]
impl SessionStore for Sessions {
    async fn save(&self, record: &Record) -> session_store::Result<()> {
        if self.is_read_only.load(SeqCst) {
            return Err(session_store::Error::Backend("the store is read-only".into()));
        }
        self.records.save(record).await
    }

    async fn load(&self, id: &Id) -> session_store::Result<Option<Record>> {
        self.records.load(id).await
    }

    async fn delete(&self, id: &Id) -> session_store::Result<()> {
        self.records.delete(id).await
    }
}
