//! Problem documents (RFC 9457) that the layers cannot generate: backend failures, and remedies
//! that involve the proxy's flags.

use std::any::Any;

use bytes::Bytes;
use http::header::{ACCEPT, CONTENT_LENGTH, CONTENT_TYPE};
use http::{HeaderMap, HeaderValue, Response, StatusCode};
use onceflight::Error;
use onceflight::http::{Idempotency, Problem};
use onceflight::store::MemoryStore;

use crate::server::Reply;

/// The remedy for a key whose outcome is unknown.
pub const REMEDY: &str = "`onceflight evict` releases a key, unless it is in memory. With --take-over, the proxy \
     executes such requests again";

/// The library's name for the size limit of a SQLite file.
const SIZE_LIMIT: &str = "max_completed_bytes";

/// Describes the limit that rejected a request. A table always attaches an error to its rejections,
/// so a rejection without an error comes from the memory budget.
pub fn limit(error: Option<&Error>) -> String {
    match error {
        Some(error) => error
            .to_string()
            .replace("max_in_flight", "--max-in-flight")
            .replace(SIZE_LIMIT, "--max-kept"),
        None => "the bodies in flight have reached --max-body-memory".into(),
    }
}

const DOCUMENT: &str = "application/problem+json";

/// Builds a problem document. `name` is the last part of the document's `type`, and must not change
/// between releases.
fn document(status: StatusCode, name: &str, title: &str, detail: &str) -> Bytes {
    let document = serde_json::json!({
        "type": format!("urn:onceflight:problem:{name}"),
        "title": title,
        "status": status.as_u16(),
        "detail": detail,
    });
    document.to_string().into()
}

/// A problem that the proxy itself reports for a request with a key.
#[derive(Clone, Copy)]
pub enum ProxyProblem {
    RequestInvalid,
    Overloaded,
    BackendUnreachable,
    NoResponse,
    InProgress,
}

/// A response extension that selects the HTML page for browsers.
#[derive(Clone)]
struct BrowserPage(Problem);

impl ProxyProblem {
    pub fn response<B: From<Bytes>>(self, status: StatusCode, why: &str) -> Response<B> {
        let (name, title, page_problem) = match self {
            Self::RequestInvalid => {
                ("request-invalid", "The request is invalid", Problem::RequestIncomplete)
            }
            Self::Overloaded => {
                ("overloaded", "Too many requests are in progress", Problem::Overloaded)
            }
            Self::BackendUnreachable => {
                ("backend-unreachable", "The backend can't be reached", Problem::Unavailable)
            }
            Self::NoResponse => {
                ("no-response", "There is no response to the request", Problem::NoResponse(status))
            }
            Self::InProgress => (
                "in-progress",
                "A request with this Idempotency-Key is in progress",
                Problem::InProgress,
            ),
        };
        let detail = match self {
            Self::RequestInvalid => format!("This request wasn't executed: {why}."),
            Self::Overloaded | Self::BackendUnreachable => format!(
                "This request didn't reach the backend. Send it again later, with the same key. For the proxy's operator: {why}."
            ),
            Self::NoResponse => format!(
                "The request may have been executed. Send it again with the same key to find out. For the proxy's operator: {why}."
            ),
            Self::InProgress => format!(
                "{why}. To get its response, send the request again later, with the same key."
            ),
        };
        let mut response = Response::new(document(status, name, title, &detail).into());
        *response.status_mut() = status;
        response.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static(DOCUMENT));
        response.headers_mut().insert("onceflight-problem", HeaderValue::from_static(name));
        response.extensions_mut().insert(BrowserPage(page_problem));
        response
    }
}

/// If `Accept` prefers HTML, replaces the proxy's own problem document with an HTML page.
pub fn for_browser(
    keys: &Idempotency,
    accept: Option<HeaderValue>,
    response: &mut Response<Reply>,
) {
    let Some(BrowserPage(page_problem)) = response.extensions().get() else { return };
    let page = keys.refusal_to(&HeaderMap::from_iter(accept.map(|it| (ACCEPT, it))), page_problem);
    let kind = page.headers()[CONTENT_TYPE].clone();
    if kind != DOCUMENT {
        replace_body(response, kind, page.into_body().into());
    }
}

pub fn replace_body(response: &mut Response<Reply>, kind: HeaderValue, body: Bytes) {
    response.headers_mut().insert(CONTENT_TYPE, kind);
    response.headers_mut().remove(CONTENT_LENGTH);
    *response.body_mut() = body.into();
}

/// If the layers report a problem that the proxy's operator can fix, adds advice to the problem
/// document.
pub fn for_operator(response: &mut Response<Reply>, store: &dyn Any) {
    let Some(problem) = response.extensions().get::<Problem>() else { return };
    if response.headers().get(CONTENT_TYPE).is_none_or(|kind| kind != DOCUMENT) {
        // The response is an HTML page.
        return;
    }
    let (title, detail) = match problem {
        Problem::Overloaded if is_store_full(store, response.extensions().get()) => (
            "The key store is full",
            "This request wasn't executed: the stored responses have reached --max-kept. An \
             earlier one with the key may have been. Send it again later, with the same key."
                .into(),
        ),
        Problem::Overloaded => (
            "The proxy has no capacity for the request",
            format!(
                "This request wasn't executed: {}. An earlier one with the key may have been. Send \
                 it again later, with the same key.",
                limit(response.extensions().get())
            ),
        ),
        Problem::ResponseNotKept(status) => (
            "The request was executed, but its response wasn't kept",
            format!(
                "The request was executed, with the status {}. Its response was truncated, was an \
                 event stream or was too large, or an operator has settled the request or deleted \
                 the response. Look up the result, and don't send the request again. For the \
                 proxy's operator: --max-body, --max-body-memory and --max-kept limit the stored \
                 responses, and the log shows whether a limit was reached.",
                status.as_u16()
            ),
        ),
        Problem::OutcomeUnknown => (
            "It is unknown whether the request was executed",
            format!(
                "An earlier request with this key may have been executed, so the proxy won't \
                 execute it again. Check whether it took effect. Only if it didn't, send the \
                 request with a new key. For the proxy's operator: {REMEDY}."
            ),
        ),
        _ => return,
    };
    let document = document(problem.status(), problem.name(), title, &detail);
    replace_body(response, HeaderValue::from_static(DOCUMENT), document);
}

fn is_store_full(store: &dyn Any, rejection: Option<&Error>) -> bool {
    store.downcast_ref().is_some_and(MemoryStore::is_full)
        || rejection.is_some_and(|error| error.to_string().contains(SIZE_LIMIT))
}
