//! The backend's response body. Reading it to the end returns the connection to the pool, and
//! dropping it earlier closes the connection.

use std::io;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use http::HeaderMap;
use http_body::SizeHint;
use onceflight::layers::internal::is_endless;

use super::{Connection, Pool};
use crate::net::{Body, FramePoll, Source};
use crate::proxy::headers::is_grpc;

struct Download {
    connection: Box<Connection>,
    pool: Arc<Pool>,
    /// The idle timeout while the body is read.
    idle_timeout: Duration,
}

/// Returns the body of the response whose head was just read from this connection.
pub fn body(
    mut connection: Box<Connection>,
    pool: &Arc<Pool>,
    head: &HeaderMap,
    idle_timeout: Duration,
) -> Body {
    if let Some(all) = connection.protocol.take_body() {
        pool.put(connection);
        return all.into();
    }
    // Event streams and gRPC calls may be idle indefinitely.
    let idle_timeout = if is_endless(head) || is_grpc(head) { Duration::MAX } else { idle_timeout };
    connection.idle_timer.restart();
    Body::Streaming(Box::new(Download { connection, pool: Arc::clone(pool), idle_timeout }))
}

impl Source for Download {
    fn poll_frame(&mut self, cx: &mut Context<'_>) -> FramePoll {
        let Poll::Ready(frame) = self.connection.protocol.poll_frame(cx) else {
            ready!(self.connection.idle_timer.poll(cx, self.idle_timeout));
            let why = "the backend timed out during its response body";
            log::warn!("{why}");
            return Poll::Ready(Some(Err(io::Error::new(io::ErrorKind::TimedOut, why).into())));
        };
        if let Some(Err(error)) = &frame {
            log::warn!("the backend's response was truncated: {error}");
        }
        self.connection.idle_timer.restart();
        Poll::Ready(frame)
    }

    fn has_ended(&self) -> bool {
        self.connection.protocol.has_ended()
    }

    fn size_hint(&self) -> SizeHint {
        self.connection.protocol.size_hint()
    }

    fn finish(self: Box<Self>) {
        self.pool.put(self.connection);
    }
}
