//! A request and its response as bytes, by HTTP/1 or HTTP/2.
//!
//! With HTTP/1, the connection is read and written by the task that waits for the response. Only an upload that outlasts the response's head
//! gets a task: a backend may answer while it reads.

use std::future::poll_fn;
use std::io;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bytes::Bytes;
use http::header::HOST;
use http::request::Parts;
use http::uri::Scheme;
use http::{Method, Request, StatusCode, Uri, response};
use http_body::{Body, SizeHint};
use hyper::body::Incoming;
use hyper::client::conn::http2::SendRequest;
use tokio::task::AbortHandle;

use super::failure::Failure;
use super::silence::{RequestBody, Sending, Silence};
use crate::http1::{Framing, Reader, ResponseHead, SendError, Writer};
use crate::net::body::poll_http2;
use crate::net::{Endpoint, Polled, Stream};

/// The longest head of a response over HTTP/1, in bytes.
const MAX_HEAD: usize = 512 << 10;

/// Interim responses ahead of one response. Each says that there is more to come, and there has to be an end.
const MOST_INTERIM: u32 = 64;

#[allow(clippy::large_enum_variant, reason = "it lies in a box, and most are of the larger kind")]
pub enum Protocol {
    Http1(Http1),
    /// With the body of the latest response.
    Http2(SendRequest<Sending>, Scheme, Option<Incoming>),
}

pub struct Http1 {
    stream: Stream,
    reader: Reader,
    /// `None`: no other request may follow.
    writer: Option<Writer>,
    /// How long the backend may take nothing of an upload once it has answered. Before that, `Silence` counts.
    limit: Duration,
    /// An upload that the backend has refused. It ends with the response.
    refused: Option<AbortHandle>,
}

impl Protocol {
    pub async fn new(endpoint: &Endpoint, is_http2: bool, limit: Duration) -> io::Result<Self> {
        if is_http2 {
            return Ok(Self::Http2(endpoint.connect_http2().await?, endpoint.scheme(), None));
        }
        let stream = endpoint.dial(false).await?;
        let reader = Reader::new(stream.clone(), MAX_HEAD);
        let writer = Some(Writer::new(stream.clone()));
        Ok(Self::Http1(Http1 { stream, reader, writer, limit, refused: None }))
    }

    /// Sends a request, and returns the head of its response. `NeverSent`: the body is still there.
    pub async fn send(
        &mut self,
        head: &Parts,
        body: &mut Option<RequestBody>,
        silence: &Arc<Silence>,
        on_interim: impl Fn(response::Parts),
    ) -> Result<ResponseHead, Failure> {
        let (sender, scheme, incoming) = match self {
            Self::Http1(http1) => return http1.send(head, body, silence, on_interim).await,
            Self::Http2(sender, scheme, incoming) => (sender, scheme, incoming),
        };
        let sending = Sending { body: body.take(), silence: Arc::clone(silence) };
        let request = for_http2(head, scheme, sending);
        match Box::pin(sender.try_send_request(request)).await {
            Ok(response) => {
                let (parts, body) = response.into_parts();
                *incoming = Some(body);
                let framing = Framing::UntilClose;
                Ok(ResponseHead { parts, framing, is_reusable: true, says_keep_alive: false })
            }
            Err(mut lost) => match lost.take_message() {
                Some(unsent) => {
                    *body = unsent.into_body().body;
                    Err(Failure::NeverSent)
                }
                None => Err(Failure::of_http2(&lost.into_error())),
            },
        }
    }

    /// The next frame of the response's body.
    pub fn poll_frame(&mut self, cx: &mut Context<'_>) -> Polled {
        match self {
            Self::Http1(http1) => http1.reader.poll_frame(cx).map_err(Into::into),
            Self::Http2(.., Some(body)) => poll_http2(body, cx),
            Self::Http2(.., None) => Poll::Ready(None),
        }
    }

    /// All of that body, if it is there.
    pub fn take_body(&mut self) -> Option<Bytes> {
        match self {
            Self::Http1(http1) => http1.reader.take_body(),
            Self::Http2(..) => self.has_ended().then(Bytes::new),
        }
    }

    /// Whether that body was read to its end.
    pub fn has_ended(&self) -> bool {
        match self {
            Self::Http1(http1) => http1.reader.has_ended(),
            Self::Http2(.., body) => body.as_ref().is_none_or(Body::is_end_stream),
        }
    }

    pub fn size_hint(&self) -> SizeHint {
        match self {
            Self::Http1(http1) => http1.reader.size_hint(),
            Self::Http2(.., body) => body.as_ref().map_or_else(SizeHint::new, Body::size_hint),
        }
    }

    /// Its response is over. Whether another request may follow.
    pub fn rest(&mut self) -> bool {
        match self {
            Self::Http1(http1) => {
                http1.reader.rest();
                http1.writer.is_some() && http1.reader.has_ended()
            }
            Self::Http2(.., body) => {
                *body = None;
                true
            }
        }
    }

    /// Of an idle one. What a backend says between two responses would be taken for the next one.
    pub fn is_open(&mut self) -> bool {
        match self {
            Self::Http1(http1) => http1.reader.is_idle(),
            Self::Http2(sender, ..) => !sender.is_closed(),
        }
    }
}

impl Http1 {
    async fn send(
        &mut self,
        head: &Parts,
        body: &mut Option<RequestBody>,
        silence: &Arc<Silence>,
        on_interim: impl Fn(response::Parts),
    ) -> Result<ResponseHead, Failure> {
        let Some(writer) = &mut self.writer else { return Err(Failure::NeverSent) };
        let mut body =
            body.take().map(|it| Sending { body: Some(it), silence: Arc::clone(silence) });
        writer.request(head, body.as_ref());
        let (mut is_sent, mut interim) = (None, 0);
        let mut response = poll_fn(|cx| {
            if is_sent.is_none() {
                match writer.poll_message(cx, &mut body) {
                    Poll::Ready(Err(SendError::Body(error))) => {
                        return Poll::Ready(Err(Failure::cut(&*error)));
                    }
                    // A server may answer and close before it has read all. What can still be read is the answer.
                    Poll::Ready(sent) => {
                        (is_sent, body) = (Some(sent.is_ok()), None);
                        if sent.is_err() {
                            silence.restart(); // the client isn't waited for any more
                        }
                    }
                    Poll::Pending => {}
                }
            }
            loop {
                let response = ready!(self.reader.poll_response(cx, head.method == Method::HEAD))?;
                let status = response.parts.status;
                if !status.is_informational() || status == StatusCode::SWITCHING_PROTOCOLS {
                    return Poll::Ready(Ok(response));
                }
                interim += 1;
                if interim > MOST_INTERIM {
                    let why = "its interim responses have no end";
                    return Poll::Ready(Err(Failure::Broken(why.into())));
                }
                on_interim(response.parts);
            }
        })
        .await?;
        let switches = response.parts.status == StatusCode::SWITCHING_PROTOCOLS;
        if switches && is_sent == Some(true) {
            response.parts.extensions.insert(self.reader.raw_connection());
        }
        if is_sent.is_none() {
            let is_refused = !response.is_reusable && response.parts.status.as_u16() >= 400;
            self.refused = self.upload(body).filter(|_| is_refused);
        } else if switches || !response.is_reusable || is_sent == Some(false) {
            self.writer = None;
        }
        Ok(response)
    }

    /// Has the rest of a request sent, however fast its response is read.
    fn upload(&mut self, mut body: Option<Sending>) -> Option<AbortHandle> {
        let (mut writer, stream) = (self.writer.take()?, self.stream.clone());
        stream.limit_writes(self.limit);
        let task = tokio::spawn(async move {
            if let Err(SendError::Body(_)) = poll_fn(|cx| writer.poll_message(cx, &mut body)).await
            {
                stream.cut();
            }
        });
        Some(task.abort_handle())
    }
}

impl Drop for Http1 {
    /// An upload may keep the connection open, but not for a response that nobody reads.
    fn drop(&mut self) {
        if let Some(upload) = &self.refused {
            upload.abort();
        }
        if !self.reader.has_ended() {
            self.stream.cut();
        }
    }
}

/// HTTP/2 says the host in the URL.
fn for_http2<B>(head: &Parts, scheme: &Scheme, body: B) -> Request<B> {
    let whole_url = || {
        let url =
            Uri::builder().scheme(scheme.clone()).authority(head.headers.get(HOST)?.as_bytes());
        url.path_and_query(head.uri.path_and_query()?.clone()).build().ok()
    };
    let mut request = Request::from_parts(head.clone(), body);
    if let Some(url) = whole_url() {
        *request.uri_mut() = url;
        request.headers_mut().remove(HOST);
    }
    request
}
