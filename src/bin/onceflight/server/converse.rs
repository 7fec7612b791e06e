//! One connection, from its first byte to its last.

use std::convert::Infallible;
use std::io;
use std::net::{SocketAddr, TcpListener};
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::{Either, select};
use http::header::CONNECTION;
use http::{HeaderValue, Request, Response, StatusCode, Version};
use http_body::{Body, Frame, SizeHint};
use http_body_util::BodyExt;
use hyper::body::Incoming;
use hyper::server::conn::{http1, http2};
use hyper::service::{HttpService, service_fn};
use hyper_util::rt::{TokioExecutor, TokioIo, TokioTimer};
use tokio::net::{TcpListener as Listener, TcpStream};
use tokio::time::{sleep, timeout};

use super::client::Client;
use super::connections::{ConnectionPlace, Connections};
use super::patience::Patience;
use super::socket::{ClientSocket, LINGER, LINGER_BRIEFLY};
use super::stream::ClientStream;
use super::{BoxError, ServerSettings};

/// The longest head, in bytes.
pub const MAX_HEAD: usize = 64 << 10;

/// The longest head over HTTP/2 that is read, so that it can be refused alone. Past that, all requests of its connection end.
const MAX_HEAD_READ: u32 = 256 << 10;

/// What one response over HTTP/2 may have unsent. A connection has hundreds of them.
const MAX_UNSENT: usize = 64 << 10;

/// What one request over HTTP/2 may have unread, and all of a connection together. So an upload to a slow server leaves room
/// for others.
const MAX_UNREAD: u32 = 1 << 20;
const MAX_UNREAD_TOGETHER: u32 = 4 << 20;

/// How long a client with HTTP/2 that does nothing has to answer when the server takes its leave.
const FAREWELL: Duration = Duration::from_secs(1);

/// The same if it has got a response lately: the end of that may be on its way over a slow line, and is lost if the connection is
/// closed first.
const LAST_BYTES: Duration = Duration::from_secs(30);

/// Lets clients in until it is to stop.
pub async fn accept<H, F, B>(
    listener: TcpListener,
    settings: &ServerSettings,
    connections: &Arc<Connections>,
    handler: H,
) where
    H: Fn(Arc<Client>, Request<Upload>) -> F + Clone + Send + 'static,
    F: Future<Output = Response<B>> + Send + 'static,
    B: Body<Data = Bytes, Error: Into<BoxError> + Send + Unpin> + Send + Unpin + 'static,
{
    let listener = match Listener::from_std(listener) {
        Ok(listener) => listener,
        Err(error) => return log::error!("no client can be let in: {error}"),
    };
    let mut stopped = pin!(connections.stopped());
    while let Either::Right(((stream, address), _)) =
        select(stopped.as_mut(), pin!(next(&listener))).await
    {
        // Who was accepted is served, also if the server stops meanwhile.
        let place = Arc::new(connections.enter(address.ip(), settings.tls.is_some()).await);
        let (tls, patience) = (settings.tls.clone(), settings.patience);
        let handler = handler.clone();
        tokio::spawn(async move {
            // Between the small writes of a stream, nobody waits for an acknowledgement.
            let _ = stream.set_nodelay(true);
            match tls {
                None => {
                    let stream = ClientStream::Plain(stream);
                    converse(stream, false, &place, patience, handler).await;
                }
                Some(tls) => {
                    let shaken = {
                        let shaking = Box::pin(shake_hands(stream, &tls, &place, patience));
                        match select(shaking, pin!(place.client.left())).await {
                            Either::Left((shaken, _)) => shaken,
                            Either::Right(_) => None,
                        }
                    };
                    let Some((stream, is_http2)) = shaken else { return };
                    converse(stream, is_http2, &place, patience, handler).await;
                }
            }
        });
    }
}

async fn next(listener: &Listener) -> (TcpStream, SocketAddr) {
    let mut told = false;
    loop {
        match listener.accept().await {
            Ok(accepted) => return accepted,
            Err(error) if error.kind() == io::ErrorKind::ConnectionAborted => {}
            Err(error) => {
                if !told {
                    log::warn!("no client can be let in: {error}");
                    told = true;
                }
                // Out of file descriptors, most likely, and nothing tells when there is one again.
                sleep(Duration::from_millis(20)).await;
            }
        }
    }
}

/// The beginning of TLS: the connection, and whether HTTP/2 is spoken on it.
async fn shake_hands(
    stream: TcpStream,
    tls: &tokio_rustls::TlsAcceptor,
    place: &Arc<ConnectionPlace>,
    patience: Duration,
) -> Option<(ClientStream, bool)> {
    let client = &place.client;
    let mut first = [0];
    if let Ok(Ok(1)) = timeout(patience, stream.peek(&mut first)).await
        && first[0].is_ascii_uppercase()
    {
        log::warn!("{} speaks plain HTTP to this port, which speaks HTTPS", client.address);
        let socket = ClientSocket::new(ClientStream::Plain(stream), place, patience);
        socket.refuse("400 Bad Request", "this port speaks HTTPS: use https://").await;
        return None;
    }
    match timeout(patience, tls.accept(stream)).await {
        Ok(Ok(stream)) => {
            let is_http2 = stream.get_ref().1.alpn_protocol() == Some(b"h2");
            Some((ClientStream::Tls(Box::new(stream.into())), is_http2))
        }
        Ok(Err(error)) => {
            log::debug!("{}: no TLS connection: {error}", client.address);
            None
        }
        Err(_) => None,
    }
}

/// Thousands of connections may be idle, and each keeps room for whatever it awaits at some time. What is large and seldom
/// there has memory of its own: HTTP/2, an answer that is being made, a farewell.
async fn converse<H, F, B>(
    stream: ClientStream,
    is_http2: bool,
    place: &Arc<ConnectionPlace>,
    patience: Duration,
    handler: H,
) where
    H: Fn(Arc<Client>, Request<Upload>) -> F + Send + 'static,
    F: Future<Output = Response<B>> + Send + 'static,
    B: Body<Data = Bytes, Error: Into<BoxError> + Send + Unpin> + Send + Unpin + 'static,
{
    let client = &place.client;
    let socket = ClientSocket::new(stream, place, patience);
    let service = {
        let (client, place) = (Arc::clone(client), Arc::clone(place));
        service_fn(move |request: Request<Incoming>| {
            let is_http1 = request.version() < Version::HTTP_2;
            client.begin(request.version());
            client.set_in_body(!request.body().is_end_stream());
            let moves = Arc::<AtomicBool>::default();
            let body = |body| Upload {
                body: Some(body),
                client: Arc::clone(&client),
                has_ended: false,
                limit: (!is_http1).then_some(patience),
                silence: Patience::default(),
                answer_moves: Arc::clone(&moves),
            };
            let answer = Box::pin(handler(Arc::clone(&client), request.map(body)));
            let answered = Answered(Arc::clone(&place));
            async move {
                let mut response = answer.await;
                answered.0.client.answer();
                if is_http1 && answered.0.client.is_dismissed() {
                    response.headers_mut().insert(CONNECTION, HeaderValue::from_static("close"));
                }
                if response.status() == StatusCode::SWITCHING_PROTOCOLS {
                    answered.0.become_tunnel();
                }
                Ok::<_, Infallible>(response.map(|body| Reply::new(body, answered, moves)))
            }
        })
    };
    let http2 = if is_http2 {
        Some(Box::new((socket, Bytes::new(), service)))
    } else {
        speak_http1(socket, client, service).await
    };
    if let Some(http2) = http2 {
        let conversing = async move {
            let (mut socket, read, service) = *http2;
            socket.share(&read);
            let mut http2 = http2::Builder::new(TokioExecutor::new());
            http2
                .timer(TokioTimer::new())
                .keep_alive_interval(patience)
                .max_header_list_size(MAX_HEAD_READ)
                .initial_stream_window_size(MAX_UNREAD)
                .initial_connection_window_size(MAX_UNREAD_TOGETHER)
                .max_send_buf_size(MAX_UNSENT);
            let mut connection = pin!(http2.serve_connection(TokioIo::new(socket), service));
            let conversing = drive(client, |cx, leaves| {
                if leaves {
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
        };
        Box::pin(conversing).await;
    }
}

/// If the client begins with HTTP/2, as those of gRPC do without TLS, returns what is needed to go on, with what was read.
async fn speak_http1<S, B>(
    socket: ClientSocket,
    client: &Arc<Client>,
    service: S,
) -> Option<Box<(ClientSocket, Bytes, S)>>
where
    S: HttpService<Incoming, ResBody = B, Error = Infallible>,
    B: Body<Error: Into<BoxError>> + 'static,
{
    let mut http1 = http1::Builder::new();
    // A client that says no more may listen still.
    http1
        .half_close(true)
        .preserve_header_case(true)
        .header_read_timeout(None)
        .max_buf_size(MAX_HEAD)
        .max_header_size(MAX_HEAD);
    let mut connection = http1.serve_connection(TokioIo::new(socket), service).with_upgrades();
    let ended = drive(client, |cx, leaves| {
        if leaves {
            Pin::new(&mut connection).graceful_shutdown();
        }
        Pin::new(&mut connection).poll(cx)
    })
    .await;
    // One that has become something else isn't ours any more.
    let parts = connection.into_parts()?;
    let is_http2 = ended.as_ref().is_err_and(hyper::Error::is_parse_version_h2);
    if is_http2 && !client.has_asked() && !client.is_secure {
        return Some(Box::new((parts.io.into_inner(), parts.read_buf, parts.service)));
    }
    Box::pin(part(parts.io.into_inner(), ended, client)).await;
    None
}

/// Tells a client why its connection ends, if it doesn't know, and lets it hear that.
async fn part(mut socket: ClientSocket, ended: hyper::Result<()>, client: &Client) {
    match ended {
        Err(_) if socket.has_expired() && socket.is_in_head() => {
            socket.refuse("408 Request Timeout", "the request came too slowly").await;
        }
        Err(error) if error.is_incomplete_message() && socket.is_in_head() => {
            socket.refuse("400 Bad Request", "the request ended too early").await;
        }
        Err(error) if error.is_parse_version_h2() => {
            socket.refuse("400 Bad Request", "this connection speaks HTTP/1.1").await;
        }
        Err(error) if error.is_parse() => {
            if socket.began_with_tls() {
                log::warn!(
                    "{} speaks HTTPS to this port, which speaks plain HTTP: use http://, or give --tls-cert",
                    client.address
                );
            } else {
                log::debug!("{}: not a request: {error}", client.address);
            }
            let why = if error.is_parse_too_large() {
                "the head is too long: it may have 64 KiB and 100 headers".into()
            } else if error.to_string().contains("URI") {
                // hyper tells it in no other way. If its text changes, this advice is missing, and a test fails.
                "not a request: invalid URL: write < as %3C, and > as %3E".into()
            } else {
                format!("not a request: {error}")
            };
            match socket.take_refusal() {
                Some(status) => socket.refuse(&status, &why).await,
                None => socket.linger(LINGER_BRIEFLY).await,
            }
        }
        _ if client.was_left_unread() => socket.linger(LINGER).await,
        _ => {}
    }
}

/// Polls a connection to its end, and tells it once if its client is to leave.
async fn drive<T>(client: &Client, mut poll: impl FnMut(&mut Context<'_>, bool) -> Poll<T>) -> T {
    let mut was_told = false;
    std::future::poll_fn(|cx| {
        client.task.register(cx.waker());
        let leaves = !was_told && client.can_leave();
        was_told |= leaves;
        poll(cx, leaves)
    })
    .await
}

/// The body of a request. If it is dropped before its end, the client is still sending.
pub struct Upload {
    /// Until it is dropped.
    body: Option<Incoming>,
    client: Arc<Client>,
    has_ended: bool,
    /// How long the client may be silent within it. `None`: the socket looks at that, as it carries one request at a time.
    limit: Option<Duration>,
    silence: Patience,
    /// The client has got a part of its response since this was last looked at. Then it may be silent.
    answer_moves: Arc<AtomicBool>,
}

impl Body for Upload {
    type Data = Bytes;
    type Error = BoxError;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, BoxError>>> {
        let Some(body) = &mut self.body else { return Poll::Ready(None) };
        let frame = match Pin::new(body).poll_frame(cx) {
            Poll::Ready(frame) => {
                self.silence.restart();
                frame.map(|frame| frame.map_err(Into::into))
            }
            Poll::Pending => {
                let Some(limit) = self.limit else { return Poll::Pending };
                if self.answer_moves.swap(false, Relaxed) {
                    self.silence.restart();
                }
                ready!(self.silence.poll(cx, limit));
                Some(Err(io::Error::from(io::ErrorKind::TimedOut).into()))
            }
        };
        self.has_ended |= matches!(frame, None | Some(Err(_)));
        if frame.is_none() || self.is_end_stream() {
            self.client.set_in_body(false);
        }
        Poll::Ready(frame)
    }

    fn is_end_stream(&self) -> bool {
        self.body.as_ref().is_none_or(Body::is_end_stream)
    }

    fn size_hint(&self) -> SizeHint {
        self.body.as_ref().map_or(SizeHint::with_exact(0), Body::size_hint)
    }
}

impl Drop for Upload {
    fn drop(&mut self) {
        if self.has_ended || self.is_end_stream() {
            return;
        }
        self.client.leave_unread();
        let is_http2 = self.limit.is_some();
        if let (true, Some(mut body)) = (is_http2, self.body.take()) {
            // Once nobody reads it, the stream is reset, and some clients drop the answer with it.
            let reading = async move { while let Some(Ok(_)) = body.frame().await {} };
            tokio::spawn(timeout(LINGER, reading));
        }
    }
}

/// A request that is being served, until its response has ended or its client has left.
struct Answered(Arc<ConnectionPlace>);

impl Drop for Answered {
    fn drop(&mut self) {
        self.0.end();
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
    answered: Answered,
}

impl<B: Body> Reply<B> {
    fn new(body: B, answered: Answered, moves: Arc<AtomicBool>) -> Self {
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
