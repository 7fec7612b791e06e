//! Tests the documented order of layers around a session layer. Each test also shows the failure
//! that another order causes.

use std::collections::HashMap;
use std::sync::atomic::{AtomicUsize, Ordering::SeqCst};
use std::sync::{Arc, Mutex};

use axum::body::Body;
use axum::extract::{Request, State};
use axum::middleware::{Next, from_fn_with_state};
use axum::response::{IntoResponse, Response};
use axum::routing::{get, post};
use axum::{Extension, Router};
use http::StatusCode;
use http::header::{COOKIE, SET_COOKIE};
use http_body_util::BodyExt;
use onceflight::IdempotencyTable;
use onceflight::http::Idempotency;
use onceflight::layers::{CoalesceLayer, IdempotencyLayer};
use tokio::sync::watch;
use tokio::task::JoinHandle;
use tower_service::Service;

use crate::keys::memory;
use crate::support::{MAX_WAIT, run, spawn, until};

#[derive(Clone, Copy)]
enum Layer {
    Coalesce,
    /// `CoalesceLayer` with a window.
    Cache,
    Sessions,
    Idempotency,
}

/// The documented order, from the outside in.
const DOCUMENTED: [Layer; 3] = [Layer::Coalesce, Layer::Sessions, Layer::Idempotency];

/// The number of the cart in a request's session.
type Session = Arc<Mutex<Option<usize>>>;

#[derive(Default)]
struct Shop {
    /// The cart of each valid session cookie.
    sessions: Mutex<HashMap<String, usize>>,
    carts: AtomicUsize,
    orders: AtomicUsize,
    /// The number of requests that have reached `CoalesceLayer`'s decision.
    steps: AtomicUsize,
    /// Whether the handler for the cart has to wait before it responds.
    is_held: watch::Sender<bool>,
}

/// Rejects an unknown session. Like common session layers, it sets a cookie only after the handler
/// has stored something in a new session.
async fn sessions(State(shop): State<Arc<Shop>>, mut request: Request, next: Next) -> Response {
    let cookie = request.headers().get(COOKIE).map(|value| value.to_str().unwrap().to_owned());
    let cart =
        cookie.as_ref().and_then(|cookie| shop.sessions.lock().unwrap().get(cookie).copied());
    if cookie.is_some() && cart.is_none() {
        return StatusCode::UNAUTHORIZED.into_response();
    }
    let session: Session = Arc::new(Mutex::new(cart));
    request.extensions_mut().insert(Arc::clone(&session));
    let mut response = next.run(request).await;
    if let (None, Some(cart)) = (cookie, *session.lock().unwrap()) {
        let cookie = format!("id={cart}");
        response.headers_mut().insert(SET_COOKIE, cookie.parse().unwrap());
        shop.sessions.lock().unwrap().insert(cookie, cart);
    }
    response
}

async fn cart(State(shop): State<Arc<Shop>>, Extension(session): Extension<Session>) -> String {
    let cart = *session.lock().unwrap().get_or_insert_with(|| shop.carts.fetch_add(1, SeqCst) + 1);
    let orders = shop.orders.load(SeqCst);
    shop.is_held.subscribe().wait_for(|is_held| !is_held).await.unwrap();
    format!("cart {cart}, {orders} orders")
}

async fn order(State(shop): State<Arc<Shop>>) -> String {
    format!("order {}", shop.orders.fetch_add(1, SeqCst) + 1)
}

fn wrap(shop: &Arc<Shop>, mut app: Router, outside_in: &[Layer]) -> Router {
    for layer in outside_in.iter().rev() {
        let observed = Arc::clone(shop);
        let reads = CoalesceLayer::new().patience(|| tokio::time::sleep(MAX_WAIT));
        let reads = reads.observe(move |_, _| _ = observed.steps.fetch_add(1, SeqCst));
        app = match layer {
            Layer::Coalesce => app.layer(reads),
            Layer::Cache => app.layer(reads.window(MAX_WAIT)),
            Layer::Sessions => app.layer(from_fn_with_state(Arc::clone(shop), sessions)),
            Layer::Idempotency => {
                let table = IdempotencyTable::over(memory()).unwrap();
                app.layer(IdempotencyLayer::new(Idempotency::new(table)))
            }
        };
    }
    app
}

fn read_routes(shop: &Arc<Shop>) -> Router {
    Router::new().route("/cart", get(cart)).with_state(Arc::clone(shop))
}

fn write_routes(shop: &Arc<Shop>) -> Router {
    Router::new().route("/orders", post(order)).with_state(Arc::clone(shop))
}

/// Returns a shop in which the sessions `id=ada` and `id=bob` are valid.
fn shop() -> Arc<Shop> {
    let sessions = HashMap::from([("id=ada".into(), 101), ("id=bob".into(), 102)]);
    Arc::new(Shop { sessions: Mutex::new(sessions), ..Shop::default() })
}

fn app(shop: &Arc<Shop>, outside_in: &[Layer]) -> Router {
    wrap(shop, read_routes(shop).merge(write_routes(shop)), outside_in)
}

struct Reply {
    status: u16,
    cookie: Option<String>,
    text: String,
}

fn send(app: &Router, mut request: http::request::Builder, cookie: &str) -> JoinHandle<Reply> {
    if !cookie.is_empty() {
        request = request.header(COOKIE, cookie);
    }
    let response = app.clone().call(request.body(Body::empty()).unwrap());
    spawn(async {
        let (head, body) = response.await.unwrap().into_parts();
        let cookie = head.headers.get(SET_COOKIE).map(|value| value.to_str().unwrap().into());
        let text = String::from_utf8(body.collect().await.unwrap().to_bytes().into()).unwrap();
        Reply { status: head.status.as_u16(), cookie, text }
    })
}

async fn place_order(app: &Router) -> Reply {
    send(app, Request::post("/orders").header("idempotency-key", "1"), "id=ada").await.unwrap()
}

/// Requests the cart, and returns when the request has reached the handler or joined another.
async fn start_read(shop: &Shop, app: &Router, cookie: &str) -> JoinHandle<Reply> {
    shop.is_held.send_replace(true);
    let steps = shop.steps.load(SeqCst);
    let reply = send(app, Request::get("/cart"), cookie);
    until(|| shop.steps.load(SeqCst) > steps).await;
    reply
}

/// Requests the cart with each cookie at the same time.
fn read_together(outside_in: &[Layer], cookies: [&str; 2]) -> [Reply; 2] {
    let shop = shop();
    let app = app(&shop, outside_in);
    run(async {
        let first = start_read(&shop, &app, cookies[0]).await;
        let second = start_read(&shop, &app, cookies[1]).await;
        shop.is_held.send_replace(false);
        [first.await.unwrap(), second.await.unwrap()]
    })
}

#[test]
fn two_new_guests_get_their_own_carts_only_with_sessions_inside_coalescing() {
    let [first, second] = read_together(&DOCUMENTED, ["", ""]);
    assert_eq!((&*first.text, first.cookie.as_deref()), ("cart 1, 0 orders", Some("id=1")));
    assert_eq!((&*second.text, second.cookie.as_deref()), ("cart 2, 0 orders", Some("id=2")));

    let [first, second] = read_together(&[Layer::Sessions, Layer::Coalesce], ["", ""]);
    assert_eq!(first.text, second.text);
}

#[test]
fn two_sessions_get_their_own_carts() {
    let [ada, bob] = read_together(&DOCUMENTED, ["id=ada", "id=bob"]);
    assert_eq!([ada.text, bob.text], ["cart 101, 0 orders", "cart 102, 0 orders"]);
}

#[test]
fn revoked_session_gets_no_replay_only_with_authentication_outside_idempotency() {
    let wrong = [Layer::Coalesce, Layer::Idempotency, Layer::Sessions];
    for (layers, expected) in [(DOCUMENTED, (401, "")), (wrong, (200, "order 1"))] {
        let shop = shop();
        let app = app(&shop, &layers);
        run(async {
            for _ in 0..2 {
                assert_eq!(place_order(&app).await.text, "order 1");
            }
            shop.sessions.lock().unwrap().clear();
            let retry = place_order(&app).await;
            assert_eq!((retry.status, &*retry.text), expected);
        });
    }
}

#[test]
fn revoked_session_gets_no_page_only_without_a_window() {
    let wrong = [Layer::Cache, Layer::Sessions, Layer::Idempotency];
    for (layers, expected) in [(DOCUMENTED, 401), (wrong, 200)] {
        let shop = shop();
        let app = app(&shop, &layers);
        run(async {
            let status = async || send(&app, Request::get("/cart"), "id=ada").await.unwrap().status;
            assert_eq!(status().await, 200);
            shop.sessions.lock().unwrap().clear();
            assert_eq!(status().await, expected);
        });
    }
}

#[test]
fn customer_sees_an_order_only_if_coalescing_wraps_the_write_routes() {
    for (for_writes, expected) in
        [(None, "cart 101, 1 orders"), (Some(&DOCUMENTED[1..]), "cart 101, 0 orders")]
    {
        let shop = shop();
        let app = match for_writes {
            None => app(&shop, &DOCUMENTED),
            Some(layers) => {
                let writes = wrap(&shop, write_routes(&shop), layers);
                wrap(&shop, read_routes(&shop), &DOCUMENTED).merge(writes)
            }
        };
        run(async {
            let _before = start_read(&shop, &app, "id=ada").await;
            assert_eq!(place_order(&app).await.text, "order 1");
            let after = start_read(&shop, &app, "id=ada").await;
            shop.is_held.send_replace(false);
            assert_eq!(after.await.unwrap().text, expected);
        });
    }
}
