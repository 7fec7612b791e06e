//! Serves an HTTP/1 connection, one request at a time, within the connection's task.

use std::future::poll_fn;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use http::{HeaderMap, Request, Response, StatusCode, Version};
use tokio::io::AsyncReadExt;
use tokio::sync::oneshot;
use tokio::time::{sleep, timeout};

use super::client::Client;
use super::connections::{ConnectionSlot, RequestGuard};
use super::upload::{Upload, UploadSource};
use super::{Handler, KEEP_ALIVE_TIMEOUT, LINGER, MAX_HEAD, Reply, text};
use crate::http1::{Framing, HeadError, ParseError, RawConnection, Reader, RequestInfo, Writer};
use crate::net::{Body, IdleTimer, Stream};

/// The duration of a lingering close after an invalid request. Any lingering close also ends when
/// the client has been silent for this long.
const SHORT_LINGER: Duration = Duration::from_secs(2);

/// After a write to a disconnected client, the reset usually arrives within this time.
const ROUND_TRIP: Duration = Duration::from_millis(50);

pub struct Http1Connection<'p> {
    slot: &'p ConnectionSlot,
    stream: Stream,
    /// This is `None` while an `Upload` has borrowed the reader. The upload sends the reader back
    /// through `lent_reader`.
    reader: Option<Reader>,
    lent_reader: Option<oneshot::Receiver<Reader>>,
    writer: Writer,
    /// The client's idle timeout within a request. The client must also send a whole request head
    /// within this time.
    idle_timeout: Duration,
    idle_timer: IdleTimer,
    /// Part of a head has been received.
    in_head: bool,
    /// A probe has been sent during the current request.
    was_probed: bool,
}

/// How a connection ends.
enum End {
    /// All responses are complete.
    Close,
    /// The client has disconnected, or has received a partial response.
    Abort,
    /// The client is still sending.
    Linger(Duration),
    Reject(StatusCode, String),
    /// The connection is joined to the backend's after a protocol upgrade.
    Tunnel(RawConnection),
    Http2,
}

impl<'p> Http1Connection<'p> {
    pub fn new(stream: Stream, slot: &'p ConnectionSlot, idle_timeout: Duration) -> Self {
        stream.set_write_timeout(idle_timeout);
        Self {
            slot,
            reader: Some(Reader::new(stream.clone(), MAX_HEAD)),
            lent_reader: None,
            writer: Writer::new(stream.clone()),
            stream,
            idle_timeout,
            idle_timer: IdleTimer::default(),
            in_head: false,
            was_probed: false,
        }
    }

    /// Serves requests. Returns the connection if the client sends the HTTP/2 preface, as cleartext
    /// gRPC clients do.
    pub async fn serve(&mut self, handler: &Arc<dyn Handler>) -> Option<RawConnection> {
        let client = &self.slot.client;
        let end = loop {
            // The future is boxed, so that an idle connection reserves no memory for it.
            let (mut future, info) = match poll_fn(|cx| self.poll_request(cx)).await {
                Ok((request, info)) => (Arc::clone(handler).respond(client, request), info),
                Err(end) => break end,
            };
            let serving = RequestGuard(self.slot);
            let started = poll_fn(|cx| match future.as_mut().poll(cx) {
                Poll::Ready(response) => Poll::Ready(Ok(self.begin_response(response, info))),
                Poll::Pending => self.poll_waiting(cx, info.version).map(Err),
            });
            let (mut body, end) = match started.await {
                Ok(started) => started,
                Err(end) => break end,
            };
            drop(future);
            let sent = poll_fn(|cx| match self.writer.poll_message(cx, &mut body) {
                Poll::Pending if self.probe_if_due(cx).is_err() => Poll::Ready(false),
                sent => sent.map(|sent| sent.is_ok()),
            });
            if !sent.await {
                break End::Abort;
            }
            drop(serving);
            if let Some(lent_reader) = self.lent_reader.take() {
                // The client may wait for the end of the response before it ends its upload.
                self.writer.close().await;
                self.reader = lent_reader.await.ok();
            }
            if !self.reader.as_mut().is_some_and(Reader::skip_body) {
                break End::Linger(LINGER);
            }
            // The connection closes here only if the response announced it. If the server decided
            // to close after the head was sent, the client has not seen `Connection: close`, and
            // may already have sent its next request.
            if let Some(end) = end {
                break end;
            }
        };
        Box::pin(self.end(end)).await
    }

    fn poll_request(
        &mut self,
        cx: &mut Context<'_>,
    ) -> Poll<Result<(Request<Body>, RequestInfo), End>> {
        let client = &self.slot.client;
        let Some(reader) = &mut self.reader else { return Poll::Ready(Err(End::Abort)) };
        reader.shrink_buffer();
        let (head, info) = match reader.poll_request(cx) {
            Poll::Ready(Ok(head)) => head,
            Poll::Ready(Err(why)) => return Poll::Ready(Err(rejection(&why, reader, client))),
            Poll::Pending => {
                let in_head = !reader.unread().is_empty();
                return self.poll_idle(cx, in_head).map(Err);
            }
        };
        self.idle_timer.restart();
        (self.in_head, self.was_probed) = (false, false);
        client.begin_request(info.version);
        let expects_continue = info.expects_continue && !reader.has_ended();
        let whole = if expects_continue { None } else { reader.take_body() };
        let body = match (whole, &mut self.reader) {
            (Some(bytes), _) => Body::Whole(bytes),
            (None, reader) => {
                let Some(reader) = reader.take() else { return Poll::Ready(Err(End::Abort)) };
                let (back, lent_reader) = oneshot::channel();
                self.lent_reader = Some(lent_reader);
                let expects_continue = expects_continue.then(|| Arc::clone(client));
                Upload::body(
                    UploadSource::Http1 { reader, back, expects_continue },
                    self.idle_timeout,
                )
            }
        };
        Poll::Ready(Ok((Request::from_parts(head, body), info)))
    }

    /// Becomes ready when the connection stops waiting for a request. The timeout covers the whole
    /// request head, and does not restart when a part of the head arrives.
    fn poll_idle(&mut self, cx: &mut Context<'_>, in_head: bool) -> Poll<End> {
        let client = &self.slot.client;
        if in_head && !self.in_head {
            self.in_head = true;
            self.idle_timer.restart();
        }
        client.task.register(cx.waker());
        if !in_head && client.can_close() {
            return Poll::Ready(End::Close);
        }
        let is_idle = !self.in_head && client.has_requested();
        ready!(self.idle_timer.poll(
            cx,
            if is_idle { self.idle_timeout.max(KEEP_ALIVE_TIMEOUT) } else { self.idle_timeout }
        ));
        let timed_out =
            || End::Reject(StatusCode::REQUEST_TIMEOUT, "timed out reading the request".into());
        Poll::Ready(if in_head { timed_out() } else { End::Close })
    }

    /// Sends interim responses until the final one starts. Becomes ready if the client has
    /// disconnected.
    fn poll_waiting(&mut self, cx: &mut Context<'_>, version: Version) -> Poll<End> {
        let client = &self.slot.client;
        match self.probe_if_due(cx) {
            Err(end) => return Poll::Ready(end),
            // A half-closed client cannot be distinguished from a disconnected one until something
            // is written. A half-closed client ignores a 100 (Continue), whereas a disconnected
            // client resets the connection. HTTP/1.0 has no interim responses, so the first byte of
            // the final response is sent instead.
            Ok(true) if !self.was_probed => {
                self.was_probed = true;
                if version == Version::HTTP_10 {
                    self.writer.send_first_byte();
                } else {
                    client.send_interim(client.latest(), StatusCode::CONTINUE, &HeaderMap::new());
                }
                let client = Arc::clone(client);
                tokio::spawn(async move {
                    sleep(ROUND_TRIP).await;
                    client.probe();
                });
            }
            Ok(_) => {}
        }
        // Interim responses are taken only after a flush, which bounds the memory for a client that
        // does not read.
        while ready!(self.writer.poll_flush(cx)).is_ok() {
            let Some(interim) = client.take_interim() else { return Poll::Pending };
            self.writer.put(&interim);
        }
        Poll::Ready(End::Abort)
    }

    /// Performs a probe that `Client::probe` has requested. Returns `true` if the client has
    /// half-closed, and an error if it has disconnected.
    fn probe_if_due(&self, cx: &mut Context<'_>) -> Result<bool, End> {
        let client = &self.slot.client;
        client.task.register(cx.waker());
        if client.take_probe()
            && let Poll::Ready(has_ended) = self.stream.poll_end(cx)
        {
            return has_ended.map_err(|_| End::Abort);
        }
        Ok(false)
    }

    /// Queues the response head. Returns the body, and an `End` if the connection must end after
    /// this response.
    fn begin_response(
        &mut self,
        response: Response<Reply>,
        mut info: RequestInfo,
    ) -> (Option<Reply>, Option<End>) {
        let client = &self.slot.client;
        client.begin_response();
        if let Some(interim) = client.take_interim() {
            self.writer.put(&interim);
        }
        if let Some(Ok(mut reader)) = self.lent_reader.as_mut().map(oneshot::Receiver::try_recv) {
            info.is_reusable &= reader.skip_body();
            (self.reader, self.lent_reader) = (Some(reader), None);
        }
        // The connection is not reused if an upload is still in progress, because the rest of the
        // request body might never be read.
        info.is_reusable &= self.lent_reader.is_none() && !client.is_dismissed();
        let (mut head, body) = response.into_parts();
        let is_reusable = self.writer.response(&head, &body, info);
        if head.status != StatusCode::SWITCHING_PROTOCOLS {
            return (Some(body), (!is_reusable).then_some(End::Close));
        }
        self.slot.become_tunnel();
        let tunnel = head.extensions.remove().filter(|_| self.lent_reader.is_none());
        (None, Some(tunnel.map_or(End::Close, End::Tunnel)))
    }

    async fn end(&mut self, end: End) -> Option<RawConnection> {
        let is_sending = self.reader.as_mut().is_some_and(|reader| !reader.is_idle());
        match end {
            End::Close if is_sending => self.linger(SHORT_LINGER).await,
            End::Close => self.writer.close().await,
            End::Abort => self.writer.abort_connection(),
            End::Linger(max) => self.linger(max).await,
            End::Reject(status, why) => self.reject(status, why).await,
            End::Tunnel(backend) => self.reader.take()?.raw_connection().join(backend).await,
            End::Http2 => return Some(self.reader.take()?.raw_connection()),
        }
        None
    }

    /// Rejects an invalid request, and performs a lingering close.
    pub async fn reject(&mut self, status: StatusCode, why: String) {
        let (head, body) = text::<Reply>(status, why).into_parts();
        let info = RequestInfo {
            version: Version::HTTP_11,
            framing: Framing::Length(0),
            is_reusable: false,
            is_head: false,
            expects_continue: false,
            takes_trailers: false,
        };
        self.writer.response(&head, &body, info);
        let mut body = Some(body);
        if poll_fn(|cx| self.writer.poll_message(cx, &mut body)).await.is_ok() {
            self.linger(SHORT_LINGER).await;
        }
    }

    /// Shuts down the write side, and drains the input for at most `max`. A socket that is closed
    /// with unread input sends a reset. The reset can make the client lose the last response, such
    /// as a 413 during an upload.
    async fn linger(&mut self, max: Duration) {
        self.writer.close().await;
        let mut dropped = vec![0; 16 << 10];
        let reading = async {
            while let Ok(Ok(1..)) = timeout(SHORT_LINGER, self.stream.read(&mut dropped)).await {}
        };
        let _ = timeout(max, reading).await;
    }
}

/// Decides how to end a connection whose next request cannot be read.
fn rejection(why: &HeadError, reader: &Reader, client: &Client) -> End {
    let reject = |why: &str| End::Reject(StatusCode::BAD_REQUEST, why.into());
    let read = reader.unread();
    let is_first = !client.has_requested();
    match why {
        HeadError::Closed(_) if read.is_empty() => End::Close,
        HeadError::Closed(_) => reject("the request was truncated"),
        HeadError::ParseError(ParseError::TooLong) => End::Reject(
            StatusCode::REQUEST_HEADER_FIELDS_TOO_LARGE,
            "the header section is too long; the limits are 64 KiB and 100 headers".into(),
        ),
        HeadError::ParseError(_) if read.starts_with(b"PRI * HTTP/2") => {
            let switches = is_first && !client.is_secure;
            if switches { End::Http2 } else { reject("this connection uses HTTP/1.1") }
        }
        HeadError::ParseError(why) => {
            // A TLS handshake record starts with this byte.
            if is_first && read.starts_with(&[0x16]) {
                log::warn!(
                    "{} sent HTTPS to this plain HTTP port; use http://, or set --tls-cert",
                    client.address
                );
            } else {
                log::debug!("{}: invalid request: {why}", client.address);
            }
            reject(&format!("invalid request: {why}"))
        }
    }
}
