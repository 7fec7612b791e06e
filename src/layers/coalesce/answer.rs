//! A request that may join another: it leads, waits, or goes alone.
//!
//! | a wait ends, and | then |
//! |-|-|
//! | the response depends on something in which this request differs | one of each group leads |
//! | there is no response yet | one leads. All stay with the earlier flight, too, and take the response that comes first |
//! | the inner service has failed, and that isn't shared | one leads, also after each further failure, until the patience of the others is over |
//! | the response is for nobody else | each goes alone: theirs won't be shared either |

use std::future::poll_fn;
use std::mem;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use ::http::header::AGE;
use ::http::request::Parts;
use ::http::{Request, Response, response};
use bytes::Bytes;

use super::aspects::Aspects;
use super::changes::asked_for;
use super::compared::Compared;
use super::explain::{self, Leader};
use super::flight::{
    CoalescedFlight, FlightReader, InnerAnswer, InnerFailure, ReaderNews, SentRequest,
};
use super::readers::Kept;
use super::sharing::{SharedRequest, obstacles};
use super::{CoalesceShared, Identity, Sharing, public};
use crate::clock;
use crate::layers::body::{Boxed, Gathered, gather};
use crate::layers::inner::Inner;
use crate::layers::memory::BodyRoom;
use crate::layers::{Body, HttpBody, Step, Task, asked};
use crate::table::{Begin, Role};

/// A request stays with so many slow flights: the first one, and the latest ones.
const FLIGHTS: usize = 3;

type Answered<R, E> = Result<Response<Body<R>>, E>;

/// Each waiting request has this future. So it holds the request once, and what is rare lies in boxes.
pub(super) fn answer<S: Inner<B>, B: HttpBody>(
    shared: Arc<CoalesceShared>,
    identity: Arc<Identity>,
    inner: S,
    request: Request<B>,
) -> impl Future<Output = Answered<S::Reply, S::Error>> {
    let (head, body) = request.into_parts();
    let (head, body) = (Box::new(head), (!body.is_end_stream()).then(|| Box::new(body)));
    async move {
        let (bytes, room) = match body {
            None => (Bytes::new(), None),
            Some(body) => match Box::pin(read(&shared, *body)).await {
                Ok((bytes, room)) => (bytes, Some(room)),
                Err(body) => return Box::pin(pass(&shared, inner, *head, *body)).await,
            },
        };
        let mut waiter = Waiter::new(&shared, identity, &head, &bytes);
        let body = move || match room {
            Some(room) => Body::from(bytes).with(room),
            None => Body::from(bytes),
        };
        join_or_lead(&mut waiter, inner, head, body).await
    }
}

/// All of a request's body, or the body to pass on if it can't be compared.
async fn read<B: HttpBody>(
    shared: &CoalesceShared,
    mut body: B,
) -> Result<(Bytes, BodyRoom), Box<Body<B>>> {
    let mut room = shared.settings.memory.room();
    Err(Box::new(match gather(&mut body, shared.settings.max_body, &mut room, |_| {}).await {
        Gathered::Whole(bytes, None) => return Ok((bytes, room)),
        Gathered::Whole(bytes, trailers) => Body::whole(bytes, trailers),
        Gathered::TooLong(start) | Gathered::NoRoom(start) => Body::begun(start, body).with(room),
        Gathered::Broken(error) => Body::broken(error),
    }))
}

async fn join_or_lead<S: Inner<B>, B: HttpBody>(
    waiter: &mut Waiter<'_>,
    inner: S,
    head: Box<Parts>,
    body: impl FnOnce() -> Body<B>,
) -> Answered<S::Reply, S::Error> {
    let shared = waiter.shared;
    loop {
        // Apart, requests that write would be executed twice.
        if waiter.reads && shared.places.is_apart(waiter.ours.visitor(), shared.settings.apart) {
            explain::tell(&head, format_args!("the last response to it couldn't be shared"));
            break;
        }
        if waiter.reads && waiter.ours.asks_for_events() {
            explain::tell(&head, format_args!("it asks for a stream of events"));
            break;
        }
        let key = waiter.ours.key(waiter.aspects, waiter.changes);
        let flight = match shared.table.begin_async(&key).await {
            Ok(Begin::Lead(lead)) => {
                shared.settings.observer.tell(Step::Leads, &head);
                let reader = waiter.send(inner, *head, body());
                // What the callers share is the flight: its response comes while they read. So the lead is over before the request is sent.
                let _ = lead.complete_for(Arc::clone(reader.flight()), Duration::MAX);
                return waiter.lead(reader).await;
            }
            Ok(Begin::Shared(flight) | Begin::Replayed(flight)) => flight,
            Ok(Begin::Bypass) | Err(_) => break,
        };
        let Some(reader) = waiter.join(&flight, &head) else {
            shared.forget(&flight);
            continue;
        };
        let kept = flight.kept();
        let step = if kept.is_some() { Step::Replays } else { Step::Waits };
        shared.settings.observer.tell(step, &head);
        let Some((reader, news)) = waiter.wait(reader).await else { continue };
        let kept = kept.filter(|_| Arc::ptr_eq(reader.flight(), &flight));
        match waiter.hear(reader, news, kept, &head) {
            Next::Answer(answer) => return answer,
            Next::Again => {}
            Next::Alone => break,
        }
    }
    // A flight that nobody can join. Its response shows whether the next requests should wait for each other.
    shared.settings.observer.tell(Step::Alone, &head);
    let reader = waiter.send(inner, *head, body());
    let mut response = waiter.lead(reader).await?;
    response.extensions_mut().insert(Role::Bypassed);
    Ok(response)
}

/// A request, until it has its response.
struct Waiter<'s> {
    shared: &'s Arc<CoalesceShared>,
    identity: Arc<Identity>,
    ours: Arc<Compared>,
    reads: bool,
    /// In these, it has to be equal to a request that it joins.
    aspects: Aspects,
    /// How many writes had succeeded when it came, and how often its resource had been written to.
    writes: u64,
    changes: u64,
    /// The flights that it waits for, the latest one last.
    readers: Vec<FlightReader>,
    /// Its patience with a service that fails, from the first failure on.
    failing: Option<Task>,
    /// It has waited for a page that was another visitor's alone.
    has_met_private: bool,
}

/// What a request does when it has heard of a flight's end.
enum Next<T> {
    Answer(T),
    Again,
    Alone,
}

impl<'s> Waiter<'s> {
    fn new(
        shared: &'s Arc<CoalesceShared>,
        identity: Arc<Identity>,
        head: &Parts,
        body: &[u8],
    ) -> Self {
        let ours = Arc::new(Compared::new(&identity, head, body));
        // Requests that write are writes themselves, and may still join each other.
        let reads = head.method.is_safe();
        let changes = if reads && !shared.settings.window.is_zero() {
            let cookies = identity.counted_cookies(&head.headers);
            let uri = asked(&head.uri, &head.extensions);
            shared.places.changes(&asked_for(uri, &head.headers, &cookies))
        } else {
            0
        };
        let writes = if reads { shared.writes.count() } else { 0 };
        let aspects = shared.places.learned(ours.resource());
        let (readers, failing, has_met_private) = Default::default();
        Self {
            shared,
            identity,
            ours,
            reads,
            aspects,
            writes,
            changes,
            readers,
            failing,
            has_met_private,
        }
    }

    /// `None`: another flight has to take this one's place.
    fn join(&self, flight: &Arc<CoalescedFlight>, head: &Parts) -> Option<FlightReader> {
        if self.readers.iter().any(|reader| Arc::ptr_eq(reader.flight(), flight)) {
            explain::tell(head, format_args!("it has waited too long for the one under way"));
            return None;
        }
        if flight.sent.writes < self.writes && !flight.kept().is_some_and(|it| it.has_lifetime) {
            explain::tell(head, format_args!("a write has succeeded since the one before began"));
            return None;
        }
        flight.join(self.shared)
    }

    /// The first news of one of its flights. `None`: its patience is over.
    async fn wait(&mut self, reader: FlightReader) -> Option<(FlightReader, ReaderNews)> {
        if self.readers.len() == FLIGHTS {
            self.readers.remove(1);
        }
        self.readers.push(reader);
        let mut patience = self.shared.settings.patience.as_ref().map(|sleep| sleep());
        let news = poll_fn(|cx| {
            if let Poll::Ready(news) = self.poll_flights(cx) {
                return Poll::Ready(Some(news));
            }
            let is_over = |sleep: &mut Task| sleep.as_mut().poll(cx).is_ready();
            if patience.as_mut().is_some_and(is_over) {
                patience = None;
                // The last one has the flight for itself, as if it had sent the request.
                if !self.readers.last().is_some_and(FlightReader::is_last) {
                    return Poll::Ready(None);
                }
            }
            Poll::Pending
        });
        let news = news.await?;
        self.readers.clear();
        Some(news)
    }

    fn poll_flights(&mut self, cx: &mut Context<'_>) -> Poll<(FlightReader, ReaderNews)> {
        for at in 0..self.readers.len() {
            if let Poll::Ready(news) = self.readers[at].poll_head(cx) {
                return Poll::Ready((self.readers.remove(at), news));
            }
        }
        Poll::Pending
    }

    /// The aspects for which it can't have the response of a flight that it has joined.
    fn obstacles(&self, flight: &CoalescedFlight, news: &ReaderNews) -> Aspects {
        match (flight.sharing.get(), news.headers()) {
            (Some(Sharing { depends: Ok(depends), .. }), Some(headers)) if self.reads => {
                obstacles(&self.ours, &flight.sent.compared, headers, *depends)
            }
            _ => Aspects::NONE,
        }
    }

    fn hear<R, E: 'static>(
        &mut self,
        reader: FlightReader,
        news: ReaderNews,
        kept: Option<Kept>,
        head: &Parts,
    ) -> Next<Answered<R, E>> {
        let flight = Arc::clone(reader.flight());
        let obstacles = self.obstacles(&flight, &news);
        if !obstacles.is_empty() {
            let advice = if obstacles.meets(Aspects::IGNORED) {
                " (these count unless the response says Cache-Control: public, or its path is called public)"
            } else {
                ""
            };
            let names = obstacles.names();
            explain::tell(head, format_args!("the response may depend on {names}{advice}"));
            let depends = flight.sharing.get().and_then(|sharing| sharing.depends.ok());
            self.aspects |= obstacles | depends.unwrap_or_default();
            return Next::Again;
        }
        match news {
            ReaderNews::Shared(head) => Next::Answer(Ok(shared(&head, reader, kept))),
            // The one whose request was sent has gone.
            ReaderNews::Alone(response, role) => Next::Answer(Ok(own(response, role))),
            ReaderNews::Failed(failure) => match failure.downcast() {
                Ok(error) => Next::Answer(Err(*error)),
                Err(_) => self.go_on(&flight, head),
            },
            ReaderNews::Apart => self.go_on(&flight, head),
        }
    }

    /// A flight has ended with nothing for others.
    fn go_on<T>(&mut self, flight: &CoalescedFlight, head: &Parts) -> Next<T> {
        let (why, waits) = match flight.sharing.get() {
            None => ("didn't come", self.bears_failure()),
            Some(Sharing { depends: Ok(_), .. }) => ("found no room in memory", false),
            Some(Sharing { depends: Err(why), is_failure: true, .. }) => {
                (*why, self.bears_failure())
            }
            Some(Sharing { depends: Err(why), .. }) => {
                // A newcomer's page sets a cookie, and that of a visitor with a session may not.
                let theirs = &flight.sent.compared;
                if theirs.aspects().meets(Aspects::IGNORED) && !theirs.is_public {
                    self.aspects |= Aspects::IGNORED;
                }
                let is_first = !mem::replace(&mut self.has_met_private, true);
                (*why, is_first && theirs.visitor() != self.ours.visitor())
            }
        };
        explain::tell(head, format_args!("the response that it waited for {why}"));
        if self.reads && waits { Next::Again } else { Next::Alone }
    }

    /// Whether it stays in line after a failure. Without a limit, the line before a page that always fails could grow for ever.
    fn bears_failure(&mut self) -> bool {
        let Some(sleep) = &self.shared.settings.patience else { return true };
        let patience = self.failing.get_or_insert_with(|| sleep());
        patience.as_mut().poll(&mut Context::from_waker(Waker::noop())).is_pending()
    }

    /// Begins a flight with this request.
    fn send<S: Inner<B>, B: HttpBody>(&self, inner: S, head: Parts, body: Body<B>) -> FlightReader {
        let sent = SentRequest {
            key: self.ours.key(self.aspects, self.changes),
            compared: Arc::clone(&self.ours),
            asked: SharedRequest::of(&head),
            rules: Arc::clone(&self.identity),
            writes: self.shared.writes.count(),
        };
        let explained = (self.reads && explain::is_wanted()).then(|| head.clone());
        let asking = self.ask(inner, Request::from_parts(head, body));
        let (flight, reader) = CoalescedFlight::new(self.shared, sent, asking);
        if let Some(head) = explained {
            let leader = Leader::of(&head, self.identity.counted(&head));
            if let Some(names) = self.shared.latest.begin(leader, &flight) {
                explain::tell(&head, format_args!("it differs from one under way in {names}"));
            }
        }
        reader
    }

    /// Has the inner service asked, with its types forgotten: a flight is shared by all services of the layer.
    fn ask<S: Inner<B>, B: HttpBody>(
        &self,
        mut inner: S,
        mut request: Request<Body<B>>,
    ) -> InnerAnswer {
        let settings = &self.shared.settings;
        let reading = self.ours.is_public.then(|| {
            public::ask_readably(request.headers_mut());
            (settings.max_body, settings.memory.room())
        });
        let answer = inner.call(request);
        Box::pin(async move {
            let response = answer.await.map_err(|error| Box::new(error) as InnerFailure)?;
            let response = match reading {
                Some((most, room)) => Box::pin(public::read(response, most, room)).await,
                None => response.map(Body::passed),
            };
            Ok(response.map(|body| Box::pin(body) as Boxed))
        })
    }

    /// Waits for the response to the request that it has sent, or for one of an earlier flight that it may have.
    async fn lead<R, E: 'static>(&mut self, mut reader: FlightReader) -> Answered<R, E> {
        if !self.reads {
            // Its own execution has begun.
            self.readers.clear();
        }
        let (earlier, news) = poll_fn(|cx| {
            while let Poll::Ready((earlier, news)) = self.poll_flights(cx) {
                if news.headers().is_some() && self.obstacles(earlier.flight(), &news).is_empty() {
                    return Poll::Ready((Some(earlier), news));
                }
            }
            reader.poll_head(cx).map(|news| (None, news))
        })
        .await;
        match (news, earlier) {
            (ReaderNews::Shared(head), Some(earlier)) => Ok(shared(&head, earlier, None)),
            (ReaderNews::Shared(head), None) => {
                let mut response = shared(&head, reader, None);
                response.extensions_mut().insert(Role::Led);
                Ok(response)
            }
            (ReaderNews::Alone(response, role), _) => Ok(own(response, role)),
            (ReaderNews::Failed(failure), _) => {
                Err(*failure.downcast().expect("it is this service's own error"))
            }
            (ReaderNews::Apart, _) => {
                unreachable!("the first reader has the response, or an error")
            }
        }
    }
}

/// A response that others have, too.
fn shared<R>(
    head: &response::Parts,
    reader: FlightReader,
    kept: Option<Kept>,
) -> Response<Body<R>> {
    let mut response = Response::from_parts(head.clone(), Body::shared(reader));
    if let Some(kept) = kept {
        let resident = Duration::from_nanos(clock::now().saturating_sub(kept.received));
        response.headers_mut().insert(AGE, (kept.age + resident).as_secs().into());
    }
    let role = if kept.is_some() { Role::Replayed } else { Role::Shared };
    response.extensions_mut().insert(role);
    response
}

/// A response that nobody else has.
fn own<R>(response: Response<Boxed>, role: Role) -> Response<Body<R>> {
    let mut response = response.map(Body::boxed);
    response.extensions_mut().insert(role);
    response
}

/// Passes on a request that can't be compared.
async fn pass<S: Inner<B>, B: HttpBody>(
    shared: &CoalesceShared,
    mut inner: S,
    head: Parts,
    body: Body<B>,
) -> Answered<S::Reply, S::Error> {
    shared.settings.observer.tell(Step::Alone, &head);
    let mut response = inner.call(Request::from_parts(head, body)).await?.map(Body::passed);
    response.extensions_mut().insert(Role::Bypassed);
    Ok(response)
}
