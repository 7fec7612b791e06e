//! A client with HTTP/1: one request after the other, all in the connection's task.

use std::future::poll_fn;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use http::{HeaderMap, Request, Response, StatusCode, Version};
use tokio::io::AsyncReadExt;
use tokio::sync::oneshot;
use tokio::time::{sleep, timeout};

use super::client::Client;
use super::connections::{ConnectionPlace, Serving};
use super::upload::{Reading, Upload};
use super::{Handler, IDLE, LINGER, MAX_HEAD, Reply, text};
use crate::http1::{Framing, HeadError, ParseError, RawConnection, Reader, RequestInfo, Writer};
use crate::net::{Body, IdleTimer, Stream};

/// For how long a request is still read that isn't right from its beginning, and how long any client may be silent while it is
/// read in vain.
const LINGER_BRIEFLY: Duration = Duration::from_secs(2);

/// After this time most clients that have left have refused what was sent to them.
const ROUND_TRIP: Duration = Duration::from_millis(50);

pub struct Conversation<'p> {
    place: &'p ConnectionPlace,
    stream: Stream,
    /// `None` while a request's body has it. Then it comes back by `lent`.
    reader: Option<Reader>,
    lent: Option<oneshot::Receiver<Reader>>,
    writer: Writer,
    /// How long the client may be silent within a request, and may take for a head.
    limit: Duration,
    silence: IdleTimer,
    /// Part of a head has come.
    in_head: bool,
    /// A probe was sent to it during this request.
    was_probed: bool,
}

/// How a conversation ends.
enum End {
    /// All was said.
    Close,
    /// The client is gone, or has got half a response.
    Cut,
    /// The client is still sending.
    Linger(Duration),
    Refuse(StatusCode, String),
    /// The backend's connection goes on with the client's.
    Tunnel(RawConnection),
    Http2,
}

impl<'p> Conversation<'p> {
    pub fn new(stream: Stream, place: &'p ConnectionPlace, limit: Duration) -> Self {
        stream.limit_writes(limit);
        Self {
            place,
            reader: Some(Reader::new(stream.clone(), MAX_HEAD)),
            lent: None,
            writer: Writer::new(stream.clone()),
            stream,
            limit,
            silence: IdleTimer::default(),
            in_head: false,
            was_probed: false,
        }
    }

    /// Returns the connection if the client begins with HTTP/2, as those of gRPC do without TLS.
    pub async fn serve(&mut self, handler: &Arc<dyn Handler>) -> Option<RawConnection> {
        let client = &self.place.client;
        let end = loop {
            // An idle connection keeps no room for an answer.
            let (mut answer, info) = match poll_fn(|cx| self.poll_request(cx)).await {
                Ok((request, info)) => (Arc::clone(handler).answer(client, request), info),
                Err(end) => break end,
            };
            let serving = Serving(self.place);
            let begun = poll_fn(|cx| match answer.as_mut().poll(cx) {
                Poll::Ready(response) => Poll::Ready(Ok(self.begin_response(response, info))),
                Poll::Pending => self.poll_waiting(cx, info.version).map(Err),
            });
            let (mut body, end) = match begun.await {
                Ok(begun) => begun,
                Err(end) => break end,
            };
            drop(answer);
            let sent = poll_fn(|cx| match self.writer.poll_message(cx, &mut body) {
                Poll::Pending if self.probe_if_due(cx).is_err() => Poll::Ready(false),
                sent => sent.map(|sent| sent.is_ok()),
            });
            if !sent.await {
                break End::Cut;
            }
            drop(serving);
            if let Some(lent) = self.lent.take() {
                // The client may wait for this end of its response before it ends its upload.
                self.writer.close().await;
                self.reader = lent.await.ok();
            }
            if !self.reader.as_mut().is_some_and(Reader::skip_body) {
                break End::Linger(LINGER);
            }
            // A client that was dismissed during its response doesn't know it. Its next request may be on its way.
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
        let client = &self.place.client;
        let Some(reader) = &mut self.reader else { return Poll::Ready(Err(End::Cut)) };
        reader.rest();
        let (head, info) = match reader.poll_request(cx) {
            Poll::Ready(Ok(head)) => head,
            Poll::Ready(Err(why)) => return Poll::Ready(Err(refusal(&why, reader, client))),
            Poll::Pending => {
                let in_head = !reader.unread().is_empty();
                return self.poll_silence(cx, in_head).map(Err);
            }
        };
        self.silence.restart();
        (self.in_head, self.was_probed) = (false, false);
        client.begin_request(info.version);
        let expects_continue = info.expects_continue && !reader.has_ended();
        let whole = if expects_continue { None } else { reader.take_body() };
        let body = match (whole, &mut self.reader) {
            (Some(bytes), _) => Body::Whole(bytes),
            (None, reader) => {
                let Some(reader) = reader.take() else { return Poll::Ready(Err(End::Cut)) };
                let (back, lent) = oneshot::channel();
                self.lent = Some(lent);
                let expects_continue = expects_continue.then(|| Arc::clone(client));
                Upload::body(Reading::Http1 { reader, back, expects_continue }, self.limit)
            }
        };
        Poll::Ready(Ok((Request::from_parts(head, body), info)))
    }

    /// Ready when no request is waited for any more. A head has its time as a whole.
    fn poll_silence(&mut self, cx: &mut Context<'_>, in_head: bool) -> Poll<End> {
        let client = &self.place.client;
        if in_head && !self.in_head {
            self.in_head = true;
            self.silence.restart();
        }
        client.task.register(cx.waker());
        if !in_head && client.can_leave() {
            return Poll::Ready(End::Close);
        }
        let is_idle = !self.in_head && client.has_requested();
        ready!(self.silence.poll(cx, if is_idle { self.limit.max(IDLE) } else { self.limit }));
        let late =
            || End::Refuse(StatusCode::REQUEST_TIMEOUT, "the request came too slowly".into());
        Poll::Ready(if in_head { late() } else { End::Close })
    }

    /// Until the response begins, sends interim ones. Ready if the client has left.
    fn poll_waiting(&mut self, cx: &mut Context<'_>, version: Version) -> Poll<End> {
        let client = &self.place.client;
        match self.probe_if_due(cx) {
            Err(end) => return Poll::Ready(end),
            // A client that has only ended its request looks like one that has left, until something is sent to it. A 100 (Continue)
            // is nothing to the first, and resets the connection of the other. HTTP/1.0 has no such response.
            Ok(true) if !self.was_probed => {
                self.was_probed = true;
                if version == Version::HTTP_10 {
                    self.writer.send_ahead();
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
        // More is taken only when all is sent, so a client that reads nothing has a bounded store of them.
        while ready!(self.writer.poll_flush(cx)).is_ok() {
            let Some(interim) = client.take_interim() else { return Poll::Pending };
            self.writer.put(&interim);
        }
        Poll::Ready(End::Cut)
    }

    /// Carries out a probe that `Client::probe` has asked for. `true`: the client has closed its side. An error: it has left.
    fn probe_if_due(&self, cx: &mut Context<'_>) -> Result<bool, End> {
        let client = &self.place.client;
        client.task.register(cx.waker());
        if client.take_probe()
            && let Poll::Ready(has_ended) = self.stream.poll_end(cx)
        {
            return has_ended.map_err(|_| End::Cut);
        }
        Ok(false)
    }

    /// Returns the body, and how the connection ends behind it, if it does.
    fn begin_response(
        &mut self,
        response: Response<Reply>,
        mut info: RequestInfo,
    ) -> (Option<Reply>, Option<End>) {
        let client = &self.place.client;
        client.begin_response();
        if let Some(interim) = client.take_interim() {
            self.writer.put(&interim);
        }
        if let Some(Ok(mut reader)) = self.lent.as_mut().map(oneshot::Receiver::try_recv) {
            info.is_reusable &= reader.skip_body();
            (self.reader, self.lent) = (Some(reader), None);
        }
        // Whether an upload that goes on is read to its end, nobody knows yet.
        info.is_reusable &= self.lent.is_none() && !client.is_dismissed();
        let (mut head, body) = response.into_parts();
        let is_reusable = self.writer.response(&head, &body, info);
        if head.status != StatusCode::SWITCHING_PROTOCOLS {
            return (Some(body), (!is_reusable).then_some(End::Close));
        }
        self.place.become_tunnel();
        let tunnel = head.extensions.remove().filter(|_| self.lent.is_none());
        (None, Some(tunnel.map_or(End::Close, End::Tunnel)))
    }

    async fn end(&mut self, end: End) -> Option<RawConnection> {
        let is_sending = self.reader.as_mut().is_some_and(|reader| !reader.is_idle());
        match end {
            End::Close if is_sending => self.linger(LINGER_BRIEFLY).await,
            End::Close => self.writer.close().await,
            End::Cut => self.writer.cut(),
            End::Linger(most) => self.linger(most).await,
            End::Refuse(status, why) => self.refuse(status, why).await,
            End::Tunnel(backend) => self.reader.take()?.raw_connection().join(backend).await,
            End::Http2 => return Some(self.reader.take()?.raw_connection()),
        }
        None
    }

    /// Answers what is no request, and lingers.
    pub async fn refuse(&mut self, status: StatusCode, why: String) {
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
            self.linger(LINGER_BRIEFLY).await;
        }
    }

    /// Says that nothing more will be written, and reads what still comes, within bounds. To close on unread input is to
    /// reset the connection, and a reset can overtake the last response (413 to a client in the midst of its body).
    async fn linger(&mut self, most: Duration) {
        self.writer.close().await;
        let mut dropped = vec![0; 16 << 10];
        let reading = async {
            while let Ok(Ok(1..)) = timeout(LINGER_BRIEFLY, self.stream.read(&mut dropped)).await {}
        };
        let _ = timeout(most, reading).await;
    }
}

/// What becomes of a connection on which no request can be read.
fn refusal(why: &HeadError, reader: &Reader, client: &Client) -> End {
    let refuse = |why: &str| End::Refuse(StatusCode::BAD_REQUEST, why.into());
    let (read, is_first) = (reader.unread(), !client.has_requested());
    match why {
        HeadError::Closed(_) if read.is_empty() => End::Close,
        HeadError::Closed(_) => refuse("the request ended too early"),
        HeadError::ParseError(ParseError::TooLong) => End::Refuse(
            StatusCode::REQUEST_HEADER_FIELDS_TOO_LARGE,
            "the head is too long: it may have 64 KiB and 100 headers".into(),
        ),
        HeadError::ParseError(_) if read.starts_with(b"PRI * HTTP/2") => {
            let switches = is_first && !client.is_secure;
            if switches { End::Http2 } else { refuse("this connection speaks HTTP/1.1") }
        }
        HeadError::ParseError(why) => {
            // TLS begins so.
            if is_first && read.starts_with(&[0x16]) {
                log::warn!(
                    "{} speaks HTTPS to this port, which speaks plain HTTP: use http://, or give --tls-cert",
                    client.address
                );
            } else {
                log::debug!("{}: not a request: {why}", client.address);
            }
            refuse(&format!("not a request: {why}"))
        }
    }
}
