//! The body of a request.
//!
//! An upload's life with HTTP/1:
//!
//! 1. `server/http1.rs` reads the head. If the body has still to come, it lends its reader (`http1/reader.rs`) to an [`Upload`].
//! 2. The first read of the `Upload` sends 100 (Continue), if the client waits for that. A client that is silent too long is cut off.
//! 3. `proxy/sending.rs` wraps it, and notes whether the client or the backend is waited for.
//! 4. `proxy/link.rs` writes it to the backend. If the response begins first, a task writes the rest.
//! 5. When the `Upload` ends or is dropped, the reader goes back. The connection takes another request only if all of the body was read.

use std::io;
use std::mem;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bytes::Bytes;
use http::{HeaderMap, StatusCode};
use http_body::{Body, Frame, SizeHint};
use http_body_util::BodyExt;
use hyper::body::Incoming;
use tokio::sync::oneshot;
use tokio::time::timeout;

use super::LINGER;
use super::client::Client;
use crate::http1::Reader;
use crate::net::{BoxError, Patience, Polled, http2};

pub struct Upload(Kind);

enum Kind {
    Whole(Bytes),
    Coming(Box<Coming>),
    /// It broke off.
    Cut,
}

struct Coming {
    /// Until it is dropped.
    source: Option<Source>,
    /// How long the client may be silent within it.
    limit: Duration,
    silence: Patience,
}

pub(super) enum Source {
    /// The connection lends its reader, and gets it back when the body has ended or is dropped.
    Http1 {
        reader: Reader,
        back: oneshot::Sender<Reader>,
        /// The client, if it waits for a 100 (Continue).
        asks_first: Option<Arc<Client>>,
    },
    Http2 {
        body: Incoming,
        /// The client has got a part of its response since this was last looked at. Then it may be silent.
        answer_moves: Arc<AtomicBool>,
    },
}

impl Upload {
    pub(super) fn whole(bytes: Bytes) -> Self {
        Self(Kind::Whole(bytes))
    }

    pub(super) fn coming(source: Source, limit: Duration) -> Self {
        let silence = Patience::default();
        Self(Kind::Coming(Box::new(Coming { source: Some(source), limit, silence })))
    }
}

impl Body for Upload {
    type Data = Bytes;
    type Error = BoxError;

    fn poll_frame(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Polled {
        let frame = match &mut self.0 {
            Kind::Whole(bytes) if bytes.is_empty() => None,
            Kind::Whole(bytes) => Some(Ok(Frame::data(mem::take(bytes)))),
            Kind::Coming(coming) => ready!(coming.poll_frame(cx)),
            Kind::Cut => Some(Err("the request has broken off".into())),
        };
        if matches!(frame, Some(Err(_))) {
            self.0 = Kind::Cut;
        } else if frame.is_none() || self.is_end_stream() {
            self.0 = Kind::Whole(Bytes::new());
        }
        Poll::Ready(frame)
    }

    fn is_end_stream(&self) -> bool {
        match &self.0 {
            Kind::Whole(bytes) => bytes.is_empty(),
            Kind::Coming(coming) => match &coming.source {
                Some(Source::Http1 { reader, .. }) => reader.has_ended(),
                Some(Source::Http2 { body, .. }) => body.is_end_stream(),
                None => true,
            },
            Kind::Cut => false,
        }
    }

    fn size_hint(&self) -> SizeHint {
        match &self.0 {
            Kind::Whole(bytes) => SizeHint::with_exact(bytes.len() as u64),
            Kind::Coming(coming) => match &coming.source {
                Some(Source::Http1 { reader, .. }) => reader.size_hint(),
                Some(Source::Http2 { body, .. }) => body.size_hint(),
                None => SizeHint::with_exact(0),
            },
            Kind::Cut => SizeHint::new(),
        }
    }
}

impl Coming {
    fn poll_frame(&mut self, cx: &mut Context<'_>) -> Polled {
        let frame = match &mut self.source {
            Some(Source::Http1 { reader, asks_first, .. }) => {
                if let Some(client) = asks_first.take() {
                    client.hint(client.latest(), StatusCode::CONTINUE, &HeaderMap::new());
                }
                reader.poll_frame(cx).map_err(Into::into)
            }
            Some(Source::Http2 { body, answer_moves }) => {
                if answer_moves.swap(false, Relaxed) {
                    self.silence.restart();
                }
                http2::poll_frame(body, cx)
            }
            None => Poll::Ready(None),
        };
        if frame.is_ready() {
            self.silence.restart();
            return frame;
        }
        ready!(self.silence.poll(cx, self.limit));
        Poll::Ready(Some(Err(io::Error::from(io::ErrorKind::TimedOut).into())))
    }
}

impl Drop for Coming {
    fn drop(&mut self) {
        match self.source.take() {
            Some(Source::Http1 { reader, back, .. }) => drop(back.send(reader)),
            Some(Source::Http2 { mut body, .. }) if !body.is_end_stream() => {
                // Once nobody reads it, the stream is reset, and some clients drop the answer with it.
                let reading = async move { while let Some(Ok(_)) = body.frame().await {} };
                tokio::spawn(timeout(LINGER, reading));
            }
            _ => {}
        }
    }
}
