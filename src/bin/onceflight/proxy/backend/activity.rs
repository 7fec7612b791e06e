//! Tracks the backend's last activity during a request, for the idle timeout.
//!
//! The timeout starts with the request, and restarts with each body frame that is sent and with
//! each interim response. The timeout is paused while the proxy waits for the client's body,
//! because the client has a separate timeout.

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use bytes::Bytes;
use http_body::{Body, SizeHint};
use parking_lot::Mutex;
use tokio::time::Instant;

use crate::net::{BoxError, FramePoll};

/// A type-erased request body.
pub type RequestBody = Pin<Box<dyn Body<Data = Bytes, Error = BoxError> + Send>>;

/// The time of the last activity, or `None` while the proxy waits for the client's body.
#[derive(Default)]
pub struct Activity(Mutex<Option<Instant>>);

impl Activity {
    pub fn restart(&self) {
        *self.0.lock() = Some(Instant::now());
    }

    pub fn since(&self) -> Option<Instant> {
        *self.0.lock()
    }
}

/// A request body that updates the `Activity` as it is sent.
pub struct TrackedBody {
    pub body: Option<RequestBody>,
    pub activity: Arc<Activity>,
}

impl Body for TrackedBody {
    type Data = Bytes;
    type Error = BoxError;

    fn poll_frame(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> FramePoll {
        let Some(body) = &mut self.body else { return Poll::Ready(None) };
        let frame = body.as_mut().poll_frame(cx);
        *self.activity.0.lock() = frame.is_ready().then(Instant::now);
        frame
    }

    fn is_end_stream(&self) -> bool {
        self.body.as_ref().is_none_or(Body::is_end_stream)
    }

    fn size_hint(&self) -> SizeHint {
        self.body.as_ref().map_or(SizeHint::with_exact(0), Body::size_hint)
    }
}
