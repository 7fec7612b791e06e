//! Adds CORS headers to responses that the inner service didn't produce for this request.
//!
//! The inner service decides per origin whether a response may be read. A replay has CORS headers
//! only for the origin of the first request, and a rejection has none. To get the headers for the
//! current origin, the layer sends the inner service a preflight request, as a browser would.

use std::future::poll_fn;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};

use ::http::header::{ACCESS_CONTROL_ALLOW_ORIGIN, VARY};
use ::http::{HeaderMap, Request, Response};
use bytes::Bytes;
use tower_service::Service;

use super::Body;
use super::preflight::grant;
use crate::http::headers::is_cors_header;
use crate::http::record::read;

/// Decides whether preflight requests are sent. A service without CORS support might execute a
/// preflight request as a real request. By default, the layer therefore sends none until a response
/// of the service has granted access to an origin.
#[derive(Clone, Default)]
pub(super) struct PreflightPolicy {
    pub explicit: Option<bool>,
    has_granted: Arc<AtomicBool>,
}

impl PreflightPolicy {
    pub fn is_on(&self) -> bool {
        self.explicit.unwrap_or_else(|| self.has_granted.load(Relaxed))
    }

    /// Enables preflight requests if a response of the inner service grants an origin.
    pub fn learn(&self, response: &HeaderMap) {
        if !self.is_on() && response.contains_key(ACCESS_CONTROL_ALLOW_ORIGIN) {
            self.has_granted.store(true, Relaxed);
        }
    }

    /// Enables preflight requests if a stored response, possibly from another process, has CORS
    /// headers.
    pub fn learn_from(&self, data: &[u8]) {
        if !self.is_on()
            && read(200, data).is_ok_and(|it| it.fields.iter().any(|it| is_cors_header(it.0)))
        {
            self.has_granted.store(true, Relaxed);
        }
    }
}

/// Copies the CORS and `Vary` headers from the inner service's response into the response that
/// replaces it.
pub(super) fn inherit(upstream: &HeaderMap, headers: &mut HeaderMap) {
    for (name, value) in
        upstream.iter().filter(|(name, _)| is_cors_header(name.as_ref()) || *name == VARY)
    {
        headers.append(name.clone(), value.clone());
    }
}

/// Sends a preflight request to the inner service, and adds the granted headers to `headers`. Adds
/// none if the request fails.
pub(super) async fn send_preflight<S, B, R>(
    inner: &mut S,
    preflight: Request<()>,
    headers: &mut HeaderMap,
) where
    S: Service<Request<Body<B>>, Response = Response<R>>,
{
    if poll_fn(|cx| inner.poll_ready(cx)).await.is_err() {
        return;
    }
    if let Ok(upstream) = inner.call(preflight.map(|()| Body::from(Bytes::new()))).await {
        grant(&upstream, headers);
    }
}
