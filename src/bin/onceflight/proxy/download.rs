//! The body of the backend's response. At its end, the connection goes back to the pool.

use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::Bytes;
use http_body::{Body, Frame, SizeHint};

use super::pool::{BackendLine, BackendPool};
use crate::net::{BoxError, Polled};

/// The body of a response: the backend's, or a line of the proxy's own.
pub struct Download(Kind);

/// Reads a body beside its client.
pub trait Tap: Send {
    /// The next piece. Whether it wants more.
    fn take(&mut self, bytes: &[u8]) -> bool;
    /// It has got all.
    fn end(&mut self);
}

enum Kind {
    Text(Bytes),
    Coming(Box<Coming>),
}

struct Coming {
    /// Its connection, until the body has ended. Then it can carry another request. Dropped before that, it closes.
    line: Option<Box<BackendLine>>,
    has_ended: bool,
    pool: Arc<BackendPool>,
    limit: Duration,
    tap: Option<Box<dyn Tap>>,
}

impl Download {
    /// The body of the response whose head has come on this connection.
    pub fn new(mut line: Box<BackendLine>, pool: &Arc<BackendPool>, limit: Duration) -> Self {
        if let Some(all) = line.link.take_body() {
            pool.keep(line);
            return Self(Kind::Text(all));
        }
        line.patience.restart();
        let (line, pool) = (Some(line), Arc::clone(pool));
        Self(Kind::Coming(Box::new(Coming { line, has_ended: false, pool, limit, tap: None })))
    }

    pub fn tap(&mut self, tap: Option<Box<dyn Tap>>) {
        match (&mut self.0, tap) {
            (Kind::Coming(coming), tap) => coming.tap = tap,
            (Kind::Text(all), Some(mut tap)) if !all.is_empty() => {
                if tap.take(all) {
                    tap.end();
                }
            }
            (Kind::Text(_), _) => {}
        }
    }
}

impl From<Bytes> for Download {
    fn from(text: Bytes) -> Self {
        Self(Kind::Text(text))
    }
}

impl Coming {
    fn poll_frame(&mut self, cx: &mut Context<'_>) -> Polled {
        let Some(line) = &mut self.line else {
            return Poll::Ready(
                (!self.has_ended).then(|| Err("the response has broken off".into())),
            );
        };
        match line.link.poll_frame(cx) {
            Poll::Pending => {
                if line.patience.poll(cx, self.limit).is_pending() {
                    return Poll::Pending;
                }
                self.line = None;
                let why = "the backend is silent in the midst of its response";
                log::warn!("{why}");
                Poll::Ready(Some(Err(io::Error::new(io::ErrorKind::TimedOut, why).into())))
            }
            Poll::Ready(Some(Err(error))) => {
                self.line = None;
                log::warn!("the backend's response ended too early: {error}");
                Poll::Ready(Some(Err(error)))
            }
            Poll::Ready(frame) => {
                line.patience.restart();
                let is_last = match &frame {
                    Some(Ok(frame)) => frame.is_trailers() || line.link.has_ended(),
                    _ => true,
                };
                if let Some(bytes) = frame.iter().flatten().find_map(Frame::data_ref) {
                    self.tap.take_if(|tap| !tap.take(bytes));
                }
                if is_last {
                    self.has_ended = true;
                    self.tap.take().iter_mut().for_each(|tap| tap.end());
                    self.line.take().into_iter().for_each(|line| self.pool.keep(line));
                }
                Poll::Ready(frame)
            }
        }
    }
}

impl Body for Download {
    type Data = Bytes;
    type Error = BoxError;

    fn poll_frame(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Polled {
        match &mut self.0 {
            Kind::Text(text) if text.is_empty() => Poll::Ready(None),
            Kind::Text(text) => Poll::Ready(Some(Ok(Frame::data(std::mem::take(text))))),
            Kind::Coming(coming) => coming.poll_frame(cx),
        }
    }

    fn is_end_stream(&self) -> bool {
        match &self.0 {
            Kind::Text(text) => text.is_empty(),
            Kind::Coming(coming) => coming.has_ended,
        }
    }

    fn size_hint(&self) -> SizeHint {
        match &self.0 {
            Kind::Text(text) => SizeHint::with_exact(text.len() as u64),
            Kind::Coming(coming) if coming.has_ended => SizeHint::with_exact(0),
            Kind::Coming(coming) => {
                coming.line.as_ref().map_or_else(SizeHint::new, |line| line.link.size_hint())
            }
        }
    }
}
