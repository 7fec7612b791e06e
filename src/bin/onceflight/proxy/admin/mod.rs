//! The admin server, which provides a status page, `/metrics`, `/livez` and `/healthz`. `/healthz`
//! returns 503 after shutdown has started.
//!
//! `page.html` fetches `/status.json` and `/unknown.json`. An *undecided* key is one whose last
//! execution has an unknown outcome.

mod prometheus;

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::{Duration, Instant, SystemTime};

use bytes::Bytes;
use http::header::{CACHE_CONTROL, CONTENT_SECURITY_POLICY, CONTENT_TYPE};
use http::{HeaderValue, Request, Response, StatusCode};
use onceflight::store::Undecided;
use serde_json::{Value, json};
use tokio::sync::Mutex;
use tokio::task::spawn_blocking;
use tokio::time::timeout;

use super::Proxy;
use super::metrics::LATENCY_BOUNDS;
use crate::command::CommandError;
use crate::net::Body;
use crate::operate::names;
use crate::server::{Client, Connections, Handler, Reply, ResponseFuture, Server, text};
use crate::time_format;
use prometheus::Page;

/// How many of the most frequent requests the page lists.
const MAX_TOP_REQUESTS: usize = 20;

/// The maximum number of undecided keys on the page.
const MAX_LISTED_UNKNOWN: usize = 100;

/// The maximum number of undecided keys that the metrics count.
const MAX_COUNTED_UNKNOWN: usize = 1000;

/// How long the metrics wait for the store.
const COUNT_TIMEOUT: Duration = Duration::from_secs(2);

/// The cached number of undecided keys. A count requires a scan of the store, so the result is
/// reused for twenty times as long as the scan took.
#[derive(Default)]
struct CachedCount {
    keys: Option<usize>,
    refresh_at: Option<Instant>,
}

struct Admin {
    proxy: Arc<Proxy>,
    /// The connections of the proxy's main server.
    clients: Arc<Connections>,
    count: Arc<Mutex<CachedCount>>,
}

/// Starts the admin server, which runs until the process exits.
pub fn serve(address: &str, proxy: &Arc<Proxy>, server: &Server) -> Result<Server, CommandError> {
    let proxy = Arc::clone(proxy);
    let clients = Arc::clone(&server.connections);
    let admin = Arc::new(Admin { proxy, clients, count: Arc::default() });
    Server::small(address, 64, Duration::from_secs(10), admin)
}

impl Handler for Admin {
    fn respond(self: Arc<Self>, _: &Arc<Client>, request: Request<Body>) -> ResponseFuture {
        let uri = request.uri().clone();
        Box::pin(async move { self.get(uri.path()).await })
    }
}

impl Admin {
    async fn get(&self, path: &str) -> Response<Reply> {
        match path {
            "/" => {
                let mut page =
                    content("text/html; charset=utf-8", include_str!("page.html").into());
                let policy = "default-src 'none'; script-src 'unsafe-inline'; style-src 'unsafe-inline'; connect-src 'self'";
                let policy = HeaderValue::from_static(policy);
                page.headers_mut().insert(CONTENT_SECURITY_POLICY, policy);
                page
            }
            "/status.json" => content("application/json", self.status().to_string()),
            "/unknown.json" => content("application/json", self.unknown().await.to_string()),
            "/metrics" => {
                let undecided = timeout(COUNT_TIMEOUT, self.undecided()).await.ok().flatten();
                let mut page = Page(String::new());
                // Writing to a string cannot fail.
                let _ = page.write(&self.proxy, self.clients.count(), undecided);
                content("text/plain; version=0.0.4; charset=utf-8", page.0)
            }
            "/settings" => match &self.proxy.observation {
                Some(observation) => content("text/plain; charset=utf-8", observation.settings()),
                None => text(
                    StatusCode::NOT_FOUND,
                    "suggested settings are available only with --observe",
                ),
            },
            "/healthz" if self.proxy.is_stopping.load(Relaxed) => {
                text(StatusCode::SERVICE_UNAVAILABLE, "stopping")
            }
            "/healthz" | "/livez" => text(StatusCode::OK, "ok"),
            _ => text(StatusCode::NOT_FOUND, "not found; try /, /metrics, /healthz or /livez"),
        }
    }

    /// Counts the undecided keys. If the caller times out, the count continues in the background,
    /// and the next caller gets the result.
    async fn undecided(&self) -> Option<usize> {
        let proxy = Arc::clone(&self.proxy);
        let mut count = Arc::clone(&self.count).lock_owned().await;
        let counting = spawn_blocking(move || {
            let began = Instant::now();
            if count.refresh_at.is_none_or(|refresh_at| refresh_at <= began) {
                let keys = proxy.table().undecided(MAX_COUNTED_UNKNOWN).ok().map(|keys| keys.len());
                *count = CachedCount { keys, refresh_at: Some(began + began.elapsed() * 20) };
            }
            count.keys
        });
        counting.await.ok()?
    }

    /// Lists the undecided keys on a blocking thread, so that other requests are not delayed.
    async fn unknown(&self) -> Value {
        let proxy = Arc::clone(&self.proxy);
        let one = |it: Undecided| {
            let since = it.since.and_then(|ago| SystemTime::now().checked_sub(ago));
            let since = since.map(time_format::seconds);
            json!({ "key": names::options(&it.key), "why": it.last_failure, "since": since })
        };
        match spawn_blocking(move || proxy.table().undecided(MAX_LISTED_UNKNOWN)).await {
            Ok(Ok(found)) => json!({ "keys": found.into_iter().map(one).collect::<Vec<_>>() }),
            Ok(Err(error)) => json!({ "keys": [], "error": error.to_string() }),
            Err(_) => json!({ "keys": [] }),
        }
    }

    /// Returns the data for the status page. The text is not escaped here, because the page never
    /// parses it as HTML.
    fn status(&self) -> Value {
        let metrics = &self.proxy.metrics;
        let keyed = self.proxy.table().stats();
        let [in_flight, waiting] = metrics.in_flight_and_waiting();
        let [latency @ .., total] = metrics.latency();
        let within = |percent: u64| {
            let bucket =
                latency.iter().position(|count| total > 0 && count * 100 >= total * percent);
            bucket.map(|bucket| LATENCY_BOUNDS[bucket])
        };
        let top_requests = metrics.top_requests.top(MAX_TOP_REQUESTS).into_iter();
        let top_requests =
            top_requests.map(|(name, count)| json!({ "name": name, "count": count }));
        let observed = self.proxy.observed().into_iter();
        let observed = observed.map(|(route, [join, replay, part])| json!({ "route": route, "join": join, "replay": replay, "part": part }));
        json!({
            "requests": metrics.roles(),
            "backend": metrics.sum(|it| &it.backend_requests),
            "within_ms": { "half": within(50), "most": within(90), "nearly_all": within(99) },
            "in_flight": in_flight + keyed.in_flight,
            "waiting": waiting + keyed.waiting,
            "connections": self.clients.count(),
            "busiest": top_requests.collect::<Vec<_>>(),
            "observes": self.proxy.observation.is_some(),
            "observed": observed.collect::<Vec<_>>(),
        })
    }
}

fn content(kind: &'static str, text: String) -> Response<Reply> {
    let mut response = Response::new(Bytes::from(text).into());
    let headers = response.headers_mut();
    headers.insert(CONTENT_TYPE, HeaderValue::from_static(kind));
    headers.insert(CACHE_CONTROL, HeaderValue::from_static("no-store"));
    response
}
