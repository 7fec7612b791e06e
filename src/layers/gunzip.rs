//! Decompresses a stored gzip body for a client that doesn't accept gzip.
//!
//! The body is decompressed as the client reads it, so a small record that expands to a large body
//! needs little memory.

use std::io::Read;
use std::pin::Pin;
use std::task::{Context, Poll};

use ::http::header::{ACCEPT_ENCODING, ACCEPT_RANGES, CONTENT_ENCODING, HeaderValue, VARY};
use ::http::{HeaderMap, Response};
use bytes::{Buf, Bytes, buf};
use flate2::read::MultiGzDecoder;
use http_body::Frame;

use super::{Body, BoxError, Polled};
use crate::header_fields::{lines, list, weighted};

/// Maximum length of a decompressed chunk.
const MAX_CHUNK_LEN: u64 = 32 << 10;

/// Returns whether a request accepts gzip.
pub(super) fn is_accepted(request: &HeaderMap) -> bool {
    let codings = || lines(request, &ACCEPT_ENCODING).flat_map(weighted::parse);
    let named = codings().find(|coding| is_gzip(coding.name()));
    let applicable = named.or_else(|| codings().find(|coding| coding.name() == b"*"));
    applicable.is_some_and(|coding| coding.weight > 0)
}

/// Returns whether gzip is a response's only content coding.
pub(super) fn is_gzipped(response: &HeaderMap) -> bool {
    let mut codings = list::of(response, &CONTENT_ENCODING);
    codings.next().is_some_and(is_gzip) && codings.next().is_none()
}

fn is_gzip(coding: &[u8]) -> bool {
    coding.eq_ignore_ascii_case(b"gzip") || coding.eq_ignore_ascii_case(b"x-gzip")
}

/// Returns the response with a decompressed body.
pub(super) fn gunzip<B>(
    response: Response<Bytes>,
    trailers: Option<HeaderMap>,
) -> Response<Body<B>> {
    let (mut head, body) = response.into_parts();
    head.headers.remove(CONTENT_ENCODING);
    head.headers.remove(ACCEPT_RANGES);
    head.headers.append(VARY, HeaderValue::from_static("Accept-Encoding"));
    let decompressed = Decompressed { decoder: Some(MultiGzDecoder::new(body.reader())), trailers };
    Response::from_parts(head, Body::boxed(Box::pin(decompressed)))
}

struct Decompressed {
    /// `None` after the end of the input, or an error.
    decoder: Option<MultiGzDecoder<buf::Reader<Bytes>>>,
    trailers: Option<HeaderMap>,
}

impl http_body::Body for Decompressed {
    type Data = Bytes;
    type Error = BoxError;

    fn poll_frame(mut self: Pin<&mut Self>, _: &mut Context<'_>) -> Polled {
        let mut chunk = Vec::new();
        if let Some(decoder) = &mut self.decoder {
            let read = decoder.take(MAX_CHUNK_LEN).read_to_end(&mut chunk);
            if chunk.is_empty() || read.is_err() {
                self.decoder = None;
            }
            if let Err(error) = read {
                self.trailers = None;
                return Poll::Ready(Some(Err(error.into())));
            }
        }
        Poll::Ready(if chunk.is_empty() {
            self.trailers.take().map(Frame::trailers).map(Ok)
        } else {
            Some(Ok(Frame::data(chunk.into())))
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn accept_encoding_decides_gzip_support() {
        for (accepted, accepts) in [
            (false, None),
            (true, Some("gzip")),
            (true, Some("br, X-GZIP;q=0.5")),
            (true, Some("*")),
            (false, Some("*;q=0")),
            (false, Some("gzip;q=0, *")),
            (false, Some("gzip; q=0.000")),
            (true, Some("gzip; q=0.001")),
            (false, Some("identity")),
            (false, Some("")),
        ] {
            let accepts =
                accepts.map(|accepts| (ACCEPT_ENCODING, HeaderValue::from_static(accepts)));
            assert_eq!(
                is_accepted(&HeaderMap::from_iter(accepts.clone())),
                accepted,
                "{accepts:?}"
            );
        }
    }
}
