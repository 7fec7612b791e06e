//! What operators ask, on an address of its own: a page, `/metrics`, `/livez`, and `/healthz`, which is 503 from the signal to stop on.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::{Duration, Instant};

use bytes::Bytes;
use http::header::{CACHE_CONTROL, CONTENT_SECURITY_POLICY, CONTENT_TYPE};
use http::{HeaderValue, Request, Response, StatusCode};
use http_body_util::Full;
use onceflight::store::Undecided;
use serde_json::{Value, json};
use tokio::sync::Mutex;
use tokio::task::spawn_blocking;
use tokio::time::timeout;

use super::metrics::{BOUNDS, Now, ResponseOrigin};
use super::route::Plan;
use crate::command::Failed;
use crate::operate::names;
use crate::server::{ConnectionRoom, Connections, Server, ServerSettings, Upload, listen, text};

/// Names on the page.
const BUSIEST: usize = 20;

/// Keys on the page.
const UNKNOWN: usize = 100;

/// Keys that are counted for the metrics.
const COUNTED: usize = 1000;

/// How long the metrics wait for the store.
const COUNTING: Duration = Duration::from_secs(2);

/// The latest count of the keys that wait for a decision. The store has to look for them, and spends a twentieth of its time on
/// that at most.
#[derive(Default)]
struct Count {
    keys: Option<usize>,
    next: Option<Instant>,
}

/// Serves until the process ends.
pub fn serve(address: &str, plan: Arc<Plan>, server: &Server) -> Result<Server, Failed> {
    let watched = Arc::clone(server.connections());
    let settings = ServerSettings { patience: Duration::from_secs(10), tls: None };
    let connections = Arc::new(Connections::new(ConnectionRoom::For(64), 1));
    Ok(Server::start(listen(address, 1)?, connections, settings, move || {
        let (plan, watched) = (Arc::clone(&plan), Arc::clone(&watched));
        let count = Arc::<Mutex<Count>>::default();
        move |_, request: Request<Upload>| {
            let (plan, watched, count) =
                (Arc::clone(&plan), Arc::clone(&watched), Arc::clone(&count));
            async move {
                match request.uri().path() {
                    "/unknown.json" => content("application/json", unknown(plan).await.to_string()),
                    "/metrics" => {
                        let counting = timeout(COUNTING, undecided(Arc::clone(&plan), count));
                        let undecided = counting.await.ok().flatten();
                        let text = plan.metrics.text(&Now { undecided, ..now(&plan, &watched) });
                        content("text/plain; version=0.0.4; charset=utf-8", text)
                    }
                    path => answer(path, &plan, &watched),
                }
            }
        }
    })?)
}

fn answer(path: &str, plan: &Plan, clients: &Connections) -> Response<Full<Bytes>> {
    match path {
        "/" => {
            let mut page = content("text/html; charset=utf-8", include_str!("page.html").into());
            let policy = "default-src 'none'; script-src 'unsafe-inline'; style-src 'unsafe-inline'; connect-src 'self'";
            let policy = HeaderValue::from_static(policy);
            page.headers_mut().insert(CONTENT_SECURITY_POLICY, policy);
            page
        }
        "/status.json" => {
            let status = status(plan, &now(plan, clients)).to_string();
            content("application/json", status)
        }
        "/settings" => match &plan.observed {
            Some(observed) => content("text/plain; charset=utf-8", observed.settings()),
            None => text(StatusCode::NOT_FOUND, "with --observe, the proxy writes settings here"),
        },
        "/healthz" if plan.is_leaving.load(Relaxed) => {
            text(StatusCode::SERVICE_UNAVAILABLE, "stopping")
        }
        "/healthz" | "/livez" => text(StatusCode::OK, "ok"),
        _ => text(StatusCode::NOT_FOUND, "there are /, /metrics, /healthz and /livez"),
    }
}

fn content(kind: &'static str, text: String) -> Response<Full<Bytes>> {
    let mut response = Response::new(Full::from(text));
    let headers = response.headers_mut();
    headers.insert(CONTENT_TYPE, HeaderValue::from_static(kind));
    headers.insert(CACHE_CONTROL, HeaderValue::from_static("no-store"));
    response
}

fn now(plan: &Plan, clients: &Connections) -> Now {
    let keyed = plan.keys.idempotency().table().stats();
    let [asking, waiting] = plan.metrics.now();
    Now {
        in_flight: [asking, keyed.in_flight],
        waiting: [waiting, keyed.waiting],
        takeovers: keyed.takeovers,
        window_bytes: plan.gets.window_bytes(),
        connections: clients.count(),
        body_bytes: plan.memory.used(),
        undecided: None,
    }
}

/// How many keys wait for a decision. A count that takes long goes on, and the next caller gets it.
async fn undecided(plan: Arc<Plan>, count: Arc<Mutex<Count>>) -> Option<usize> {
    let mut count = count.lock_owned().await;
    let counting = spawn_blocking(move || {
        let began = Instant::now();
        if count.next.is_none_or(|next| next <= began) {
            let listed = plan.keys.idempotency().table().undecided(COUNTED);
            let next = Some(began + began.elapsed() * 20);
            *count = Count { keys: listed.ok().map(|keys| keys.len()), next };
        }
        count.keys
    });
    counting.await.ok()?
}

/// The keys that wait for a decision. Whoever asks for anything else meanwhile doesn't wait for the store.
async fn unknown(plan: Arc<Plan>) -> Value {
    let listing = spawn_blocking(move || plan.keys.idempotency().table().undecided(UNKNOWN));
    match listing.await {
        Ok(Ok(found)) => {
            let one = |it: Undecided| {
                let since = it.since.and_then(|ago| std::time::SystemTime::now().checked_sub(ago));
                let since = since.map(|time| humantime::format_rfc3339_seconds(time).to_string());
                json!({ "key": names::options(&it.key), "why": it.last_failure, "since": since })
            };
            json!({ "keys": found.into_iter().map(one).collect::<Vec<_>>() })
        }
        Ok(Err(error)) => json!({ "keys": [], "error": error.to_string() }),
        Err(_) => json!({ "keys": [] }),
    }
}

/// What the page shows. It escapes all text by itself.
fn status(plan: &Plan, now: &Now) -> Value {
    let roles = plan.metrics.roles();
    let took = plan.metrics.took();
    let within = |share: f64| {
        let total: u64 = took.iter().sum();
        #[allow(clippy::cast_precision_loss, reason = "it is an estimate")]
        let goal = total as f64 * share;
        let mut seen = 0;
        let bucket = took.iter().position(|count| {
            seen += count;
            #[allow(clippy::cast_precision_loss, reason = "it is an estimate")]
            let enough = seen as f64 >= goal;
            enough
        });
        (total > 0).then(|| bucket.and_then(|bucket| BOUNDS.get(bucket))).flatten()
    };
    let names = |(name, count): (String, u64)| json!({ "name": name, "count": count });
    let observed = plan.metrics.observed.lock().clone();
    let observed = observed
        .into_iter()
        .map(|(route, [join, replay, part])| json!({ "route": route, "join": join, "replay": replay, "part": part }));
    json!({
        "requests": ResponseOrigin::ALL.map(|role| json!([role.name(), roles[role as usize]])),
        "backend": plan.metrics.asked(),
        "within_ms": { "half": within(0.5), "most": within(0.9), "nearly_all": within(0.99) },
        "in_flight": now.in_flight.iter().sum::<u64>(),
        "waiting": now.waiting.iter().sum::<u64>(),
        "connections": now.connections,
        "busiest": plan.metrics.busiest.top(BUSIEST).into_iter().map(names).collect::<Vec<_>>(),
        "observes": plan.observed.is_some(),
        "observed": observed.collect::<Vec<_>>(),
    })
}
