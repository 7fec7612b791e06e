//! What becomes of a request: the layers have it, or it is passed on as it is.
//!
//! | request | how |
//! |-|-|
//! | GET that asks for another protocol, such as WebSocket | `upgrade.rs`: a connection of its own |
//! | with `--observe` | passed on, and counted |
//! | any other | `IdempotencyLayer`, then `CoalesceLayer`, then the backend |

use std::any::Any;
use std::convert::Infallible;
use std::future::ready;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::Instant;

use futures_util::future::{Either, select};
use http::header::{ACCEPT, CONNECTION, CONTENT_LENGTH, EXPECT, HOST, RETRY_AFTER, TE};
use http::request::Parts;
use http::uri::{PathAndQuery, Scheme};
use http::{HeaderName, HeaderValue, Method, Request, Response, StatusCode, Uri, Version};
use hyper::ext::ReasonPhrase;
use onceflight::http::Problem;
use onceflight::layers::internal::{self, Defaults, list, preflight};
use onceflight::layers::{
    self, CoalesceLayer, CoalesceService, IdempotencyLayer, IdempotencyService, Memory, Step,
};
use onceflight::store::{MemoryStore, RecordKey};
use onceflight::{Error, ErrorKind};
use tokio::sync::Notify;
use tower_layer::Layer;
use tower_service::Service;

use super::backend::{ATTEMPT, Asker, Backend, REASON, Site};
use super::cookies::{Badge, CallerCookies, SeenRequest};
use super::download::Download;
use super::error_page::ErrorPage;
use super::headers::{end_to_end, join_cookies, key_of};
use super::metrics::{CoreCounts, Metrics, ResponseOrigin};
use super::observe::Observed;
use super::{problem, upgrade};
use crate::net::tls::Certificate;
use crate::operate::names;
use crate::server::{Client, MAX_HEAD, Upload, text};

/// How a response came about: `led`, `shared`, `replayed`, `alone` or `refused`.
const ROLE: HeaderName = HeaderName::from_static("x-onceflight");

const CACHE_STATUS: HeaderName = HeaderName::from_static("cache-status");

const KEEP: HeaderName = HeaderName::from_static(internal::KEEP);

type Layered = IdempotencyService<CoalesceService<Backend>>;

/// The body of a response that has passed both layers.
type Passed = layers::Body<layers::Body<Download>>;

/// The same for a response that has gone past them.
fn as_passed(response: Response<Download>) -> Response<Passed> {
    response.map(|body| internal::passed(internal::passed(body)))
}

type Answered = (ResponseOrigin, Response<Passed>);

/// Is called for every step of every request.
pub type Observer = Arc<dyn Fn(Step, &Parts) + Send + Sync>;

/// How a request goes on. It is small, since it is moved, and each waiting request has one.
enum Way {
    /// Through the layers, without a key.
    Plain(<Layered as Service<Request<Upload>>>::Future, Option<SeenRequest>),
    Other(Pin<Box<dyn Future<Output = Answered> + Send>>),
}

/// What all cores share.
pub struct Plan {
    pub site: Arc<Site>,
    pub keys: IdempotencyLayer,
    pub gets: CoalesceLayer,
    pub callers: CallerCookies,
    pub memory: Memory,
    pub metrics: Arc<Metrics>,
    pub observer: Option<Observer>,
    pub observed: Option<Observed>,
    /// For clients, and for the backend.
    pub certificates: Vec<Arc<Certificate>>,
    pub error_page: ErrorPage,
    /// Whether systemd listens for this proxy, and for the next one.
    pub is_inherited: bool,
    /// It has got the signal to stop.
    pub is_leaving: AtomicBool,
}

/// The way through the proxy on one core.
pub struct Route {
    plan: Arc<Plan>,
    counts: Arc<CoreCounts>,
    layered: Layered,
    direct: Backend,
}

impl Route {
    pub fn new(plan: &Arc<Plan>) -> Self {
        let counts = plan.metrics.core();
        let backend = Backend::new(&plan.site, &counts);
        Self {
            layered: plan.keys.layer(plan.gets.layer(backend.clone())),
            direct: backend,
            plan: Arc::clone(plan),
            counts,
        }
    }

    /// Answers one request.
    pub fn handle(
        self: Arc<Self>,
        client: Arc<Client>,
        mut request: Request<Upload>,
    ) -> impl Future<Output = Response<Passed>> {
        let began = Instant::now();
        let method = request.method().clone();
        let is_keyed = !method.is_safe() && key_of(request.headers()).is_some();
        let accept = request.headers().get(ACCEPT).cloned();
        let settled = if is_too_long(&request) {
            Err((StatusCode::REQUEST_HEADER_FIELDS_TOO_LARGE, "the head is longer than 64 KiB"))
        } else {
            settle_target(&mut request, &client, &self.plan.site.origin.authority)
                .map_err(|why| (StatusCode::BAD_REQUEST, why))
        };
        let uri = settled.is_ok().then(|| request.uri().clone());
        let mut way = match settled {
            Ok(()) => self.way(&client, request, is_keyed),
            Err((status, why)) => {
                let why = format!("not a request: {why}");
                let refusal = if is_keyed {
                    let title = "The request is invalid";
                    let detail = format!("Nothing was executed: {why}.");
                    let like = Problem::RequestIncomplete;
                    problem::response(status, "request-invalid", title, &detail, like)
                } else {
                    text(status, why)
                };
                Way::Other(Box::pin(ready((ResponseOrigin::Refused, refusal))))
            }
        };
        async move {
            let is_counted = !is_keyed && uri.is_some();
            let _unanswered = is_counted.then(|| self.counts.unanswered());
            let (role, response) = match &mut way {
                Way::Plain(answer, seen) => {
                    let (callers, rules) = (&self.plan.callers, &self.plan.gets);
                    let mut answered = self.answered(answer.await);
                    callers.answer(seen.as_ref(), answered.1.headers_mut(), rules).await;
                    answered
                }
                Way::Other(answer) => answer.await,
            };
            if let Some(uri) = &uri {
                self.tell(&client, &method, uri, role, &response, began);
            }
            self.finish(&client, accept, role, response, began)
        }
    }

    /// What each response gets, however it has come about.
    fn finish(
        &self,
        client: &Client,
        accept: Option<HeaderValue>,
        role: ResponseOrigin,
        mut response: Response<Passed>,
        began: Instant,
    ) -> Response<Passed> {
        self.plan.error_page.show(accept.as_ref(), &mut response);
        let mut response = problem::for_people(self.plan.keys.idempotency(), accept, response);
        let headers = response.headers_mut();
        headers.insert(ROLE, HeaderValue::from_static(role.name()));
        if let Some(status) = role.cache_status() {
            headers.append(CACHE_STATUS, HeaderValue::from_static(status));
        }
        // Its body may not have been read, and then the connection can't go on.
        let unread = [StatusCode::BAD_REQUEST, StatusCode::PAYLOAD_TOO_LARGE];
        if role == ResponseOrigin::Refused && unread.contains(&response.status()) {
            response.headers_mut().insert(CONNECTION, HeaderValue::from_static("close"));
        }
        let switches = response.status() == StatusCode::SWITCHING_PROTOCOLS;
        if self.plan.is_leaving.load(Relaxed) && !self.plan.is_inherited && !switches {
            // A load balancer that keeps its connection would go on using this proxy.
            client.dismiss();
        }
        self.counts.answered(role, response.status(), began.elapsed());
        response
    }

    fn way(
        self: &Arc<Self>,
        client: &Arc<Client>,
        mut request: Request<Upload>,
        is_keyed: bool,
    ) -> Way {
        let protocol = upgrade::wanted(&request);
        let headers = request.headers_mut();
        let trailers = list(headers, &TE).iter().any(|it| it == "trailers");
        end_to_end(headers);
        join_cookies(headers);
        let badge = Badge::take(headers);
        headers.remove(EXPECT);
        let late = is_keyed.then(Arc::<Notify>::default);
        let number = client.latest();
        let asker = Asker { client: Arc::clone(client), number, trailers, late: late.clone() };
        request.extensions_mut().insert(asker);
        let scheme = if client.is_secure { Scheme::HTTPS } else { Scheme::HTTP };
        request.extensions_mut().insert(scheme);
        if protocol.is_some() || self.plan.observed.is_some() {
            return Way::Other(Box::pin(Arc::clone(self).pass(request, protocol)));
        }
        if let Some(observer) = &self.plan.observer
            && !is_keyed
            && !self.plan.gets.identity_now().coalesces(request.method())
        {
            let (head, body) = request.into_parts();
            observer(Step::Alone, &head);
            request = Request::from_parts(head, body);
        }
        let (callers, rules) = (&self.plan.callers, &self.plan.gets);
        let seen = callers.see(&mut request, client, badge, is_keyed, rules);
        let preflight = if is_keyed { preflight(&request) } else { None };
        let is_from_proxy = is_keyed && request.headers().contains_key(ATTEMPT);
        let answer = self.layered.clone().call(request);
        let Some(late) = late else { return Way::Plain(answer, seen) };
        let (route, preflight) = (Arc::clone(self), preflight.map(Box::new));
        Way::Other(Box::pin(async move {
            let (callers, rules) = (&route.plan.callers, &route.plan.gets);
            if let Either::Left((answer, _)) = select(answer, pin!(late.notified())).await {
                let mut answered = route.answered(answer);
                callers.answer(seen.as_ref(), answered.1.headers_mut(), rules).await;
                return answered;
            }
            Box::pin(route.in_progress(preflight.map(|it| *it), is_from_proxy)).await
        }))
    }

    /// Past the layers.
    async fn pass(
        self: Arc<Self>,
        request: Request<Upload>,
        protocol: Option<HeaderValue>,
    ) -> Answered {
        let response = match (protocol, &self.plan.observed) {
            (Some(protocol), _) => upgrade::pass(&self.direct, request, protocol).await,
            (None, Some(observed)) => observed.pass(&self.direct, request).await,
            (None, None) => self.direct.answer(request).await,
        };
        (ResponseOrigin::Alone, as_passed(response))
    }

    /// The execution goes on, and its response is kept for a retry.
    async fn in_progress(&self, preflight: Option<Request<()>>, is_from_proxy: bool) -> Answered {
        let mut response = problem::response(
            StatusCode::GATEWAY_TIMEOUT,
            "in-progress",
            "A request with this Idempotency-Key is in progress",
            "The backend is still executing this request. To get its response, send the request again later, with the \
             same key.",
            Problem::InProgress,
        );
        self.direct.admit(preflight, response.headers_mut()).await;
        // A gateway in front would take the status for an unknown outcome.
        let headers = response.headers_mut();
        headers.insert(RETRY_AFTER, Defaults::PROXY.retry_after.as_secs().into());
        if is_from_proxy {
            headers.insert(KEEP, HeaderValue::from_static("no"));
        }
        (ResponseOrigin::Led, response)
    }

    /// How the layers have come to a response.
    fn answered(&self, answer: Result<Response<Passed>, Infallible>) -> Answered {
        let Ok(mut response) = answer;
        let store = self.plan.keys.idempotency().table().store();
        if let Some(document) =
            problem::for_operator(response.headers(), response.extensions(), &**store)
        {
            response.headers_mut().remove(CONTENT_LENGTH);
            response = Response::from_parts(response.into_parts().0, document.into());
        }
        // Not if the record, or a rule of the proxy, gave the response another status.
        if let Some(reason) = response.headers_mut().remove(REASON)
            && let Some(reason) =
                reason.as_bytes().strip_prefix(response.status().as_str().as_bytes())
            && let Some(reason) = reason.strip_prefix(b" ")
            && let Ok(reason) = ReasonPhrase::try_from(reason)
        {
            response.extensions_mut().insert(reason);
        }
        let extensions = response.extensions();
        if let Some(error) = extensions.get::<Error>() {
            self.note(error);
        } else if extensions.get() == Some(&Problem::Overloaded) {
            log::warn!("a request with a key is refused: {}", problem::limit(None));
        }
        let role = if let Some(problem) = extensions.get::<Problem>() {
            self.plan.metrics.refused(problem);
            ResponseOrigin::Refused
        } else {
            match extensions.get::<onceflight::Role>() {
                Some(onceflight::Role::Led) => ResponseOrigin::Led,
                Some(onceflight::Role::Shared) => ResponseOrigin::Shared,
                Some(onceflight::Role::Replayed) => ResponseOrigin::Replayed,
                _ => ResponseOrigin::Alone,
            }
        };
        (role, response)
    }

    /// How an operator frees a key.
    fn way_out(&self, key: &RecordKey) -> String {
        let store: &dyn Any = &**self.plan.keys.idempotency().table().store();
        if store.is::<MemoryStore>() {
            return "Its key is free after a restart of the proxy. With a --store, `onceflight evict` frees it".into();
        }
        let key = names::options(key);
        format!("If it wasn't, free the key: onceflight evict --store URL {key}")
    }

    /// What an operator should know of.
    fn note(&self, error: &Error) {
        match error.kind() {
            ErrorKind::Store => {
                self.counts.store_failed();
                log::error!("{error}");
            }
            ErrorKind::Stale => log::warn!("an execution was overtaken: {error}"),
            ErrorKind::Overloaded => {
                log::warn!("a request with a key is refused: {}", problem::limit(Some(error)));
            }
            ErrorKind::Invalid => log::warn!("{error}"),
            _ => {}
        }
    }

    fn tell<B>(
        &self,
        client: &Client,
        method: &Method,
        uri: &Uri,
        role: ResponseOrigin,
        response: &Response<B>,
        began: Instant,
    ) {
        if matches!(role, ResponseOrigin::Shared | ResponseOrigin::Replayed) {
            // A query may have secrets.
            self.plan.metrics.busiest.count(&format!("{method} {}", uri.path()));
        }
        if let Some(key) = response.extensions().get::<RecordKey>() {
            log::warn!(
                "{method} {} was answered 409: nobody knows whether an earlier request with its key was executed. {}",
                uri.path(),
                self.way_out(key)
            );
        }
        if log::log_enabled!(log::Level::Debug) {
            let ms = began.elapsed().as_secs_f64() * 1e3;
            log::debug!(
                status = response.status().as_u16(),
                ms = (ms * 1e3).round() / 1e3,
                role = role.name(),
                client = client.address.to_string().as_str();
                "{method} {uri}"
            );
        }
    }
}

/// HTTP/1 has refused such a head before. Over HTTP/2, the connection has other requests, which go on.
fn is_too_long<B>(request: &Request<B>) -> bool {
    let len = |(name, value): (&HeaderName, &HeaderValue)| name.as_str().len() + value.len() + 4;
    request.version() == Version::HTTP_2
        && request.headers().iter().map(len).sum::<usize>() > MAX_HEAD
}

/// A URL becomes a path and its Host; a path has exactly one Host beside it (none is needed in HTTP/1.0).
fn settle_target(
    request: &mut Request<Upload>,
    client: &Client,
    usual: &HeaderValue,
) -> Result<(), &'static str> {
    const TARGET: &str = "the target isn't a path or an http URL";
    let hosts = request.headers().get_all(HOST).iter().count();
    if hosts > 1 {
        return Err("there is more than one Host");
    }
    if let Some(authority) = request.uri().authority() {
        let scheme = request.uri().scheme_str();
        let known = scheme == Some("http") || client.is_secure && scheme == Some("https");
        if !known || authority.as_str().contains('@') {
            return Err(TARGET);
        }
        let host = HeaderValue::from_str(authority.as_str()).map_err(|_| TARGET)?;
        let path = path_of(request.uri()).ok_or(TARGET)?;
        request.headers_mut().insert(HOST, host);
        *request.uri_mut() = Uri::from(path);
    } else if hosts == 0 {
        if request.version() == Version::HTTP_11 {
            return Err("there is no Host");
        }
        // The backend is told so, and what it is told is what counts.
        request.headers_mut().insert(HOST, usual.clone());
    }
    if request.method() == Method::CONNECT || !request.uri().path().starts_with('/') {
        return Err(TARGET);
    }
    Ok(())
}

/// `http://host?x=1` asks for `/?x=1`.
fn path_of(uri: &Uri) -> Option<PathAndQuery> {
    match uri.query() {
        Some(query) if !uri.path_and_query()?.as_str().starts_with('/') => {
            format!("/?{query}").parse().ok()
        }
        _ => uri.path_and_query().cloned(),
    }
}
