//! `--observe`: every request is passed on as it is, and what could have been spared is counted.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Duration;

use http::request::Parts;
use http::{Request, Response, StatusCode, response};
use onceflight::http::{Idempotency, Keep, Keyed};
use onceflight::layers::CoalesceLayer;
use onceflight::{DedupTable, Fingerprint, Lead, TryBegin};
use parking_lot::Mutex;

use super::advice::Advice;
use super::backend::Backend;
use super::download::Download;
use super::metrics::Metrics;
use super::options::ProxyOptions;
use crate::server::Upload;

/// Routes that are told apart; what comes later is counted as one.
const ROUTES: usize = 200;

/// What a request would have done, or a write. `metrics::WOULD` has their names.
const JOIN: usize = 0;
const REPLAY: usize = 1;
const PART: usize = 2;

/// Tables in which nothing is kept but that there was something.
pub struct Observed {
    idempotency: Arc<Idempotency>,
    layer: CoalesceLayer,
    window: Duration,
    gets: DedupTable<Fingerprint, ()>,
    /// The same, if writes didn't matter.
    without_writes: DedupTable<Fingerprint, ()>,
    keys: DedupTable<Fingerprint, ()>,
    /// How many have succeeded, and the route of the latest one.
    writes: AtomicU64,
    written: Mutex<String>,
    advice: Arc<Advice>,
    metrics: Arc<Metrics>,
}

/// A write, which counts when it is dropped.
struct OngoingWrite<'o> {
    observed: &'o Observed,
    /// `None`: it was refused.
    route: Option<String>,
}

/// A request that was passed on. Only its response shows whether others may have it.
struct PassedRequest<'o> {
    observed: &'o Observed,
    request: Parts,
    keyed: Option<Keyed>,
    place: Place<'o>,
    without_writes: Option<Place<'o>>,
}

/// Among those that are the same.
enum Place<'o> {
    First(Lead<'o, Fingerprint, ()>),
    /// It would have waited, or got a response that was kept.
    Later(usize),
}

impl Observed {
    pub fn new(
        idempotency: &Arc<Idempotency>,
        layer: CoalesceLayer,
        options: &ProxyOptions,
        metrics: Arc<Metrics>,
    ) -> Self {
        Self {
            idempotency: Arc::clone(idempotency),
            layer,
            window: options.window,
            gets: DedupTable::default(),
            without_writes: DedupTable::default(),
            keys: DedupTable::builder().completed_ttl(options.ttl).build(),
            writes: AtomicU64::new(0),
            written: Mutex::default(),
            advice: Arc::new(Advice::new(options.caller_cookie.clone())),
            metrics,
        }
    }

    /// Passes a request on, and notes what it and its response show.
    pub async fn pass(&self, backend: &Backend, request: Request<Upload>) -> Response<Download> {
        let (head, body) = request.into_parts();
        let (rules, asked) = (self.layer.identity_now(), head.clone());
        let write = self.write(&head);
        let seen = self.see(&head, !http_body::Body::is_end_stream(&body));
        let visit = self.advice.see(&rules, &head);
        let (head, mut body) = backend.answer(Request::from_parts(head, body)).await.into_parts();
        if let Some(write) = write {
            write.end(head.status);
        }
        if let Some(seen) = seen {
            seen.settle(&head);
        }
        body.tap(visit.end(&rules, &asked, &head));
        Response::from_parts(head, body)
    }

    /// The settings that would spare the backend more, as a file for `--config`.
    pub fn settings(&self) -> String {
        let observed = self.metrics.observed.lock().clone();
        let parted = observed.into_iter().map(|(route, counts)| (route, counts[PART]));
        let parted = parted.filter(|(route, count)| *count > 0 && route.contains(' '));
        self.advice.report(&parted.collect::<Vec<_>>())
    }

    /// Finds a request's place, if the proxy would do something about it.
    fn see(&self, request: &Parts, has_body: bool) -> Option<PassedRequest<'_>> {
        let request = Request::from_parts(request.clone(), []);
        // What the proxy would refuse isn't counted.
        let keyed = self.idempotency.identify(&request).ok()?;
        let record =
            keyed.as_ref().map(|it| self.idempotency.records_of(&it.key, &request).remove(0));
        let (request, _) = request.into_parts();
        let rules = self.layer.identity_now();
        let (place, without_writes) = if let Some(record) = record {
            (Place::of(&self.keys, Fingerprint::of([record.scope(), record.key()]))?, None)
        } else if rules.coalesces(&request.method) && !has_body {
            let writes = if request.method.is_safe() { self.writes.load(Relaxed) } else { 0 };
            let key = rules.key(&request, b"");
            let name = Fingerprint::of([&key.as_bytes()[..], &writes.to_le_bytes()]);
            (Place::of(&self.gets, name)?, Place::of(&self.without_writes, key))
        } else {
            return None;
        };
        Some(PassedRequest { observed: self, request, keyed, place, without_writes })
    }

    /// Hold it until the request is answered.
    fn write(&self, request: &Parts) -> Option<OngoingWrite<'_>> {
        let is_write = self.layer.identity_now().is_write(&request.method, &request.uri);
        is_write.then(|| OngoingWrite { observed: self, route: Some(route(request)) })
    }

    fn count(&self, route: String, would: usize) {
        let mut observed = self.metrics.observed.lock();
        let route = if observed.len() >= ROUTES && !observed.contains_key(&route) {
            "others".into()
        } else {
            route
        };
        observed.entry(route).or_default()[would] += 1;
    }
}

impl<'o> Place<'o> {
    fn of(table: &'o DedupTable<Fingerprint, ()>, name: Fingerprint) -> Option<Self> {
        Some(match table.try_begin(&name).ok()? {
            TryBegin::Lead(lead) => Self::First(lead),
            TryBegin::Follower(_) => Self::Later(JOIN),
            TryBegin::Replayed(()) => Self::Later(REPLAY),
        })
    }
}

impl OngoingWrite<'_> {
    fn end(mut self, status: StatusCode) {
        self.route.take_if(|_| status.is_client_error());
    }
}

impl Drop for OngoingWrite<'_> {
    fn drop(&mut self) {
        if let Some(route) = self.route.take() {
            *self.observed.written.lock() = route;
            self.observed.writes.fetch_add(1, Relaxed);
        }
    }
}

impl PassedRequest<'_> {
    /// Its response is there. What may be replayed counts from here on.
    fn settle(self, response: &response::Parts) {
        let Self { observed, request, keyed, place, without_writes } = self;
        let is_keyed = keyed.is_some();
        let fresh = observed.layer.identity_now().shares_for(&request, response);
        let is_kept = keyed.is_some_and(|keyed| {
            let response = Response::from_parts(response.clone(), []);
            observed.idempotency.keep_of(&keyed, &response) == Keep::Response
        });
        match (without_writes, &place) {
            (Some(Place::First(lead)), _) => drop(lead.cancel()),
            (Some(Place::Later(_)), Place::First(_)) if fresh.is_some() => {
                let route = observed.written.lock().clone();
                observed.count(route, PART);
            }
            _ => {}
        }
        // Nobody overtakes a lead that has no lease.
        let _ = match place {
            Place::First(lead) if is_keyed && is_kept => lead.complete(()).is_ok(),
            Place::First(lead) => match fresh {
                Some(time) if !is_keyed => lead.complete_for((), time.min(observed.window)).is_ok(),
                _ => lead.cancel().is_ok(),
            },
            Place::Later(would) => {
                if is_keyed || fresh.is_some() {
                    observed.count(route(&request), would);
                }
                true
            }
        };
    }
}

/// The method and the path, with `*` for each part that has a digit: identifiers.
fn route(request: &Parts) -> String {
    let names = |part: &str| part.bytes().any(|byte| byte.is_ascii_digit());
    let parts = request.uri.path().split('/');
    let parts: Vec<_> = parts.map(|part| if names(part) { "*" } else { part }).collect();
    format!("{} {}", request.method, parts.join("/"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn identifiers_are_no_routes_of_their_own() {
        for (path, name) in [
            ("/orders/17/items?page=2", "GET /orders/*/items"),
            ("/users/4f2c81-a/", "GET /users/*/"),
            ("/", "GET /"),
        ] {
            let (request, ()) = http::Request::get(path).body(()).unwrap().into_parts();
            assert_eq!(route(&request), name);
        }
    }
}
