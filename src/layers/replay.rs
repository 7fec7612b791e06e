//! Prepares a stored response for sending to a client.

use std::sync::Arc;

use ::http::{HeaderMap, HeaderName, Response};
use bytes::Bytes;

use super::Body;
use super::fields::declare_trailers;
use super::gunzip::{gunzip, is_gzipped};
use super::memory::Reservation;
use crate::http::record::TRAILER;

/// Carries a stored response's reservation in its extensions until the body is built.
#[derive(Clone)]
pub(super) struct ReplayReservation(pub Arc<Reservation>);

/// Restores the trailers of a stored or generated response, and decompresses its body if the client
/// doesn't accept gzip.
pub(super) fn to_client<R>(mut reply: Response<Vec<u8>>, reads_gzip: bool) -> Response<Body<R>> {
    let taken = reply.extensions_mut().remove::<ReplayReservation>();
    let trailers = take_trailers(reply.headers_mut());
    declare_trailers(reply.headers_mut(), trailers.as_ref());
    let reply = reply.map(Bytes::from);
    // An empty body isn't valid gzip.
    let reply = if is_gzipped(reply.headers()) && !reads_gzip && !reply.body().is_empty() {
        gunzip(reply, trailers)
    } else {
        reply.map(|bytes| Body::whole(bytes, trailers))
    };
    match taken.and_then(|ReplayReservation(reservation)| Arc::into_inner(reservation)) {
        Some(reservation) => reply.map(|body| body.counted_until_sent(reservation)),
        None => reply,
    }
}

fn take_trailers(headers: &mut HeaderMap) -> Option<HeaderMap> {
    let names: Vec<HeaderName> =
        headers.keys().filter(|name| name.as_str().starts_with(TRAILER)).cloned().collect();
    let mut trailers = HeaderMap::new();
    for stored in names {
        let Ok(name) = HeaderName::try_from(&stored.as_str()[TRAILER.len()..]) else { continue };
        for value in headers.get_all(&stored) {
            trailers.append(name.clone(), value.clone());
        }
        headers.remove(stored);
    }
    (!trailers.is_empty()).then_some(trailers)
}
