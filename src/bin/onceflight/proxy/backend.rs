//! The server behind the proxy, as the inner service of the layers: each request gets a response, if only one that says
//! what went wrong.

use std::convert::Infallible;
use std::io;
use std::mem;
use std::ops::Deref;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use futures_util::FutureExt;
use http::header::{
    AUTHORIZATION, CONNECTION, CONTENT_LENGTH, HOST, LOCATION, TE, UPGRADE, WWW_AUTHENTICATE,
};
use http::request::Parts;
use http::{
    HeaderMap, HeaderName, HeaderValue, Method, Request, Response, StatusCode, Uri, Version,
    response,
};
use http_body_util::BodyExt;
use hyper::ext::ReasonPhrase;
use onceflight::http::Execution;
use onceflight::layers::HttpBody;
use onceflight::layers::internal::{self, grant, is_endless, preflight};
use tokio::sync::Notify;
use tokio::time::{sleep, timeout};
use tower_service::Service;

use super::download::Download;
use super::failure::BackendFailure;
use super::headers::{HopHeaders, end_to_end, is_grpc, signs_in};
use super::link::Link;
use super::metrics::CoreCounts;
use super::outage::Outage;
use super::pool::{BackendLine, BackendPool, Habit};
use super::sending::RequestBody;
use crate::http1::ResponseHead;
use crate::net::Origin;
use crate::server::Client;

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
pub struct Backend(Arc<CoreBackend>);

/// The layers clone their inner service for each request, so all of it is behind one count.
pub struct CoreBackend {
    site: Arc<Site>,
    counts: Arc<CoreCounts>,
    /// For HTTP/1.1, and for HTTP/2.
    pools: [Arc<BackendPool>; 2],
}

impl Clone for Backend {
    fn clone(&self) -> Self {
        Self(Arc::clone(&self.0))
    }
}

impl Deref for Backend {
    type Target = CoreBackend;

    fn deref(&self) -> &CoreBackend {
        &self.0
    }
}

impl<B: HttpBody> Service<Request<B>> for Backend {
    type Response = Response<Download>;
    type Error = Infallible;
    type Future = Pin<Box<dyn Future<Output = Result<Self::Response, Infallible>> + Send>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: Request<B>) -> Self::Future {
        Box::pin(self.answer(request).map(Ok))
    }
}

impl Backend {
    pub fn new(site: &Arc<Site>, counts: &Arc<CoreCounts>) -> Self {
        let pools = site.habits.each_ref().map(|it| BackendPool::new(site.kept, it));
        Self(Arc::new(CoreBackend { site: Arc::clone(site), counts: Arc::clone(counts), pools }))
    }

    /// What can be done at once is, so that the future is small: it is moved, and each waiting request has one.
    pub fn answer<B: HttpBody>(
        &self,
        request: Request<B>,
    ) -> impl Future<Output = Response<Download>> + use<B> {
        let preflight = preflight(&request).map(Box::new);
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
        let body =
            (!body.is_end_stream()).then(|| Box::pin(body.map_err(Into::into)) as RequestBody);
        let backend = self.clone();
        async move {
            backend.counts.asked();
            let _asking = (!question.is_keyed).then(|| backend.counts.asking());
            match backend.exchange(&head, body, &question).await {
                Ok(response) => response,
                Err(failure) => Box::pin(backend.failed(failure, &question, preflight)).await,
            }
        }
    }

    /// The response in place of the backend's.
    async fn failed(
        &self,
        failure: BackendFailure,
        asked: &Asked,
        preflight: Option<Box<Request<()>>>,
    ) -> Response<Download> {
        self.counts.failed(&failure);
        let mut response: Response<Download> = failure.response(asked.is_keyed);
        // Who can't be reached can't be asked, either.
        if !matches!(failure, BackendFailure::Unreachable(_) | BackendFailure::NoFiles(_)) {
            self.admit(preflight.map(|it| *it), response.headers_mut()).await;
        }
        response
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
        if let Ok(Ok(said)) = timeout(PREFLIGHT, self.exchange(&head, None, &question)).await {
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
        head: &Parts,
        mut body: Option<RequestBody>,
        asked: &Asked,
    ) -> Result<Response<Download>, BackendFailure> {
        let is_safe = body.is_none()
            && asked.upgrade.is_none()
            && [Method::GET, Method::HEAD, Method::OPTIONS].contains(&head.method);
        let waits = is_safe && asked.asker.is_some() && self.site.outage.is_bridged();
        let pool = self.pool(asked);
        // HTTP/2 says when it closes a connection, so any request may take an old one.
        let mut kept = pool.take(is_safe || asked.is_http2);
        // Once more if it is lost, since a restart may have cut it off. Not more often: it may be what ends the backend.
        let mut may_repeat = waits;
        loop {
            let is_old = kept.is_some();
            let mut line = match kept.take() {
                Some(line) => line,
                None => Box::pin(self.connect(asked, waits)).await?,
            };
            let sent = if is_old || line.link.is_open() {
                Self::send(&mut line, head, &mut body, asked).await
            } else {
                Err(BackendFailure::unsent())
            };
            let failure = match sent {
                Ok(response) => {
                    if is_old || response.says_keep_alive {
                        pool.habit.keeps();
                    }
                    return self.receive(response.parts, line, asked);
                }
                Err(failure) => failure,
            };
            let goes_on = match failure {
                BackendFailure::Unreachable(_) if is_old => true,
                BackendFailure::Closed(_) | BackendFailure::Broken(_) if is_old => {
                    if !is_safe {
                        pool.habit.closes();
                    }
                    is_safe
                }
                BackendFailure::Closed(_) | BackendFailure::Unreachable(_) => {
                    mem::take(&mut may_repeat)
                }
                _ => false,
            };
            if !goes_on {
                return Err(failure);
            }
        }
    }

    fn pool(&self, asked: &Asked) -> &Arc<BackendPool> {
        &self.pools[usize::from(asked.is_http2)]
    }

    /// `waits`: for a backend that restarts.
    async fn connect(
        &self,
        asked: &Asked,
        waits: bool,
    ) -> Result<Box<BackendLine>, BackendFailure> {
        let Site { origin, outage, patience, .. } = &*self.site;
        let link = loop {
            let connecting = Link::new(origin, asked.is_http2, *patience);
            let connected = timeout(asked.patience.min(CONNECTING), connecting).await;
            let error = match connected.unwrap_or_else(|_| Err(io::ErrorKind::TimedOut.into())) {
                Ok(link) => break link,
                Err(error) => error,
            };
            match outage.pause(&error).filter(|_| waits) {
                Some(pause) => sleep(pause).await,
                None => return Err(BackendFailure::unreachable(error)),
            }
        };
        outage.end();
        let (signs, patience) = Default::default();
        Ok(Box::new(BackendLine { link, signs, patience, is_personal: false }))
    }

    /// Sends a request, and waits for the head of its response. `Unreachable`: nothing was sent, and the body is still there.
    async fn send(
        line: &mut BackendLine,
        head: &Parts,
        body: &mut Option<RequestBody>,
        asked: &Asked,
    ) -> Result<ResponseHead, BackendFailure> {
        line.is_personal |= signs_in(&head.headers, &AUTHORIZATION);
        let signs = &line.signs;
        *signs.latest.lock() = None;
        signs.await_client(false);
        let hint = |mut response: response::Parts| {
            signs.stir();
            let Some(Asker { client, number, .. }) = &asked.asker else { return };
            end_to_end(&mut response.headers);
            response.headers.remove(CONTENT_LENGTH);
            client.hint(*number, response.status, &response.headers);
        };
        let mut late = asked.asker.as_ref().and_then(|asker| asker.late.as_ref());
        let mut answer = pin!(line.link.send(head, body, signs, hint));
        line.patience.restart();
        std::future::poll_fn(|cx| {
            if let Poll::Ready(answer) = answer.as_mut().poll(cx) {
                return Poll::Ready(answer);
            }
            if let Some(latest) = signs.latest.lock().take() {
                line.patience.restart_at(latest);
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
        mut head: response::Parts,
        mut line: Box<BackendLine>,
        asked: &Asked,
    ) -> Result<Response<Download>, BackendFailure> {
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
        let body = Download::new(line, self.pool(asked), limit);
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
