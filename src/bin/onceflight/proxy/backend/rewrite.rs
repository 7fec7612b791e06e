//! Rewrites request heads for the backend, and response heads for the client.
//!
//! Two changes happen earlier: `prepare` in `handler.rs` removes headers, and the idempotency layer
//! sets `Accept-Encoding: identity` for a request with a key.

use http::header::{CONTENT_LENGTH, HOST, LOCATION, TE, UPGRADE};
use http::{
    HeaderMap, HeaderName, HeaderValue, Method, Response, StatusCode, Uri, Version, request,
    response,
};
use hyper::ext::ReasonPhrase;
use onceflight::http::Execution;
use onceflight::layers::internal;

use super::{Backend, Exchange, Failure, PREFLIGHT_TIMEOUT, Requester};
use crate::proxy::headers::{is_grpc, remove_hop_by_hop, set_upgrade};

/// The headers that describe an execution to the backend. With the fencing token, the backend can
/// reject writes from earlier executions of the same key. The attempt number shows whether an
/// earlier execution was lost.
const FENCE: HeaderName = HeaderName::from_static("onceflight-fence");
pub const ATTEMPT: HeaderName = HeaderName::from_static(internal::ATTEMPT);

/// The header that preserves a custom reason phrase in a stored response, because the store does
/// not keep the phrase. The value is the status code followed by the phrase.
const REASON: HeaderName = HeaderName::from_static("onceflight-reason");

/// Rewrites a request head for the backend. `is_empty` is set if there is no body.
pub(super) fn request(backend: &Backend, head: &mut request::Parts, is_empty: bool) -> Exchange {
    let requester = head.extensions.remove::<Requester>();
    let execution = head.extensions.remove::<Execution>();
    let headers = &mut head.headers;
    let upgrades = headers.contains_key(UPGRADE);
    let is_grpc_call = head.version == Version::HTTP_2 && is_grpc(headers);
    head.version = Version::HTTP_11;
    if !backend.prefix.is_empty()
        && let Ok(uri) = Uri::try_from(format!("{}{}", backend.prefix, head.uri))
    {
        head.uri = uri;
    }
    // Many servers reject these methods without a `Content-Length`.
    if is_empty && [Method::POST, Method::PUT, Method::PATCH].contains(&head.method) {
        headers.insert(CONTENT_LENGTH, HeaderValue::from_static("0"));
    }
    if let Some(execution) = &execution {
        headers.insert(FENCE, execution.fence.into());
        headers.insert(ATTEMPT, execution.attempt.into());
    } else {
        headers.remove(FENCE);
        headers.remove(ATTEMPT);
    }
    if let Some(requester) = &requester {
        backend.hop_headers.add(headers, &requester.client);
        if requester.takes_trailers {
            headers.insert(TE, HeaderValue::from_static("trailers"));
        }
    }
    if let Some(host) = &backend.host {
        headers.insert(HOST, host.clone());
    }
    let rewrites = backend.host.is_some() || !backend.prefix.is_empty();
    Exchange {
        is_execution: execution.is_some(),
        is_http2: is_grpc_call || backend.is_http2 && !upgrades,
        upgrades,
        idle_timeout: if requester.is_some() {
            backend.idle_timeout
        } else {
            backend.idle_timeout.min(PREFLIGHT_TIMEOUT)
        },
        host: if rewrites { headers.get(HOST).cloned() } else { None },
        requester,
    }
}

/// Rewrites a response head for the client.
pub(super) fn response(
    backend: &Backend,
    head: &mut response::Parts,
    exchange: &Exchange,
) -> Result<(), Failure> {
    // The client's connection stays persistent even if the backend uses HTTP/1.0.
    head.version = Version::HTTP_11;
    let switches = head.status == StatusCode::SWITCHING_PROTOCOLS;
    if switches && !exchange.upgrades {
        return Err(Failure::Broken(
            "the backend switched protocols without an upgrade request".into(),
        ));
    }
    let protocol = head.headers.get(UPGRADE).filter(|_| switches).cloned();
    remove_hop_by_hop(&mut head.headers);
    if let Some(host) = &exchange.host {
        rewrite_location(&mut head.headers, host, backend);
    }
    if exchange.is_execution
        && let Some(reason) = head.extensions.remove::<ReasonPhrase>()
        && let line = [head.status.as_str().as_bytes(), b" ", reason.as_bytes()].concat()
        && let Ok(line) = HeaderValue::from_bytes(&line)
    {
        head.headers.insert(REASON, line);
    }
    if let Some(protocol) = protocol {
        set_upgrade(&mut head.headers, protocol);
    }
    Ok(())
}

/// Restores the reason phrase from its header, unless the layers have changed the status.
pub fn restore_reason<B>(response: &mut Response<B>) {
    if let Some(line) = response.headers_mut().remove(REASON)
        && let Some(rest) = line.as_bytes().strip_prefix(response.status().as_str().as_bytes())
        && let Some(Ok(reason)) = rest.strip_prefix(b" ").map(ReasonPhrase::try_from)
    {
        response.extensions_mut().insert(reason);
    }
}

/// Makes a redirect point to the proxy if it points to the backend. The path prefix is removed from
/// the target. With `--backend-host`, the host is removed too, because clients do not use that host
/// name.
fn rewrite_location(headers: &mut HeaderMap, host: &HeaderValue, backend: &Backend) {
    let rewritten = headers.get(LOCATION).and_then(|target| {
        let target = target.to_str().ok()?;
        let rest = target.strip_prefix("http://").or_else(|| target.strip_prefix("https://"));
        let path = match rest {
            Some(rest) => rest.strip_prefix(host.to_str().ok()?)?,
            None => target,
        };
        let below = path
            .strip_prefix(&backend.prefix)
            .filter(|rest| rest.is_empty() || rest.starts_with(['/', '?', '#']))
            .unwrap_or(path);
        // A leading `//` would be parsed as a host.
        if !path.starts_with('/') || path.starts_with("//") || below.starts_with("//") {
            return None;
        }
        let server = if backend.host.is_some() { "" } else { &target[..target.len() - path.len()] };
        let slash = if below.starts_with('/') { "" } else { "/" };
        HeaderValue::try_from(format!("{server}{slash}{below}")).ok()
    });
    if let Some(rewritten) = rewritten {
        headers.insert(LOCATION, rewritten);
    }
}
