//! Tries to make the guide's router lose or repeat an order.

use std::sync::Arc;
use std::sync::atomic::Ordering::SeqCst;
use std::time::Duration;

use axum::Router;
use axum::body::{Body, to_bytes};
use axum::http::{Request, Response, request};
use tokio::task::JoinHandle;
use tower::ServiceExt;
use tower_sessions::SessionStore;

use crate::shop::{Shop, router};
use crate::support::{ADA, BOB, BURST, CUSTOMER, advance};

/// This time lies between the guide's two timeouts.
const SLOW: Duration = Duration::from_secs(120);
/// This time exceeds both timeouts.
const HUNG: Duration = Duration::from_secs(3600);

/// A request in progress. Aborting it drops the router's future, as hyper does after a disconnect.
type Pending = JoinHandle<Response<String>>;

struct Customer {
    app: Router,
    cookie: String,
}

impl Customer {
    async fn log_in(app: &Router, id: u64) -> Self {
        let request = Request::post("/login").body(Body::from(id.to_string())).unwrap();
        let response = app.clone().oneshot(request).await.unwrap();
        assert_eq!(response.status(), 200);
        let (cookie, _) =
            response.headers()["set-cookie"].to_str().unwrap().split_once(';').unwrap();
        Self { app: app.clone(), cookie: cookie.into() }
    }

    fn send(&self, request: request::Builder) -> Pending {
        let request = request.header("cookie", &self.cookie).body(Body::empty()).unwrap();
        let response = self.app.clone().oneshot(request);
        tokio::spawn(async {
            let (head, body) = response.await.unwrap().into_parts();
            let bytes = to_bytes(body, usize::MAX).await.unwrap();
            Response::from_parts(head, String::from_utf8(bytes.into()).unwrap())
        })
    }

    fn order(&self, key: &str) -> Pending {
        self.send(Request::post("/orders").header("idempotency-key", key))
    }

    async fn cart(&self) -> String {
        self.send(Request::get("/cart")).await.unwrap().into_body()
    }
}

async fn open() -> (Arc<Shop>, Customer) {
    let shop = Arc::default();
    let ada = Customer::log_in(&router(&shop), ADA).await;
    (shop, ada)
}

/// Sends an order with the key `k`, and returns while its handler waits for the bank.
async fn slow_order(shop: &Shop, customer: &Customer) -> Pending {
    shop.bank.pause();
    let pending = customer.order("k");
    shop.bank.wait_for_handlers(1).await;
    pending
}

async fn status(pending: Pending) -> u16 {
    pending.await.unwrap().status().as_u16()
}

async fn problem(pending: Pending) -> Option<String> {
    let response = pending.await.unwrap();
    response.headers().get("onceflight-problem").map(|name| name.to_str().unwrap().into())
}

fn charges_and_orders(shop: &Shop) -> (usize, usize) {
    (shop.bank.charges(), shop.committed_orders.load(SeqCst))
}

#[tokio::test]
async fn disconnect_commits_the_order_and_empties_the_cart() {
    let (shop, ada) = open().await;
    let first = slow_order(&shop, &ada).await;
    first.abort();
    assert!(first.await.unwrap_err().is_cancelled());
    shop.bank.resume();
    assert_eq!(status(ada.order("k")).await, 201);
    assert_eq!(charges_and_orders(&shop), (1, 1));
    assert_eq!(ada.cart().await, "");
    assert_eq!(status(ada.order("another")).await, 400);
}

#[tokio::test]
async fn order_that_outlasts_its_client_does_not_undo_a_logout() {
    let (shop, ada) = open().await;
    let first = slow_order(&shop, &ada).await;
    first.abort();
    assert!(first.await.unwrap_err().is_cancelled());
    let (_, id) = ada.cookie.split_once('=').unwrap();
    shop.sessions.delete(&id.parse().unwrap()).await.unwrap();
    shop.bank.resume();
    let ada_again = Customer::log_in(&ada.app, ADA).await;
    assert_eq!(status(ada_again.order("k")).await, 201);
    assert_eq!(charges_and_orders(&shop), (1, 1));
    assert_eq!(status(ada.send(Request::get("/cart"))).await, 401);
}

#[tokio::test]
async fn slow_order_finishes_after_the_usual_timeout() {
    let (shop, ada) = open().await;
    let first = slow_order(&shop, &ada).await;
    advance(SLOW).await;
    assert_eq!(status(first).await, 408);
    shop.bank.resume();
    assert_eq!(status(ada.order("k")).await, 201);
    assert_eq!(charges_and_orders(&shop), (1, 1));
    assert_eq!(ada.cart().await, "");
}

#[tokio::test]
async fn hung_order_is_stopped_and_not_charged_again() {
    let (shop, ada) = open().await;
    let first = slow_order(&shop, &ada).await;
    advance(SLOW).await;
    assert_eq!(status(first).await, 408);
    advance(HUNG).await;
    shop.bank.wait_for_handlers(0).await;
    shop.bank.resume();
    assert_eq!(problem(ada.order("k")).await.as_deref(), Some("outcome-unknown"));
    assert_eq!(charges_and_orders(&shop), (1, 0));
    assert_eq!(ada.cart().await, "tea");
}

#[tokio::test]
async fn failed_commit_is_neither_confirmed_nor_charged_again() {
    let (shop, ada) = open().await;
    shop.fails_commits.store(true, SeqCst);
    assert_eq!(status(ada.order("k")).await, 500);
    shop.fails_commits.store(false, SeqCst);
    assert_eq!(problem(ada.order("k")).await.as_deref(), Some("outcome-unknown"));
    assert_eq!(charges_and_orders(&shop), (1, 0));
    assert_eq!(ada.cart().await, "tea");
}

#[tokio::test]
async fn order_whose_session_cannot_be_saved_is_confirmed_to_its_retry() {
    let (shop, ada) = open().await;
    shop.sessions.is_read_only.store(true, SeqCst);
    assert_eq!(status(ada.order("k")).await, 500);
    assert_eq!(status(ada.order("k")).await, 201);
    assert_eq!(charges_and_orders(&shop), (1, 1));
}

#[tokio::test]
async fn order_whose_response_cannot_be_stored_is_not_repeated() {
    let (shop, ada) = open().await;
    shop.has_unstorable_receipts.store(true, SeqCst);
    assert_eq!(status(ada.order("k")).await, 201);
    assert_eq!(problem(ada.order("k")).await.as_deref(), Some("response-not-kept"));
    assert_eq!(charges_and_orders(&shop), (1, 1));
}

#[tokio::test]
async fn key_belongs_to_the_customer_of_the_session() {
    let (shop, ada) = open().await;
    assert_eq!(ada.order("k").await.unwrap().body(), "order 1");
    let bob = Customer::log_in(&ada.app, BOB).await;
    let as_ada = Request::post("/orders").header("idempotency-key", "k").header(CUSTOMER, ADA);
    assert_eq!(bob.send(as_ada).await.unwrap().body(), "order 2");
    let ada_again = Customer::log_in(&ada.app, ADA).await;
    assert_eq!(ada_again.order("k").await.unwrap().body(), "order 1");
    assert_eq!(charges_and_orders(&shop), (2, 2));
}

#[tokio::test]
async fn revoked_token_or_session_gets_no_replay() {
    let (shop, ada) = open().await;
    assert_eq!(status(ada.order("k")).await, 201);
    shop.rejects_api_token.store(true, SeqCst);
    assert_eq!(status(ada.order("k")).await, 403);
    shop.rejects_api_token.store(false, SeqCst);
    let (_, id) = ada.cookie.split_once('=').unwrap();
    shop.sessions.delete(&id.parse().unwrap()).await.unwrap();
    assert_eq!(status(ada.order("k")).await, 401);
}

#[tokio::test]
async fn burst_of_double_clicks_takes_each_order_once() {
    let (shop, ada) = open().await;
    shop.bank.pause();
    let mut orders = Vec::new();
    for id in (BOB..).take(BURST) {
        let customer = Customer::log_in(&ada.app, id).await;
        let clicks = [(); 2].map(|()| customer.order(&id.to_string()));
        orders.push((customer, clicks));
    }
    shop.bank.wait_for_handlers(BURST).await;
    shop.bank.resume();
    for (customer, clicks) in orders {
        for click in clicks {
            assert_eq!(status(click).await, 201);
        }
        assert_eq!(customer.cart().await, "");
    }
    assert_eq!(charges_and_orders(&shop), (BURST, BURST));
}
