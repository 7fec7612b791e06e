//! One request's way to its response: it sends a fetch, joins one, or goes alone.
//!
//! [`join_or_send`] is the whole way. It runs its loop once more each time that the request asks again; the head of `mod.rs` says when.

use std::future::poll_fn;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use ::http::header::AGE;
use ::http::request::Parts;
use ::http::{Request, Response, response};
use bytes::Bytes;

use super::changes::asked_for;
use super::explain::{self, Leader};
use super::fetch::{Fetch, InnerAnswer, InnerFailure, ReaderNews, SentRequest};
use super::identity::{Aspects, Compared, Identity};
use super::miss::{Miss, Next, PastMisses};
use super::pages;
use super::reader::FetchReader;
use super::registry::Registry;
use super::search::Page;
use super::sharing::{Kept, RequestFacts, Sharing, obstacles};
use crate::layers::background::unless;
use crate::layers::body::{Boxed, Gathered, gather};
use crate::layers::inner::Inner;
use crate::layers::memory::BodyRoom;
use crate::layers::{Body, HttpBody, Step, Task, asked};
use crate::platform::clock;
use crate::table::{Begin, Role};

/// A request stays with so many slow fetches: the first one, and the latest ones.
const FETCHES: usize = 3;

type Answered<R, E> = Result<Response<Body<R>>, E>;

/// Each waiting request has this future. So it holds the request once, and what is rare lies in boxes.
pub(super) fn answer<S: Inner<B>, B: HttpBody>(
    registry: Arc<Registry>,
    identity: Arc<Identity>,
    inner: S,
    request: Request<B>,
) -> impl Future<Output = Answered<S::Reply, S::Error>> {
    let (head, body) = request.into_parts();
    let (head, body) = (Box::new(head), (!body.is_end_stream()).then(|| Box::new(body)));
    async move {
        let (bytes, room) = match body {
            None => (Bytes::new(), None),
            Some(body) => match Box::pin(read(&registry, *body)).await {
                Ok((bytes, room)) => (bytes, Some(room)),
                Err(body) => return Box::pin(pass(&registry, inner, *head, *body)).await,
            },
        };
        let mut waiter = Waiter::new(&registry, identity, &head, &bytes);
        let body = move || match room {
            Some(room) => Body::from(bytes).with(room),
            None => Body::from(bytes),
        };
        join_or_send(&mut waiter, inner, head, body).await
    }
}

/// All of a request's body, or the body to pass on if it can't be compared.
async fn read<B: HttpBody>(
    registry: &Registry,
    body: B,
) -> Result<(Bytes, BodyRoom), Box<Body<B>>> {
    let mut room = registry.settings.memory.room();
    match gather(body, registry.settings.max_body, &mut room, |_| {}).await {
        Gathered::Whole(bytes, None) => Ok((bytes, room)),
        other => Err(Box::new(other.into_body().with(room))),
    }
}

async fn join_or_send<S: Inner<B>, B: HttpBody>(
    waiter: &mut Waiter<'_>,
    inner: S,
    head: Box<Parts>,
    body: impl FnOnce() -> Body<B>,
) -> Answered<S::Reply, S::Error> {
    let registry = waiter.registry;
    loop {
        // Apart, requests that write would be executed twice.
        if waiter.ours.reads && registry.places.is_apart(&waiter.ours, registry.settings.apart) {
            explain::tell(&head, format_args!("the last response to it couldn't be shared"));
            break;
        }
        if waiter.ours.reads && waiter.ours.asks_for_events() {
            explain::tell(&head, format_args!("it asks for a stream of events"));
            break;
        }
        let key = waiter.ours.key(waiter.aspects, waiter.changes);
        let fetch = match registry.table.begin_async(&key).await {
            Ok(Begin::Lead(lead)) => {
                registry.settings.observer.tell(Step::Leads, &head);
                let reader = waiter.send(inner, *head, body());
                // The table's value is the fetch itself, so others get it at once.
                let _ = lead.complete_for(Arc::clone(reader.fetch()), Duration::MAX);
                return waiter.wait_as_sender(reader).await;
            }
            Ok(Begin::Shared(fetch) | Begin::Replayed(fetch)) => fetch,
            Ok(Begin::Bypass) | Err(_) => break,
        };
        let Some(reader) = waiter.join(&fetch, &head) else {
            registry.forget(&key, &fetch);
            continue;
        };
        let kept = fetch.kept();
        let step = if kept.is_some() { Step::Replays } else { Step::Waits };
        registry.settings.observer.tell(step, &head);
        let Some((reader, news)) = waiter.wait(reader).await else { continue };
        let kept = kept.filter(|_| Arc::ptr_eq(reader.fetch(), &fetch));
        let obstacles = waiter.obstacles(reader.fetch(), &news);
        let miss = match news {
            _ if !obstacles.is_empty() => Miss::Differs(obstacles),
            ReaderNews::Shared(response) => {
                let page = waiter.examine(&response, &reader).await;
                if page == Page::WithoutKey {
                    return Ok(shared(&response, reader, kept));
                }
                // If it is kept, it stands in the way of a later page without a key.
                registry.forget(&key, reader.fetch());
                Miss::Page(page)
            }
            // In these two, the sender has left. Its error may be of another service's type.
            ReaderNews::Own(response, role) => return Ok(own(response, role)),
            ReaderNews::Failed(failure) if failure.is::<S::Error>() => return Err(error(failure)),
            ReaderNews::Failed(_) | ReaderNews::Nothing => waiter.miss(reader.fetch()),
        };
        explain::tell(&head, format_args!("{miss}"));
        if !waiter.asks_again(miss, reader.fetch()) {
            break;
        }
    }
    // A fetch that nobody can join. Its response shows whether the next requests should wait for each other.
    registry.settings.observer.tell(Step::Alone, &head);
    let reader = waiter.send(inner, *head, body());
    Ok(with_role(waiter.wait_as_sender(reader).await?, Role::Bypassed))
}

/// A request, until it has its response.
struct Waiter<'s> {
    registry: &'s Arc<Registry>,
    identity: Arc<Identity>,
    ours: Arc<Compared>,
    /// In these, it has to be equal to a request that it joins.
    aspects: Aspects,
    /// How many writes had succeeded when it came, to any path.
    writes_before: u64,
    /// See `Places::changes`.
    changes: u64,
    /// The fetches that it waits for, the latest one last.
    readers: Vec<FetchReader>,
    /// Its patience with a service that fails, from the first failure on.
    failing: Option<Task>,
    past: PastMisses,
}

impl<'s> Waiter<'s> {
    fn new(
        registry: &'s Arc<Registry>,
        identity: Arc<Identity>,
        head: &Parts,
        body: &[u8],
    ) -> Self {
        let ours = Arc::new(Compared::new(&identity, head, body));
        // Requests that write are writes themselves, and may still join each other.
        let changes = if ours.reads && !registry.settings.window.is_zero() {
            let cookies = identity.counted_cookies(&head.headers);
            let uri = asked(&head.uri, &head.extensions);
            registry.places.changes(&asked_for(uri, &head.headers, &cookies))
        } else {
            0
        };
        let writes_before = if ours.reads { registry.write_count() } else { 0 };
        let aspects = registry.places.learned(ours.resource());
        let (readers, failing, past) = Default::default();
        Self { registry, identity, ours, aspects, writes_before, changes, readers, failing, past }
    }

    /// What another's response is, whose head allows it to be shared.
    async fn examine(&mut self, head: &response::Parts, reader: &FetchReader) -> Page {
        if !self.ours.reads || !pages::is_unsearched(head) {
            return Page::WithoutKey;
        }
        Box::pin(pages::examine(&head.headers, reader)).await
    }

    /// `None`: another fetch has to take this one's place.
    fn join(&self, fetch: &Arc<Fetch>, head: &Parts) -> Option<FetchReader> {
        if self.readers.iter().any(|reader| Arc::ptr_eq(reader.fetch(), fetch)) {
            explain::tell(head, format_args!("it has waited too long for the one under way"));
            return None;
        }
        let is_older = fetch.sent.writes_before < self.writes_before;
        if is_older && !fetch.kept().is_some_and(|it| it.has_lifetime) {
            explain::tell(head, format_args!("a write has succeeded since the one before began"));
            return None;
        }
        FetchReader::join(self.registry, fetch)
    }

    /// The first news of one of its fetches. `None`: its patience is over.
    async fn wait(&mut self, reader: FetchReader) -> Option<(FetchReader, ReaderNews)> {
        if self.readers.len() == FETCHES {
            self.readers.remove(1);
        }
        self.readers.push(reader);
        let mut patience = self.registry.settings.patience.as_ref().map(|sleep| sleep());
        let news = poll_fn(|cx| {
            if let Poll::Ready(news) = self.poll_fetches(cx) {
                return Poll::Ready(Some(news));
            }
            let is_over = |sleep: &mut Task| sleep.as_mut().poll(cx).is_ready();
            if patience.as_mut().is_some_and(is_over) {
                patience = None;
                // The last one has the fetch for itself, as if it had sent the request.
                if !self.readers.last().is_some_and(FetchReader::is_last) {
                    return Poll::Ready(None);
                }
            }
            Poll::Pending
        });
        let news = news.await?;
        self.readers.clear();
        Some(news)
    }

    fn poll_fetches(&mut self, cx: &mut Context<'_>) -> Poll<(FetchReader, ReaderNews)> {
        for at in 0..self.readers.len() {
            if let Poll::Ready(news) = self.readers[at].poll_head(cx) {
                return Poll::Ready((self.readers.remove(at), news));
            }
        }
        Poll::Pending
    }

    /// The aspects for which it can't have the response of a fetch that it has joined.
    fn obstacles(&self, fetch: &Fetch, news: &ReaderNews) -> Aspects {
        match (fetch.sharing.get(), news.headers()) {
            (Some(Sharing { depends: Ok(depends), .. }), Some(headers)) if self.ours.reads => {
                obstacles(&self.ours, &fetch.sent.compared, headers, *depends)
            }
            _ => Aspects::NONE,
        }
    }

    /// Why a fetch has given this request no response.
    fn miss(&self, fetch: &Fetch) -> Miss {
        match fetch.sharing.get().map(|it| (it.depends, it.is_failure)) {
            None => Miss::Failure { why: "didn't come" },
            Some((Err(why), true)) => Miss::Failure { why },
            Some((Err(why), false)) => {
                let is_same_visitor = fetch.sent.compared.visitor() == self.ours.visitor();
                Miss::Unshareable { why, is_same_visitor }
            }
            Some((Ok(_), _)) => Miss::NoRoom,
        }
    }

    /// Carries out [`Miss::next`], and notes what the miss has shown: for this request's next key, and for later requests.
    fn asks_again(&mut self, miss: Miss, fetch: &Fetch) -> bool {
        let next;
        (next, self.past) = miss.next(self.ours.reads, self.past);
        let Registry { places, settings, .. } = &**self.registry;
        let (sharing, sender) = (fetch.sharing.get(), &fetch.sent.compared);
        let depends = sharing.and_then(|it| it.depends.ok()).unwrap_or_default();
        let may_be_by_session = || sender.aspects().meets(Aspects::IGNORED) && !sender.is_public;
        match miss {
            Miss::Differs(obstacles) => self.aspects |= obstacles | depends,
            Miss::Unshareable { .. } if may_be_by_session() => self.aspects |= Aspects::IGNORED,
            Miss::Page(Page::Encoded) => places.ask_readably(self.ours.resource()),
            _ => {}
        }
        // A 5xx says nothing about the next page.
        let is_5xx = sharing.is_some_and(|it| it.is_failure);
        if matches!(miss, Miss::Page(_)) && next == Next::Alone && !is_5xx {
            places.after_page(self.ours.resource(), settings.apart);
        }
        next == Next::Again || next == Next::AgainWhilePatient && self.is_patient()
    }

    /// Whether its patience lasts, counted from its first failure.
    fn is_patient(&mut self) -> bool {
        let Some(sleep) = &self.registry.settings.patience else { return true };
        let patience = self.failing.get_or_insert_with(|| sleep());
        patience.as_mut().poll(&mut Context::from_waker(Waker::noop())).is_pending()
    }

    /// Begins a fetch with this request.
    fn send<S: Inner<B>, B: HttpBody>(&self, inner: S, head: Parts, body: Body<B>) -> FetchReader {
        let sent = SentRequest {
            key: self.ours.key(self.aspects, self.changes),
            compared: Arc::clone(&self.ours),
            facts: RequestFacts::of(&head),
            identity: Arc::clone(&self.identity),
            writes_before: self.registry.write_count(),
        };
        let explained = (self.ours.reads && explain::is_wanted()).then(|| head.clone());
        let asking = self.ask(inner, Request::from_parts(head, body));
        let reader = FetchReader::sender(self.registry, sent, asking);
        if let Some(head) = explained {
            let leader = Leader::of(&head, self.identity.counted(&head));
            if let Some(names) = self.registry.latest.begin(leader, reader.fetch()) {
                explain::tell(&head, format_args!("it differs from one under way in {names}"));
            }
        }
        reader
    }

    /// Has the inner service asked, with its types forgotten: a fetch is shared by all services of the layer.
    fn ask<S: Inner<B>, B: HttpBody>(
        &self,
        mut inner: S,
        mut request: Request<Body<B>>,
    ) -> InnerAnswer {
        let settings = &self.registry.settings;
        if self.ours.is_public || self.registry.places.asks_readably(self.ours.resource()) {
            pages::ask_readably(request.headers_mut());
        }
        let reading = self.ours.is_public.then(|| (settings.max_body, settings.memory.room()));
        let answer = inner.call(request);
        Box::pin(async move {
            let response = answer.await.map_err(|error| Box::new(error) as InnerFailure)?;
            let response = match reading {
                Some((most, room)) => Box::pin(pages::read_public(response, most, room)).await,
                None => response.map(Body::passed),
            };
            Ok(response.map(|body| Box::pin(body) as Boxed))
        })
    }

    /// Waits for the response to the request that it has sent, or for one of an earlier fetch that it may have.
    async fn wait_as_sender<R, E: 'static>(&mut self, mut reader: FetchReader) -> Answered<R, E> {
        if !self.ours.reads {
            // Its own execution has begun.
            self.readers.clear();
        }
        loop {
            let (earlier, news) = poll_fn(|cx| match self.poll_fetches(cx) {
                Poll::Ready((earlier, news)) => Poll::Ready((Some(earlier), news)),
                Poll::Pending => reader.poll_head(cx).map(|news| (None, news)),
            })
            .await;
            let Some(earlier) = earlier else { return for_sender(reader, news) };
            match news {
                _ if !self.obstacles(earlier.fetch(), &news).is_empty() => {}
                ReaderNews::Shared(head) => {
                    let mut own_news = None;
                    let answered =
                        poll_fn(|cx| reader.poll_head(cx).map(|news| own_news = Some(news)));
                    let page = Box::pin(unless(answered, self.examine(&head, &earlier))).await;
                    if let Some(news) = own_news {
                        return for_sender(reader, news);
                    }
                    if page == Some(Page::WithoutKey) {
                        return Ok(shared(&head, earlier, None));
                    }
                }
                ReaderNews::Own(response, role) => return Ok(own(response, role)),
                _ => {}
            }
        }
    }
}

/// The answer to the request that was sent.
fn for_sender<R, E: 'static>(reader: FetchReader, news: ReaderNews) -> Answered<R, E> {
    match news {
        ReaderNews::Shared(head) => Ok(with_role(shared(&head, reader, None), Role::Led)),
        ReaderNews::Own(response, role) => Ok(own(response, role)),
        ReaderNews::Failed(failure) => Err(error(failure)),
        ReaderNews::Nothing => unreachable!("the sender has the response, or an error"),
    }
}

fn error<E: 'static>(failure: InnerFailure) -> E {
    *failure.downcast().expect("it is this service's own error")
}

/// A response that others have, too.
fn shared<R>(head: &response::Parts, reader: FetchReader, kept: Option<Kept>) -> Response<Body<R>> {
    let mut response = Response::from_parts(head.clone(), Body::boxed(Box::pin(reader)));
    if let Some(kept) = kept {
        let resident = Duration::from_nanos(clock::now().saturating_sub(kept.received));
        response.headers_mut().insert(AGE, (kept.age + resident).as_secs().into());
    }
    with_role(response, if kept.is_some() { Role::Replayed } else { Role::Shared })
}

/// A response that nobody else has.
fn own<R>(response: Response<Boxed>, role: Role) -> Response<Body<R>> {
    with_role(response.map(Body::boxed), role)
}

fn with_role<B>(mut response: Response<B>, role: Role) -> Response<B> {
    response.extensions_mut().insert(role);
    response
}

/// Passes on a request that can't be compared.
async fn pass<S: Inner<B>, B: HttpBody>(
    registry: &Registry,
    mut inner: S,
    head: Parts,
    body: Body<B>,
) -> Answered<S::Reply, S::Error> {
    registry.settings.observer.tell(Step::Alone, &head);
    let response = inner.call(Request::from_parts(head, body)).await?;
    Ok(with_role(response.map(Body::passed), Role::Bypassed))
}
