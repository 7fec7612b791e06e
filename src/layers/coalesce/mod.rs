//! Coalesces requests that have no idempotency key.
//!
//! A *fetch* is one request to the inner service. The request that started the fetch is its
//! *sender*, and the requests that have joined it are its *followers*. Both are its *readers*. A
//! request takes these steps:
//!
//! | step | file | action |
//! |-|-|-|
//! | 1 | `identity/` | the request gets a key from the parts that are always compared |
//! | 2 | `dispatch.rs`, `registry.rs` | it joins the fetch with that key, or starts a new fetch |
//! | 3 | `waiter.rs`, `fetch.rs`, `reader.rs` | it waits for the response head; any reader may poll the inner service on behalf of all readers |
//! | 4 | `sharing.rs`, `pages.rs`, `search.rs` | the response decides which readers may get it; each other reader has a *miss* (`miss.rs`) |
//! | 5 | `responses.rs`, `buffer.rs` | each reader gets its response, and consumes the body at its own pace |
//!
//! `hints.rs` remembers the results of step 4, so that later requests avoid useless waits.
//! `writes.rs` and `invalidation.rs` keep requests from joining a fetch that started before a
//! write. `overdue.rs` replaces a fetch that hangs, `allowance.rs` decides when, and
//! `long_waits.rs` logs the fetch. `addresses.rs` logs advice for the proxy's operator.
//!
//! | term | meaning |
//! |-|-|
//! | aspect | A part of a request that is compared only if the response depends on it, such as `User-Agent`. |
//! | resource | The parts of a request that are always compared: method, URL, body, credentials and most cookies. |
//! | visitor | A resource, together with the request's cookies, headers and parameters that the operator ignores. |
//! | retry | The request returns to step 2. Among retries with the same key, one starts a fetch and the others join that fetch. |
//! | bypass | The request sends a fetch that no other request can join. |
//! | `patience` | The option that sets the timeout for another request's fetch. By default there is none. |
//! | allowance | The number of periods of `patience` for which a key's reads wait. For writes, it is always one. |
//! | `apart` | The option that sets the *hit-for-pass* period: how long later requests bypass after an unshareable response. |
//!
//! # Which readers get the response
//!
//! The sender always gets its own response or error, unless a fetch that it joined earlier responds
//! first, or it keeps waiting for such a fetch after a failure, as in the table's second row.
//!
//! For example, suppose that five GETs of one URL arrive, two from Safari and three from
//! Firefox. A Firefox request is the sender, and the response has `Vary: User-Agent`. The other two
//! Firefox requests get that response. The Safari requests have a miss and retry: one starts a new
//! fetch, and the other joins that fetch.
//!
//! For a request that has joined, the first matching row applies:
//!
//! | the response | `Miss` | the request |
//! |-|-|-|
//! | hasn't arrived within the allowance | | retries, and also keeps waiting for this fetch. It takes the first response that it is allowed to get. For a read, the time counts from the fetch's first follower. A write counts its own time, and waits without retrying if it is the only remaining reader |
//! | is an error, a 5xx or a 429, while a read also waits for an older fetch | | keeps waiting for the older fetch, unless it has itself waited for the whole `patience` |
//! | is an error or exceeds the memory limit, and its sender was cancelled | | gets the response or error if it is the reader that polled the inner service (`FetchReader::deliver_unshared`) |
//! | exceeds the memory limit | `OutOfMemory` | bypasses |
//! | depends on an aspect in which the request differs from the sender | `Differs` | retries with a key that includes the response's aspects |
//! | is an error, a panic, an unshareable 5xx, or a truncated HTML page | `Failure`, `Page` | retries until `patience` has passed since its first failure, and then bypasses |
//! | is unshareable (`sharing.rs`): it sets a cookie, has `private`, `no-store` or `no-cache`, is endless, or declares an oversized body | `Unshareable` | retries once if the sender was another visitor, and otherwise bypasses |
//! | is an HTML page in an encoding other than gzip | `Page` | retries once, accepting only gzip or no encoding, and then bypasses |
//! | is an HTML page that may contain an idempotency key, or can't be searched completely, for example at the memory limit | `Page` | bypasses |
//! | is any other, including a 5xx | | gets the response |
//!
//! - A coalesced write (`Identity::coalesce`) has all its aspects in its key, except `User-Agent`
//!   and gateway headers, which are never compared. Its page isn't searched. Coalesced writes even
//!   share a response that would be unshareable for reads, within the limits of
//!   `Registry::classify`. A write bypasses after any miss.
//! - A public page (`pages.rs`) may have `no-store`. Even the sender waits until such a page has
//!   been searched completely. If the page contains an idempotency key, the other readers have the
//!   miss `Unshareable`.
//! - A read bypasses immediately during the hit-for-pass period, or if it requests an event
//!   stream.

mod addresses;
mod allowance;
mod buffer;
mod dispatch;
mod explain;
mod fetch;
mod hints;
mod identity;
mod invalidation;
mod long_waits;
mod miss;
mod overdue;
mod pages;
mod reader;
mod registry;
mod responses;
mod search;
mod sharing;
mod waiter;
mod writes;

use std::fmt;
use std::mem;
use std::sync::{Arc, OnceLock};
use std::task::{Context, Poll};
use std::time::Duration;

use ::http::header::UPGRADE;
use ::http::request::Parts;
use ::http::{Request, Response};
use tower_layer::Layer;
use tower_service::Service;

pub use identity::Identity;

use super::inner::{Inner, take_ready};
use super::{
    Answer, Body, HttpBody, Memory, Step, StepObserver, Task, knows_original_uri, options,
    telemetry,
};
use dispatch::respond;
use registry::{Registry, Settings};
use writes::Write;

/// Serves identical concurrent GET and HEAD requests with one call to the inner service, and
/// streams its response to all of them.
///
/// If the response doesn't suit some of the requests, for example because of `Vary`, one request of
/// each variant is forwarded and the others wait for it. After a write has succeeded, no request
/// joins a request that started before the write. The `log` target `onceflight::apart` explains at
/// level `debug` why requests weren't joined.
///
/// An HTML page is shared only after a search of the whole page has found no idempotency key, so
/// waiting requests get the page only when it is complete. If the body takes longer than
/// [`patience`](Self::patience) (30 seconds if that option isn't set), each request is forwarded
/// separately. If the page has an encoding other than gzip, one request is repeated with gzip, and
/// later requests for the URL use gzip too.
///
/// A response is not shared if it sets a cookie, has `Cache-Control: private`, `no-store` or
/// `no-cache`, or is an event stream. All waiting requests are then forwarded at once.
///
/// Responses are shared between client addresses, so check addresses outside this layer. If no
/// header identifies the caller, compare the user with [`Identity::add`], or one user could receive
/// another's response.
///
/// Clones of the layer and all their services coalesce with each other, even across runtimes.
///
/// **Put this layer outside your session layer**, so that it sees `Set-Cookie`. Otherwise two new
/// visitors can get one session. See [the order of layers](super#the-order-of-layers).
///
/// | option | default |
/// |-|-|
/// | [`identity`](Self::identity) | method, URL, body and headers, as far as the response depends on them |
/// | [`window`](Self::window) | 0: a response is shared with waiting requests, and not cached |
/// | [`apart`](Self::apart) | 10 minutes |
/// | [`patience`](Self::patience) | no timeout |
/// | [`log_wait_after`](Self::log_wait_after) | 30 s |
/// | [`max_in_flight`](Self::max_in_flight) | 65,536 |
/// | [`max_body`](Self::max_body), [`memory`](Self::memory) | 16 MiB, 1 GiB |
///
/// ```
/// use axum::Router;
/// use axum::routing::get;
/// use onceflight::layers::CoalesceLayer;
/// use std::time::Duration;
///
/// let reads = CoalesceLayer::new().patience(|| tokio::time::sleep(Duration::from_secs(30)));
/// let app: Router = Router::new().route("/report", get(|| async { "42 pages" })).layer(reads);
/// ```
#[derive(Clone)]
pub struct CoalesceLayer {
    settings: Settings,
    /// Created on first use, and shared by all clones.
    registry: Arc<OnceLock<Arc<Registry>>>,
}

impl CoalesceLayer {
    /// Creates a layer with the default options.
    pub fn new() -> Self {
        let settings = Settings {
            identity: Identity::default(),
            window: Duration::ZERO,
            hit_for_pass: Duration::from_secs(600),
            wait_timeout: None,
            log_wait_after: Duration::from_secs(30),
            max_in_flight: 1 << 16,
            max_body: 16 << 20,
            memory: Memory::default(),
            observer: StepObserver::default(),
        };
        Self { settings, registry: Arc::default() }
    }

    fn with(mut self, set: impl FnOnce(&mut Settings)) -> Self {
        set(&mut self.settings);
        self.registry = Arc::default();
        self
    }

    options! {
        /// Sets which requests are identical, and which may be coalesced.
        identity: Identity,
        /// Sets how long a complete response is cached. It is never cached beyond its own freshness
        /// lifetime (RFC 9111).
        ///
        /// A write invalidates the cached responses. For one with `max-age`, only related writes do
        /// so: a write to `/cart/items` invalidates that path, `/cart`, and the writer's own
        /// responses, but not `/`.
        window: Duration,
        /// Sets when a warning reports that requests wait for a response that hasn't started. The
        /// time counts from the first request that waited, even if that request has left. Raise it
        /// above the duration of your long polls.
        log_wait_after: Duration,
        /// Sets how many distinct requests can be available for joining or replay at the same time.
        /// At this limit, a new request evicts an older one. The evicted request continues for the
        /// requests that have already joined it.
        max_in_flight: usize,
        /// Sets the maximum size in bytes of a shared or cached response. A response that declares
        /// a greater length isn't shared. If a response declares no length, a client is
        /// disconnected once its lag behind the fastest client exceeds four times this size.
        max_body: usize,
        /// Limits the total size of the bodies that the layer buffers. A response that doesn't fit
        /// isn't shared.
        memory: Memory,
    }

    /// Sets the hit-for-pass period: the maximum time for which requests bypass coalescing after an
    /// unshareable response to the same URL and credentials. A shareable response ends this period
    /// early. After a page that may contain an idempotency key, the period lasts at most 5 seconds.
    #[must_use = "this consumes `self` and returns the updated value"]
    pub fn apart(self, apart: Duration) -> Self {
        self.with(|settings| settings.hit_for_pass = apart)
    }

    /// Sets the timeout for waiting on another request's response. The argument is a function that
    /// returns a sleep future, such as `|| tokio::time::sleep(Duration::from_secs(30))`. Without
    /// this option, one request that hangs blocks its URL for as long as any client waits for it.
    ///
    /// The time counts from the first request that waited for the response, even if that request
    /// has left. After the timeout, one waiting request is forwarded. All waiting requests take
    /// whichever response arrives first. Later requests also wait for the oldest unfinished request,
    /// unless a write has succeeded since it began. If the extra request fails with an error, a 5xx
    /// or a 429, a request that hasn't itself waited for one period keeps waiting for the older one.
    ///
    /// Each timeout doubles that page's next one, up to eight periods, so that copies of a slow page
    /// don't overload the inner service. A response within one period halves it again, unless that
    /// response is a failure. After repeated hangs, a page can therefore take eight periods to
    /// recover. A page that is slower than eight periods needs a longer period.
    ///
    /// A [coalesced write](Identity::coalesce) is forwarded only after it has itself waited for one
    /// period. It is then executed a second time, so limit such writes with a timeout in the inner
    /// service. A slow GET that has effects can be executed again too.
    ///
    /// After an unshareable failure, one request is forwarded and the others wait for it. If the
    /// failures continue for the length of this timeout, each waiting request is forwarded
    /// separately.
    #[must_use]
    pub fn patience<F: Future<Output = ()> + Send + 'static>(
        self,
        sleep: impl Fn() -> F + Send + Sync + 'static,
    ) -> Self {
        let sleep = move || -> Task { Box::pin(sleep()) };
        self.with(|settings| settings.wait_timeout = Some(Arc::new(sleep)))
    }

    /// Returns the total size of the cached responses, in bytes.
    pub fn window_bytes(&self) -> u64 {
        self.registry.get().map_or(0, |registry| registry.table.stats().completed_bytes)
    }

    /// Replaces the rules by which all services of this layer compare requests.
    ///
    /// ```
    /// use onceflight::layers::{CoalesceLayer, Identity};
    ///
    /// let layer = CoalesceLayer::new();
    /// let mut identity = Identity::default();
    /// identity.ignore_cookie("visits");
    /// layer.replace_identity(identity);
    /// ```
    pub fn replace_identity(&self, mut identity: Identity) {
        let mut current = self.registry().identity.lock();
        identity.generation = current.generation + 1;
        let old = mem::replace(&mut *current, Arc::new(identity));
        drop(current);
        // The old rules contain user closures, so they are dropped outside the lock.
        drop(old);
    }

    /// Returns the current rules for comparing requests.
    pub fn identity_now(&self) -> Arc<Identity> {
        self.registry().identity()
    }

    fn registry(&self) -> &Arc<Registry> {
        self.registry.get_or_init(|| Registry::new(&self.settings))
    }

    /// Calls `observer` for every step of a request that can be coalesced.
    #[must_use]
    pub fn observe(self, observer: impl Fn(Step, &Parts) + Send + Sync + 'static) -> Self {
        self.with(|settings| settings.observer = StepObserver::new(observer))
    }
}

impl Default for CoalesceLayer {
    fn default() -> Self {
        Self::new()
    }
}

impl fmt::Debug for CoalesceLayer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("CoalesceLayer")
            .field("identity", &self.settings.identity)
            .finish_non_exhaustive()
    }
}

impl<S> Layer<S> for CoalesceLayer {
    type Service = CoalesceService<S>;

    fn layer(&self, inner: S) -> CoalesceService<S> {
        CoalesceService { inner, registry: Arc::clone(self.registry()) }
    }
}

/// The service of a [`CoalesceLayer`].
///
/// ```
/// use axum::Router;
/// use onceflight::layers::{CoalesceLayer, CoalesceService};
/// use tower_layer::Layer;
///
/// let service: CoalesceService<Router> = CoalesceLayer::new().layer(Router::new());
/// let other = service.clone(); // coalesces with `service`
/// ```
#[derive(Clone)]
pub struct CoalesceService<S> {
    inner: S,
    registry: Arc<Registry>,
}

impl<S: fmt::Debug> fmt::Debug for CoalesceService<S> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("CoalesceService").field("inner", &self.inner).finish_non_exhaustive()
    }
}

impl<S: Inner<B>, B: HttpBody> Service<Request<B>> for CoalesceService<S> {
    type Response = Response<Body<S::Reply>>;
    type Error = S::Error;
    type Future = Answer<S::Reply, S::Error>;

    fn poll_ready(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), S::Error>> {
        self.inner.poll_ready(cx)
    }

    fn call(&mut self, request: Request<B>) -> Self::Future {
        let method = request.method();
        let identity = self.registry.identity();
        let write = Write::of(&self.registry, &identity, &request);
        let joins = identity.coalesces(method)
            && !request.headers().contains_key(UPGRADE)
            && knows_original_uri::<S, B>(&request);
        if !joins {
            let future = self.inner.call(request.map(Body::passed));
            return Box::pin(async move { Ok(Write::end(write, future.await?.map(Body::passed))) });
        }
        let inner = take_ready(&mut self.inner);
        let registry = Arc::clone(&self.registry);
        let span = telemetry::of("coalesce", &request);
        let future = respond(registry, identity, inner, request);
        if write.is_none() {
            return Box::pin(telemetry::instrument_response("coalesce", span, future));
        }
        let future = async move { Ok(Write::end(write, future.await?)) };
        Box::pin(telemetry::instrument_response("coalesce", span, future))
    }
}
