//! A client with HTTP/2, which hyper speaks. Each of its requests is a task.

use std::convert::Infallible;
use std::future::poll_fn;
use std::mem;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::select;
use http::Request;
use http_body::{Body, SizeHint};
use hyper::body::Incoming;
use hyper::server::conn::http2::Builder;
use hyper::service::service_fn;
use hyper_util::rt::{TokioExecutor, TokioIo, TokioTimer};
use tokio::time::sleep;

use super::connections::{ConnectionPlace, Serving};
use super::upload::{Reading, Upload};
use super::{Handler, IDLE, Reply};
use crate::http1::RawConnection;
use crate::net::{BoxError, IdleTimer, Polled};

/// The longest head that is read, so that it can be refused alone. Past that, all requests of its connection end.
const MAX_HEAD_READ: u32 = 256 << 10;

/// What one response may have unsent. A connection has hundreds of them.
const MAX_UNSENT: usize = 64 << 10;

/// What one request may have unread, and all of a connection together. So an upload to a slow server leaves room
/// for others.
const MAX_UNREAD: u32 = 1 << 20;
const MAX_UNREAD_TOGETHER: u32 = 4 << 20;

/// How long a client that does nothing has to answer when the server takes its leave.
const FAREWELL: Duration = Duration::from_secs(1);

/// The same if it has got a response lately: the end of that may be on its way over a slow line, and is lost if the connection is
/// closed first.
const LAST_BYTES: Duration = Duration::from_secs(30);

/// Serves the connection until it ends. `limit`: how long the client may be silent.
pub async fn converse(
    connection: RawConnection,
    place: &Arc<ConnectionPlace>,
    limit: Duration,
    handler: Arc<dyn Handler>,
) {
    let client = &place.client;
    connection.stream.limit_writes(limit);
    let service = service_fn(move |request: Request<Incoming>| {
        client.begin_request(request.version());
        let serving = Serving(Arc::clone(place));
        let moves = Arc::<AtomicBool>::default();
        let request = request.map(|body| {
            if body.is_end_stream() {
                return Bytes::new().into();
            }
            Upload::body(Reading::Http2 { body, answer_moves: Arc::clone(&moves) }, limit)
        });
        let answer = Arc::clone(&handler).answer(client, request);
        let reply = |body| Http2Reply { body, has_begun: false, error: None, moves, serving };
        async move { Ok::<_, Infallible>(answer.await.map(reply)) }
    });
    let mut http2 = Builder::new(TokioExecutor::new());
    http2
        .timer(TokioTimer::new())
        .keep_alive_interval(limit)
        .max_header_list_size(MAX_HEAD_READ)
        .initial_stream_window_size(MAX_UNREAD)
        .initial_connection_window_size(MAX_UNREAD_TOGETHER)
        .max_send_buf_size(MAX_UNSENT);
    let mut connection = pin!(http2.serve_connection(TokioIo::new(connection.open()), service));
    let (mut turn, mut idleness, mut is_closing) = (0, IdleTimer::default(), false);
    let conversing = poll_fn(|cx| {
        client.task.register(cx.waker());
        if !is_closing && client.can_leave() {
            // The client hears which of its requests were served: another may be on its way.
            is_closing = true;
            connection.as_mut().graceful_shutdown();
        }
        let ended = connection.as_mut().poll(cx);
        // Only requests count: an idle client answers pings forever.
        if mem::replace(&mut turn, client.turn()) != turn {
            idleness.restart();
        }
        let most = if client.has_requested() { IDLE.max(limit) } else { limit };
        if !client.is_busy() && !client.is_dismissed() && idleness.poll(cx, most).is_ready() {
            client.dismiss();
        }
        ended
    });
    let unanswered = async {
        client.left().await;
        sleep(FAREWELL).await;
        while client.has_requested() && !client.is_quiet_for(LAST_BYTES) {
            sleep(FAREWELL).await;
        }
    };
    select(pin!(conversing), pin!(unanswered)).await;
}

/// The body of a response. hyper drops a head that it hasn't sent yet when the body fails, and a client that hears nothing
/// may think that nothing was done: so a body that breaks off at its beginning does so one turn later.
struct Http2Reply {
    body: Reply,
    has_begun: bool,
    /// What it broke off with.
    error: Option<BoxError>,
    moves: Arc<AtomicBool>,
    #[allow(dead_code, reason = "it is dropped with the body")]
    serving: Serving<Arc<ConnectionPlace>>,
}

impl Body for Http2Reply {
    type Data = Bytes;
    type Error = BoxError;

    fn poll_frame(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Polled {
        if let Some(error) = self.error.take() {
            return Poll::Ready(Some(Err(error)));
        }
        match ready!(Pin::new(&mut self.body).poll_frame(cx)) {
            Some(Err(error)) if !self.has_begun => {
                self.error = Some(error);
                cx.waker().wake_by_ref();
                Poll::Pending
            }
            frame => {
                self.has_begun = true;
                self.moves.store(true, Relaxed);
                Poll::Ready(frame)
            }
        }
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}
