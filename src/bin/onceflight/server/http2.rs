//! A client with HTTP/2, which hyper speaks. Each of its requests is a task.

use std::convert::Infallible;
use std::future::poll_fn;
use std::io;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::select;
use http::Request;
use http_body::{Body, Frame, SizeHint};
use hyper::body::Incoming;
use hyper::server::conn::http2::Builder;
use hyper::service::service_fn;
use hyper_util::rt::{TokioExecutor, TokioIo, TokioTimer};
use tokio::io::{AsyncRead, ReadBuf};
use tokio::time::sleep;

use super::client::Client;
use super::connections::{Answered, ConnectionPlace};
use super::upload::{Source, Upload};
use super::{Handler, IDLE};
use crate::http1::Tunnel;
use crate::net::{Patience, TimedWrites};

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

pub async fn converse(
    connection: Tunnel,
    place: &Arc<ConnectionPlace>,
    patience: Duration,
    handler: impl Handler,
) {
    let client = &place.client;
    let writes = TimedWrites::new(connection.stream.clone(), patience);
    let reads =
        Reads { connection, client: Arc::clone(client), patience, reading: Default::default() };
    let socket = tokio::io::join(reads, writes);
    let service = service_fn(move |request: Request<Incoming>| {
        client.begin(request.version());
        let answered = Answered(Arc::clone(place));
        let moves = Arc::<AtomicBool>::default();
        let body = |body: Incoming| {
            if body.is_end_stream() {
                return Upload::whole(Bytes::new());
            }
            Upload::coming(Source::Http2 { body, answer_moves: Arc::clone(&moves) }, patience)
        };
        let answer = Box::pin(handler.answer(client, request.map(body)));
        async move { Ok::<_, Infallible>(answer.await.map(|it| Reply::new(it, answered, moves))) }
    });
    let mut http2 = Builder::new(TokioExecutor::new());
    http2
        .timer(TokioTimer::new())
        .keep_alive_interval(patience)
        .max_header_list_size(MAX_HEAD_READ)
        .initial_stream_window_size(MAX_UNREAD)
        .initial_connection_window_size(MAX_UNREAD_TOGETHER)
        .max_send_buf_size(MAX_UNSENT);
    let mut connection = pin!(http2.serve_connection(TokioIo::new(socket), service));
    let mut was_told = false;
    let conversing = poll_fn(|cx| {
        client.task.register(cx.waker());
        if !was_told && client.can_leave() {
            was_told = true;
            connection.as_mut().graceful_shutdown();
        }
        connection.as_mut().poll(cx)
    });
    let unanswered = async {
        client.left().await;
        sleep(FAREWELL).await;
        while client.has_asked() && !client.is_quiet_for(LAST_BYTES) {
            sleep(FAREWELL).await;
        }
    };
    select(pin!(conversing), pin!(unanswered)).await;
}

/// What hyper reads. A client that asks nothing for too long is dismissed.
struct Reads {
    connection: Tunnel,
    client: Arc<Client>,
    patience: Duration,
    /// Since the client's turn was this. Nothing else that it sends counts: it answers pings for ever.
    reading: (u32, Patience),
}

impl AsyncRead for Reads {
    fn poll_read(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        into: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let Self { connection: Tunnel { stream, read }, client, patience, reading } =
            self.get_mut();
        if !read.is_empty() {
            into.put_slice(&read.split_to(read.len().min(into.remaining())));
            return Poll::Ready(Ok(()));
        }
        let (turn, silence) = reading;
        if *turn != client.turn() {
            *turn = client.turn();
            silence.restart();
        }
        let read = Pin::new(stream).poll_read(cx, into);
        if read.is_pending() && !client.is_busy() && !client.is_dismissed() {
            ready!(
                silence.poll(cx, if client.has_asked() { IDLE.max(*patience) } else { *patience })
            );
            // It hears which of its requests were served: another may be on its way.
            client.dismiss();
        }
        read
    }
}

/// The body of a response. hyper drops a head that it hasn't sent yet when the body fails, and a client that hears nothing
/// may think that nothing was done: so a body that breaks off at its beginning does so one turn later.
struct Reply<B: Body> {
    body: B,
    has_begun: bool,
    /// What it broke off with.
    error: Option<B::Error>,
    moves: Arc<AtomicBool>,
    #[allow(dead_code, reason = "it is dropped with the body")]
    answered: Answered<Arc<ConnectionPlace>>,
}

impl<B: Body> Reply<B> {
    fn new(body: B, answered: Answered<Arc<ConnectionPlace>>, moves: Arc<AtomicBool>) -> Self {
        Self { body, has_begun: false, error: None, moves, answered }
    }
}

impl<B: Body<Error: Unpin> + Unpin> Body for Reply<B> {
    type Data = B::Data;
    type Error = B::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<B::Data>, B::Error>>> {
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
