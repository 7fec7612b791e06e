//! A page with an idempotency key in it is never shared: all its readers would order with one key, and one order would be executed.
//!
//! | page | who reads it first | if it can't be read to its end |
//! |-|-|-|
//! | one that the operator calls public, of any type | the fetch, for all its readers | the operator's word doesn't count |
//! | any other in HTML | the readers that have joined. The first one gets it as it comes | what has come counts |

use std::future::poll_fn;
use std::io::Read;
use std::pin::Pin;
use std::time::Duration;

use ::http::header::{ACCEPT_ENCODING, CONTENT_ENCODING, CONTENT_TYPE};
use ::http::{HeaderMap, HeaderValue, Response, response};
use bytes::Bytes;
use flate2::read::MultiGzDecoder;
use http_body::Body as _;

use super::identity::choices;
use super::reader::FetchReader;
use super::sharing::{PublicPage, personal};
use crate::layers::background::{sleep, unless};
use crate::layers::body::{Gathered, gather};
use crate::layers::memory::BodyRoom;
use crate::layers::{Body, HttpBody};

/// How long readers wait for the end of a page. It may have none.
const LONGEST: Duration = Duration::from_secs(10);

/// Whether it is a page that nobody has searched for a key.
pub(super) fn is_unsearched(head: &response::Parts) -> bool {
    let kind = head.headers.get(CONTENT_TYPE).map(|it| choices::essence(it.as_bytes()));
    let is = |html: &[u8]| kind.is_some_and(|it| it.eq_ignore_ascii_case(html));
    (is(b"text/html") || is(b"application/xhtml+xml"))
        && head.extensions.get::<PublicPage>().is_none()
}

/// Whether the first `most` bytes of a reader's page name a key. `None`: the reader has lost its page, for want of memory.
pub(super) async fn has_key(
    headers: &HeaderMap,
    reader: &FetchReader,
    most: usize,
) -> Option<bool> {
    let known = &reader.fetch().has_key;
    if let Some(has_key) = known.get() {
        return Some(*has_key);
    }
    let (mut scout, mut len) = (reader.scout()?, 0);
    let reading = async {
        while len <= most
            && let Some(Ok(frame)) = poll_fn(|cx| Pin::new(&mut scout).poll_frame(cx)).await
        {
            len += frame.data_ref().map_or(0, Bytes::len);
        }
    };
    unless(sleep(LONGEST), reading).await;
    let pieces = reader.unread()?;
    Some(
        *known.get_or_init(|| search(headers, &pieces.concat(), most) == Some(PublicPage::WithKey)),
    )
}

/// Has a request ask for no encoding that can't be read here.
pub(super) fn ask_readably(request: &mut HeaderMap) {
    if let Some(codings) = request.get(ACCEPT_ENCODING) {
        let coding = if choices::names(codings.as_bytes(), b"gzip") { "gzip" } else { "identity" };
        request.insert(ACCEPT_ENCODING, HeaderValue::from_static(coding));
    }
}

/// Reads a public page of at most `most` bytes, and says in its extensions what it is.
pub(super) async fn read_public<R: HttpBody>(
    response: Response<R>,
    most: usize,
    mut room: BodyRoom,
) -> Response<Body<R>> {
    let (mut head, mut body) = response.into_parts();
    head.extensions.remove::<PublicPage>();
    let headers = &head.headers;
    // The operator's word would change nothing, so nobody has to wait for the body.
    if personal(&head).is_some() {
        return Response::from_parts(head, Body::passed(body));
    }
    let body = match gather(&mut body, most, &mut room, |_| {}).await {
        Gathered::Whole(bytes, trailers) => {
            if let Some(page) = search(headers, &bytes, most) {
                head.extensions.insert(page);
            }
            Body::whole(bytes, trailers)
        }
        Gathered::TooLong(start) | Gathered::NoRoom(start) => Body::begun(start, body),
        Gathered::Broken(error) => Body::broken(error),
    };
    Response::from_parts(head, body.with(room))
}

/// `None`: not all of it can be read, and what can names no key.
fn search(headers: &HeaderMap, body: &[u8], most: usize) -> Option<PublicPage> {
    let mut unpacked = Vec::new();
    let (text, is_whole) = match headers.get_all(CONTENT_ENCODING).iter().collect::<Vec<_>>()[..] {
        _ if body.is_empty() => (body, true),
        [] => (body, true),
        [coding] if coding.as_bytes().eq_ignore_ascii_case(b"gzip") => {
            let limit = (most as u64).saturating_add(1);
            let read = MultiGzDecoder::new(body).take(limit).read_to_end(&mut unpacked);
            (&unpacked[..], read.is_ok_and(|len| len <= most))
        }
        _ => return None,
    };
    if names_key(text) {
        Some(PublicPage::WithKey)
    } else {
        is_whole.then_some(PublicPage::WithoutKey)
    }
}

/// Whether it has `idempotency_key`, `Idempotency-Key` or `idempotencyKey`, in any case.
fn names_key(text: &[u8]) -> bool {
    const WORD: &[u8] = b"idempotency";
    let mut ends = memchr::memchr2_iter(b'y', b'Y', text).map(|at| text.split_at(at + 1));
    ends.any(|(before, after)| {
        let word = &before[before.len().saturating_sub(WORD.len())..];
        let after = after.strip_prefix(b"_").or(after.strip_prefix(b"-")).unwrap_or(after);
        word.eq_ignore_ascii_case(WORD)
            && after.get(..3).is_some_and(|key| key.eq_ignore_ascii_case(b"key"))
    })
}
