//! A request body that is streamed from the client.
//!
//! With HTTP/1, an upload has these steps:
//!
//! 1. `server/http1.rs` reads the head. If the body is incomplete, it lends its reader to an
//!    [`Upload`].
//! 2. The first read sends 100 (Continue) if the client expects it. An idle client times out.
//! 3. `proxy/backend/protocol.rs` writes the body to the backend. If the response starts first, a
//!    task writes the rest.
//! 4. Dropping the `Upload` returns the reader. The connection accepts another request only if the
//!    body was read completely.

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
use crate::net::{Body, FramePoll, IdleTimer, Source};

pub struct Upload {
    /// This is `None` only during `drop`.
    source: Option<UploadSource>,
    /// The idle timeout while the body is read.
    idle_timeout: Duration,
    idle_timer: IdleTimer,
}

pub enum UploadSource {
    /// The connection lends its reader, and gets it back when the upload is dropped.
    Http1 {
        reader: Reader,
        back: oneshot::Sender<Reader>,
        /// The client, if it waits for a 100 (Continue).
        expects_continue: Option<Arc<Client>>,
    },
    Http2 {
        body: Incoming,
        /// Set if response data was sent since the last read. Such progress restarts the idle
        /// timeout.
        response_progress: Arc<AtomicBool>,
    },
}

impl Upload {
    pub fn body(source: UploadSource, idle_timeout: Duration) -> Body {
        let idle_timer = IdleTimer::default();
        Body::Streaming(Box::new(Self { source: Some(source), idle_timeout, idle_timer }))
    }
}

impl Source for Upload {
    fn poll_frame(&mut self, cx: &mut Context<'_>) -> FramePoll {
        let frame = match &mut self.source {
            Some(UploadSource::Http1 { reader, expects_continue, .. }) => {
                if let Some(client) = expects_continue.take() {
                    client.send_interim(client.latest(), StatusCode::CONTINUE, &HeaderMap::new());
                }
                reader.poll_frame(cx).map_err(Into::into)
            }
            Some(UploadSource::Http2 { body, response_progress }) => {
                if response_progress.swap(false, Relaxed) {
                    self.idle_timer.restart();
                }
                poll_http2(body, cx)
            }
            None => Poll::Ready(None),
        };
        if frame.is_ready() {
            self.idle_timer.restart();
            return frame;
        }
        ready!(self.idle_timer.poll(cx, self.idle_timeout));
        Poll::Ready(Some(Err(io::Error::from(io::ErrorKind::TimedOut).into())))
    }

    fn has_ended(&self) -> bool {
        self.source.as_ref().is_none_or(|source| match source {
            UploadSource::Http1 { reader, .. } => reader.has_ended(),
            UploadSource::Http2 { body, .. } => body.is_end_stream(),
        })
    }

    fn size_hint(&self) -> SizeHint {
        self.source.as_ref().map_or_else(SizeHint::new, |source| match source {
            UploadSource::Http1 { reader, .. } => reader.size_hint(),
            UploadSource::Http2 { body, .. } => body.size_hint(),
        })
    }
}

impl Drop for Upload {
    fn drop(&mut self) {
        match self.source.take() {
            Some(UploadSource::Http1 { reader, back, .. }) => drop(back.send(reader)),
            Some(UploadSource::Http2 { mut body, .. }) if !body.is_end_stream() => {
                // The rest of the body is drained in the background. Dropping the body would reset
                // the stream, and some clients would then discard the response.
                let drain = async move { while let Some(Ok(_)) = body.frame().await {} };
                tokio::spawn(timeout(LINGER, drain));
            }
            _ => {}
        }
    }
}
