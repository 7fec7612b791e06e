//! Ensures that a page isn't shared if it contains an idempotency key. Otherwise all clients that
//! got the page would submit the same key, and only one of their orders would be executed.
//!
//! A page is therefore shared only after a complete search (`search.rs`). If no other request is
//! waiting for a page, the page is searched only if the operator has declared it public.
//!
//! | page | searched by | if it can't be read completely |
//! |-|-|-|
//! | one that the operator declares public, of any type | the sender's call to the inner service, before any reader gets the response | it isn't treated as public |
//! | any other HTML page | the readers that have joined, while the sender streams it | only the sender gets it |

use std::future::poll_fn;
use std::pin::Pin;
use std::task::{Poll, ready};
use std::time::Duration;

use ::http::header::{ACCEPT_ENCODING, CONTENT_TYPE};
use ::http::{HeaderMap, HeaderValue, Response, response};
use http_body::Body as _;

use super::identity::accept;
use super::reader::FetchReader;
use super::search::{Page, Search, is_gzip};
use super::sharing::{PublicPage, private_reason};
use crate::http::headers::is_type;
use crate::layers::background::{sleep, with_cancellation};
use crate::layers::body::{Collected, read_limited};
use crate::layers::memory::Memory;
use crate::layers::{Body, HttpBody};

/// Timeout for reading a page if `patience` isn't set. A page may never end.
const PAGE_TIMEOUT: Duration = Duration::from_secs(30);

/// Returns whether a response is an HTML page that hasn't been searched for a key.
pub(super) fn is_unsearched(head: &response::Parts) -> bool {
    let html = ["text/html", "application/xhtml+xml"];
    head.headers.get(CONTENT_TYPE).is_some_and(|kind| is_type(kind.as_bytes(), &html))
        && head.extensions.get::<PublicPage>().is_none()
}

/// Returns whether a response is an unsearched HTML page in an unsupported encoding.
pub(super) fn is_encoded(head: &response::Parts) -> bool {
    is_gzip(&head.headers).is_none() && is_unsearched(head)
}

/// Reads ahead of `reader` until the search has a result. All readers of a fetch feed the same
/// search, so each chunk is decompressed once.
pub(super) async fn search_for_key(headers: &HeaderMap, reader: &FetchReader) -> Page {
    let settings = reader.settings();
    if reader.is_end_stream() {
        return Page::WithoutKey;
    }
    let new = || Box::new(Search::new(headers, settings.max_body));
    let search = &reader.fetch().search;
    if let Some(page) = search.lock().get_or_insert_with(new).result() {
        return page;
    }
    let Some(mut prefetcher) = reader.prefetcher() else { return Page::OutOfMemory };
    let mut index = 0;
    let reading = poll_fn(|cx| {
        while reader.may_prefetch() {
            let frame = ready!(Pin::new(&mut prefetcher).poll_frame(cx));
            let Ok(frame) = frame.transpose() else {
                return Poll::Ready(if reader.may_prefetch() {
                    Page::Broken
                } else {
                    Page::OutOfMemory
                });
            };
            let mut search = search.lock();
            let search = search.get_or_insert_with(new);
            match frame.as_ref().and_then(|frame| frame.data_ref()) {
                Some(chunk) => search.feed(index, chunk),
                None => return Poll::Ready(search.end()),
            }
            index += 1;
            if let Some(page) = search.result() {
                return Poll::Ready(page);
            }
        }
        Poll::Ready(Page::OutOfMemory)
    });
    let timeout = match &settings.wait_timeout {
        Some(sleep) => sleep(),
        None => Box::pin(sleep(PAGE_TIMEOUT)),
    };
    with_cancellation(timeout, reading).await.unwrap_or(Page::Unsearchable)
}

/// Restricts a request's `Accept-Encoding` to an encoding that can be searched.
pub(super) fn restrict_encoding(request: &mut HeaderMap) {
    if let Some(codings) = request.get(ACCEPT_ENCODING) {
        let coding =
            if accept::contains(codings.as_bytes(), b"gzip") { "gzip" } else { "identity" };
        request.insert(ACCEPT_ENCODING, HeaderValue::from_static(coding));
    }
}

/// Reads a public page of up to `max_len` bytes, searches it, and adds the result to the response's
/// extensions.
pub(super) async fn read_public<R: HttpBody>(
    response: Response<R>,
    max_len: usize,
    memory: Memory,
    is_read: bool,
) -> Response<Body<R>> {
    let (mut head, body) = response.into_parts();
    head.extensions.remove::<PublicPage>();
    let headers = &head.headers;
    // The response is private regardless of the operator's rules, so its body isn't buffered.
    if private_reason(&head).is_some() {
        return Response::from_parts(head, Body::passed(body));
    }
    // A page of unknown length keeps the higher limit. If only a part of it fitted, it would be
    // shared as a stream, which counts that part twice and may disconnect readers.
    let mut reservation = match body.size_hint().exact() {
        Some(_) => memory.reservation_for_response(is_read),
        None => memory.reservation(),
    };
    let collected = read_limited(body, max_len, &mut reservation, |_| {}).await;
    if let Collected::Whole(bytes, _) = &collected
        && let Some(page) = search(headers, bytes, max_len)
    {
        head.extensions.insert(page);
    }
    Response::from_parts(head, collected.into_body().with(reservation))
}

/// Searches a complete body. Returns `None` if only a part of the body can be decoded, and that
/// part contains no key.
fn search(headers: &HeaderMap, body: &[u8], max_len: usize) -> Option<PublicPage> {
    let mut search = Search::new(headers, max_len);
    search.feed(0, body);
    match search.end() {
        Page::WithKey => Some(PublicPage::WithKey),
        page => (page == Page::WithoutKey || body.is_empty()).then_some(PublicPage::WithoutKey),
    }
}
