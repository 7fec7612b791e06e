//! Logs and counts each request.

use std::any::Any;
use std::time::Instant;

use http::{Extensions, Method, Response, Uri};
use onceflight::http::Problem;
use onceflight::store::{MemoryStore, RecordKey};
use onceflight::{Error, ErrorKind};

use super::metrics::{CoreCounts, Role};
use super::{Proxy, problem};
use crate::operate::names;
use crate::server::{Client, Reply};

/// Derives the role from a response's extensions, and reports errors and rejections. Only a
/// `Problem` from the layers is a rejection. A backend `Failure` keeps the role of its request,
/// even if nothing was sent.
pub fn role(proxy: &Proxy, counts: &CoreCounts, extensions: &Extensions) -> Role {
    let error = extensions.get::<Error>();
    let rejection = extensions.get::<Problem>();
    let overloaded = || log::warn!("a request with a key was rejected: {}", problem::limit(error));
    match error.map(|error| (error.kind(), error)) {
        Some((ErrorKind::Store, error)) => {
            counts.store_errors.add();
            log::error!("{error}");
        }
        Some((ErrorKind::Stale, error)) => log::warn!("an execution was superseded: {error}"),
        Some((ErrorKind::Invalid, error)) => log::warn!("{error}"),
        Some((ErrorKind::Overloaded, _)) => overloaded(),
        None if rejection == Some(&Problem::Overloaded) => overloaded(),
        _ => {}
    }
    if let Some(rejection) = rejection {
        *proxy.metrics.problems.lock().entry(rejection.name()).or_default() += 1;
        return Role::Refused;
    }
    match extensions.get::<onceflight::Role>() {
        Some(onceflight::Role::Led) => Role::Led,
        Some(onceflight::Role::Shared) => Role::Shared,
        Some(onceflight::Role::Replayed) => Role::Replayed,
        _ => Role::Alone,
    }
}

/// Reports the response to a valid request.
pub fn request(
    proxy: &Proxy,
    client: &Client,
    (method, uri): (&Method, &Uri),
    (role, response): (Role, &Response<Reply>),
    began: Instant,
) {
    if matches!(role, Role::Shared | Role::Replayed) {
        // The query is omitted because it may contain secrets.
        proxy.metrics.top_requests.count(&format!("{method} {}", uri.path()));
    }
    if let Some(key) = response.extensions().get::<RecordKey>() {
        let remedy = if (&**proxy.table().store() as &dyn Any).is::<MemoryStore>() {
            "Restarting the proxy releases the key. In any other store, `onceflight evict` releases it"
                .into()
        } else {
            format!(
                "If it wasn't, release the key: onceflight evict --store URL {}",
                names::options(key)
            )
        };
        log::warn!(
            "{method} {} was rejected with 409: it is unknown whether an earlier request with its \
             key was executed. {remedy}",
            uri.path()
        );
    }
    log::debug!(
        status = response.status().as_u16(),
        ms = (began.elapsed().as_secs_f64() * 1e6).round() / 1e3,
        role = role.name(),
        client = client.address.to_string().as_str();
        "{method} {uri}"
    );
}
