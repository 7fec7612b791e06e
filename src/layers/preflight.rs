//! Builds CORS preflight requests, and applies their responses.

use http::header::{
    ACCESS_CONTROL_ALLOW_CREDENTIALS, ACCESS_CONTROL_ALLOW_ORIGIN, ACCESS_CONTROL_EXPOSE_HEADERS,
    ACCESS_CONTROL_REQUEST_HEADERS, ACCESS_CONTROL_REQUEST_METHOD, AUTHORIZATION, CONTENT_TYPE,
    HOST, ORIGIN, VARY,
};
use http::uri::Authority;
use http::{HeaderMap, HeaderValue, Method, Request, Response};

/// Returns the preflight request that a browser would send before this cross-origin request.
/// Returns `None` for a same-origin request, which may read every response.
pub fn preflight<B>(request: &Request<B>) -> Option<Request<()>> {
    let headers = request.headers();
    let origin = headers.get(ORIGIN)?;
    if request.method() == Method::OPTIONS || is_same_origin(request, origin) {
        return None;
    }
    let mut preflight = Request::new(());
    *preflight.method_mut() = Method::OPTIONS;
    *preflight.uri_mut() = request.uri().clone();
    *preflight.version_mut() = request.version();
    let preflight_headers = preflight.headers_mut();
    preflight_headers.insert(ORIGIN, origin.clone());
    if let Some(host) = headers.get(HOST) {
        preflight_headers.insert(HOST, host.clone());
    }
    let method = HeaderValue::from_str(request.method().as_str()).ok()?;
    preflight_headers.insert(ACCESS_CONTROL_REQUEST_METHOD, method);
    // The key's header is omitted, because the application may not know it.
    let requested = [AUTHORIZATION, CONTENT_TYPE];
    let requested: Vec<_> = requested.iter().filter(|name| headers.contains_key(*name)).collect();
    let requested = requested.iter().map(|name| name.as_str()).collect::<Vec<_>>().join(",");
    if !requested.is_empty() {
        preflight_headers
            .insert(ACCESS_CONTROL_REQUEST_HEADERS, HeaderValue::from_str(&requested).ok()?);
    }
    Some(preflight)
}

/// Returns whether `origin` names the request's own host.
fn is_same_origin<B>(request: &Request<B>, origin: &HeaderValue) -> bool {
    let host = request.headers().get(HOST).and_then(|host| host.to_str().ok());
    let host = host.or_else(|| request.uri().authority().map(Authority::as_str));
    let Some((scheme, authority)) = origin.to_str().ok().and_then(|it| it.split_once("://")) else {
        return false;
    };
    let port = if scheme == "https" { ":443" } else { ":80" };
    host.is_some_and(|host| host.strip_suffix(port).unwrap_or(host).eq_ignore_ascii_case(authority))
}

/// Copies the CORS headers of a successful preflight response to `headers`.
pub fn grant<B>(upstream: &Response<B>, headers: &mut HeaderMap) {
    if !upstream.status().is_success() {
        return;
    }
    for name in [
        ACCESS_CONTROL_ALLOW_ORIGIN,
        ACCESS_CONTROL_ALLOW_CREDENTIALS,
        ACCESS_CONTROL_EXPOSE_HEADERS,
    ] {
        if let Some(value) = upstream.headers().get(&name) {
            headers.insert(name, value.clone());
        }
    }
    headers.append(VARY, HeaderValue::from_static("Origin"));
}
