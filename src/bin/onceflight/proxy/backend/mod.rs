//! The backend, as the inner service of the layers. Each request gets a response, if only one that says what went wrong.
//!
//! | step | file | its one idea |
//! |-|-|-|
//! | 1 | `rewrite.rs` | the client's head becomes the backend's; later, the same for the response |
//! | 2 | `mod.rs` | which connection a request takes, and when it is sent again |
//! | | `pool.rs`, `outage.rs` | the idle connections; how long to wait for a backend that refuses new ones |
//! | 3 | `connection.rs` | the request is sent, and the head of its response is awaited |
//! | | `silence.rs` | for how long the backend has been silent meanwhile |
//! | | `protocol.rs` | the bytes, by HTTP/1 or HTTP/2 |
//! | 4 | `download.rs` | the response's body, after which the connection is idle again |
//! | or | `failure.rs` | why there is no response, and whether the request may have been executed |
//!
//! A request that may have reached the backend is sent again only if it is *safe*: a GET, HEAD or OPTIONS without a body. A further try
//! always takes a new connection. [`sends_again`] decides:
//!
//! | the failure | on a reused connection | on a new connection |
//! |-|-|-|
//! | `NeverSent` | again | once more, if it waits for a restart |
//! | `Closed` | again, if it is safe | once more, if it waits for a restart |
//! | `Broken` | again, if it is safe | fails |
//! | any other | fails | fails |
//!
//! A client's safe request *waits for a restart* of the backend, unless `--restart-wait-ms` is 0.

mod connection;
mod download;
mod failure;
mod outage;
mod pool;
mod protocol;
pub mod rewrite;
mod silence;

use std::convert::Infallible;
use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use futures_util::FutureExt;
use http::request::Parts;
use http::{HeaderMap, HeaderValue, Method, Request, Response};
use http_body_util::BodyExt;
use onceflight::layers::HttpBody;
use onceflight::layers::internal::{grant, preflight};
use tokio::sync::Notify;
use tokio::time::{sleep, timeout};
use tower_service::Service;

use super::headers::HopHeaders;
use super::metrics::CoreCounts;
use crate::net::{Body, Endpoint};
use crate::server::Client;
use connection::Connection;
use failure::Failure;
pub use outage::Outage;
use pool::{KeepAlive, Pool};
use silence::RequestBody;

/// How long a connection may take to come about.
const CONNECTING: Duration = Duration::from_secs(30);

/// How long the backend may take to say which origins may read a response that isn't its own. That response waits meanwhile.
const PREFLIGHT: Duration = Duration::from_secs(1);

/// What all cores know of the backend.
pub struct Backend {
    pub endpoint: Endpoint,
    /// Comes before each target; doesn't end in a slash.
    pub prefix: String,
    /// It may be silent for so long.
    pub limit: Duration,
    pub hop_headers: HopHeaders,
    /// The `Host` that it gets, in place of the client's.
    pub host: Option<HeaderValue>,
    /// How many idle connections each core may keep.
    pub most_idle: usize,
    /// With HTTP/1.1, and with HTTP/2.
    pub keep_alive: [Arc<KeepAlive>; 2],
    /// It speaks only HTTP/2.
    pub is_http2: bool,
    pub outage: Outage,
}

/// The client of a request. It passes the layers in the request's extensions. A preflight of the proxy's own has none.
#[derive(Clone)]
pub struct Requester {
    pub client: Arc<Client>,
    /// Of the client's request.
    pub number: u32,
    pub takes_trailers: bool,
    /// For a request with a key: has `handler.rs` answer 504, when the backend has been silent for too long. The execution goes on.
    pub send_504: Option<Arc<Notify>>,
}

/// What is known of a request while it is at the backend.
struct Exchange {
    requester: Option<Requester>,
    /// It executes a key: `IdempotencyLayer` has given it an `Execution`.
    is_execution: bool,
    is_http2: bool,
    /// It asks for another protocol.
    upgrades: bool,
    /// How long the backend may be silent.
    limit: Duration,
    /// The `Host` that the backend got, if its redirects have to be rewritten.
    host: Option<HeaderValue>,
}

/// The backend with the connections of one core.
pub struct BackendClient {
    backend: Arc<Backend>,
    counts: Arc<CoreCounts>,
    /// For HTTP/1.1, and for HTTP/2.
    pools: [Arc<Pool>; 2],
}

/// The same for the layers, which clone their inner service for each request.
#[derive(Clone)]
pub struct BackendService(pub Arc<BackendClient>);

impl<B: HttpBody> Service<Request<B>> for BackendService {
    type Response = Response<Body>;
    type Error = Infallible;
    type Future = Pin<Box<dyn Future<Output = Result<Self::Response, Infallible>> + Send>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: Request<B>) -> Self::Future {
        Box::pin(self.0.respond(request).map(Ok))
    }
}

impl BackendClient {
    pub fn new(backend: &Arc<Backend>, counts: &Arc<CoreCounts>) -> Arc<Self> {
        let pools = backend.keep_alive.each_ref().map(|it| Pool::new(backend.most_idle, it));
        Arc::new(Self { backend: Arc::clone(backend), counts: Arc::clone(counts), pools })
    }

    /// What can be done at once is, so that the future is small: it is moved, and each waiting request has one.
    pub fn respond<B: HttpBody>(
        self: &Arc<Self>,
        request: Request<B>,
    ) -> impl Future<Output = Response<Body>> + use<B> {
        let preflight = preflight(&request).map(Box::new);
        let (mut head, body) = request.into_parts();
        let exchange = rewrite::request(&self.backend, &mut head, body.is_end_stream());
        let body =
            (!body.is_end_stream()).then(|| Box::pin(body.map_err(Into::into)) as RequestBody);
        let this = Arc::clone(self);
        async move {
            let _at_backend = (!exchange.is_execution).then(|| this.counts.at_backend.during());
            let failure = match this.send(&head, body, &exchange).await {
                Ok(response) => return response,
                Err(failure) => failure,
            };
            failure.count(&this.counts);
            let mut response = failure.response(exchange.is_execution);
            // A backend that can't be reached answers no preflight, either.
            if !matches!(
                failure,
                Failure::Unreachable(_) | Failure::NeverSent | Failure::NoFiles(_)
            ) {
                Box::pin(this.allow_origin(preflight, response.headers_mut())).await;
            }
            response
        }
    }

    /// Lets a page of another origin read a response that is the proxy's own, if the backend grants that (CORS).
    pub async fn allow_origin(&self, preflight: Option<Box<Request<()>>>, headers: &mut HeaderMap) {
        let Some(preflight) = preflight else { return };
        let (mut head, ()) = preflight.into_parts();
        let exchange = rewrite::request(&self.backend, &mut head, true);
        if let Ok(Ok(response)) = timeout(PREFLIGHT, self.send(&head, None, &exchange)).await {
            grant(&response, headers);
        }
    }

    /// Sends a request on an idle connection or a new one, and once more if that can't execute it twice.
    async fn send(
        &self,
        head: &Parts,
        mut body: Option<RequestBody>,
        exchange: &Exchange,
    ) -> Result<Response<Body>, Failure> {
        self.counts.backend_requests.add();
        let may_resend = body.is_none()
            && !exchange.upgrades
            && [Method::GET, Method::HEAD, Method::OPTIONS].contains(&head.method);
        let waits = may_resend && exchange.requester.is_some() && self.backend.outage.is_bridged();
        let pool = &self.pools[usize::from(exchange.is_http2)];
        // HTTP/2 says when it closes a connection, so any request may reuse one.
        let mut idle = pool.take(may_resend || exchange.is_http2);
        // Once more if it is lost, since a restart may have cut it off. Not more often: it may be what ends the backend.
        let mut has_extra_try = waits;
        loop {
            let is_reused = idle.is_some();
            let mut connection = match idle.take() {
                Some(connection) => connection,
                None => Box::pin(self.connect(exchange, waits)).await?,
            };
            let sent = if is_reused || connection.protocol.is_open() {
                connection.send(head, &mut body, exchange).await
            } else {
                Err(Failure::NeverSent)
            };
            let failure = match sent {
                Ok(mut response) => {
                    if is_reused || response.says_keep_alive {
                        pool.keep_alive.confirm();
                    }
                    rewrite::response(&self.backend, &mut response.parts, exchange)?;
                    let limit = self.backend.limit;
                    let body = download::body(connection, pool, &response.parts.headers, limit);
                    return Ok(Response::from_parts(response.parts, body));
                }
                Err(failure) => failure,
            };
            if is_reused
                && !may_resend
                && matches!(failure, Failure::Closed(_) | Failure::Broken(_))
            {
                pool.keep_alive.doubt();
            }
            if !sends_again(&failure, is_reused, may_resend, has_extra_try) {
                return Err(failure);
            }
            // Only a new connection uses it up.
            has_extra_try &= is_reused;
        }
    }

    /// `waits`: for a restart of the backend.
    async fn connect(&self, exchange: &Exchange, waits: bool) -> Result<Box<Connection>, Failure> {
        let Backend { endpoint, outage, limit, .. } = &*self.backend;
        loop {
            let connecting = Connection::new(endpoint, exchange.is_http2, *limit);
            let connected = timeout(exchange.limit.min(CONNECTING), connecting).await;
            let error = match connected.unwrap_or_else(|_| Err(io::ErrorKind::TimedOut.into())) {
                Ok(connection) => {
                    outage.end();
                    return Ok(connection);
                }
                Err(error) => error,
            };
            match outage.pause(&error).filter(|_| waits) {
                Some(pause) => sleep(pause).await,
                None => return Err(Failure::unreachable(error)),
            }
        }
    }
}

/// The table at the head of this file.
fn sends_again(failure: &Failure, is_reused: bool, may_resend: bool, has_extra_try: bool) -> bool {
    match failure {
        Failure::NeverSent if is_reused => true,
        Failure::Closed(_) | Failure::Broken(_) if is_reused => may_resend,
        Failure::NeverSent | Failure::Closed(_) => has_extra_try,
        _ => false,
    }
}
