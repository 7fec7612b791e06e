//! Implements `--observe`, which forwards every request and counts the possible savings.

mod advice;
mod settings;
mod words;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Duration;

use http::request::Parts;
use http::{Request, Response, response};
use onceflight::http::{Idempotency, Keep, Keyed};
use onceflight::layers::CoalesceLayer;
use onceflight::{DedupTable, Fingerprint, Lead, TryBegin};
use parking_lot::Mutex;

use super::backend::BackendClient;
use super::options::ProxyOptions;
use crate::net::Body;
use advice::Advice;

/// The maximum number of distinct routes. Further routes share one entry.
const MAX_ROUTES: usize = 200;

/// The metric's label for each [`Saving`], in the order of the variants.
pub const EVENT_LABELS: [&str; 3] = ["join", "replay", "part"];

/// How deduplication would have saved a backend request, or why it would not have.
#[derive(Clone, Copy)]
enum Saving {
    /// The request would have waited for an identical request.
    Join,
    /// The request would have received a cached response.
    Replay,
    /// A GET could not have joined an earlier GET, because a write to this route came in between.
    SeparatedByWrite,
}

/// The counts of each route, in the order of [`EVENT_LABELS`].
pub type Counts = BTreeMap<String, [u64; EVENT_LABELS.len()]>;

/// Simulates deduplication with tables that store no responses.
pub struct Observation {
    idempotency: Arc<Idempotency>,
    layer: CoalesceLayer,
    window: Duration,
    gets: DedupTable<Fingerprint, ()>,
    /// Like `gets`, except that a write does not prevent a GET from joining an earlier GET.
    without_writes: DedupTable<Fingerprint, ()>,
    keys: DedupTable<Fingerprint, ()>,
    /// The number of successful writes, and the route of the most recent one.
    writes: AtomicU64,
    last_write_route: Mutex<String>,
    advice: Arc<Advice>,
    pub counts: Mutex<Counts>,
}

/// A guard that counts a write when it is dropped.
struct OngoingWrite<'o> {
    observation: &'o Observation,
    /// This is `None` if the request is not a write, or was rejected.
    route: Option<String>,
}

/// A forwarded request. Whether the request could have been deduplicated is known only when its
/// response arrives.
struct ForwardedRequest<'o> {
    observation: &'o Observation,
    request: Parts,
    keyed: Option<Keyed>,
    position: Position<'o>,
    without_writes: Option<Position<'o>>,
}

/// A request's position among identical requests.
enum Position<'o> {
    First(Lead<'o, Fingerprint, ()>),
    /// The request would have waited, or received a cached response.
    Later(Saving),
}

impl Observation {
    pub fn new(
        idempotency: &Arc<Idempotency>,
        layer: CoalesceLayer,
        options: &ProxyOptions,
    ) -> Self {
        Self {
            idempotency: Arc::clone(idempotency),
            layer,
            window: options.window,
            gets: DedupTable::default(),
            without_writes: DedupTable::default(),
            keys: DedupTable::builder().completed_ttl(options.ttl()).build(),
            writes: AtomicU64::new(0),
            last_write_route: Mutex::default(),
            advice: Arc::new(Advice::new(options.caller_cookie.clone())),
            counts: Mutex::default(),
        }
    }

    /// Forwards a request, and records it and its response.
    pub async fn pass(
        &self,
        backend: &Arc<BackendClient>,
        request: Request<Body>,
    ) -> Response<Body> {
        let (head, body) = request.into_parts();
        let rules = self.layer.identity_now();
        let request_head = head.clone();
        let is_write = rules.is_write(&head.method, &head.uri);
        let mut write = OngoingWrite { observation: self, route: is_write.then(|| route(&head)) };
        let seen = self.observe(&head, !http_body::Body::is_end_stream(&body));
        let visit = self.advice.observe(&rules, &head);
        let (head, body) = backend.respond(Request::from_parts(head, body)).await.into_parts();
        write.route.take_if(|_| head.status.is_client_error());
        drop(write);
        if let Some(seen) = seen {
            seen.settle(&head);
        }
        let body = match visit.end(&rules, &request_head, &head) {
            Some(page) => page.collect(body),
            None => body,
        };
        Response::from_parts(head, body)
    }

    /// Returns a file for `--config` with settings that would save more backend requests.
    pub fn settings(&self) -> String {
        let observed = self.counts.lock().clone();
        let blocking_writes = observed
            .into_iter()
            .map(|(route, counts)| (route, counts[Saving::SeparatedByWrite as usize]));
        let blocking_writes =
            blocking_writes.filter(|(route, count)| *count > 0 && route.contains(' '));
        self.advice.settings(&blocking_writes.collect::<Vec<_>>())
    }

    /// Registers a request if the proxy would deduplicate it.
    fn observe(&self, request: &Parts, has_body: bool) -> Option<ForwardedRequest<'_>> {
        let request = Request::from_parts(request.clone(), []);
        // Requests that the proxy would reject are not counted.
        let keyed = self.idempotency.identify(&request).ok()?;
        let record =
            keyed.as_ref().map(|it| self.idempotency.records_of(&it.key, &request).remove(0));
        let (request, _) = request.into_parts();
        let rules = self.layer.identity_now();
        let (position, without_writes) = if let Some(record) = record {
            (Position::register(&self.keys, Fingerprint::of([record.scope(), record.key()]))?, None)
        } else if rules.coalesces(&request.method) && !has_body {
            let writes = if request.method.is_safe() { self.writes.load(Relaxed) } else { 0 };
            let key = rules.key(&request, b"");
            let name = Fingerprint::of([&key.as_bytes()[..], &writes.to_le_bytes()]);
            (Position::register(&self.gets, name)?, Position::register(&self.without_writes, key))
        } else {
            return None;
        };
        Some(ForwardedRequest { observation: self, request, keyed, position, without_writes })
    }

    fn count(&self, route: String, saving: Saving) {
        let mut observed = self.counts.lock();
        let has_capacity = observed.len() < MAX_ROUTES || observed.contains_key(&route);
        let route = if has_capacity { route } else { "others".into() };
        observed.entry(route).or_default()[saving as usize] += 1;
    }
}

impl<'o> Position<'o> {
    fn register(table: &'o DedupTable<Fingerprint, ()>, name: Fingerprint) -> Option<Self> {
        Some(match table.try_begin(&name).ok()? {
            TryBegin::Lead(lead) => Self::First(lead),
            TryBegin::Follower(_) => Self::Later(Saving::Join),
            TryBegin::Replayed(()) => Self::Later(Saving::Replay),
        })
    }
}

impl Drop for OngoingWrite<'_> {
    fn drop(&mut self) {
        if let Some(route) = self.route.take() {
            *self.observation.last_write_route.lock() = route;
            self.observation.writes.fetch_add(1, Relaxed);
        }
    }
}

impl ForwardedRequest<'_> {
    /// Records the response. If the response could be replayed, later identical requests are
    /// counted as replays.
    fn settle(self, response: &response::Parts) {
        let Self { observation, request, keyed, position, without_writes } = self;
        let is_keyed = keyed.is_some();
        let fresh = observation.layer.identity_now().shares_for(&request, response);
        let is_kept = keyed.is_some_and(|keyed| {
            let response = Response::from_parts(response.clone(), []);
            observation.idempotency.keep_of(&keyed, &response) == Keep::Response
        });
        match (without_writes, &position) {
            (Some(Position::First(lead)), _) => drop(lead.cancel()),
            (Some(Position::Later(_)), Position::First(_)) if fresh.is_some() => {
                let route = observation.last_write_route.lock().clone();
                observation.count(route, Saving::SeparatedByWrite);
            }
            _ => {}
        }
        // A lead without a lease cannot be superseded, so the result is ignored.
        let _ = match position {
            Position::First(lead) if is_keyed && is_kept => lead.complete(()).is_ok(),
            Position::First(lead) => match fresh {
                Some(time) if !is_keyed => {
                    lead.complete_for((), time.min(observation.window)).is_ok()
                }
                _ => lead.cancel().is_ok(),
            },
            Position::Later(saving) => {
                if is_keyed || fresh.is_some() {
                    observation.count(route(&request), saving);
                }
                true
            }
        };
    }
}

/// Returns the method and the path. Segments with a digit are probably IDs, and become `*`.
fn route(request: &Parts) -> String {
    let has_digit = |part: &str| part.bytes().any(|byte| byte.is_ascii_digit());
    let parts = request.uri.path().split('/');
    let parts: Vec<_> = parts.map(|part| if has_digit(part) { "*" } else { part }).collect();
    format!("{} {}", request.method, parts.join("/"))
}
