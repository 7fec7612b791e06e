//! Problem documents (RFC 9457) that the layers can't make: what went wrong at the backend, and what the proxy's operator can
//! do about it.

use std::any::Any;

use bytes::Bytes;
use http::header::{ACCEPT, CONTENT_LENGTH, CONTENT_TYPE};
use http::{Extensions, HeaderMap, HeaderValue, Response, StatusCode};
use onceflight::Error;
use onceflight::http::{Idempotency, Problem};
use onceflight::store::MemoryStore;

/// How an operator frees a key if nobody knows whether its request was executed.
pub const WAY_OUT: &str = "`onceflight evict` frees a key in a --store. With --take-over, the proxy executes such requests again";

/// Which limit has refused a request. Whatever a table refuses has its error beside it.
pub fn limit(error: Option<&Error>) -> String {
    match error {
        Some(error) => error.to_string().replace("max_in_flight", "--max-in-flight"),
        None => "requests and responses that are in progress take all of --max-body-memory".into(),
    }
}

const DOCUMENT: &str = "application/problem+json";

/// A problem by the last part of its type, which never changes.
pub fn document(status: StatusCode, name: &str, title: &str, detail: &str) -> Bytes {
    let document = serde_json::json!({
        "type": format!("urn:onceflight:problem:{name}"),
        "title": title,
        "status": status.as_u16(),
        "detail": detail,
    });
    document.to_string().into()
}

/// Says the same to people as a document of the proxy's own says to programs.
#[derive(Clone)]
struct ToPeople(Problem);

/// A response with such a document. People get the page of the problem `like` this one.
pub fn response<B: From<Bytes>>(
    status: StatusCode,
    name: &'static str,
    title: &str,
    detail: &str,
    like: Problem,
) -> Response<B> {
    let mut response = Response::new(document(status, name, title, detail).into());
    *response.status_mut() = status;
    response.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static(DOCUMENT));
    response.headers_mut().insert("onceflight-problem", HeaderValue::from_static(name));
    response.extensions_mut().insert(ToPeople(like));
    response
}

/// Puts a page in the place of a document of the proxy's own, if a request with this `Accept` prefers HTML.
pub fn for_people<B: From<Bytes>>(
    keys: &Idempotency,
    accept: Option<HeaderValue>,
    response: Response<B>,
) -> Response<B> {
    let Some(ToPeople(like)) = response.extensions().get() else { return response };
    let accept = accept.map(|accept| (ACCEPT, accept));
    let page = keys.refusal_to(&HeaderMap::from_iter(accept), like);
    if page.headers()[CONTENT_TYPE] == DOCUMENT {
        return response;
    }
    let (mut head, _) = response.into_parts();
    head.headers.insert(CONTENT_TYPE, page.headers()[CONTENT_TYPE].clone());
    head.headers.remove(CONTENT_LENGTH);
    Response::from_parts(head, Bytes::from(page.into_body()).into())
}

/// Takes the place of the layers' document if the proxy's operator can do something about the problem.
pub fn for_operator(headers: &HeaderMap, of: &Extensions, store: &dyn Any) -> Option<Bytes> {
    let problem = of.get::<Problem>()?;
    if headers.get(CONTENT_TYPE).is_none_or(|kind| kind != DOCUMENT) {
        return None; // it is a page for people
    }
    let (title, detail) = match problem {
        Problem::Overloaded if store.downcast_ref().is_some_and(MemoryStore::is_full) => (
            "No more keys can be kept",
            "Nothing was executed. The responses that are kept take all of --max-kept. Send it again later, with the same key."
                .into(),
        ),
        Problem::Overloaded => (
            "There is no room for the request",
            format!(
                "Nothing was executed: {}. Send it again later, with the same key.",
                limit(of.get())
            ),
        ),
        Problem::ResponseNotKept(status) => (
            "The request was executed, but its response wasn't kept",
            format!(
                "The request was executed, with the status {}. Its response broke off, was a stream of events, was too large, or staff have \
                 settled the request or dropped the response. Look up the result, and don't send the request again. For the proxy's \
                 operator: --max-body, --max-body-memory and --max-kept limit what is kept, and the log says if one of them was reached.",
                status.as_u16()
            ),
        ),
        Problem::OutcomeUnknown => (
            "It is unknown whether the request was executed",
            format!(
                "An earlier request with this key may have been executed, so the proxy doesn't execute it again. Check its \
                 effect. Only if it had none, send the request with a new key. For the proxy's operator: {WAY_OUT}."
            ),
        ),
        _ => return None,
    };
    Some(document(problem.status(), problem.name(), title, &detail))
}
