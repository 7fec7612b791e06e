//! A body that comes over HTTP/2.

use std::pin::Pin;
use std::task::{Context, Poll, ready};

use http_body::Body;
use hyper::body::Incoming;

use super::Polled;

/// The next frame. hyper takes a stream that was reset with `NO_ERROR` for a whole body. Then half an order would be executed, or
/// half a page be shared.
pub fn poll_frame(body: &mut Incoming, cx: &mut Context<'_>) -> Polled {
    Poll::Ready(match ready!(Pin::new(&mut *body).poll_frame(cx)) {
        None if !body.is_end_stream() => Some(Err("the stream was reset before its end".into())),
        frame => frame.map(|frame| frame.map_err(Into::into)),
    })
}
