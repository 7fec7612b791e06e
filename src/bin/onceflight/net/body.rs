//! Request and response bodies. A truncated body never appears complete.

use std::mem;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use bytes::Bytes;
use http_body::{Body as _, Frame, SizeHint};
use hyper::body::Incoming;

use super::BoxError;

/// The result of polling a body for its next frame.
pub type FramePoll<D = Bytes> = Poll<Option<Result<Frame<D>, BoxError>>>;

pub enum Body {
    /// The remainder of the body is in memory.
    Whole(Bytes),
    Streaming(Box<dyn Source>),
    /// The body failed, and every further read fails too.
    Truncated,
}

/// The source of a streaming body. It is dropped after its last frame or its first error.
pub trait Source: Send {
    fn poll_frame(&mut self, cx: &mut Context<'_>) -> FramePoll;
    /// Returns whether the most recent frame was the last one.
    fn has_ended(&self) -> bool;
    fn size_hint(&self) -> SizeHint;
    /// Called after the body has been received completely.
    fn finish(self: Box<Self>) {}
}

impl From<Bytes> for Body {
    fn from(bytes: Bytes) -> Self {
        Self::Whole(bytes)
    }
}

impl http_body::Body for Body {
    type Data = Bytes;
    type Error = BoxError;

    fn poll_frame(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> FramePoll {
        let source = match &mut *self {
            Self::Whole(bytes) if bytes.is_empty() => return Poll::Ready(None),
            Self::Whole(bytes) => return Poll::Ready(Some(Ok(Frame::data(mem::take(bytes))))),
            Self::Truncated => return Poll::Ready(Some(Err("the body is truncated".into()))),
            Self::Streaming(source) => source,
        };
        let frame = ready!(source.poll_frame(cx));
        match &frame {
            Some(Ok(frame)) if frame.is_data() && !source.has_ended() => {}
            Some(Err(_)) => *self = Self::Truncated,
            _ => {
                if let Self::Streaming(source) = mem::replace(&mut *self, Bytes::new().into()) {
                    source.finish();
                }
            }
        }
        Poll::Ready(frame)
    }

    fn is_end_stream(&self) -> bool {
        matches!(self, Self::Whole(bytes) if bytes.is_empty())
    }

    fn size_hint(&self) -> SizeHint {
        match self {
            Self::Whole(bytes) => SizeHint::with_exact(bytes.len() as u64),
            Self::Streaming(source) => source.size_hint(),
            Self::Truncated => SizeHint::new(),
        }
    }
}

/// Polls an HTTP/2 body. hyper reports a stream that was reset with `NO_ERROR` as complete. This
/// function reports an error instead, which prevents a partial request from being executed and a
/// partial response from being shared.
pub fn poll_http2(body: &mut Incoming, cx: &mut Context<'_>) -> FramePoll {
    Poll::Ready(match ready!(Pin::new(&mut *body).poll_frame(cx)) {
        None if !body.is_end_stream() => Some(Err("the stream was reset before its end".into())),
        frame => frame.map(|frame| frame.map_err(Into::into)),
    })
}
