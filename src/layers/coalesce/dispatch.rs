//! Dispatches a request without an idempotency key. The request starts a *fetch* (a call to the
//! inner service), joins another request's fetch, or bypasses coalescing.
//!
//! [`join_or_send`] is the main loop, with one iteration per retry. `mod.rs` defines the terms, and
//! has a table that says when a request retries.

use std::sync::Arc;
use std::time::Duration;

use ::http::Request;
use ::http::request::Parts;
use bytes::Bytes;

use super::explain;
use super::fetch::HeadOutcome;
use super::identity::Identity;
use super::miss::Miss;
use super::registry::Registry;
use super::responses::{ResponseResult, error, own, shared, with_role};
use super::search::Page;
use super::waiter::{Waited, Waiter};
use crate::layers::body::{Collected, read_limited};
use crate::layers::inner::Inner;
use crate::layers::memory::Reservation;
use crate::layers::{Body, HttpBody, Step};
use crate::table::{Begin, Role};

/// Responds to a request that may be coalesced. Every waiting request holds this future, so the
/// future is kept small: it stores the request only once, and the futures for rare cases are boxed.
pub(super) fn respond<S: Inner<B>, B: HttpBody>(
    registry: Arc<Registry>,
    identity: Arc<Identity>,
    inner: S,
    request: Request<B>,
) -> impl Future<Output = ResponseResult<S::Reply, S::Error>> {
    let (head, body) = request.into_parts();
    let head = Box::new(head);
    let body = (!body.is_end_stream()).then(|| Box::new(body));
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
                registry.address_advice.on_send(reader.fetch(), &registry.hints);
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
