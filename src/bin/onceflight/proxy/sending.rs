//! The body of a request on its way to the backend, and who is waited for meanwhile.

use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::task::{Context, Poll};

use bytes::Bytes;
use http_body::{Body, SizeHint};
use parking_lot::Mutex;
use tokio::time::Instant;

use crate::net::{BoxError, Polled};

/// The body of a request, whichever layers it has passed.
pub type RequestBody = Pin<Box<dyn Body<Data = Bytes, Error = BoxError> + Send>>;

/// What happens on a connection while a response is waited for.
#[derive(Default)]
pub struct Signs {
    pub latest: Mutex<Option<Instant>>,
    /// The client is the one that is waited for: it has still to send a part of the request.
    pub awaits_client: AtomicBool,
}

impl Signs {
    /// Whether the rest of the request has still to come from the client.
    pub fn await_client(&self, awaits: bool) {
        self.awaits_client.store(awaits, Relaxed);
    }

    /// A part of the request was sent, or an interim response has come.
    pub fn stir(&self) {
        *self.latest.lock() = Some(Instant::now());
    }
}

pub struct Sending {
    body: Option<RequestBody>,
    signs: Arc<Signs>,
}

impl Sending {
    pub fn new(body: Option<RequestBody>, signs: &Arc<Signs>) -> Self {
        Self { body, signs: Arc::clone(signs) }
    }

    pub fn into_inner(self) -> Option<RequestBody> {
        self.body
    }
}

impl Body for Sending {
    type Data = Bytes;
    type Error = BoxError;

    fn poll_frame(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Polled {
        let Some(body) = &mut self.body else { return Poll::Ready(None) };
        let frame = body.as_mut().poll_frame(cx);
        self.signs.await_client(frame.is_pending());
        if frame.is_ready() {
            self.signs.stir();
        }
        frame
    }

    fn is_end_stream(&self) -> bool {
        self.body.as_ref().is_none_or(Body::is_end_stream)
    }

    fn size_hint(&self) -> SizeHint {
        self.body.as_ref().map_or(SizeHint::with_exact(0), Body::size_hint)
    }
}
