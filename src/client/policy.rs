//! Rules for which requests may be retried and which headers identify a request.
//!
//! `python/onceflight/_client/policy.py` implements the same rules. Both are tested against
//! `tests/vectors/clients.txt`.

use ureq::http::header::RETRY_AFTER;
use ureq::http::request::Parts;
use ureq::http::{HeaderMap, HeaderName, Method};

pub(super) const IDEMPOTENCY_KEY: HeaderName = HeaderName::from_static("idempotency-key");

/// The headers that carry credentials. `src/http/credentials.rs` has the same list for servers.
pub(super) const CREDENTIAL_HEADERS: [&str; 28] = [
    "authorization",
    "api-key",
    "x-api-key",
    "x-token",
    "x-auth-token",
    "x-access-token",
    "apikey",
    "cf-access-authenticated-user-email",
    "ocp-apim-subscription-key",
    "private-token",
    "remote-email",
    "remote-user",
    "tailscale-user-login",
    "x-amzn-oidc-identity",
    "x-auth-request-email",
    "x-auth-request-user",
    "x-authentik-uid",
    "x-consumer-id",
    "x-forwarded-email",
    "x-forwarded-user",
    "x-goog-api-key",
    "x-goog-authenticated-user-id",
    "x-ms-client-principal-id",
    "x-remote-user",
    "x-user",
    "x-user-email",
    "x-user-id",
    "x-webauth-user",
];

/// Request-ID and tracing headers, which do not affect a request's meaning.
const TRACE_HEADERS: [&str; 16] = [
    "b3",
    "baggage",
    "correlation-id",
    "newrelic",
    "request-id",
    "sentry-trace",
    "traceparent",
    "tracestate",
    "uber-trace-id",
    "x-amzn-trace-id",
    "x-client-request-id",
    "x-cloud-trace-context",
    "x-correlation-id",
    "x-ms-client-request-id",
    "x-request-id",
    "x-trace-id",
];
const TRACE_PREFIXES: [&str; 2] = ["x-b3-", "x-datadog-"];

pub(super) fn is_trace(name: &HeaderName) -> bool {
    let name = name.as_str();
    TRACE_HEADERS.contains(&name) || TRACE_PREFIXES.iter().any(|prefix| name.starts_with(prefix))
}

/// Returns `true` if the request has no side effects. GraphQL sends queries by POST, so the body of
/// a POST to a GraphQL path is inspected.
pub(super) fn reads(parts: &Parts, body: &[u8]) -> bool {
    let Parts { method, uri, .. } = parts;
    if method == Method::POST && uri.path().to_lowercase().contains("graphql") {
        return is_query(&String::from_utf8_lossy(body)).unwrap_or_default();
    }
    is_safe(method)
}

pub(super) fn is_safe(method: &Method) -> bool {
    method.is_safe() || matches!(method.as_str(), "QUERY" | "PROPFIND" | "REPORT" | "SEARCH")
}

fn is_query(body: &str) -> Option<bool> {
    let (_, query) = body.split_once("\"query\"")?;
    let mut query = query.trim_start().strip_prefix(':')?.trim_start().strip_prefix('"')?;
    while let Some(rest) = ["\\n", "\\r", "\\t", " "].iter().find_map(|it| query.strip_prefix(it)) {
        query = rest;
    }
    let reads = ["{", "query", "subscription"].iter().any(|start| query.starts_with(start));
    Some(reads && !body.contains("mutation"))
}

/// Returns `true` if the request is safe to send again even if it may have been executed.
pub(super) fn is_repeatable(method: &Method, headers: &HeaderMap) -> bool {
    !matches!(*method, Method::POST | Method::PATCH) || headers.contains_key(IDEMPOTENCY_KEY)
}

/// Returns `true` if the status is retryable. 500 is final, because the server may have done part
/// of the work. 409 is final unless [`is_in_progress`] holds.
pub(super) fn is_retryable(status: u16) -> bool {
    matches!(status, 408 | 425 | 429 | 502 | 503 | 504)
}

/// Returns `true` if a 409 reports an earlier attempt that is still running, rather than a conflict
/// with the operation itself.
pub(super) fn is_in_progress(headers: &HeaderMap, body: &[u8]) -> bool {
    let body = String::from_utf8_lossy(body).to_lowercase();
    let has = |words: &[&str]| words.iter().any(|word| body.contains(word));
    if has(&["outcome-unknown\"", "response-not-kept\""]) {
        return false;
    }
    headers.contains_key(RETRY_AFTER)
        || has(&["in-progress\""])
        || has(&["idempotency"])
            && has(&["in progress", "in_progress", "in use", "in_use", "outstanding"])
}
