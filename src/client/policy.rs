//! What may be sent again, and which headers count.
//!
//! `python/onceflight/_client/policy.py` has the same rules for Python, and `tests/vectors/clients.txt` holds both to them.

use ureq::http::header::RETRY_AFTER;
use ureq::http::request::Parts;
use ureq::http::{HeaderMap, HeaderName, Method};

pub(super) const HEADER: HeaderName = HeaderName::from_static("idempotency-key");

/// They number or trace a request, and say nothing of what it asks for.
const TRACES: [&str; 16] = [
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
const FAMILIES: [&str; 2] = ["x-b3-", "x-datadog-"];

pub(super) fn is_trace(name: &HeaderName) -> bool {
    let name = name.as_str();
    TRACES.contains(&name) || FAMILIES.iter().any(|family| name.starts_with(family))
}

/// Whether a request changes nothing. GraphQL sends its queries by POST, and says what is none.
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

/// Whether a request may be sent again although it may have been executed.
pub(super) fn is_repeatable(method: &Method, headers: &HeaderMap) -> bool {
    !matches!(*method, Method::POST | Method::PATCH) || headers.contains_key(HEADER)
}

/// Whether another attempt may get a better answer. A 500 is an answer: the server did something. So is a 409, unless it
/// [says](is_in_progress) something else.
pub(super) fn is_passing(status: u16) -> bool {
    matches!(status, 408 | 425 | 429 | 502 | 503 | 504)
}

/// Whether a 409 is about an earlier attempt that still runs, and not about the operation.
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
