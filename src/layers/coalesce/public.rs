//! Pages that the operator calls equal for all. That word doesn't cover a page with an idempotency key in it: all its readers
//! would order with one key, and one order would be executed. So such a page is read before it is shared.

use std::io::Read;

use ::http::header::{ACCEPT_ENCODING, CONTENT_ENCODING};
use ::http::{HeaderMap, HeaderValue, Response};
use flate2::read::MultiGzDecoder;

use super::choices;
use super::sharing::personal;
use crate::layers::body::{Gathered, gather};
use crate::layers::memory::BodyRoom;
use crate::layers::{Body, HttpBody};

/// What a page was found to be: in the extensions of its response. One that couldn't be read has none.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum PublicPage {
    WithKey,
    WithoutKey,
}

/// Has a request ask for no encoding that can't be read here.
pub(super) fn ask_readably(request: &mut HeaderMap) {
    if let Some(codings) = request.get(ACCEPT_ENCODING) {
        let coding = if choices::names(codings.as_bytes(), b"gzip") { "gzip" } else { "identity" };
        request.insert(ACCEPT_ENCODING, HeaderValue::from_static(coding));
    }
}

/// Reads a page of at most `most` bytes, and says in its extensions what it is.
pub(super) async fn read<R: HttpBody>(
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
            if let Some(page) = judge(headers, &bytes, most) {
                head.extensions.insert(page);
            }
            Body::whole(bytes, trailers)
        }
        Gathered::TooLong(start) | Gathered::NoRoom(start) => Body::begun(start, body),
        Gathered::Broken(error) => Body::broken(error),
    };
    Response::from_parts(head, body.with(room))
}

fn judge(headers: &HeaderMap, body: &[u8], most: usize) -> Option<PublicPage> {
    let mut unpacked = Vec::new();
    let text = match headers.get_all(CONTENT_ENCODING).iter().collect::<Vec<_>>()[..] {
        _ if body.is_empty() => body,
        [] => body,
        [coding] if coding.as_bytes().eq_ignore_ascii_case(b"gzip") => {
            let limit = (most as u64).saturating_add(1);
            let len = MultiGzDecoder::new(body).take(limit).read_to_end(&mut unpacked).ok()?;
            (len <= most).then_some(&unpacked)?
        }
        _ => return None,
    };
    Some(if names_key(text) { PublicPage::WithKey } else { PublicPage::WithoutKey })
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
