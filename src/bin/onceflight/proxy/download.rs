//! The bodies between the proxy and its backend, and what can go wrong there.

use std::error::Error;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;
use std::{fmt, io};

use bytes::Bytes;
use http_body::{Body, Frame, SizeHint};
use hyper::body::Incoming;
use onceflight::layers::HttpBody;

use super::backend::{BackendLine, Signs};
use super::pool::BackendPool;
use crate::server::BoxError;

/// What comes of a body next.
type Polled = Poll<Option<Result<Frame<Bytes>, BoxError>>>;

/// Why there is no response.
#[derive(Debug)]
pub enum BackendFailure {
    /// This process may open no more files.
    NoFiles(io::Error),
    /// It was never connected: nothing was executed.
    Unreachable(io::Error),
    /// It was silent for too long.
    Slow,
    /// It closed before its response.
    Closed(String),
    /// What it said isn't HTTP.
    Broken(String),
    /// The client didn't send all of its request.
    Cut { is_slow: bool },
}

impl BackendFailure {
    pub fn unreachable(error: io::Error) -> Self {
        /// `EMFILE` and `ENFILE`.
        const NO_FILES: [i32; 2] = [24, 23];
        match error.raw_os_error() {
            Some(code) if NO_FILES.contains(&code) => Self::NoFiles(error),
            _ => Self::Unreachable(error),
        }
    }

    pub fn of(error: &hyper::Error) -> Self {
        if error.is_user() {
            return Self::Cut { is_slow: is_late(error) };
        }
        let why = error.source().map_or(String::new(), |source| format!(": {source}"));
        let why = format!("{error}{why}");
        if error.is_parse() { Self::Broken(why) } else { Self::Closed(why) }
    }
}

/// Whether a timeout is behind it.
fn is_late(error: &(dyn Error + 'static)) -> bool {
    let mut next = Some(error);
    while let Some(error) = next {
        if error.downcast_ref::<io::Error>().is_some_and(|it| it.kind() == io::ErrorKind::TimedOut)
        {
            return true;
        }
        next = error.source();
    }
    false
}

impl fmt::Display for BackendFailure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::NoFiles(error) => write!(
                f,
                "there is no file descriptor for a connection to the backend ({error}): raise the limit (ulimit -n, or \
                 LimitNOFILE of systemd)"
            ),
            Self::Unreachable(error) => write!(f, "the backend can't be reached: {error}"),
            Self::Slow => f.write_str("the backend is too slow"),
            Self::Closed(why) | Self::Broken(why) => {
                write!(f, "the backend gave no response: {why}")
            }
            Self::Cut { is_slow: true } => f.write_str("the request came too slowly"),
            Self::Cut { is_slow: false } => f.write_str("the request ended too early"),
        }
    }
}

/// The body of a request on its way to the backend.
pub struct Sending<B> {
    body: Option<B>,
    signs: Arc<Signs>,
}

impl<B> Sending<B> {
    pub fn new(body: Option<B>, signs: &Arc<Signs>) -> Self {
        Self { body, signs: Arc::clone(signs) }
    }

    pub fn into_inner(self) -> Option<B> {
        self.body
    }
}

impl<B: HttpBody> Body for Sending<B> {
    type Data = Bytes;
    type Error = BoxError;

    fn poll_frame(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Polled {
        let Some(body) = &mut self.body else { return Poll::Ready(None) };
        let frame = Pin::new(body).poll_frame(cx).map_err(Into::into);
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

/// The body of a response: the backend's, or a line of the proxy's own.
pub struct Download<B>(Kind<B>);

/// Reads a body beside its client.
pub trait Tap: Send {
    /// The next piece. Whether it wants more.
    fn take(&mut self, bytes: &[u8]) -> bool;
    /// It has got all.
    fn end(&mut self);
}

enum Kind<B> {
    Text(Bytes),
    Coming(Box<Coming<B>>),
}

struct Coming<B> {
    body: Incoming,
    /// Its connection, which can carry another request once the body has ended. Dropped before that, it closes.
    line: Option<BackendLine<B>>,
    pool: Arc<BackendPool<B>>,
    limit: Duration,
    tap: Option<Box<dyn Tap>>,
}

impl<B> Download<B> {
    pub fn new(
        body: Incoming,
        line: BackendLine<B>,
        pool: &Arc<BackendPool<B>>,
        limit: Duration,
    ) -> Self {
        if body.is_end_stream() {
            pool.keep(line);
            return Self(Kind::Text(Bytes::new()));
        }
        let mut line = line;
        line.patience.restart();
        Self(Kind::Coming(Box::new(Coming {
            body,
            line: Some(line),
            pool: Arc::clone(pool),
            limit,
            tap: None,
        })))
    }

    pub fn tap(&mut self, tap: Option<Box<dyn Tap>>) {
        if let Kind::Coming(coming) = &mut self.0 {
            coming.tap = tap;
        }
    }
}

impl<B> From<Bytes> for Download<B> {
    fn from(text: Bytes) -> Self {
        Self(Kind::Text(text))
    }
}

impl<B> Coming<B> {
    fn poll_frame(&mut self, cx: &mut Context<'_>) -> Polled {
        let frame = Pin::new(&mut self.body).poll_frame(cx);
        let Some(line) = &mut self.line else { return frame.map_err(Into::into) };
        match frame {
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
                Poll::Ready(Some(Err(error.into())))
            }
            Poll::Ready(frame) => {
                line.patience.restart();
                let is_last = match &frame {
                    Some(Ok(frame)) => frame.is_trailers() || self.body.is_end_stream(),
                    _ => true,
                };
                if let Some(bytes) = frame.iter().flatten().find_map(Frame::data_ref) {
                    self.tap.take_if(|tap| !tap.take(bytes));
                }
                if is_last {
                    self.tap.take().iter_mut().for_each(|tap| tap.end());
                    self.line.take().into_iter().for_each(|line| self.pool.keep(line));
                }
                Poll::Ready(frame.map(|frame| frame.map_err(Into::into)))
            }
        }
    }
}

impl<B: 'static> Body for Download<B> {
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
            Kind::Coming(coming) => coming.body.is_end_stream(),
        }
    }

    fn size_hint(&self) -> SizeHint {
        match &self.0 {
            Kind::Text(text) => SizeHint::with_exact(text.len() as u64),
            Kind::Coming(coming) => coming.body.size_hint(),
        }
    }
}
