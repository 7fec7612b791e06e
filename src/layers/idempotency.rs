//! `Idempotency-Key` as a layer.

use std::any::Any;
use std::fmt;
use std::sync::Arc;
use std::task::{Context, Poll};

use ::http::header::ACCESS_CONTROL_ALLOW_ORIGIN;
use ::http::request::Parts;
use ::http::{Request, Response, StatusCode};
use bytes::Bytes;
use tower_layer::Layer;
use tower_service::Service;

use super::allow_key::{allow_key, take_key};
use super::background::Background;
use super::body::{Gathered, Limit, gather};
use super::execution::{BegunExecution, execute};
use super::fields::announce;
use super::inner::{Inner, take_ready};
use super::replay::{self, TakenRoom};
use super::settings::{Executed, LayerSettings};
use super::{
    Answer, Body, HttpBody, Memory, Step, StepObserver, Task, asked, can_be_asked, cors, gunzip,
    options, preflight, telemetry,
};
use crate::asynchronous::StoreBegin;
use crate::error::{Error, ErrorKind};
use crate::http::request::{Recipient, hide_keep, is_from_proxy};
use crate::http::{Idempotency, Keyed, Problem};
use crate::table::Role;

/// Executes requests with the same `Idempotency-Key` once, by the rules of an [`Idempotency`].
///
/// The inner service finds an [`Execution`](crate::http::Execution) in the extensions of a request with a key.
/// The body of such a request is read before it is passed on; requests without a key stream through, whatever
/// their size.
///
/// On tokio, an execution goes on when its client leaves, and its response is kept for the retry. Await
/// [`layers::finished`](super::finished) when your server has stopped, or such an execution is cut off and retries get 409
/// `outcome-unknown`.
///
/// A page of another origin may send a key wherever it may send the rest of its request: what the inner service
/// answers to a preflight request (`OPTIONS`) gets the key's header.
///
/// | option | default |
/// |-|-|
/// | [`at_most_once`](Self::at_most_once), [`hold`](Self::hold) | off |
/// | [`errors`](Self::errors) | each may have happened after the request was executed |
/// | [`spawn`](Self::spawn) | tokio's |
/// | [`preflight`](Self::preflight) | on, once the inner service has answered another origin |
/// | [`memory`](Self::memory) | 1 GiB |
///
/// ```
/// use axum::Router;
/// use axum::routing::post;
/// use onceflight::IdempotencyTable;
/// use onceflight::http::Idempotency;
/// use onceflight::layers::IdempotencyLayer;
/// use onceflight::store::MemoryStore;
/// use std::sync::Arc;
///
/// let table = IdempotencyTable::over(Arc::new(MemoryStore::new()))?; // or open("postgres://…")
/// let keys = IdempotencyLayer::new(Idempotency::builder().at_most_once(true).over(table));
/// let app: Router = Router::new().route("/orders", post(|| async { "ordered" })).layer(keys);
/// # Ok::<(), onceflight::Error>(())
/// ```
#[derive(Clone)]
pub struct IdempotencyLayer {
    settings: Arc<LayerSettings>,
}

impl IdempotencyLayer {
    /// With these rules, over their table.
    pub fn new(idempotency: impl Into<Arc<Idempotency>>) -> Self {
        let settings = LayerSettings {
            idempotency: idempotency.into(),
            at_most_once: false,
            hold: false,
            repeats_failures: false,
            judge: None,
            spawn: None,
            running: Arc::default(),
            preflight: cors::Asking::default(),
            memory: Memory::default(),
            observer: StepObserver::default(),
        };
        Self { settings: Arc::new(settings) }
    }

    fn with(mut self, set: impl FnOnce(&mut LayerSettings)) -> Self {
        set(Arc::make_mut(&mut self.settings));
        self
    }

    options! {
        /// Never executes a request again that may have been executed: for payments, orders and whatever else costs money.
        /// After a 500, a crash, a lost connection or a response that broke off, retries get 409 `outcome-unknown` until
        /// somebody has decided. Such a key has no ttl. The rules have the same option:
        /// [`Builder::at_most_once`](crate::http::Builder::at_most_once).
        at_most_once: bool,
        /// Less than [`at_most_once`](Self::at_most_once): after [`Executed::Unknown`], an error or a panic of the inner
        /// service, retries get 409 `outcome-unknown` for the table's ttl. Off: the next one executes it. A complete 500 is an
        /// answer: the next request executes it again in both cases.
        ///
        /// What becomes of the keys of a process that died is the table's
        /// [`on_lease_expired`](crate::idempotency::Builder::on_lease_expired).
        hold: bool,
        /// What all bodies together may take that the layer holds. A request that finds no room is answered 503 before it
        /// is executed; a response that finds none is passed on and isn't kept.
        memory: Memory,
        /// After a failure that the inner service has answered itself, the next request executes it as another attempt, although
        /// the table holds what was lost. For our proxy.
        #[doc(hidden)]
        repeats_failures: bool,
    }

    /// An inner service may say by itself which origins can read its responses (CORS). So a replay or a refusal that goes to
    /// another origin than the first response asks it for the headers, by a preflight request (`OPTIONS`). Off: such a response has
    /// none, and the application's own CORS layer, around this one, adds them.
    #[must_use]
    pub fn preflight(self, preflight: bool) -> Self {
        self.with(|settings| settings.preflight.chosen = Some(preflight))
    }

    /// Says of an inner service's error whether the request was executed. `E` is the service's error.
    #[must_use]
    pub fn errors<E: 'static>(
        self,
        judge: impl Fn(&E) -> Executed + Send + Sync + 'static,
    ) -> Self {
        let judge = move |error: &dyn Any| error.downcast_ref().map(&judge);
        self.with(|settings| settings.judge = Some(Arc::new(judge)))
    }

    /// For runtimes other than tokio: has executions go on to their end when their client leaves. Each is a task that this hook
    /// hands to the runtime, as `|task| drop(tokio::spawn(task))`. Without it, an execution there is cut off with its
    /// client, and it may have happened.
    ///
    /// Where executions go on, a response that doesn't say its length is also streamed to the client while it is collected.
    #[must_use]
    pub fn spawn(self, spawn: impl Fn(Task) + Send + Sync + 'static) -> Self {
        self.with(|settings| settings.spawn = Some(Arc::new(spawn)))
    }

    /// [`layers::finished`](super::finished) for this layer alone, and without a limit: for a program in which other servers go on.
    pub fn finished(&self) -> impl Future<Output = ()> + Send + use<> {
        let running = Arc::clone(&self.settings.running);
        async move { running.finished().await }
    }

    /// Calls this for every step of a request with a key.
    #[must_use]
    pub fn observe(self, observer: impl Fn(Step, &Parts) + Send + Sync + 'static) -> Self {
        self.with(|settings| settings.observer = StepObserver::new(observer))
    }

    /// The rules, and the table.
    pub fn idempotency(&self) -> &Arc<Idempotency> {
        &self.settings.idempotency
    }
}

impl fmt::Debug for IdempotencyLayer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("IdempotencyLayer")
            .field("idempotency", &self.settings.idempotency)
            .finish_non_exhaustive()
    }
}

impl<S> Layer<S> for IdempotencyLayer {
    type Service = IdempotencyService<S>;

    fn layer(&self, inner: S) -> IdempotencyService<S> {
        IdempotencyService { inner, settings: Arc::clone(&self.settings) }
    }
}

/// The service of an [`IdempotencyLayer`].
///
/// ```
/// use axum::Router;
/// use onceflight::IdempotencyTable;
/// use onceflight::http::Idempotency;
/// use onceflight::layers::{IdempotencyLayer, IdempotencyService};
/// use onceflight::store::MemoryStore;
/// use std::sync::Arc;
/// use tower_layer::Layer;
///
/// let table = IdempotencyTable::over(Arc::new(MemoryStore::new()))?;
/// let service: IdempotencyService<Router> = IdempotencyLayer::new(Idempotency::new(table)).layer(Router::new());
/// assert_eq!(service.idempotency().table().stats().leads, 0); // executions
/// # Ok::<(), onceflight::Error>(())
/// ```
#[derive(Clone)]
pub struct IdempotencyService<S> {
    inner: S,
    settings: Arc<LayerSettings>,
}

impl<S> IdempotencyService<S> {
    /// The rules, and the table.
    pub fn idempotency(&self) -> &Arc<Idempotency> {
        &self.settings.idempotency
    }
}

impl<S: fmt::Debug> fmt::Debug for IdempotencyService<S> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("IdempotencyService").field("inner", &self.inner).finish_non_exhaustive()
    }
}

impl<S: Inner<B>, B: HttpBody> Service<Request<B>> for IdempotencyService<S> {
    type Response = Response<Body<S::Reply>>;
    type Error = S::Error;
    type Future = Answer<S::Reply, S::Error>;

    fn poll_ready(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), S::Error>> {
        self.inner.poll_ready(cx)
    }

    fn call(&mut self, mut request: Request<B>) -> Self::Future {
        let server = &self.settings.idempotency;
        let key = server.key_of(&request).transpose();
        let Some(key) = key else {
            let method = request.method().clone();
            let wanted = take_key(&method, request.headers_mut());
            let first = server.unrecorded(&request).map(|execution| {
                request.extensions_mut().insert(execution);
                Arc::clone(server)
            });
            let is_from_proxy = is_from_proxy(request.headers());
            let asking = wanted.is_some().then(|| self.settings.preflight.clone());
            let answer = self.inner.call(request.map(Body::passed));
            return Box::pin(async move {
                let mut response = answer.await?.map(Body::passed);
                hide_keep(is_from_proxy, response.headers_mut());
                if let Some((key, asking)) = wanted.zip(asking) {
                    asking.learn(response.headers());
                    allow_key(&key, response.status(), response.headers_mut());
                }
                Ok(match first {
                    Some(server) => server.first_to(&method, response),
                    None => response,
                })
            });
        };
        let (inner, settings) = (take_ready(&mut self.inner), Arc::clone(&self.settings));
        let span = telemetry::of("idempotency", &request);
        let answer = answer(settings, inner, request, key);
        Box::pin(telemetry::answering("idempotency", span, answer))
    }
}

/// Answers a request with a key, or one that lacks it.
async fn answer<S: Inner<B>, B: HttpBody>(
    settings: Arc<LayerSettings>,
    mut inner: S,
    request: Request<B>,
    key: Result<String, Problem>,
) -> Result<Response<Body<S::Reply>>, S::Error> {
    let to = Recipient::of(request.headers());
    let reads_gzip = gunzip::is_accepted(request.headers());
    let preflight = preflight::preflight(&request);
    let begun = match key {
        Ok(key) => begin(&settings, request, key, &to).await,
        Err(problem) => Err(Box::new(settings.idempotency.refuse(&to, &problem))),
    };
    let begun = match begun {
        Ok(begun) => begun,
        Err(mut reply) => {
            let is_granted = reply.headers().contains_key(ACCESS_CONTROL_ALLOW_ORIGIN);
            if let Some(preflight) = preflight.filter(|_| !is_granted && settings.preflight.is_on())
            {
                cors::ask(&mut inner, preflight, reply.headers_mut()).await;
            }
            return Ok(replay::to_client(*reply, reads_gzip));
        }
    };
    let background = Background::new(settings.spawn.as_ref(), &settings.running);
    let client_left = background.as_ref().map(|background| background.client_left.clone());
    let execution = execute(Arc::clone(&settings), inner, begun, client_left);
    let Some(background) = background else { return Ok(execution.await?.response) };
    background.attend(execution).await.unwrap_or_else(|| {
        let lost = Problem::NoResponse(StatusCode::INTERNAL_SERVER_ERROR);
        Ok(settings.idempotency.refuse(&to, &lost).map(|text| Body::from(Bytes::from(text))))
    })
}

/// Reads a request, and leads; or says what it is answered.
async fn begin<B: HttpBody>(
    settings: &LayerSettings,
    request: Request<B>,
    key: String,
    to: &Recipient,
) -> Result<BegunExecution<B>, Box<Response<Vec<u8>>>> {
    let server = &settings.idempotency;
    if !can_be_asked::<B>() {
        let why = "the layer doesn't know this version of axum, whose nested routers hide which URL was asked for; upgrade onceflight";
        let error = Error::new(ErrorKind::Unsupported, why);
        log::error!(target: "onceflight", "{error}");
        return Err(Box::new(server.refused(to, &Problem::Unavailable, error)));
    }
    let (head, body) = request.into_parts();
    let refuse = |problem| Err(Box::new(server.refuse(to, &problem)));
    let (mut room, most) = (settings.memory.room(), server.rules.max_request);
    // Trailers are no part of the payload, as headers aren't: a retry may have a new signature or time in them.
    let (body, trailers) = match gather(body, most, &mut room, |_| {}).await {
        Gathered::Whole(bytes, trailers) => (bytes, trailers),
        Gathered::Begun(read, rest, Limit::Length) => {
            let read = read.iter().map(Bytes::len).sum();
            let announced = usize::try_from(rest.size_hint().lower()).unwrap_or(usize::MAX);
            return refuse(Problem::RequestTooLarge { len: announced.max(read), most });
        }
        Gathered::Begun(.., Limit::Memory) => return refuse(Problem::Overloaded),
        Gathered::Broken(_) => return refuse(Problem::RequestIncomplete),
    };
    // Before it is begun: a response that there is no room for is lost to those who retry.
    if settings.memory.is_spent() {
        return refuse(Problem::Overloaded);
    }
    let request = Request::from_parts(head, body);
    let path = asked(request.uri(), request.extensions()).path();
    let keyed = server.keyed(key, &request, path);
    let (mut head, body) = request.into_parts();
    settings.observer.tell(Step::Asks, &head);
    let asking = server.request(&keyed);
    let asking = if settings.at_most_once { asking.at_most_once() } else { asking };
    let begun = asking.begin_async().await;
    let (role, kept) = match begun {
        Ok(StoreBegin::Lead(lead)) => {
            settings.observer.tell(Step::Leads, &head);
            let (warning, keyed) = (keyed.warning(), Arc::new(keyed));
            announce(&mut head.headers, trailers.as_ref());
            let request = Request::from_parts(head, Body::whole(body, trailers).with(room));
            return Ok(BegunExecution { lead, keyed, request, warning });
        }
        Ok(StoreBegin::Shared(kept)) => (Role::Shared, kept),
        Ok(StoreBegin::Replayed(kept)) => {
            settings.observer.tell(Step::Replays, &head);
            (Role::Replayed, kept)
        }
        // Not by us: another program with the same keys doesn't share.
        Ok(StoreBegin::Bypass) => return refuse(Problem::InProgress),
        Err(error) => {
            let refused = server.refused(to, &Problem::of(&error), error);
            return Err(Box::new(name_unknown(server, &keyed, refused).await));
        }
    };
    if to.origin.is_some() {
        settings.preflight.learn_from(kept.data());
    }
    let mut reply = server.replay_for(&keyed, &head.method, &kept);
    // Each caller has a copy of its own, in place of its request.
    if !room.resize(reply.body().len()) {
        return refuse(Problem::Overloaded);
    }
    reply.extensions_mut().insert(TakenRoom(Arc::new(room)));
    if reply.extensions().get::<Problem>().is_none() {
        reply.extensions_mut().insert(role);
    }
    Err(Box::new(name_unknown(server, &keyed, reply).await))
}

/// Has a refusal say which record waits for an operator, if one does: as a `RecordKey` in its extensions.
async fn name_unknown(
    server: &Idempotency,
    keyed: &Keyed,
    mut reply: Response<Vec<u8>>,
) -> Response<Vec<u8>> {
    if reply.extensions().get() == Some(&Problem::OutcomeUnknown) {
        // It may have an earlier name: an older release has stored it, or its customer had another cookie.
        let found = server.locate(keyed).await;
        if let Some(record) = found.or_else(|| keyed.record().ok()) {
            reply.extensions_mut().insert(record);
        }
    }
    reply
}
