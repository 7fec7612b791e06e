//! Keeps requests from joining a fetch that started before a successful write. This applies to any
//! client's write to any path, because only the server knows what a write changes and who made it.
//!
//! A write counts as successful unless its response is a 4xx. Paths in `Identity::ignore_writes`
//! are exempt. A cached response with a declared freshness lifetime is invalidated only as
//! `invalidation.rs` describes.

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use ::http::{Request, Response};
use bytes::Bytes;
use http_body::{Body as _, SizeHint};

use super::identity::Identity;
use super::invalidation::write_tags;
use super::registry::Registry;
use crate::layers::{Body, BoxError, HttpBody, Polled, original_uri};

/// A write in progress. Dropping this value counts the write as finished, which happens before the
/// client sees the end of the response.
pub(super) struct Write {
    registry: Arc<Registry>,
    /// The tags that the write invalidates in the cache.
    changed: Vec<Vec<u8>>,
    is_rejected: bool,
}

impl Write {
    pub fn of<B>(
        registry: &Arc<Registry>,
        identity: &Identity,
        request: &Request<B>,
    ) -> Option<Self> {
        if request.method().is_safe() {
            return None;
        }
        let uri = original_uri(request.uri(), request.extensions());
        let headers = request.headers();
        identity.is_write(request.method(), uri).then(|| {
            let changed = if registry.settings.window.is_zero() {
                Vec::new()
            } else {
                write_tags(uri, headers, &identity.counted_cookies(headers))
            };
            registry.hints.count_change(&changed);
            Self { registry: Arc::clone(registry), changed, is_rejected: false }
        })
    }

    /// Ends a write when its response arrives. If the response is streamed, the write is counted
    /// again at the end of the body, because the server may keep changing data until then.
    pub fn end<R: HttpBody>(write: Option<Self>, response: Response<Body<R>>) -> Response<Body<R>> {
        let Some(mut write) = write else { return response };
        write.is_rejected = response.status().is_client_error();
        if write.is_rejected || response.body().size_hint().exact().is_some() {
            return response;
        }
        write.count();
        response.map(|body| Body::boxed(Box::pin(StreamedWriteBody { body, write: Some(write) })))
    }

    fn count(&self) {
        self.registry.hints.count_change(&self.changed);
        if !self.is_rejected {
            self.registry.count_write();
        }
    }
}

impl Drop for Write {
    fn drop(&mut self) {
        self.count();
    }
}

struct StreamedWriteBody<R> {
    body: Body<R>,
    write: Option<Write>,
}

impl<R: HttpBody> http_body::Body for StreamedWriteBody<R> {
    type Data = Bytes;
    type Error = BoxError;

    fn poll_frame(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Polled {
        let frame = ready!(Pin::new(&mut self.body).poll_frame(cx));
        let has_more = matches!(&frame, Some(Ok(frame)) if frame.is_data());
        if !has_more || self.body.is_end_stream() {
            self.write = None;
        }
        Poll::Ready(frame)
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}
