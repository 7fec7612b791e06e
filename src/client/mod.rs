//! For [ureq](https://docs.rs/ureq): an [`Operation`] that a server executes once, however often it is sent, and the
//! middleware [`Coalesce`], which sends identical requests at the same time once.
//!
//! With the middleware, **two equal POSTs at the same moment are one operation**, like the two clicks of a double click. If
//! you want two orders of the same thing, give each [`Operation`] its own name, or send each on its own with [`Wish::off`].
//! **One after the other they are two**, unless they are for the same [caller](Wish::caller) and come within 500 ms.
//!
//! | the request | is it sent? | its caller gets |
//! |-|-|-|
//! | is the first one of its kind: it leads | yes | the response, or the error |
//! | is identical to one in progress | no | the same response once that is whole, or the same error |
//! | is identical to one that was answered within the ttl (500 ms for a caller's POST, PUT, PATCH and DELETE, 0 for others). A 5xx, and a refusal that may pass (401, 403, 408, 409, 425, 429), isn't kept | no | the same response |
//! | comes after something else was written to its host; if it writes, too: by the same [caller](Wish::caller). Only a POST or PATCH that is in progress is joined | yes | its own response |
//! | has waited for longer than `wait` | yes | its own response |
//! | is a POST or PATCH without an `Idempotency-Key`, and has waited for longer than a `wait` that you have set | no | [`Timeout`](crate::ErrorKind::Timeout), as [`ureq::Error::Other`] |
//! | has coalescing off, or a body that is too long, or is sent by another middleware for an identical request | yes | its own response |
//! | is a POST or PATCH without an `Idempotency-Key`, and the request that it waits for runs into its own timeout | no: the server may have executed it | an error that says so |
//! | waits for a response that is too long to share | yes, unless it is such a POST or PATCH | its own response |
//! | is identical to one that is answered by `text/event-stream` or NDJSON | no | that stream, from its beginning. It ends with its last reader, unless the request has an `Idempotency-Key` |
//! | reads, and finds a [stale](Builder::stale_for) response while another request renews it | no | the old response, at once |
//! | is any other, and the request that it waits for runs into its own timeout | yes: the first one that waits leads | its own response, which the others share |
//! | waits for one whose thread panics | yes: the first one that waits leads | its own response, which the others share |
//!
//! | file | what it has |
//! |-|-|
//! | `operation.rs`, `retry.rs` | an operation with a name; keys for requests that are sent again |
//! | `options.rs`, this file | the middleware and its options |
//! | `policy.rs`, `identity.rs`, `changes.rs` | what may be sent again; which requests are identical, and until when |
//! | `exchange.rs`, `live.rs`, `stream.rs`, `shared.rs` | how others get a response, also while its caller reads it, or as it comes; what they share |
//! | `settings.rs` | what each caller has set for itself |

mod changes;
mod exchange;
mod identity;
mod live;
mod operation;
mod options;
mod policy;
mod retry;
mod settings;
mod shared;
mod stream;

use std::collections::HashMap;
use std::fmt;
use std::io::Read;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use ureq::http::header::SET_COOKIE;
use ureq::http::{Method, Request, Response};
use ureq::middleware::{Middleware, MiddlewareNext};
use ureq::{Body, ResponseExt, SendBody};

pub use operation::Operation;
pub use options::{Builder, Options, Wish};
#[allow(deprecated)]
pub use retry::retry;
pub use retry::{IdempotencyKey, is_unsent};

use crate::asynchronous::{OwnedBegin, OwnedLead};
use crate::error::{Error, ErrorKind};
use crate::fingerprint::Fingerprint;
use crate::table::{Begin, DedupTable, Follower, Stats, TryBegin};
use changes::{Changes, RequestPlace};
use exchange::Exchange;
use live::LiveBodies;
use options::OnEvent;
use settings::CallSettings;
use shared::{GivenOutcome, SentOutcome};

/// A middleware that sends identical requests at the same time once. Give a clone to each [`ureq::Agent`] that is to share.
///
/// Two requests are identical if method, URL, body and headers are equal. Headers that only number or trace a request may differ,
/// such as `X-Request-Id`, and so may [ignored](Builder::ignore_header) ones, but credentials never. The table compares whole
/// requests, not hashes.
///
/// A server that sends requests for many people [says for whom](Wish::caller). Otherwise two people who do the same at the same
/// moment count as one.
///
/// Each caller's own timeouts apply to it, and its own choice whether a status is an error. Redirects are followed as the agent
/// of the request that was sent does. Give agents with client certificates a `Coalesce` each.
///
/// With ureq's feature `cookies`, each agent has its own cookies, so agents share nothing. **Make a `Config` for each agent**,
/// with a clone of the `Coalesce`. ureq doesn't show a middleware whose request it is: agents that are made from one `Config`, or
/// from clones of it, count as one, and one user would get another's page.
///
/// ```no_run
/// use onceflight::client::{Coalesce, Wish};
/// use std::time::Duration;
///
/// let coalesce = Coalesce::builder().mutation_ttl(Duration::from_millis(300)).build();
/// let agent: ureq::Agent = ureq::Agent::config_builder().middleware(coalesce.clone()).build().into();
/// // By request:
/// let _ = agent.get("https://example.com/report").extension(Wish::new().key("report")).call();
/// let _ = agent.post("https://example.com/orders").extension(Wish::off()).send("one more");
/// ```
pub struct Coalesce {
    inner: Arc<ClientParts>,
    /// Which agent it is for: each clone has a number of its own.
    agent: u64,
    /// How many responses have set cookies. After one of them, the agent may be signed in as somebody else.
    cookies: AtomicU64,
}

struct ClientParts {
    table: Arc<DedupTable<Vec<u8>, Arc<GivenOutcome>>>,
    changes: Changes,
    live: LiveBodies,
    /// Keeps callers from beginning while a whole response takes the place of its stream.
    beginning: parking_lot::RwLock<()>,
    usual: Options,
    mutation_ttl: Duration,
    /// Whether the program has set `mutation_ttl`. Otherwise it counts only for requests with a caller.
    has_mutation_ttl: bool,
    stale_for: Duration,
    renew_before: Duration,
    profiles: HashMap<String, Options>,
    on_event: Option<OnEvent>,
}

/// What happened to a request: see the example of [`Event`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum EventKind {
    /// It was sent, and all requests that waited got its response.
    Led,
    /// It was sent and failed, and all requests that waited got its error.
    Failed,
    /// It was sent, but the response was too long to share. The requests that waited are sent, too.
    Declined,
    /// It waited, and got the response or error of another request.
    Shared,
    /// It got a response that was kept.
    Replayed,
    /// It waited for too long.
    TimedOut,
}

/// A request that is over, for [`Builder::on_event`].
///
/// ```
/// use onceflight::client::{Coalesce, EventKind};
///
/// let coalesce = Coalesce::builder()
///     .on_event(|event| {
///         if event.kind == EventKind::Led {
///             println!("one request for {} that waited", event.waiters);
///         }
///     })
///     .build();
/// ```
#[derive(Clone, Copy, Debug)]
pub struct Event {
    /// A hash that identical requests have in common. The request itself may be secret.
    pub key: Fingerprint,
    /// What happened.
    pub kind: EventKind,
    /// How long the request took.
    pub took: Duration,
    /// If it was sent: how many requests waited for it at the end.
    pub waiters: usize,
}

impl Coalesce {
    /// Coalesces all requests, with the defaults of [`Options`] and [`Builder::mutation_ttl`].
    pub fn new() -> Self {
        Self::builder().build()
    }

    /// Sets the options.
    pub fn builder() -> Builder {
        Builder::default()
    }

    fn of(inner: Arc<ClientParts>) -> Self {
        static AGENTS: AtomicU64 = AtomicU64::new(0);
        let agent = AGENTS.fetch_add(1, Ordering::Relaxed);
        Self { inner, agent, cookies: AtomicU64::new(0) }
    }

    /// Counters of the requests that were sent, waited, or shared a response.
    pub fn stats(&self) -> Stats {
        self.inner.table.stats()
    }

    /// Drops a response that is kept under a [key of your own](Wish::key). Returns whether there was one.
    ///
    /// # Errors
    /// [`Forked`](ErrorKind::Forked).
    pub fn forget(&self, key: impl AsRef<[u8]>) -> Result<bool, Error> {
        self.inner.table.forget(&identity::chosen(key.as_ref())[..])
    }
}

impl Clone for Coalesce {
    /// For another agent.
    fn clone(&self) -> Self {
        Self::of(Arc::clone(&self.inner))
    }
}

impl Default for Coalesce {
    fn default() -> Self {
        Self::new()
    }
}

impl Middleware for Coalesce {
    fn handle(
        &self,
        mut request: Request<SendBody>,
        next: MiddlewareNext,
    ) -> Result<Response<Body>, ureq::Error> {
        retry::sign(&mut request);
        let wish = request.extensions().get::<Wish>().cloned().unwrap_or_default();
        let mut options = self.inner.options(&wish)?;
        let (mut parts, body) = request.into_parts();
        let agent = identity::agents_keep_cookies().then_some(self.agent);
        let place = self.inner.changes.place(&parts, wish.caller.as_deref(), agent);
        if !options.enabled {
            return self.send_alone(Request::from_parts(parts, body), next, place);
        }
        let mut reader = body.into_reader();
        let mut sent = Vec::new();
        reader
            .by_ref()
            .take((options.max_request as u64).saturating_add(1))
            .read_to_end(&mut sent)?;
        if sent.len() > options.max_request {
            let whole = &mut (&sent[..]).chain(reader);
            let whole = Request::from_parts(parts, SendBody::from_reader(whole));
            return self.send_alone(whole, next, place);
        }
        let settings = settings::of(&parts);
        let reads = wish.reads || policy::reads(&parts, &sent);
        let mut key = if let Some(key) = &wish.key {
            identity::chosen(key)
        } else {
            let cookies = if reads { self.cookies.load(Ordering::Relaxed) } else { 0 };
            let agent = (self.agent, cookies);
            let caller = wish.caller.as_deref().filter(|_| !reads);
            identity::of(&parts, &sent, settings.own, agent, caller, |name| options.ignores(name))
        };
        let has_key = parts.headers.contains_key(policy::HEADER);
        let is_named = wish.key.is_some() || has_key;
        let written = (!reads).then(|| self.inner.changes.hash(&key));
        // An operation with a name is the same, whatever was written since.
        let turn = if is_named && !reads { 0 } else { self.inner.changes.turn(place, written) };
        let is_joined = is_named || matches!(parts.method, Method::POST | Method::PATCH);
        if wish.key.is_none() && (reads || !is_joined) {
            key.extend_from_slice(&turn.to_le_bytes());
        }
        let window = self.inner.window(&wish, reads);
        options.ttl = options.ttl.max(window);
        let of_read = |own: Option<Duration>, usual| {
            if reads { own.unwrap_or(usual) } else { Duration::ZERO }
        };
        let call = Call {
            inner: Arc::clone(&self.inner),
            options,
            settings,
            window,
            stale_for: of_read(wish.stale_for, self.inner.stale_for),
            renew_before: of_read(wish.renew_before, self.inner.renew_before),
            key,
            turn,
            readers: shared::For::Followers { is_get: parts.method == Method::GET },
            repeatable: reads || policy::is_repeatable(&parts.method, &parts.headers),
            reads,
            has_key,
            start: Instant::now(),
        };
        let (settings, start) = (call.settings, call.start);
        call.run(|| {
            settings.prepare(&mut parts, start.elapsed());
            if sent.is_empty() && identity::has_no_body(&parts.method) {
                let request = Request::from_parts(parts, SendBody::none());
                return self.send(request, next, place, written);
            }
            let mut sent = &sent[..];
            let request = Request::from_parts(parts, ureq::AsSendBody::as_body(&mut sent));
            self.send(request, next, place, written)
        })
    }
}

impl Coalesce {
    /// Whatever is written alone is another change than the last one.
    fn send_alone(
        &self,
        request: Request<SendBody>,
        next: MiddlewareNext,
        place: RequestPlace,
    ) -> Result<Response<Body>, ureq::Error> {
        static NUMBERS: AtomicU64 = AtomicU64::new(0);
        let number = NUMBERS.fetch_add(1, Ordering::Relaxed);
        let written = !policy::is_safe(request.method());
        let written = written.then(|| self.inner.changes.hash(&number.to_le_bytes()));
        self.send(request, next, place, written)
    }

    fn send(
        &self,
        request: Request<SendBody>,
        next: MiddlewareNext,
        place: RequestPlace,
        written: Option<u64>,
    ) -> Result<Response<Body>, ureq::Error> {
        let _writing = self.inner.changes.send(place, written);
        let uri = request.uri().clone();
        let answer = next.handle(request);
        // ureq keeps the cookies of redirects, too, and shows the last response alone.
        let may_set = |response: &Response<Body>| {
            response.headers().contains_key(SET_COOKIE)
                || identity::agents_keep_cookies()
                    && !response.extensions().is_empty() // else another middleware has made it, and it has no URI
                    && *response.get_uri() != uri
        };
        if answer.as_ref().is_ok_and(may_set) {
            self.cookies.fetch_add(1, Ordering::Relaxed);
        }
        answer
    }
}

/// One request on its way.
struct Call {
    inner: Arc<ClientParts>,
    options: Options,
    /// The caller's own.
    settings: CallSettings,
    /// How long its response is kept although caches may not.
    window: Duration,
    /// Both are zero for a write, which is never renewed.
    stale_for: Duration,
    renew_before: Duration,
    key: Vec<u8>,
    /// Which changes it comes after.
    turn: u64,
    readers: shared::For,
    /// Whether it may be sent again although it may have been executed.
    repeatable: bool,
    reads: bool,
    /// Whether it has an `Idempotency-Key`.
    has_key: bool,
    start: Instant,
}

impl Call {
    fn run(
        self,
        send: impl FnOnce() -> Result<Response<Body>, ureq::Error>,
    ) -> Result<Response<Body>, ureq::Error> {
        // One that mustn't be sent waits on. The usual time is no limit that anybody has set.
        let wait = Some(self.options.wait).filter(|wait| self.repeatable || *wait != options::WAIT);
        let own = self.settings.patience().filter(|(time, _)| wait.is_none_or(|wait| *time < wait));
        match self.begin(own.map(|(time, _)| time).or(wait)) {
            Ok(OwnedBegin::Lead(lead)) => {
                let (old, settings) =
                    (lead.stale().filter(|old| old.turn >= self.turn), self.settings);
                let answer = Exchange { lead, call: self }.land(send());
                match old {
                    Some(old) if has_failed(&answer) => old.outcome.give(&settings),
                    _ => answer,
                }
            }
            Ok(OwnedBegin::Shared(given)) => {
                self.tell(EventKind::Shared, 0);
                given.outcome.give(&self.settings)
            }
            Ok(OwnedBegin::Replayed(given)) => {
                self.tell(EventKind::Replayed, 0);
                given.outcome.give(&self.settings)
            }
            Ok(OwnedBegin::Bypass) => send().and_then(|response| self.settings.apply(response)),
            // Asked by a middleware further in, on behalf of the same request; or while the response to one like it is read.
            Err(error) if error.kind() == ErrorKind::WouldDeadlock => {
                send().and_then(|response| self.settings.apply(response))
            }
            Err(error) if error.kind() == ErrorKind::Timeout => {
                self.tell(EventKind::TimedOut, 0);
                match own {
                    Some((_, which)) => Err(ureq::Error::Timeout(which)),
                    None if self.repeatable => {
                        send().and_then(|response| self.settings.apply(response))
                    }
                    None => Err(ureq::Error::Other(error.into())),
                }
            }
            Err(error) => Err(ureq::Error::Other(error.into())),
        }
    }

    fn begin(
        &self,
        limit: Option<Duration>,
    ) -> Result<OwnedBegin<Vec<u8>, Arc<GivenOutcome>>, Error> {
        loop {
            let mut request = self.inner.table.request(&self.key).same_thread();
            if !(self.stale_for.is_zero() && self.renew_before.is_zero()) {
                request = request.stale_for(self.stale_for).renew_before(self.renew_before);
            }
            let beginning = self.inner.beginning.read();
            let begun = request.try_begin();
            drop(beginning);
            let begun = match begun? {
                TryBegin::Lead(lead) => Begin::Lead(lead),
                // Its request is still in progress.
                TryBegin::Replayed(given) if matches!(given.outcome, SentOutcome::Stream(_)) => {
                    Begin::Shared(given)
                }
                TryBegin::Replayed(given) => Begin::Replayed(given),
                TryBegin::Follower(follower) => self.follow(follower, limit)?,
            };
            match begun {
                Begin::Lead(lead) => {
                    let lead = OwnedLead::new(Arc::clone(&self.inner.table), lead.into_parts());
                    return Ok(OwnedBegin::Lead(lead));
                }
                Begin::Shared(given) if given.turn >= self.turn || !self.reads => {
                    return Ok(OwnedBegin::Shared(given));
                }
                Begin::Replayed(given) if given.turn >= self.turn => {
                    return Ok(OwnedBegin::Replayed(given));
                }
                // Something else was written since.
                Begin::Shared(old) | Begin::Replayed(old) => {
                    self.inner.drop_old(&self.key, &old)?;
                }
                Begin::Bypass => return Ok(OwnedBegin::Bypass),
            }
        }
    }

    fn follow<'t>(
        &self,
        mut follower: Follower<'t, Vec<u8>, Arc<GivenOutcome>>,
        limit: Option<Duration>,
    ) -> Result<Begin<'t, Vec<u8>, Arc<GivenOutcome>>, Error> {
        let left = || limit.map_or(Duration::MAX, |it| it.saturating_sub(self.start.elapsed()));
        if self.inner.live.read_on(self.hash()) {
            // This thread may have sent that request, too. To the table, a wait for it would be a deadlock.
            let _ = follower.receiver().recv_timeout(left());
        }
        follower.wait_within(left())
    }

    fn hash(&self) -> u64 {
        self.inner.changes.hash(&self.key)
    }

    fn tell(&self, kind: EventKind, waiters: usize) {
        if let Some(on_event) = &self.inner.on_event {
            let key = Fingerprint::of([&self.key]);
            on_event(&Event { key, kind, took: self.start.elapsed(), waiters });
        }
    }
}

/// Whether the server gave no answer, or one that says to try again later.
fn has_failed(answer: &Result<Response<Body>, ureq::Error>) -> bool {
    let status = match answer {
        Ok(response) => response.status().as_u16(),
        Err(ureq::Error::StatusCode(status)) => *status,
        Err(_) => return true,
    };
    status >= 500 || policy::is_passing(status)
}

impl ClientParts {
    fn options(&self, wish: &Wish) -> Result<Options, ureq::Error> {
        let base = match &wish.profile {
            None => &self.usual,
            Some(name) => self.profiles.get(name).ok_or_else(|| {
                let detail =
                    format!("there is no profile {name}; add it when you build the middleware");
                ureq::Error::Other(Error::new(ErrorKind::Invalid, detail).into())
            })?,
        };
        Ok(wish.over(base))
    }

    /// Another caller may have found it, too, and have begun anew by now: that stays.
    fn drop_old(&self, key: &Vec<u8>, old: &Arc<GivenOutcome>) -> Result<(), Error> {
        self.table.forget_if(key, |kept| Arc::ptr_eq(kept, old)).map(drop)
    }

    /// How long the response to a request that changes something is kept at least.
    fn window(&self, wish: &Wish, reads: bool) -> Duration {
        let may_be_click = !reads && (self.has_mutation_ttl || wish.caller.is_some());
        let least = if may_be_click { self.mutation_ttl } else { Duration::ZERO };
        wish.ttl.map_or(least, |ttl| ttl.min(least))
    }
}

impl fmt::Debug for Coalesce {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Coalesce").field("usual", &self.inner.usual).finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Catches a second payment by a click that has found an old answer.
    #[test]
    fn what_another_click_has_begun_is_not_dropped_with_an_old_answer() {
        let inner = Coalesce::new().inner;
        let key = b"pay".to_vec();
        let old = Arc::new(GivenOutcome { turn: 1, outcome: SentOutcome::lost() });
        let lead = || match inner.table.request(&key).timeout(Duration::ZERO).begin() {
            Ok(Begin::Lead(lead)) => Some(lead),
            _ => None,
        };
        lead().unwrap().complete(old.clone()).unwrap();
        inner.drop_old(&key, &old).unwrap();
        let paying = lead();
        assert!(paying.is_some());
        inner.drop_old(&key, &old).unwrap();
        assert!(lead().is_none());
    }
}
