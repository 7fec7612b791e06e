//! The backend client, which is the inner service of the layers. The service never returns an
//! error, because it turns each failure into an error response.
//!
//! A request that may have reached the backend is retried only if it is *safe*: a GET, HEAD or
//! OPTIONS without a body. A retry always uses a new connection. [`should_retry`] decides:
//!
//! | Failure | On a reused connection | On a new connection |
//! |-|-|-|
//! | `NeverSent` | retry | retry once, if the request waits for a restart |
//! | `Closed` | retry if safe | retry once, if the request waits for a restart |
//! | `Broken` | retry if safe | fail |
//! | any other | fail | fail |
//!
//! A safe request from a client *waits for a restart*: if the backend refuses connections, the
//! proxy keeps trying for the duration of `--restart-wait-ms`. A value of 0 disables the wait.

mod activity;
mod connection;
mod download;
mod failure;
mod outage;
mod pool;
mod protocol;
pub mod rewrite;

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
use tokio::time::{Instant, sleep, timeout, timeout_at};
use tower_service::Service;

use super::headers::HopHeaders;
use super::metrics::CoreCounts;
use crate::net::{Body, Endpoint};
use crate::server::Client;
use activity::RequestBody;
use connection::Connection;
use failure::Failure;
pub use outage::Outage;
use pool::{KeepAlive, Pool};

const CONNECT_TIMEOUT: Duration = Duration::from_secs(30);

/// The timeout for a CORS preflight request. Before the proxy sends a response that it has
/// generated itself, it uses a preflight to ask the backend which CORS headers to add.
const PREFLIGHT_TIMEOUT: Duration = Duration::from_secs(1);

/// The backend's configuration and state, shared by all cores.
pub struct Backend {
    pub endpoint: Endpoint,
    /// The prefix that is added to the path of each request, without a trailing slash.
    pub prefix: String,
    /// The backend's idle timeout.
    pub idle_timeout: Duration,
    pub hop_headers: HopHeaders,
    /// The `Host` to send instead of the client's.
    pub host: Option<HeaderValue>,
    /// The maximum number of idle connections per core.
    pub max_idle: usize,
    /// The keep-alive state for HTTP/1.1 and for HTTP/2.
    pub keep_alive: [Arc<KeepAlive>; 2],
    /// Whether all requests use HTTP/2.
    pub is_http2: bool,
    pub outage: Outage,
}

/// A request extension that identifies the client. Preflight requests that the proxy generates do
/// not have this extension.
#[derive(Clone)]
pub struct Requester {
    pub client: Arc<Client>,
    /// The request's sequence number on the client's connection.
    pub number: u32,
    pub takes_trailers: bool,
    /// For a request with a key, this is notified when the backend times out. `handler.rs` then
    /// responds with 504, while the execution continues.
    pub send_504: Option<Arc<Notify>>,
}

/// The context of a request while it is at the backend.
struct Exchange {
    requester: Option<Requester>,
    /// Whether `IdempotencyLayer` has attached an `Execution`.
    is_execution: bool,
    is_http2: bool,
    /// Whether the request asks for a protocol upgrade.
    upgrades: bool,
    /// The backend's idle timeout for this request.
    idle_timeout: Duration,
    /// The `Host` that was sent, if redirects must be rewritten.
    host: Option<HeaderValue>,
}

/// The backend client of one core, with its connection pools.
pub struct BackendClient {
    backend: Arc<Backend>,
    counts: Arc<CoreCounts>,
    /// The pools for HTTP/1.1 and for HTTP/2.
    pools: [Arc<Pool>; 2],
}

/// A cheaply cloneable `Service`, since the layers clone their inner service for each request.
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
        let pools = backend.keep_alive.each_ref().map(|it| Pool::new(backend.max_idle, it));
        Arc::new(Self { backend: Arc::clone(backend), counts: Arc::clone(counts), pools })
    }

    /// Forwards a request. To keep the returned future small, synchronous work is done before the
    /// future is created. The future's size matters because the future is moved, and because every
    /// waiting request holds one.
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
            let _at_backend = (!exchange.is_execution).then(|| this.counts.at_backend.track());
            let failure = match this.send(&head, body, &exchange).await {
                Ok(response) => return response,
                Err(failure) => failure,
            };
            failure.count(&this.counts);
            let mut response = failure.response(exchange.is_execution);
            // An unreachable backend would not respond to a preflight either.
            if !matches!(
                failure,
                Failure::Unreachable(_) | Failure::NeverSent | Failure::NoFileDescriptors(_)
            ) {
                Box::pin(this.allow_origin(preflight, response.headers_mut())).await;
            }
            response
        }
    }

    /// Adds CORS headers to a response that the proxy has generated, if the backend's response to
    /// the preflight allows the origin.
    pub async fn allow_origin(&self, preflight: Option<Box<Request<()>>>, headers: &mut HeaderMap) {
        let Some(preflight) = preflight else { return };
        let (mut head, ()) = preflight.into_parts();
        let exchange = rewrite::request(&self.backend, &mut head, true);
        if let Ok(Ok(response)) =
            timeout(PREFLIGHT_TIMEOUT, self.send(&head, None, &exchange)).await
        {
            grant(&response, headers);
        }
    }

    /// Sends a request on an idle or new connection. A failed request is retried if it is safe or
    /// has not reached the backend.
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
        let waits = may_resend && exchange.requester.is_some() && self.backend.outage.is_enabled();
        let pool = &self.pools[usize::from(exchange.is_http2)];
        // HTTP/2 announces its shutdown with GOAWAY, so any request may reuse a connection.
        let mut idle = pool.take(may_resend || exchange.is_http2);
        // A restart of the backend may have interrupted the request, so the request is retried
        // once. There are no further retries, because the request itself may be what crashes the
        // backend.
        let mut may_retry_once = waits;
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
                    if is_reused || response.declares_keep_alive {
                        pool.keep_alive.confirm();
                    }
                    rewrite::response(&self.backend, &mut response.parts, exchange)?;
                    let idle_timeout = self.backend.idle_timeout;
                    let body =
                        download::body(connection, pool, &response.parts.headers, idle_timeout);
                    return Ok(Response::from_parts(response.parts, body));
                }
                Err(failure) => failure,
            };
            if is_reused
                && !may_resend
                && matches!(failure, Failure::Closed(_) | Failure::Broken(_))
            {
                pool.keep_alive.record_loss();
            }
            if !should_retry(&failure, is_reused, may_resend, may_retry_once) {
                return Err(failure);
            }
            // Only a failure on a new connection consumes the retry.
            may_retry_once &= is_reused;
        }
    }

    /// Opens a connection. With `waits`, this retries while the backend restarts.
    async fn connect(&self, exchange: &Exchange, waits: bool) -> Result<Box<Connection>, Failure> {
        let Backend { endpoint, outage, idle_timeout, .. } = &*self.backend;
        loop {
            let deadline = Instant::now() + exchange.idle_timeout.min(CONNECT_TIMEOUT);
            let connecting = Connection::new(endpoint, exchange.is_http2, *idle_timeout, deadline);
            let connected = timeout_at(deadline, connecting).await;
            let error = match connected.unwrap_or_else(|_| Err(io::ErrorKind::TimedOut.into())) {
                Ok(connection) => {
                    outage.end();
                    return Ok(connection);
                }
                Err(error) => error,
            };
            match outage.record_failure(&error).filter(|_| waits) {
                Some(pause) => sleep(pause).await,
                None => return Err(Failure::unreachable(error)),
            }
        }
    }
}

/// Implements the table in the module documentation.
fn should_retry(
    failure: &Failure,
    is_reused: bool,
    may_resend: bool,
    may_retry_once: bool,
) -> bool {
    match failure {
        Failure::NeverSent if is_reused => true,
        Failure::Closed(_) | Failure::Broken(_) if is_reused => may_resend,
        Failure::NeverSent | Failure::Closed(_) => may_retry_once,
        _ => false,
    }
}
