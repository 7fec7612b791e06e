//! The server behind the proxy, as the inner service of the layers: each request gets a response, if only one that says
//! what went wrong.

use std::convert::Infallible;
use std::io;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering::Relaxed};
use std::task::{Context, Poll, ready};
use std::time::Duration;

use futures_util::task::AtomicWaker;
use http::header::{
    AUTHORIZATION, CACHE_CONTROL, CONNECTION, CONTENT_LENGTH, HOST, LOCATION, RETRY_AFTER, TE,
    TRANSFER_ENCODING, UPGRADE, WWW_AUTHENTICATE,
};
use http::request::Parts;
use http::{
    HeaderMap, HeaderName, HeaderValue, Method, Request, Response, StatusCode, Uri, Version,
};
use hyper::body::Incoming;
use hyper::client::conn::TrySendError;
use hyper::ext::ReasonPhrase;
use hyper::upgrade::OnUpgrade;
use onceflight::http::{Execution, Problem};
use onceflight::layers::internal::{self, grant, is_endless, preflight};
use onceflight::layers::{Executed, HttpBody};
use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::time::{Instant, sleep, timeout};
use tower_service::Service;

use super::download::{BackendFailure, Download, Sending};
use super::error_page::NoBackend;
use super::headers::{HopHeaders, end_to_end, is_grpc, signs_in};
use super::metrics::CoreCounts;
use super::outage::Outage;
use super::pool::{BackendPool, Habit};
use super::problem;
use crate::origin::{Origin, Sender};
use crate::server::{Client, Patience};

/// The most connections that are kept for later, on each core.
pub const KEPT: usize = 512;

/// How many times as long as usual the backend may be silent over a request with a key. Its client was answered long ago, but
/// a late response is still for whoever asks again. It is no more than an hour longer.
const LATEST: u32 = 120;
const HOUR: Duration = Duration::from_secs(3600);

/// How long a connection may take to come about.
const CONNECTING: Duration = Duration::from_secs(30);

/// How long the backend may think about which origins may read a response that isn't its own. That response waits for it.
const PREFLIGHT: Duration = Duration::from_secs(1);

/// Interim responses ahead of one response. Each says that there is more to come, and there has to be an end.
const MOST_INTERIM: u32 = 64;

/// Tells the backend of a keyed request's execution: what a resource can refuse lower ones by, and whether
/// an earlier one was lost.
pub const FENCE: HeaderName = HeaderName::from_static("onceflight-fence");
pub const ATTEMPT: HeaderName = HeaderName::from_static(internal::ATTEMPT);

/// A status and its reason phrase, if that is the backend's own, on their way through the record of a key, which has only
/// headers.
pub const REASON: HeaderName = HeaderName::from_static("onceflight-reason");

/// Where requests go, and how.
pub struct Site {
    pub origin: Origin,
    /// Comes before each target; doesn't end in a slash.
    pub prefix: String,
    /// The backend may be silent for so long.
    pub patience: Duration,
    pub told: HopHeaders,
    /// The `Host` that it gets, in place of the client's.
    pub host: Option<HeaderValue>,
    /// How many connections each core keeps for later.
    pub kept: usize,
    /// With HTTP/1.1, and with HTTP/2.
    pub habits: [Arc<Habit>; 2],
    /// It speaks only HTTP/2.
    pub is_http2: bool,
    pub outage: Outage,
}

/// Who asks: in the extensions of a request.
#[derive(Clone)]
pub struct Asker {
    pub client: Arc<Client>,
    /// Of the client's request.
    pub number: u32,
    /// Whether it takes trailers.
    pub trailers: bool,
    /// For a request with a key: rung when the backend has been silent for too long. Its response is waited for all the
    /// same.
    pub late: Option<Arc<Notify>>,
}

/// The backend, with the connections of one core.
pub struct Backend<B> {
    site: Arc<Site>,
    counts: Arc<CoreCounts>,
    /// For HTTP/1.1, and for HTTP/2.
    pools: [Arc<BackendPool<B>>; 2],
}

/// One connection. It carries one request at a time, also with HTTP/2: so no request waits for a stream that others hold.
pub struct BackendLine<B> {
    pub sender: Sender<Sending<B>>,
    signs: Arc<Signs>,
    pub patience: Patience,
    /// Somebody is signed in on it, so it isn't for others.
    pub is_personal: bool,
}

/// What happens on a connection while a response is waited for.
#[derive(Default)]
pub struct Signs {
    latest: Mutex<Option<Instant>>,
    /// The client is the one that is waited for: it has still to send a part of the request.
    awaits_client: AtomicBool,
    interim: AtomicU32,
    task: AtomicWaker,
}

impl<B> Clone for Backend<B> {
    fn clone(&self) -> Self {
        Self {
            site: Arc::clone(&self.site),
            counts: Arc::clone(&self.counts),
            pools: self.pools.clone(),
        }
    }
}

impl<B: HttpBody> Service<Request<B>> for Backend<B> {
    type Response = Response<Download<B>>;
    type Error = Infallible;
    type Future = Pin<Box<dyn Future<Output = Result<Self::Response, Infallible>> + Send>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: Request<B>) -> Self::Future {
        let backend = self.clone();
        Box::pin(async move { Ok(backend.answer(request).await) })
    }
}

impl<B: HttpBody> Backend<B> {
    pub fn new(site: &Arc<Site>, counts: &Arc<CoreCounts>) -> Self {
        let pools = site.habits.each_ref().map(|it| Arc::new(BackendPool::new(site.kept, it)));
        Self { site: Arc::clone(site), counts: Arc::clone(counts), pools }
    }

    pub async fn answer(&self, request: Request<B>) -> Response<Download<B>> {
        self.counts.asked();
        let preflight = preflight(&request);
        let (mut head, body) = request.into_parts();
        let asker = head.extensions.remove::<Asker>();
        let execution = head.extensions.remove::<Execution>();
        let upgrade = head.headers.get(UPGRADE).cloned();
        let is_call = head.version == Version::HTTP_2 && is_grpc(&head.headers);
        let is_http2 = is_call || self.site.is_http2 && upgrade.is_none();
        self.address(&mut head, asker.as_ref(), execution.as_ref(), body.is_end_stream());
        // Only the layers ask by themselves, on behalf of a replay.
        let patience = match &asker {
            Some(_) => self.site.patience,
            None => self.site.patience.min(PREFLIGHT),
        };
        let rewrites = self.site.host.is_some() || !self.site.prefix.is_empty();
        let host = if rewrites { head.headers.get(HOST).cloned() } else { None };
        let question =
            Asked { asker, is_keyed: execution.is_some(), is_http2, upgrade, patience, host };
        let _asking = execution.is_none().then(|| self.counts.asking());
        let body = (!body.is_end_stream()).then_some(body);
        if let Some(body) = &body
            && body.size_hint().exact().is_none()
            && !head.headers.contains_key(CONTENT_LENGTH)
        {
            // Without it, hyper leaves out the body of a GET.
            head.headers.insert(TRANSFER_ENCODING, HeaderValue::from_static("chunked"));
        }
        match self.exchange(head, body, &question).await {
            Ok(response) => response,
            Err(failure) => {
                self.counts.failed(&failure);
                let mut response = failure.response(question.is_keyed);
                // Who can't be reached can't be asked, either.
                if !matches!(failure, BackendFailure::Unreachable(_) | BackendFailure::NoFiles(_)) {
                    Box::pin(self.admit(preflight, response.headers_mut())).await;
                }
                response
            }
        }
    }

    /// Lets a page of another origin read a response that is the proxy's own, if the backend grants that.
    pub async fn admit(&self, preflight: Option<Request<()>>, headers: &mut HeaderMap) {
        let Some(preflight) = preflight else { return };
        self.counts.asked();
        let (mut head, ()) = preflight.into_parts();
        self.address(&mut head, None, None, true);
        let patience = self.site.patience.min(PREFLIGHT);
        let is_http2 = self.site.is_http2;
        let question =
            Asked { asker: None, is_keyed: false, is_http2, upgrade: None, patience, host: None };
        if let Ok(Ok(said)) = timeout(PREFLIGHT, self.exchange(head, None, &question)).await {
            grant(&said, headers);
        }
    }

    /// Turns the client's head into the backend's.
    fn address(
        &self,
        head: &mut Parts,
        asker: Option<&Asker>,
        execution: Option<&Execution>,
        is_empty: bool,
    ) {
        head.version = Version::HTTP_11;
        // What is left of a request that came by HTTP/1.1 says how the names of its headers were written.
        head.extensions.remove::<OnUpgrade>();
        if !self.site.prefix.is_empty()
            && let Ok(uri) = Uri::try_from(format!("{}{}", self.site.prefix, head.uri))
        {
            head.uri = uri;
        }
        let headers = &mut head.headers;
        // Without a length, an empty body of these is taken for a mistake by many servers.
        if is_empty && [Method::POST, Method::PUT, Method::PATCH].contains(&head.method) {
            headers.insert(CONTENT_LENGTH, HeaderValue::from_static("0"));
        }
        if let Some(execution) = execution {
            headers.insert(FENCE, execution.fence.into());
            headers.insert(ATTEMPT, execution.attempt.into());
        } else {
            headers.remove(FENCE);
            headers.remove(ATTEMPT);
        }
        if let Some(asker) = asker {
            self.site.told.tell(headers, &asker.client);
            if asker.trailers {
                headers.insert(TE, HeaderValue::from_static("trailers"));
            }
        }
        if let Some(host) = &self.site.host {
            headers.insert(HOST, host.clone());
        }
    }

    async fn exchange(
        &self,
        mut head: Parts,
        mut body: Option<B>,
        asked: &Asked,
    ) -> Result<Response<Download<B>>, BackendFailure> {
        let is_safe = body.is_none()
            && asked.upgrade.is_none()
            && [Method::GET, Method::HEAD, Method::OPTIONS].contains(&head.method);
        let habit = &self.pool(asked).habit;
        // HTTP/2 says when it closes a connection, so any request may take an old one.
        if let Some(mut line) = self.pool(asked).take(is_safe || asked.is_http2) {
            let copy = is_safe.then(|| head.clone());
            match self.send(&mut line, head, body, asked).await? {
                Ok(response) => {
                    habit.keeps();
                    return self.receive(response, line, asked);
                }
                Err(mut lost) => match (lost.take_message(), copy) {
                    (Some(unsent), _) => {
                        let (parts, sending) = unsent.into_parts();
                        (head, body) = (parts, sending.into_inner());
                    }
                    (None, Some(copy)) => (head, body) = (copy, None),
                    (None, None) => {
                        habit.closes();
                        return Err(BackendFailure::of(&lost.into_error()));
                    }
                },
            }
        }
        let waits = is_safe && asked.asker.is_some() && self.site.outage.is_bridged();
        // Once more if it is lost, since a restart may have cut it off. Not more often: it may be what ends the backend.
        let mut copy = waits.then(|| head.clone());
        loop {
            let mut line = Box::pin(self.connect(asked, waits)).await?;
            let failure = match self.send(&mut line, head, body, asked).await? {
                Ok(response) => return self.receive(response, line, asked),
                Err(mut lost) => match lost.take_message() {
                    // As a port does whose server is just starting behind a load balancer.
                    Some(_) => BackendFailure::Unreachable(io::ErrorKind::ConnectionAborted.into()),
                    None => BackendFailure::of(&lost.into_error()),
                },
            };
            match (&failure, copy.take()) {
                (BackendFailure::Closed(_) | BackendFailure::Unreachable(_), Some(copy)) => {
                    (head, body) = (copy, None);
                }
                _ => return Err(failure),
            }
        }
    }

    fn pool(&self, asked: &Asked) -> &Arc<BackendPool<B>> {
        &self.pools[usize::from(asked.is_http2)]
    }

    /// `waits`: for a backend that restarts.
    async fn connect(&self, asked: &Asked, waits: bool) -> Result<BackendLine<B>, BackendFailure> {
        let Site { origin, outage, .. } = &*self.site;
        let sender = loop {
            let connecting = async {
                if asked.is_http2 { origin.connect_http2().await } else { origin.connect().await }
            };
            let connected = timeout(asked.patience.min(CONNECTING), connecting).await;
            let error = match connected.unwrap_or_else(|_| Err(io::ErrorKind::TimedOut.into())) {
                Ok(sender) => break sender,
                Err(error) => error,
            };
            match outage.pause(&error).filter(|_| waits) {
                Some(pause) => sleep(pause).await,
                None => return Err(BackendFailure::unreachable(error)),
            }
        };
        outage.end();
        Ok(BackendLine {
            sender,
            signs: Arc::default(),
            patience: Patience::default(),
            is_personal: false,
        })
    }

    /// Sends a request, and waits for the head of its response.
    async fn send(
        &self,
        line: &mut BackendLine<B>,
        head: Parts,
        body: Option<B>,
        asked: &Asked,
    ) -> Result<Result<Response<Incoming>, TrySendError<Request<Sending<B>>>>, BackendFailure> {
        line.is_personal |= signs_in(&head.headers, &AUTHORIZATION);
        let signs = &line.signs;
        signs.interim.store(0, Relaxed);
        *signs.latest.lock() = None;
        signs.await_client(false);
        let mut request = Request::from_parts(head, Sending::new(body, signs));
        if let Some(Asker { client, number, .. }) = &asked.asker {
            let (client, number, signs) = (Arc::clone(client), *number, Arc::clone(signs));
            hyper::ext::on_informational(&mut request, move |response| {
                if signs.hint() > MOST_INTERIM {
                    return;
                }
                let mut headers = response.headers().clone();
                end_to_end(&mut headers);
                headers.remove(CONTENT_LENGTH);
                client.hint(number, response.status(), &headers);
            });
        }
        let mut late = asked.asker.as_ref().and_then(|asker| asker.late.as_ref());
        let mut answer = pin!(line.sender.send(request));
        line.patience.restart();
        std::future::poll_fn(|cx| {
            if let Poll::Ready(answer) = answer.as_mut().poll(cx) {
                return Poll::Ready(Ok(answer));
            }
            if let Some(failure) = signs.poll(cx, &mut line.patience) {
                return Poll::Ready(Err(failure));
            }
            if signs.awaits_client.load(Relaxed) {
                line.patience.restart();
            }
            loop {
                let is_late = asked.is_keyed && late.is_none();
                let usual = asked.patience;
                let latest = || usual.saturating_mul(LATEST).min(usual.saturating_add(HOUR));
                ready!(line.patience.poll(cx, if is_late { latest() } else { usual }));
                match late.take() {
                    Some(late) if asked.is_keyed => late.notify_one(),
                    _ => return Poll::Ready(Err(BackendFailure::Slow)),
                }
            }
        })
        .await
    }

    fn receive(
        &self,
        response: Response<Incoming>,
        mut line: BackendLine<B>,
        asked: &Asked,
    ) -> Result<Response<Download<B>>, BackendFailure> {
        let (mut head, body) = response.into_parts();
        // A client's connection goes on, whatever the backend speaks.
        head.version = Version::HTTP_11;
        line.is_personal |= signs_in(&head.headers, &WWW_AUTHENTICATE);
        let switches = head.status == StatusCode::SWITCHING_PROTOCOLS;
        if switches && asked.upgrade.is_none() {
            return Err(BackendFailure::Broken(
                "it switches protocols, and wasn't asked to".into(),
            ));
        }
        let protocol = head.headers.get(UPGRADE).filter(|_| switches).cloned();
        settle_length(&mut head.headers)?;
        if line.sender.lost_cookie() {
            // It was made for one client, and nothing else says so now.
            head.headers.append(CACHE_CONTROL, HeaderValue::from_static("private"));
        }
        self.pool(asked).habit.learn_from(&head.headers);
        end_to_end(&mut head.headers);
        if let Some(host) = &asked.host {
            stay_here(&mut head.headers, host, &self.site);
        }
        if asked.is_keyed
            && let Some(reason) = head.extensions.remove::<ReasonPhrase>()
            && let Ok(reason) = HeaderValue::from_bytes(
                &[head.status.as_str().as_bytes(), b" ", reason.as_bytes()].concat(),
            )
        {
            head.headers.insert(REASON, reason);
        }
        if let Some(protocol) = protocol {
            head.headers.insert(CONNECTION, HeaderValue::from_static("upgrade"));
            head.headers.insert(UPGRADE, protocol);
        }
        // Events come when there are some.
        let may_rest = is_endless(&head.headers) || is_grpc(&head.headers);
        let limit = if may_rest { Duration::MAX } else { self.site.patience };
        let body = Download::new(body, line, self.pool(asked), limit);
        Ok(Response::from_parts(head, body))
    }
}

/// What is known of a request while it is at the backend.
struct Asked {
    asker: Option<Asker>,
    is_keyed: bool,
    is_http2: bool,
    upgrade: Option<HeaderValue>,
    /// How long the backend may be silent.
    patience: Duration,
    /// The `Host` that it was told, if its redirects have to be rewritten.
    host: Option<HeaderValue>,
}

/// One way to tell the length is left. Chunks count more than a length, as everywhere; any other coding would have to be
/// undone here.
fn settle_length(headers: &mut HeaderMap) -> Result<(), BackendFailure> {
    if let Some(coding) = headers.get(TRANSFER_ENCODING) {
        if !coding.as_bytes().eq_ignore_ascii_case(b"chunked") {
            return Err(BackendFailure::Broken("its Transfer-Encoding isn't chunked".into()));
        }
        headers.remove(CONTENT_LENGTH);
    } else if let Some(length) = headers.get(CONTENT_LENGTH).cloned() {
        headers.insert(CONTENT_LENGTH, length);
    }
    Ok(())
}

/// A backend that redirects to itself, by the name that it was told, redirects to the proxy, where paths have no prefix. With a name of its
/// own, clients don't know the backend by that.
fn stay_here(headers: &mut HeaderMap, told: &HeaderValue, site: &Site) {
    let here = headers.get(LOCATION).and_then(|target| {
        let target = target.to_str().ok()?;
        let rest = target.strip_prefix("http://").or_else(|| target.strip_prefix("https://"));
        let path = match rest {
            Some(rest) => rest.strip_prefix(told.to_str().ok()?)?,
            None => target,
        };
        let below = path
            .strip_prefix(&site.prefix)
            .filter(|rest| rest.is_empty() || rest.starts_with(['/', '?', '#']))
            .unwrap_or(path);
        // Two slashes would begin with a host.
        if !path.starts_with('/') || path.starts_with("//") || below.starts_with("//") {
            return None;
        }
        let server = if site.host.is_some() { "" } else { &target[..target.len() - path.len()] };
        let slash = if below.starts_with('/') { "" } else { "/" };
        HeaderValue::try_from(format!("{server}{slash}{below}")).ok()
    });
    if let Some(here) = here {
        headers.insert(LOCATION, here);
    }
}

impl<B> BackendLine<B> {
    /// Its request is answered.
    pub fn rest(&mut self) {
        self.patience.rest();
        drop(self.signs.task.take());
    }
}

impl Signs {
    /// Whether the rest of the request has still to come from the client.
    pub fn await_client(&self, awaits: bool) {
        self.awaits_client.store(awaits, Relaxed);
    }

    /// A part of the request was sent.
    pub fn stir(&self) {
        *self.latest.lock() = Some(Instant::now());
    }

    /// An interim response has come: how many there were.
    fn hint(&self) -> u32 {
        self.stir();
        let before = self.interim.fetch_add(1, Relaxed);
        self.task.wake();
        before + 1
    }

    /// Lets the backend have its time anew, and finds out if it does nothing else.
    fn poll(&self, cx: &Context<'_>, patience: &mut Patience) -> Option<BackendFailure> {
        self.task.register(cx.waker());
        if let Some(latest) = self.latest.lock().take() {
            patience.restart_at(latest);
        }
        let hints = self.interim.load(Relaxed);
        (hints > MOST_INTERIM)
            .then(|| BackendFailure::Broken("its interim responses have no end".into()))
    }
}

impl BackendFailure {
    /// What the client is told, and the layers.
    fn response<B>(&self, is_keyed: bool) -> Response<Download<B>> {
        let (status, executed) = match self {
            Self::NoFiles(_) => (StatusCode::SERVICE_UNAVAILABLE, Executed::No),
            Self::Unreachable(_) => (StatusCode::BAD_GATEWAY, Executed::No),
            Self::Closed(_) | Self::Broken(_) => (StatusCode::BAD_GATEWAY, Executed::Unknown),
            Self::Slow => (StatusCode::GATEWAY_TIMEOUT, Executed::Unknown),
            // Where the next request begins can't be told.
            Self::Cut { is_slow: true } => (StatusCode::REQUEST_TIMEOUT, Executed::Unknown),
            Self::Cut { is_slow: false } => (StatusCode::BAD_REQUEST, Executed::Unknown),
        };
        let mut response: Response<Download<B>> = if is_keyed {
            let (name, title, like) = match self {
                Self::NoFiles(_) => {
                    ("overloaded", "Too many requests are in progress", Problem::Overloaded)
                }
                Self::Unreachable(_) => {
                    ("backend-unreachable", "The backend can't be reached", Problem::Unavailable)
                }
                _ => (
                    "no-response",
                    "There is no response to the request",
                    Problem::NoResponse(status),
                ),
            };
            let advice = match executed {
                Executed::No => {
                    "This request didn't reach the backend. Send it again later, with the same key."
                }
                _ => {
                    "The request may have been executed. Send it again with the same key to find out."
                }
            };
            let detail = format!("{advice} For the proxy's operator: {self}.");
            problem::response(status, name, title, &detail, like)
        } else {
            crate::server::text(status, self.to_string())
        };
        response.extensions_mut().insert(executed);
        if !is_keyed && status.is_server_error() {
            response.extensions_mut().insert(NoBackend);
        }
        match self {
            Self::NoFiles(_) => {
                response.headers_mut().insert(RETRY_AFTER, HeaderValue::from_static("1"));
            }
            Self::Cut { .. } => {
                response.headers_mut().insert(CONNECTION, HeaderValue::from_static("close"));
            }
            _ => {}
        }
        response
    }
}
