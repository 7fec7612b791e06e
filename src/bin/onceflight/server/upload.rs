//! The body of a request, while it comes from the client.
//!
//! An upload's life with HTTP/1:
//!
//! 1. `server/http1.rs` reads the head. If the body has still to come, it lends its reader (`http1/reader.rs`) to an [`Upload`].
//! 2. The first read sends 100 (Continue), if the client waits for that. A client that is silent for too long is cut off.
//! 3. `proxy/backend/protocol.rs` writes the body to the backend. If the response begins first, a task writes the rest.
//! 4. When the `Upload` is dropped, the reader goes back. The connection takes another request only if all of the body was read.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::task::{Context, Poll, ready};
use std::time::Duration;

use http::{HeaderMap, StatusCode};
use http_body::{Body as _, SizeHint};
use http_body_util::BodyExt;
use hyper::body::Incoming;
use tokio::sync::oneshot;
use tokio::time::timeout;

use super::LINGER;
use super::client::Client;
use crate::http1::Reader;
use crate::net::body::poll_http2;
use crate::net::{Body, IdleTimer, Polled, Source};

pub struct Upload {
    /// `None` only while it is dropped.
    reading: Option<Reading>,
    /// How long the client may be silent within it.
    limit: Duration,
    silence: IdleTimer,
}

pub enum Reading {
    /// The connection lends its reader, and gets it back when the upload is dropped.
    Http1 {
        reader: Reader,
        back: oneshot::Sender<Reader>,
        /// The client, if it waits for a 100 (Continue).
        expects_continue: Option<Arc<Client>>,
    },
    Http2 {
        body: Incoming,
        /// The client has got a part of its response since the last read. Then it may be silent.
        answer_moves: Arc<AtomicBool>,
    },
}

impl Upload {
    pub fn body(reading: Reading, limit: Duration) -> Body {
        let silence = IdleTimer::default();
        Body::Streaming(Box::new(Self { reading: Some(reading), limit, silence }))
    }
}

impl Source for Upload {
    fn poll_frame(&mut self, cx: &mut Context<'_>) -> Polled {
        let frame = match &mut self.reading {
            Some(Reading::Http1 { reader, expects_continue, .. }) => {
                if let Some(client) = expects_continue.take() {
                    client.send_interim(client.latest(), StatusCode::CONTINUE, &HeaderMap::new());
                }
                reader.poll_frame(cx).map_err(Into::into)
            }
            Some(Reading::Http2 { body, answer_moves }) => {
                if answer_moves.swap(false, Relaxed) {
                    self.silence.restart();
                }
                poll_http2(body, cx)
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

    fn has_ended(&self) -> bool {
        self.reading.as_ref().is_none_or(|reading| match reading {
            Reading::Http1 { reader, .. } => reader.has_ended(),
            Reading::Http2 { body, .. } => body.is_end_stream(),
        })
    }

    fn size_hint(&self) -> SizeHint {
        self.reading.as_ref().map_or_else(SizeHint::new, |reading| match reading {
            Reading::Http1 { reader, .. } => reader.size_hint(),
            Reading::Http2 { body, .. } => body.size_hint(),
        })
    }
}

impl Drop for Upload {
    fn drop(&mut self) {
        match self.reading.take() {
            Some(Reading::Http1 { reader, back, .. }) => drop(back.send(reader)),
            Some(Reading::Http2 { mut body, .. }) if !body.is_end_stream() => {
                // Once nobody reads it, the stream is reset, and some clients drop the answer with it.
                let reading = async move { while let Some(Ok(_)) = body.frame().await {} };
                tokio::spawn(timeout(LINGER, reading));
            }
            _ => {}
        }
    }
}
