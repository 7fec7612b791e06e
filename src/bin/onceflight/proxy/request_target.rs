//! Validates and normalizes a request's host and target.

use std::net::Ipv6Addr;

use http::header::HOST;
use http::uri::PathAndQuery;
use http::{HeaderName, HeaderValue, Method, Request, Uri, Version};

use super::headers::FORWARDED_PROTO;
use crate::net::Body;
use crate::server::{Client, MAX_HEAD};

/// Returns whether an HTTP/2 head exceeds the limit. For HTTP/1, the reader enforces the limit by
/// closing the connection. For HTTP/2, the limit is checked here instead, because the connection
/// must stay open for its other requests.
pub fn is_too_long<B>(request: &Request<B>) -> bool {
    let len = |(name, value): (&HeaderName, &HeaderValue)| name.as_str().len() + value.len() + 4;
    request.version() == Version::HTTP_2
        && request.headers().iter().map(len).sum::<usize>() > MAX_HEAD
}

/// Validates the `Host` header (RFC 9112, 3.2), and converts an absolute target to a path and a
/// `Host`. An HTTP/1.0 request without a host gets `default_host`.
pub fn normalize(
    request: &mut Request<Body>,
    client: &Client,
    default_host: &HeaderValue,
) -> Result<(), &'static str> {
    const TARGET: &str = "the request target is neither a path nor an http URL";
    let mut hosts = request.headers().get_all(HOST).iter();
    let has_host = match (hosts.next(), hosts.next()) {
        (Some(_), Some(_)) => return Err("there is more than one Host header"),
        (Some(host), None) if !is_valid_host(host.as_bytes()) => {
            return Err("the Host header is invalid");
        }
        (None, _) if request.version() == Version::HTTP_11 => {
            return Err("the Host header is missing");
        }
        (host, _) => host.is_some(),
    };
    if let Some(authority) = request.uri().authority() {
        // A load balancer that terminates TLS may use cleartext HTTP/2, but still sends the
        // client's `https` scheme.
        let is_offloaded = match request.uri().scheme_str() {
            Some("http") => false,
            Some("https") if client.is_secure => false,
            Some("https") if request.version() == Version::HTTP_2 => true,
            _ => return Err(TARGET),
        };
        if !is_valid_host(authority.as_str().as_bytes()) {
            return Err(TARGET);
        }
        let host = HeaderValue::from_str(authority.as_str()).map_err(|_| TARGET)?;
        let path = path_of(request.uri()).ok_or(TARGET)?;
        request.headers_mut().insert(HOST, host);
        *request.uri_mut() = Uri::from(path);
        if is_offloaded {
            // The backend would otherwise redirect the client to HTTPS forever.
            let https = HeaderValue::from_static("https");
            request.headers_mut().entry(FORWARDED_PROTO).or_insert(https);
        }
    } else if !has_host {
        // The backend gets this host, so keys and coalescing use it too.
        request.headers_mut().insert(HOST, default_host.clone());
    }
    if request.method() == Method::CONNECT || !request.uri().path().starts_with('/') {
        return Err(TARGET);
    }
    Ok(())
}

/// Returns whether the value matches `uri-host [ ":" port ]` (RFC 9110, 7.2 and RFC 3986, 3.2).
fn is_valid_host(value: &[u8]) -> bool {
    let mut rest = value;
    if let Some(literal) = value.strip_prefix(b"[") {
        let Some(end) = literal.iter().position(|byte| *byte == b']') else { return false };
        if !str::from_utf8(&literal[..end]).is_ok_and(|it| it.parse::<Ipv6Addr>().is_ok()) {
            return false;
        }
        rest = &literal[end + 1..];
    } else {
        loop {
            rest = match rest {
                [byte, tail @ ..]
                    if byte.is_ascii_alphanumeric() || b"-._~!$&'()*+,;=".contains(byte) =>
                {
                    tail
                }
                [b'%', a, b, tail @ ..] if a.is_ascii_hexdigit() && b.is_ascii_hexdigit() => tail,
                _ => break,
            };
        }
    }
    match rest {
        [] => true,
        [b':', port @ ..] => port.iter().all(u8::is_ascii_digit),
        _ => false,
    }
}

/// Returns the path and query, which is `/?x=1` for `http://host?x=1`.
fn path_of(uri: &Uri) -> Option<PathAndQuery> {
    match uri.query() {
        Some(query) if !uri.path_and_query()?.as_str().starts_with('/') => {
            format!("/?{query}").parse().ok()
        }
        _ => uri.path_and_query().cloned(),
    }
}
