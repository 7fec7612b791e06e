//! Coalescing of requests without a key.
//!
//! | file | its one idea |
//! |-|-|
//! | `identity.rs`, `names.rs`, `aspects.rs`, `paths.rs` | what counts of a request: always, or if the response says so |
//! | `compared.rs`, `choices.rs` | a request as it is compared |
//! | `answer.rs` | a request leads, waits, or goes alone |
//! | `flight.rs`, `readers.rs`, `part.rs` | one response, and all who read it |
//! | `sharing.rs`, `public.rs` | who may have a response |
//! | `writes.rs`, `changes.rs` | nobody gets a response from before a write |
//! | `places.rs` | what is remembered, so that nobody waits in vain |
//! | `explain.rs` | why requests weren't joined |

mod answer;
mod aspects;
mod changes;
mod choices;
mod compared;
mod explain;
mod flight;
mod identity;
mod names;
mod part;
mod paths;
mod places;
mod public;
mod readers;
mod sharing;
mod writes;

use std::fmt;
use std::mem;
use std::sync::{Arc, OnceLock};
use std::task::{Context, Poll, Wake};
use std::time::{Duration, SystemTime};

use ::http::header::UPGRADE;
use ::http::request::Parts;
use ::http::{Request, Response, response};
use tower_layer::Layer;
use tower_service::Service;

pub(super) use flight::FlightReader;
pub use identity::Identity;

use super::inner::{Inner, take_ready};
use super::{
    Answer, Body, HttpBody, Memory, Step, StepObserver, Task, can_be_asked, options, telemetry,
};
use crate::clock;
use crate::sync::Mutex;
use crate::table::{DedupTable, TryBegin};
use answer::answer;
use aspects::Aspects;
use compared::FlightKey;
use explain::LatestFlights;
use flight::{CoalescedFlight, SentRequest};
use places::Places;
use readers::Kept;
use sharing::{Freshness, depends, freshness, has_lifetime, is_one_execution};
use writes::{Write, Writes};

/// Has identical GETs and HEADs that arrive at the same time answered by one: the inner service is asked once, and its
/// response is streamed to all who wait.
///
/// If the response isn't for some of them, as by its `Vary`, one of each group goes on, and the others wait for that one. After a
/// write has succeeded, no request joins one from before it. The target `onceflight::apart` of the crate `log` says at the level
/// `debug` why requests weren't joined.
///
/// Clones, and all services made with them, share their requests, also from one runtime to another.
///
/// | option | default |
/// |-|-|
/// | [`identity`](Self::identity) | method, URL, body and headers, as far as the response depends on them |
/// | [`window`](Self::window) | 0: a response is shared with those who wait, and not kept |
/// | [`apart`](Self::apart) | 10 minutes |
/// | [`patience`](Self::patience) | none: a request waits for as long as it takes |
/// | [`max_in_flight`](Self::max_in_flight) | 65,536 |
/// | [`max_body`](Self::max_body), [`memory`](Self::memory) | 16 MiB, 1 GiB |
///
/// ```
/// use axum::Router;
/// use axum::routing::get;
/// use onceflight::layers::CoalesceLayer;
///
/// let app: Router = Router::new().route("/report", get(|| async { "42 pages" })).layer(CoalesceLayer::new());
/// ```
#[derive(Clone)]
pub struct CoalesceLayer {
    settings: Settings,
    /// Made with the first service, and one for all clones.
    shared: Arc<OnceLock<Arc<CoalesceShared>>>,
}

type Sleep = Arc<dyn Fn() -> Task + Send + Sync>;

#[derive(Clone)]
struct Settings {
    identity: Identity,
    window: Duration,
    apart: Duration,
    patience: Option<Sleep>,
    max_in_flight: usize,
    max_body: usize,
    memory: Memory,
    observer: StepObserver,
}

impl CoalesceLayer {
    /// With the defaults above.
    pub fn new() -> Self {
        let settings = Settings {
            identity: Identity::default(),
            window: Duration::ZERO,
            apart: Duration::from_secs(600),
            patience: None,
            max_in_flight: 1 << 16,
            max_body: 16 << 20,
            memory: Memory::default(),
            observer: StepObserver::default(),
        };
        Self { settings, shared: Arc::default() }
    }

    fn with(mut self, set: impl FnOnce(&mut Settings)) -> Self {
        set(&mut self.settings);
        self.shared = Arc::default();
        self
    }

    options! {
        /// Which requests are identical, and may be coalesced at all.
        identity: Identity,
        /// How long a response is replayed after it is complete. Never longer than it is fresh by its own headers
        /// (RFC 9111).
        window: Duration,
        /// After a response that couldn't be shared, requests with its URL and credentials don't wait for each other: until
        /// one of their responses can be shared, and for so long at most.
        apart: Duration,
        /// Different requests at once that others can join. More go to the inner service by themselves.
        max_in_flight: usize,
        /// Bytes of a response that is shared or kept. A response that says that it is longer isn't shared. If it doesn't
        /// say its length, a reader who is four times as far behind another one loses it.
        max_body: usize,
        /// What all bodies together may take that the layer holds. A response that finds no room isn't shared.
        memory: Memory,
    }

    /// How long requests wait for another's response: until this future ends, as `|| tokio::time::sleep(Duration::from_secs(30))`.
    /// Then one of them goes to the inner service, and all take the response that comes first.
    ///
    /// After a failure that can't be shared, one goes on and the others wait for it. They stop waiting if failures go on for so long.
    #[must_use]
    pub fn patience<F: Future<Output = ()> + Send + 'static>(
        self,
        sleep: impl Fn() -> F + Send + Sync + 'static,
    ) -> Self {
        let sleep = move || -> Task { Box::pin(sleep()) };
        self.with(|settings| settings.patience = Some(Arc::new(sleep)))
    }

    /// What the responses take that are kept to be replayed, in bytes.
    pub fn window_bytes(&self) -> u64 {
        self.shared.get().map_or(0, |shared| shared.table.stats().completed_bytes)
    }

    /// Has all services of this layer compare requests in another way from now on.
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
        let mut current = self.shared().identity.lock();
        identity.generation = current.generation + 1;
        let old = mem::replace(&mut *current, Arc::new(identity));
        drop(current);
        drop(old); // with closures of users
    }

    /// How requests are compared now.
    pub fn identity_now(&self) -> Arc<Identity> {
        self.shared().identity()
    }

    fn shared(&self) -> &Arc<CoalesceShared> {
        self.shared.get_or_init(|| CoalesceShared::new(&self.settings))
    }

    /// Calls this for every step of a request that can be coalesced.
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
        CoalesceService { inner, shared: Arc::clone(self.shared()) }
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
/// let other = service.clone(); // shares its requests
/// ```
#[derive(Clone)]
pub struct CoalesceService<S> {
    inner: S,
    shared: Arc<CoalesceShared>,
}

impl<S: fmt::Debug> fmt::Debug for CoalesceService<S> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("CoalesceService").field("inner", &self.inner).finish_non_exhaustive()
    }
}

/// What all services of a layer share.
pub(super) struct CoalesceShared {
    settings: Settings,
    identity: Mutex<Arc<Identity>>,
    /// Those that can be joined, and those that are replayed.
    table: DedupTable<FlightKey, Arc<CoalescedFlight>>,
    places: Places,
    writes: Writes,
    latest: LatestFlights,
}

/// What may be done with a response.
#[derive(Clone, Copy)]
struct Sharing {
    /// The aspects in which others have to be equal to get it, or why nobody does.
    depends: Result<Aspects, &'static str>,
    /// The server has failed, which says nothing about its next response.
    is_failure: bool,
    kept: Option<Kept>,
}

impl CoalesceShared {
    fn new(settings: &Settings) -> Arc<Self> {
        let table = DedupTable::<FlightKey, Arc<CoalescedFlight>>::builder()
            .max_completed(settings.max_in_flight)
            .max_bytes(settings.memory.limit() / 4);
        let table = if settings.window.is_zero() {
            table
        } else {
            table.weigher(|_, flight| flight.weight())
        };
        let identity = Mutex::new(Arc::new(settings.identity.clone()));
        let (settings, places) = (settings.clone(), Places::new());
        let (writes, latest) = Default::default();
        Arc::new(Self { settings, identity, table: table.build(), places, writes, latest })
    }

    fn identity(&self) -> Arc<Identity> {
        Arc::clone(&self.identity.lock())
    }

    /// `len` is the least that its body will have.
    fn judge(&self, sent: &SentRequest, response: &response::Parts, len: u64) -> Sharing {
        let settings = &self.settings;
        let fits = len <= settings.max_body as u64;
        let depends =
            if fits { depends(&sent.rules, &sent.compared, response) } else { Err("is too long") };
        let is_failure = response.status.is_server_error();
        if !is_failure {
            self.remember(sent, depends);
        }
        let kept = (depends.is_ok() && !settings.window.is_zero()).then(|| {
            let Freshness { age, left } = freshness(&sent.asked, response, SystemTime::now());
            let (until, has_lifetime) = (clock::from_now(left), has_lifetime(&response.headers));
            Kept { until, received: clock::now(), age, has_lifetime }
        });
        // Of requests that write, one was executed for all.
        let is_for_all =
            sent.asked.writes && depends.is_ok() || fits && is_one_execution(&sent.asked, response);
        Sharing {
            depends: if is_for_all { Ok(Aspects::NONE) } else { depends },
            is_failure,
            kept: kept.filter(|kept| kept.until > kept.received),
        }
    }

    /// So the next requests needn't wait to find out the same.
    fn remember(&self, sent: &SentRequest, depends: Result<Aspects, &str>) {
        let (resource, visitor) = (sent.compared.resource(), sent.compared.visitor());
        if sent.asked.writes {
            return;
        }
        let (places, apart) = (&self.places, self.settings.apart);
        if let Ok(aspects) = depends {
            places.unite(visitor);
            places.unite(resource.sessions());
            return places.learn(resource, aspects);
        }
        if visitor != resource && !places.is_apart(visitor, apart) {
            // One private page may be a member's. After a second one, each session is taken to have its own.
            if places.is_apart(resource.sessions(), apart) {
                places.learn(resource, places.learned(resource) | Aspects::IGNORED);
            }
            places.part(resource.sessions(), apart);
        }
        places.part(visitor, apart);
    }

    /// Nobody joins it any more. Called soon after its stage is past asking.
    fn landed(&self, flight: &Arc<CoalescedFlight>) {
        self.forget(flight);
        flight.wake_by_ref();
    }

    /// Another flight with its key may have taken its place, and stays.
    fn forget(&self, flight: &Arc<CoalescedFlight>) {
        let _ = self.table.forget_if(&flight.sent.key, |kept| Arc::ptr_eq(kept, flight));
    }

    /// All of a response is there, and is replayed from now on.
    fn keep(&self, flight: &Arc<CoalescedFlight>, kept: Kept) {
        let fresh = Duration::from_nanos(kept.until.saturating_sub(clock::now()));
        let window = self.settings.window.min(fresh);
        let Some(Sharing { depends: Ok(aspects), .. }) = flight.sharing.get() else { return };
        // Where those look for it who know what it depends on.
        let key = flight.sent.compared.key(*aspects, flight.sent.key.changes);
        // Another flight with that key may have begun, and will be kept after it.
        if let Ok(TryBegin::Lead(lead)) = self.table.try_begin(&key) {
            let _ = lead.complete_for(Arc::clone(flight), window);
        }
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
        let identity = self.shared.identity();
        let write = Write::of(&self.shared, &identity, &request);
        let joins = identity.coalesces(method)
            && !request.headers().contains_key(UPGRADE)
            && can_be_asked::<B>();
        if !joins {
            let answer = self.inner.call(request.map(Body::passed));
            return Box::pin(async move { Ok(Write::end(write, answer.await?.map(Body::passed))) });
        }
        let (inner, shared) = (take_ready(&mut self.inner), Arc::clone(&self.shared));
        let span = telemetry::of("coalesce", &request);
        let answer = answer(shared, identity, inner, request);
        if write.is_none() {
            return Box::pin(telemetry::answering("coalesce", span, answer));
        }
        let answer = async move { Ok(Write::end(write, answer.await?)) };
        Box::pin(telemetry::answering("coalesce", span, answer))
    }
}
