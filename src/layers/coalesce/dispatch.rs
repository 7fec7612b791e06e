//! Dispatches a request without an idempotency key. The request starts a *fetch* (a call to the
//! inner service), joins another request's fetch, or bypasses coalescing.
//!
//! [`join_or_send`] is the main loop, with one iteration per retry. `mod.rs` defines the terms, and
//! has a table that says when a request retries.

use std::future::poll_fn;
use std::sync::Arc;
use std::task::{Context, Poll, Waker, ready};
use std::time::Duration;

use ::http::header::AGE;
use ::http::request::Parts;
use ::http::{Request, Response, response};
use bytes::Bytes;

use super::explain::{self, Leader};
use super::fetch::{Fetch, HeadOutcome, InnerError, InnerFuture, SentRequest};
use super::identity::{Aspects, ComparableRequest, FetchKey, Identity};
use super::invalidation::read_tags;
use super::miss::{Miss, Next, PastMisses};
use super::overdue::{MAX_FETCHES, is_overdue};
use super::reader::FetchReader;
use super::registry::Registry;
use super::search::Page;
use super::sharing::{CacheMetadata, RequestFacts, Sharing, conflicts};
use super::{long_waits, pages};
use crate::layers::background::with_cancellation;
use crate::layers::body::{Boxed, Collected, read_limited};
use crate::layers::inner::Inner;
use crate::layers::memory::Reservation;
use crate::layers::{Body, HttpBody, Step, Task, original_uri};
use crate::platform::clock;
use crate::table::{Begin, Role};

type ResponseResult<R, E> = Result<Response<Body<R>>, E>;

/// Responds to a request that may be coalesced. Every waiting request holds this future, so the
/// future is kept small: it stores the request only once, and the futures for rare cases are boxed.
pub(super) fn respond<S: Inner<B>, B: HttpBody>(
    registry: Arc<Registry>,
    identity: Arc<Identity>,
    inner: S,
    request: Request<B>,
) -> impl Future<Output = ResponseResult<S::Reply, S::Error>> {
    let (head, body) = request.into_parts();
    let (head, body) = (Box::new(head), (!body.is_end_stream()).then(|| Box::new(body)));
    async move {
        let (bytes, reservation) = match body {
            None => (Bytes::new(), None),
            Some(body) => match Box::pin(read(&registry, *body)).await {
                Ok((bytes, reservation)) => (bytes, Some(reservation)),
                Err(body) => return Box::pin(pass(&registry, inner, *head, *body)).await,
            },
        };
        let mut waiter = Waiter::new(&registry, identity, &head, &bytes);
        let body = move || match reservation {
            Some(reservation) => Body::from(bytes).with(reservation),
            None => Body::from(bytes),
        };
        join_or_send(&mut waiter, inner, head, body).await
    }
}

/// Reads a request's whole body. If the body is too large, has trailers or fails, the request can't
/// be compared. `Err` then holds an equivalent body to forward.
async fn read<B: HttpBody>(
    registry: &Registry,
    body: B,
) -> Result<(Bytes, Reservation), Box<Body<B>>> {
    let mut reservation = registry.settings.memory.reservation();
    match read_limited(body, registry.settings.max_body, &mut reservation, |_| {}).await {
        Collected::Whole(bytes, None) => Ok((bytes, reservation)),
        other => Err(Box::new(other.into_body().with(reservation))),
    }
}

async fn join_or_send<S: Inner<B>, B: HttpBody>(
    waiter: &mut Waiter<'_>,
    inner: S,
    head: Box<Parts>,
    body: impl FnOnce() -> Body<B>,
) -> ResponseResult<S::Reply, S::Error> {
    let registry = waiter.registry;
    loop {
        // Only a read may bypass here. If a write bypassed, it would be executed in addition to the
        // identical write in flight.
        if waiter.compared.reads
            && registry.hints.should_bypass(&waiter.compared, registry.settings.hit_for_pass)
        {
            explain::log_reason(&head, format_args!("the previous response couldn't be shared"));
            break;
        }
        if waiter.compared.reads && waiter.compared.requests_events() {
            explain::log_reason(&head, format_args!("it requests an event stream"));
            break;
        }
        let key = waiter.compared.key(waiter.aspects, waiter.changes);
        let fetch = match registry.table.begin_async(&key).await {
            Ok(Begin::Lead(lead)) => {
                waiter.join_overdue(&key);
                registry.settings.observer.notify(Step::Leads, &head);
                let reader = waiter.send(inner, *head, body());
                // The table's value is the fetch itself, so other requests can join immediately.
                let _ = lead.complete_for(Arc::clone(reader.fetch()), Duration::MAX);
                return waiter.wait_as_sender(reader).await;
            }
            Ok(Begin::Shared(fetch) | Begin::Replayed(fetch)) => fetch,
            Ok(Begin::Bypass) | Err(_) => break,
        };
        waiter.join_overdue(&key);
        let Some(reader) = waiter.join(&fetch, &head) else {
            registry.forget(&key, &fetch);
            continue;
        };
        let cached = fetch.cached();
        let step = if cached.is_some() { Step::Replays } else { Step::Waits };
        registry.settings.observer.notify(step, &head);
        let (reader, outcome) = match waiter.wait(reader).await {
            Waited::Outcome(reader, outcome) => (reader, outcome),
            Waited::FellBack => continue,
            Waited::TimedOut => {
                explain::log_reason(
                    &head,
                    format_args!("it timed out waiting for the request in flight"),
                );
                waiter.replace_overdue(&key, &fetch);
                continue;
            }
        };
        let cached = cached.filter(|_| Arc::ptr_eq(reader.fetch(), &fetch));
        let conflicts = waiter.conflicts(reader.fetch(), &outcome);
        let miss = match outcome {
            _ if !conflicts.is_empty() => Miss::Differs(conflicts),
            HeadOutcome::Shared(response) => {
                let page = waiter.search_for_key(&response, &reader).await;
                if page == Page::WithoutKey {
                    return Ok(shared(&response, reader, cached));
                }
                // The page can't be shared, so it is removed from the cache. Otherwise it would
                // keep a later page without an idempotency key from being cached.
                registry.forget(&key, reader.fetch());
                Miss::Page(page)
            }
            // A request that has joined gets these two outcomes only if the sender was cancelled.
            // The type of an error is checked, because the sender's service may have another error
            // type.
            HeadOutcome::Own(response, role) => return Ok(own(response, role)),
            HeadOutcome::Failed(failure) if failure.is::<S::Error>() => return Err(error(failure)),
            HeadOutcome::Failed(_) | HeadOutcome::Nothing => waiter.miss(reader.fetch()),
        };
        explain::log_reason(&head, format_args!("{miss}"));
        if !waiter.should_retry(miss, reader.fetch()) {
            break;
        }
    }
    // No request can join this fetch, but its response still updates the hints.
    registry.settings.observer.notify(Step::Alone, &head);
    let reader = waiter.send(inner, *head, body());
    Ok(with_role(waiter.wait_as_sender(reader).await?, Role::Bypassed))
}

/// How a follower's wait ended.
enum Waited {
    Outcome(FetchReader, HeadOutcome),
    /// A fetch failed, and the request keeps waiting for an older one.
    FellBack,
    TimedOut,
}

/// The state of a request until it has its response.
struct Waiter<'s> {
    registry: &'s Arc<Registry>,
    identity: Arc<Identity>,
    compared: Arc<ComparableRequest>,
    /// To join a fetch, this request must equal the fetch's sender in these aspects.
    aspects: Aspects,
    /// The number of writes, to any path, that had succeeded when this request arrived.
    writes_before: u64,
    /// The result of `Hints::changes` when this request arrived.
    changes: u64,
    /// The fetches that this request waits for, oldest first.
    readers: Vec<FetchReader>,
    /// The timeout for retries, which starts at the first failure.
    retry_timeout: Option<Task>,
    /// The timeout of this request's first wait, if that wait ended before it.
    first_timeout: Option<Task>,
    /// Whether this request has itself waited for a whole period of `patience`.
    has_waited_period: bool,
    past: PastMisses,
}

impl<'s> Waiter<'s> {
    fn new(
        registry: &'s Arc<Registry>,
        identity: Arc<Identity>,
        head: &Parts,
        body: &[u8],
    ) -> Self {
        let compared = Arc::new(ComparableRequest::new(&identity, head, body));
        // `changes` is 0 for a write. Each write increments the counters of its own tags. If those
        // counters were used here, identical writes would get different keys and never join each
        // other.
        let changes = if compared.reads && !registry.settings.window.is_zero() {
            let cookies = identity.counted_cookies(&head.headers);
            let uri = original_uri(&head.uri, &head.extensions);
            registry.hints.changes(&read_tags(uri, &head.headers, &cookies))
        } else {
            0
        };
        let writes_before = if compared.reads { registry.write_count() } else { 0 };
        let aspects = registry.hints.learned(compared.resource());
        let (readers, retry_timeout, past) = Default::default();
        Self {
            registry,
            identity,
            compared,
            aspects,
            writes_before,
            changes,
            readers,
            retry_timeout,
            first_timeout: None,
            has_waited_period: false,
            past,
        }
    }

    /// Searches another request's response for an idempotency key, before this request shares that
    /// response.
    async fn search_for_key(&mut self, head: &response::Parts, reader: &FetchReader) -> Page {
        if !self.compared.reads || !pages::is_unsearched(head) {
            return Page::WithoutKey;
        }
        Box::pin(pages::search_for_key(&head.headers, reader)).await
    }

    /// Joins a fetch. Returns `None` if this request can't use the fetch, in which case a new fetch
    /// must replace it.
    fn join(&mut self, fetch: &Arc<Fetch>, head: &Parts) -> Option<FetchReader> {
        if let Some(at) = self.position(fetch) {
            return Some(self.readers.remove(at));
        }
        if self.follows_write_since(fetch) && !fetch.cached().is_some_and(|it| it.has_lifetime) {
            explain::log_reason(
                head,
                format_args!("a write has succeeded since the request in flight began"),
            );
            return None;
        }
        FetchReader::join(self.registry, fetch)
    }

    /// Joins the overdue fetches of a key, which may still respond before a newer fetch does.
    fn join_overdue(&mut self, key: &FetchKey) {
        for fetch in self.registry.overdue.get(key) {
            if self.position(&fetch).is_none()
                && !self.follows_write_since(&fetch)
                && let Some(reader) = FetchReader::join(self.registry, &fetch)
            {
                self.add_reader(reader);
            }
        }
    }

    /// Returns whether a write succeeded between the start of a fetch and this request's arrival.
    fn follows_write_since(&self, fetch: &Fetch) -> bool {
        fetch.sent.writes_before < self.writes_before
    }

    fn position(&self, fetch: &Arc<Fetch>) -> Option<usize> {
        self.readers.iter().position(|reader| Arc::ptr_eq(reader.fetch(), fetch))
    }

    /// Returns the [`address`] of the oldest fetch that this request waits for.
    fn oldest(&self) -> Option<usize> {
        self.readers.first().map(address)
    }

    fn add_reader(&mut self, reader: FetchReader) {
        if self.readers.len() == MAX_FETCHES {
            self.readers.remove(1);
        }
        self.readers.push(reader);
    }

    /// Waits for the first outcome of any joined fetch, or until the wait for `reader` times out.
    async fn wait(&mut self, reader: FetchReader) -> Waited {
        if reader.fetch().is_awaiting_head() {
            long_waits::watch(self.registry, reader.fetch());
        }
        self.add_reader(reader);
        let oldest = self.oldest();
        let mut own_timeout = self.registry.settings.wait_timeout.as_ref().map(|sleep| sleep());
        let outcome = poll_fn(|cx| match self.poll_fetches(cx) {
            Poll::Ready(outcome) => Poll::Ready(Some(outcome)),
            Poll::Pending => self.poll_timeout(&mut own_timeout, cx).map(|()| None),
        });
        let outcome = outcome.await;
        self.has_waited_period |= own_timeout.is_none();
        self.first_timeout = self.first_timeout.take().or(own_timeout);
        let Some((reader, outcome)) = outcome else { return Waited::TimedOut };
        if oldest != Some(address(&reader)) && self.fall_back(reader.fetch()) {
            return Waited::FellBack;
        }
        // After a failure, the other fetches may still respond. They could be cancelled if this
        // request left them.
        if outcome.headers().is_some() {
            self.readers.clear();
            self.first_timeout = None;
        }
        Waited::Outcome(reader, outcome)
    }

    /// Returns whether this request keeps waiting for its older fetches now that `newer` has an
    /// outcome, and if so, lets later requests wait for them too. A service may reject a second
    /// request for a slow page. If all readers took that failure, they would cancel the slow fetch.
    fn fall_back(&mut self, newer: &Arc<Fetch>) -> bool {
        let falls_back = self.compared.reads
            && !self.readers.is_empty()
            && newer.sharing.get().is_none_or(|sharing| sharing.is_failure)
            && self.poll_period(&mut Context::from_waker(Waker::noop())).is_pending();
        if falls_back {
            let key = self.compared.key(self.aspects, self.changes);
            self.registry.forget(&key, newer);
            self.registry.resume_overdue(&key);
        }
        falls_back
    }

    /// Polls whether this request has itself waited for a whole period.
    fn poll_period(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        if !self.has_waited_period
            && let Some(sleep) = &self.registry.settings.wait_timeout
        {
            ready!(self.first_timeout.get_or_insert_with(|| sleep()).as_mut().poll(cx));
            self.has_waited_period = true;
        }
        Poll::Ready(())
    }

    /// Polls the timeout for the most recently joined fetch.
    fn poll_timeout(&self, own_timeout: &mut Option<Task>, cx: &mut Context<'_>) -> Poll<()> {
        let Some(sleep) = &self.registry.settings.wait_timeout else { return Poll::Pending };
        let reader = self.readers.last().expect("the request has joined a fetch");
        let has_elapsed = own_timeout.take_if(|own| own.as_mut().poll(cx).is_ready()).is_some();
        let has_timed_out = if self.compared.reads {
            // A read needs its own timeout only if the fetch's timeout belongs to a runtime that no
            // longer runs.
            has_elapsed || is_overdue(reader.fetch(), sleep)
        } else {
            // If no other reader of the fetch remains, a write keeps waiting as if it were the
            // sender, so that it isn't executed again.
            has_elapsed && !reader.is_last()
        };
        if has_timed_out { Poll::Ready(()) } else { Poll::Pending }
    }

    /// Makes way for a new fetch after the wait for `fetch` has timed out.
    fn replace_overdue(&self, key: &FetchKey, fetch: &Arc<Fetch>) {
        // The new fetch may respond before the timer for the log has fired.
        long_waits::log_if_due(self.registry, fetch);
        if self.compared.reads {
            self.registry.overdue.insert(fetch);
        }
        self.registry.forget(key, fetch);
    }

    fn poll_fetches(&mut self, cx: &mut Context<'_>) -> Poll<(FetchReader, HeadOutcome)> {
        for at in 0..self.readers.len() {
            if let Poll::Ready(outcome) = self.readers[at].poll_head(cx) {
                return Poll::Ready((self.readers.remove(at), outcome));
            }
        }
        Poll::Pending
    }

    /// Returns the aspects that keep this request from getting the response of a joined fetch.
    fn conflicts(&self, fetch: &Fetch, outcome: &HeadOutcome) -> Aspects {
        match (fetch.sharing.get(), outcome.headers()) {
            (Some(Sharing { depends: Ok(depends), .. }), Some(headers)) if self.compared.reads => {
                conflicts(&self.compared, &fetch.sent.compared, headers, *depends)
            }
            _ => Aspects::NONE,
        }
    }

    /// Returns why a fetch gave this request no response.
    fn miss(&self, fetch: &Fetch) -> Miss {
        match fetch.sharing.get().map(|it| (it.depends, it.is_failure)) {
            None => Miss::Failure { why: "never arrived" },
            Some((Err(why), true)) => Miss::Failure { why },
            Some((Err(why), false)) => {
                let is_same_visitor = fetch.sent.compared.visitor() == self.compared.visitor();
                Miss::Unshareable { why, is_same_visitor }
            }
            Some((Ok(_), _)) => Miss::OutOfMemory,
        }
    }

    /// Returns whether to retry, as [`Miss::next`] decides. Also updates this request's key, and
    /// the hints for later requests.
    fn should_retry(&mut self, miss: Miss, fetch: &Fetch) -> bool {
        let next;
        (next, self.past) = miss.next(self.compared.reads, self.past);
        let Registry { hints, settings, .. } = &**self.registry;
        let (sharing, sender) = (fetch.sharing.get(), &fetch.sent.compared);
        let depends = sharing.and_then(|it| it.depends.ok()).unwrap_or_default();
        let may_depend_on_session =
            || sender.aspects().intersects(Aspects::IGNORED) && !sender.is_public;
        match miss {
            Miss::Differs(conflicts) => self.aspects |= conflicts | depends,
            Miss::Unshareable { .. } if may_depend_on_session() => self.aspects |= Aspects::IGNORED,
            Miss::Page(Page::Encoded) => hints.restrict_encoding(self.compared.resource()),
            _ => {}
        }
        // A 5xx sets no hint, because it says nothing about whether the next page can be shared.
        let is_5xx = sharing.is_some_and(|it| it.is_failure);
        if matches!(miss, Miss::Page(_)) && next == Next::Bypass && !is_5xx {
            hints.record_unshareable_page(self.compared.resource(), settings.hit_for_pass);
        }
        next == Next::Retry || next == Next::RetryUntilTimeout && self.has_time_left()
    }

    /// Returns whether the retry timeout is still running. The first call starts it.
    fn has_time_left(&mut self) -> bool {
        let Some(sleep) = &self.registry.settings.wait_timeout else { return true };
        let timeout = self.retry_timeout.get_or_insert_with(|| sleep());
        timeout.as_mut().poll(&mut Context::from_waker(Waker::noop())).is_pending()
    }

    /// Starts a fetch with this request.
    fn send<S: Inner<B>, B: HttpBody>(&self, inner: S, head: Parts, body: Body<B>) -> FetchReader {
        let sent = SentRequest {
            key: self.compared.key(self.aspects, self.changes),
            compared: Arc::clone(&self.compared),
            facts: RequestFacts::of(&head),
            identity: Arc::clone(&self.identity),
            writes_before: self.registry.write_count(),
        };
        let logged_head = (self.compared.reads && explain::is_enabled()).then(|| head.clone());
        let inner_future = self.call_inner(inner, Request::from_parts(head, body));
        let reader = FetchReader::sender(self.registry, sent, inner_future);
        if let Some(head) = logged_head {
            let leader = Leader::of(&head, self.identity.counted(&head));
            if let Some(names) = self.registry.latest.begin(leader, reader.fetch()) {
                explain::log_reason(
                    &head,
                    format_args!("it differs from a request in flight in {names}"),
                );
            }
        }
        reader
    }

    /// Calls the inner service. The service's types are erased, because a request may join the
    /// fetch through any of the layer's services.
    fn call_inner<S: Inner<B>, B: HttpBody>(
        &self,
        mut inner: S,
        mut request: Request<Body<B>>,
    ) -> InnerFuture {
        let settings = &self.registry.settings;
        if self.compared.is_public
            || self.registry.hints.restricts_encoding(self.compared.resource())
        {
            pages::restrict_encoding(request.headers_mut());
        }
        let read_limits =
            self.compared.is_public.then(|| (settings.max_body, settings.memory.reservation()));
        let future = inner.call(request);
        Box::pin(async move {
            let response = future.await.map_err(|error| Box::new(error) as InnerError)?;
            let response = match read_limits {
                Some((max_len, reservation)) => {
                    Box::pin(pages::read_public(response, max_len, reservation)).await
                }
                None => response.map(Body::passed),
            };
            Ok(response.map(|body| Box::pin(body) as Boxed))
        })
    }

    /// Polls this request's own fetch. If the request falls back to older fetches, `failure` holds
    /// the outcome until those have ended, or the request has waited for a whole period.
    fn poll_own(
        &mut self,
        reader: &mut FetchReader,
        failure: &mut Option<Box<HeadOutcome>>,
        cx: &mut Context<'_>,
    ) -> Poll<HeadOutcome> {
        if failure.is_none() {
            let outcome = ready!(reader.poll_head(cx));
            if !self.fall_back(reader.fetch()) {
                return Poll::Ready(outcome);
            }
            *failure = Some(Box::new(outcome));
        }
        if !self.readers.is_empty() {
            ready!(self.poll_period(cx));
        }
        Poll::Ready(*failure.take().expect("the fetch has failed"))
    }

    /// Waits for this request's own response, or for a suitable response from a fetch that the
    /// request joined earlier.
    async fn wait_as_sender<R, E: 'static>(
        &mut self,
        mut reader: FetchReader,
    ) -> ResponseResult<R, E> {
        if !self.compared.reads {
            // This write is already executing, so only its own response is valid.
            self.readers.clear();
        }
        let mut failure = None;
        loop {
            let oldest = self.oldest();
            let (earlier, outcome) = poll_fn(|cx| match self.poll_fetches(cx) {
                Poll::Ready((earlier, outcome)) => Poll::Ready((Some(earlier), outcome)),
                Poll::Pending => {
                    self.poll_own(&mut reader, &mut failure, cx).map(|own| (None, own))
                }
            })
            .await;
            let Some(earlier) = earlier else { return for_sender(reader, outcome) };
            match outcome {
                _ if oldest != Some(address(&earlier)) && self.fall_back(earlier.fetch()) => {}
                _ if !self.conflicts(earlier.fetch(), &outcome).is_empty() => {}
                HeadOutcome::Shared(head) => {
                    let mut own_outcome = None;
                    let has_failed = failure.is_some();
                    let result = poll_fn(|cx| {
                        if has_failed {
                            return Poll::Pending;
                        }
                        reader.poll_head(cx).map(|outcome| own_outcome = Some(outcome))
                    });
                    let page =
                        Box::pin(with_cancellation(result, self.search_for_key(&head, &earlier)))
                            .await;
                    if let Some(outcome) = own_outcome {
                        return for_sender(reader, outcome);
                    }
                    if page == Some(Page::WithoutKey) {
                        return Ok(shared(&head, earlier, None));
                    }
                }
                HeadOutcome::Own(response, role) => return Ok(own(response, role)),
                _ => {}
            }
        }
    }
}

/// Identifies a reader's fetch without keeping it alive.
fn address(reader: &FetchReader) -> usize {
    Arc::as_ptr(reader.fetch()).addr()
}

/// Converts the outcome of a fetch into its sender's result.
fn for_sender<R, E: 'static>(reader: FetchReader, outcome: HeadOutcome) -> ResponseResult<R, E> {
    match outcome {
        HeadOutcome::Shared(head) => Ok(with_role(shared(&head, reader, None), Role::Led)),
        HeadOutcome::Own(response, role) => Ok(own(response, role)),
        HeadOutcome::Failed(failure) => Err(error(failure)),
        HeadOutcome::Nothing => unreachable!("the sender always gets a response or an error"),
    }
}

fn error<E: 'static>(failure: InnerError) -> E {
    *failure.downcast().expect("the error has this service's error type")
}

/// Builds a response whose body is shared with other readers.
fn shared<R>(
    head: &response::Parts,
    reader: FetchReader,
    cached: Option<CacheMetadata>,
) -> Response<Body<R>> {
    let mut response = Response::from_parts(head.clone(), Body::boxed(Box::pin(reader)));
    if let Some(cached) = cached {
        let resident = Duration::from_nanos(clock::now().saturating_sub(cached.received));
        response.headers_mut().insert(AGE, (cached.age + resident).as_secs().into());
    }
    with_role(response, if cached.is_some() { Role::Replayed } else { Role::Shared })
}

/// Builds a response that no other reader gets.
fn own<R>(response: Response<Boxed>, role: Role) -> Response<Body<R>> {
    with_role(response.map(Body::boxed), role)
}

fn with_role<B>(mut response: Response<B>, role: Role) -> Response<B> {
    response.extensions_mut().insert(role);
    response
}

/// Forwards a request that can't be compared.
async fn pass<S: Inner<B>, B: HttpBody>(
    registry: &Registry,
    mut inner: S,
    head: Parts,
    body: Body<B>,
) -> ResponseResult<S::Reply, S::Error> {
    registry.settings.observer.notify(Step::Alone, &head);
    let response = inner.call(Request::from_parts(head, body)).await?;
    Ok(with_role(response.map(Body::passed), Role::Bypassed))
}
